package consul

import (
	"encoding/json"
	"fmt"
	"net/http"
	"time"

	"appliance/raft/command"
	"appliance/raft/model"
)

type txnOp struct {
	KV *struct {
		Verb    string
		Key     string
		Value   []byte
		Flags   uint64
		Index   uint64
		Session string
	}
	Node, Service, Check, Session json.RawMessage
}

type txnResult struct{ KV kvJSON }

type txnAnswer struct {
	Results []txnResult
	Errors  []command.KVTxnError
}

// txn applies KV operations atomically. Operations on nodes, services and
// checks are refused: most of the catalog is computed and cannot be written.
func (s *Server) txn(w http.ResponseWriter, r *http.Request) error {
	raw, err := readBody(r, maxTxnBody)
	if err != nil {
		return err
	}
	var ops []txnOp
	if err := json.Unmarshal(raw, &ops); err != nil {
		return fail(http.StatusBadRequest, "Failed to parse body: "+err.Error())
	}
	if len(ops) > maxTxnOps {
		return fail(http.StatusRequestEntityTooLarge, fmt.Sprintf("Transaction contains too many operations (%d > %d)", len(ops), maxTxnOps))
	}
	t := &command.KVTxn{At: time.Now()}
	for i, op := range ops {
		if op.KV == nil {
			return fail(http.StatusBadRequest, fmt.Sprintf("Operation %d is not of type KV: register services and checks through /v1/agent or /v1/catalog", i))
		}
		if verb := op.KV.Verb; op.KV.Key == "" && (verb == "set" || verb == "cas" || verb == "lock") {
			return fail(http.StatusBadRequest, fmt.Sprintf("Operation %d: Missing key name", i))
		}
		if len(op.KV.Value) > maxValue {
			return fail(http.StatusRequestEntityTooLarge, fmt.Sprintf("Value for key %q is too large (%d > %d bytes)", op.KV.Key, len(op.KV.Value), maxValue))
		}
		t.Ops = append(t.Ops, command.KVOp{Verb: op.KV.Verb, Key: op.KV.Key, Value: op.KV.Value, Flags: op.KV.Flags, Index: op.KV.Index, Session: op.KV.Session})
	}
	out, err := s.runTxn(w, r, t)
	if err != nil {
		return err
	}
	if len(out.Errors) > 0 {
		raw, err := encode(txnAnswer{Errors: out.Errors})
		if err != nil {
			return err
		}
		w.Header().Set("Content-Type", "application/json")
		s.write(w, r, http.StatusConflict, &body{plain: raw})
		return nil
	}
	answer := txnAnswer{Results: []txnResult{}}
	for i := range out.Results {
		answer.Results = append(answer.Results, txnResult{kvOf((*model.KV)(&out.Results[i]))})
	}
	return s.respond(w, r, answer)
}

// runTxn executes a transaction; one that only reads is executed locally, with
// the consistency of the request, if this node has the keys.
func (s *Server) runTxn(w http.ResponseWriter, r *http.Request, t *command.KVTxn) (out command.KVTxnResult, err error) {
	if !t.ReadOnly() || s.partly() {
		res, err := s.propose(r.Context(), t)
		if err != nil {
			return out, err
		}
		return out, res.Decode(&out)
	}
	o, err := readOptions(r)
	if err != nil {
		return out, err
	}
	if err := s.consistent(r.Context(), o.mode, false); err != nil {
		return out, err
	}
	snap := s.cfg.Store.Snapshot()
	s.metaHeaders(w, snap.Index(), o.mode)
	return t.Read(snap), nil
}

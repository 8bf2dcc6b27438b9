package api_test

import (
	"bytes"
	"encoding/json"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"

	"appliance/node/api"
	"appliance/raft/archive"
	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
	"appliance/raft/state"
)

func (h *fixture) send(method, path string, body []byte) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	h.server.Handler().ServeHTTP(w, httptest.NewRequest(method, api.Prefix+path, bytes.NewReader(body)))
	return w
}

func TestSnapshotIsSavedAndRestored(t *testing.T) {
	h := newFixture(t)
	h.server.Term = func() uint64 { return 7 }
	w := h.send("GET", "/snapshot", nil)
	file := w.Body.Bytes()
	head, err := archive.Verify(bytes.NewReader(file), int64(len(file)))
	if w.Code != 200 || err != nil || head.Term != 7 || head.Cluster != "c1" {
		t.Fatalf("%d %v %+v", w.Code, err, head)
	}
	h.Must(&command.KVTxn{Ops: []command.KVOp{{Verb: "set", Key: "late"}}})
	if w := h.send("POST", "/snapshot/restore", file); w.Code != 400 {
		t.Errorf("without accept-risk: %d", w.Code)
	}
	bad := bytes.Clone(file)
	bad[len(bad)/2] ^= 1
	before := h.Store.Index()
	if w := h.send("POST", "/snapshot/restore?accept-risk=replace-state", bad); w.Code != 400 || h.Store.Index() != before {
		t.Errorf("damaged: %d %s, index %d -> %d", w.Code, w.Body, before, h.Store.Index())
	}
	w = h.send("POST", "/snapshot/restore?accept-risk=replace-state", file)
	var out api.RestoredSnapshot
	if err := json.Unmarshal(w.Body.Bytes(), &out); w.Code != 200 || err != nil || out.Header.Index != head.Index || out.Index <= before {
		t.Fatalf("%d %s %v", w.Code, w.Body, err)
	}
	if state.KVs.Get(h.Store.Snapshot(), "late") != nil {
		t.Error("what came after the snapshot is still there")
	}
	if w := h.send("POST", "/snapshot/restore?accept-risk=other-cluster", file); w.Code != 400 {
		t.Errorf("the cluster's own file as another's: %d %s", w.Code, w.Body)
	}
	for _, need := range h.needs {
		if !need.Operator {
			t.Errorf("needed %+v only", need)
		}
	}
	h.deny = model.Errorf(model.CodeDenied, "no")
	for _, w := range []*httptest.ResponseRecorder{h.send("GET", "/snapshot", nil), h.send("POST", "/snapshot/restore", nil), h.send("GET", "/audit", nil)} {
		if w.Code != http.StatusForbidden {
			t.Errorf("denied request got %d", w.Code)
		}
	}
}

// keyless is a master that has none of the keys of a snapshot.
type keyless struct{ api.Secrets }

func (keyless) SealKeys(*state.Snapshot) (map[string][]byte, map[string]error) {
	return nil, map[string]error{"seal-old": fs.ErrNotExist}
}

func TestRestoreSaysWhatIsMissing(t *testing.T) {
	h, other := newFixture(t), commandtest.New()
	h.server.Secrets = keyless{}
	other.Must(&command.InitCluster{Cluster: model.Cluster{ID: "other", VIP: "192.0.2.100"}})
	var theirs bytes.Buffer
	if err := archive.Write(&theirs, other.Store.Snapshot(), archive.Header{}); err != nil {
		t.Fatal(err)
	}
	restore := func(risk string, file []byte) (out api.RestoredSnapshot) {
		w := h.send("POST", "/snapshot/restore?accept-risk="+risk, file)
		if err := json.Unmarshal(w.Body.Bytes(), &out); w.Code != 200 || err != nil {
			t.Fatalf("%d %s %v", w.Code, w.Body, err)
		}
		return out
	}
	if out := restore(api.RiskReplaceState, h.send("GET", "/snapshot", nil).Body.Bytes()); !slices.Equal(out.SealedWith, []string{"seal-old"}) || out.VIP != "" {
		t.Errorf("its own: %+v", out)
	}
	h.Must(&command.SetVIP{})
	if out := restore(api.RiskOtherCluster, theirs.Bytes()); out.VIP != "192.0.2.100" {
		t.Errorf("another one's: %+v", out)
	}
}

func TestAuditAnswersTheNewestRecords(t *testing.T) {
	h := newFixture(t)
	for _, name := range []string{"a", "b", "c"} {
		env := &command.PutEnvironment{Environment: model.Environment{Name: name}}
		h.Must(command.Audit(env, model.Actor{Who: "root"}, commandtest.Start))
	}
	var all, two api.AuditLog
	for path, out := range map[string]*api.AuditLog{"/audit": &all, "/audit?limit=2": &two} {
		if err := json.Unmarshal(h.send("GET", path, nil).Body.Bytes(), out); err != nil {
			t.Fatal(err)
		}
	}
	if len(all.Records) != 3 || len(two.Records) != 2 || two.Records[0].Subject != "b" {
		t.Fatalf("got %+v and %+v", all, two)
	}
	if bad := model.VerifyAudit(all.Records, all.Bound); bad != nil {
		t.Error(bad)
	}
}

package raft

import (
	"errors"
	"io"
	"slices"
	"time"

	hraft "github.com/hashicorp/raft"
)

// receiver changes requests of other masters that hashicorp/raft 1.8.0 would handle wrongly, before raft gets them:
//   - A late snapshot of the same term replaces newer entries, which this master has acknowledged. Here it is answered
//     as installed, since all of it is in the log or applied.
//   - An append that begins before the first entry of the log is refused, also if a snapshot covers the missing
//     entries. The leader would then send an older snapshot again and again.
//   - After a snapshot, the next append may be compared with an entry that the snapshot has replaced, and refused. A late one
//     that begins with entry 1 is stored in the emptied log, and brings back the first members.
//   - The commit index of an append is applied to the whole log, also to entries after those that the append has
//     compared.
//   - A vote is refused to a candidate that is no voter in the configuration of this master. But if the candidate has a
//     longer log, that may have made it a voter, and with the leader lost for ever no master could tell. The Raft paper
//     has no such rule (section 6): only the logs are compared.
//   - A candidate grants pre-votes for the term in which it stands. Those that have waited while it stored its vote make
//     others stand in that term, too, and the vote is split. Here they are refused.
type receiver struct {
	raft interface {
		AppliedIndex() uint64
		LastIndex() uint64
		GetConfiguration() hraft.ConfigurationFuture
	}
	log  hraft.LogStore
	self hraft.ServerID
}

// errInstalled aborts the transfer of a snapshot that is not needed.
var errInstalled = errors.New("the entries of this snapshot are in the log or applied")

// receive hands requests to raft until the transport is closed.
func (t *transport) receive(r receiver) {
	for {
		select {
		case rpc := <-t.NetworkTransport.Consumer():
			var installed <-chan struct{}
			switch req := rpc.Command.(type) {
			case *hraft.AppendEntriesRequest:
				markReceived(req.Entries)
				r.trim(req)
			case *hraft.InstallSnapshotRequest:
				rpc, installed = t.skipInstalled(rpc, req, r)
			case *hraft.RequestVoteRequest:
				r.acceptCandidate(&req.RPCHeader, req.LastLogIndex)
			case *hraft.RequestPreVoteRequest:
				r.acceptCandidate(&req.RPCHeader, req.LastLogIndex)
				rpc = t.refuseRival(rpc, req)
			}
			t.hand(rpc)
			if installed != nil { // the next append must be compared with the state after it
				select {
				case <-installed:
				case <-t.done:
				}
			}
		case <-t.done:
			return
		}
	}
}

// SetHeartbeatHandler implements hraft.Transport. Heartbeats of this master's term do not wait for raft's main loop, which
// may be writing. Those of other terms do: see stable.
func (t *transport) SetHeartbeatHandler(handle func(hraft.RPC)) {
	t.NetworkTransport.SetHeartbeatHandler(func(rpc hraft.RPC) {
		if !t.stable.inTerm(rpc.Command.(*hraft.AppendEntriesRequest).Term, func() { handle(rpc) }) {
			t.hand(rpc)
		}
	})
}

// hand returns when raft's main loop has taken a request, or the transport is closed.
func (t *transport) hand(rpc hraft.RPC) {
	select {
	case t.requests <- rpc:
	case <-t.done:
	}
}

// trim removes entries from an append that are applied here and no longer in the log, and limits the commit index to the
// last entry that the append covers (Raft paper, figure 2).
func (r receiver) trim(req *hraft.AppendEntriesRequest) {
	end := req.PrevLogEntry
	if n := len(req.Entries); n > 0 {
		end = req.Entries[n-1].Index
	}
	req.LeaderCommitIndex = min(req.LeaderCommitIndex, end)
	applied := r.raft.AppliedIndex()
	if applied == 0 || req.PrevLogEntry > applied {
		return
	}
	if first, err := r.log.FirstIndex(); err != nil || first != 0 && first <= max(req.PrevLogEntry, 1) {
		return
	}
	req.PrevLogEntry, req.PrevLogTerm = 0, 0 // the next entry follows the last applied one: there is nothing to compare
	for len(req.Entries) > 0 && req.Entries[0].Index <= applied {
		req.Entries = req.Entries[1:]
	}
}

// acceptCandidate lets raft compare only the logs if the candidate's is longer than the one here. Raft checks whether the
// id in the request is that of a voter, so it gets this node's own; the candidate is authenticated by its certificate.
func (r receiver) acceptCandidate(h *hraft.RPCHeader, last uint64) {
	if last <= r.raft.LastIndex() {
		return
	}
	voter := func(id hraft.ServerID) bool {
		return slices.ContainsFunc(r.raft.GetConfiguration().Configuration().Servers, func(s hraft.Server) bool {
			return s.ID == id && s.Suffrage == hraft.Voter
		})
	}
	if !voter(hraft.ServerID(h.ID)) && voter(r.self) {
		h.ID = []byte(r.self)
	}
}

// skipInstalled answers a snapshot that is not needed as installed. That is decided when raft begins to read it: the
// requests before it have been processed then, and its term has been checked. The channel is closed when raft has answered.
func (t *transport) skipInstalled(rpc hraft.RPC, req *hraft.InstallSnapshotRequest, r receiver) (hraft.RPC, <-chan struct{}) {
	answered := make(chan struct{})
	rpc.Reader = &snapshotReader{Reader: rpc.Reader, installed: func() bool { return r.installed(req) }}
	return t.amend(rpc, func(a *hraft.RPCResponse) {
		if resp, ok := a.Response.(*hraft.InstallSnapshotResponse); ok && errors.Is(a.Error, errInstalled) {
			resp.Success, a.Error = true, nil
		}
		close(answered)
	}), answered
}

// refuseRival refuses a pre-vote for a term in which this node has just begun to ask for votes. Later ones are granted:
// their sender may have missed that request, has no other way to learn the term, and may be the only one that can win.
func (t *transport) refuseRival(rpc hraft.RPC, req *hraft.RequestPreVoteRequest) hraft.RPC {
	return t.amend(rpc, func(a *hraft.RPCResponse) {
		if resp, ok := a.Response.(*hraft.RequestPreVoteResponse); ok && t.stable.lastCandidacy().justBegan(req.Term) {
			resp.Granted = false
		}
	})
}

// amend lets change alter raft's response to a request before it is sent.
func (t *transport) amend(rpc hraft.RPC, change func(*hraft.RPCResponse)) hraft.RPC {
	answer, from := rpc.RespChan, make(chan hraft.RPCResponse, 1)
	rpc.RespChan = from
	t.wg.Go(func() {
		select {
		case a := <-from:
			change(&a)
			answer <- a // buffered
		case <-t.done:
		}
	})
	return rpc
}

// installed reports whether this master has all entries that a snapshot covers.
func (r receiver) installed(req *hraft.InstallSnapshotRequest) bool {
	if req.LastLogIndex <= r.raft.AppliedIndex() {
		return true
	}
	var last hraft.Log
	return r.log.GetLog(req.LastLogIndex, &last) == nil && last.Term == req.LastLogTerm
}

// snapshotReader returns errInstalled from its first Read if installed returns true. Raft reads it to the end in any case.
type snapshotReader struct {
	io.Reader
	installed func() bool
}

func (s *snapshotReader) Read(b []byte) (int, error) {
	if installed := s.installed; installed != nil {
		if s.installed = nil; installed() {
			return 0, errInstalled
		}
	}
	return s.Reader.Read(b)
}

// madeHere reports whether this node has made an entry. Those of other leaders are marked by receive: the zone of their
// time is UTC. hashicorp/raft takes the local time.
func madeHere(l *hraft.Log) bool { return l.AppendedAt.Location() != time.UTC }

func markReceived(entries []*hraft.Log) {
	for _, l := range entries {
		l.AppendedAt = l.AppendedAt.UTC()
	}
}

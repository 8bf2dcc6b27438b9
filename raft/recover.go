package raft

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strconv"

	"appliance/raft/storage"

	hraft "github.com/hashicorp/raft"
)

// Position says how far a master's log goes.
type Position struct {
	Term     uint64   `json:"term"` // latest term that it has seen
	Last     uint64   `json:"last"` // index of the last entry, in the log or in a snapshot
	LastTerm uint64   `json:"lastTerm"`
	Commit   uint64   `json:"commit"` // last index known to be committed
	Servers  []Server `json:"servers"`
}

// Less reports whether other is more up to date, by raft's comparison of candidates.
func (p Position) Less(other Position) bool {
	return p.LastTerm < other.LastTerm || p.LastTerm == other.LastTerm && p.Last < other.Last
}

// Position returns the position of a running node.
func (n *Node) Position() (Position, error) {
	servers, err := n.Servers()
	raw := n.raft.Stats()
	num := func(key string) uint64 { v, _ := strconv.ParseUint(raw[key], 10, 64); return v }
	p := Position{Term: num("term"), Last: num("last_log_index"), LastTerm: num("last_log_term"), Commit: n.raft.CommitIndex(), Servers: servers}
	if at := num("last_snapshot_index"); at > p.Last { // the log is empty after a recovery or a resync
		p.Last, p.LastTerm = at, num("last_snapshot_term")
	}
	return p, err
}

// Inspect reads the directory of a stopped node and applies the whole log to c.Replica. Commit is then the index of the
// last snapshot: nothing on disk says more.
func Inspect(c Config) (Position, error) {
	found, err := storage.Examine(c.Files)
	var term uint64
	if err == nil && found.Found {
		if term, err = replayFiles(c); err == nil {
			found, err = storage.Examine(c.Files) // see completeInstall
		}
	}
	if err != nil {
		return Position{}, err
	}
	p := Position{Term: term, Last: found.Last, LastTerm: found.LastTerm, Commit: found.Snapshot.Index, Servers: servers(found.Members[0])}
	if found.Snapshot.Index > p.Last {
		p.Last, p.LastTerm = found.Snapshot.Index, found.Snapshot.Term
	}
	return p, nil
}

// replayFiles opens the files of a stopped node for replay, and returns their term.
func replayFiles(c Config) (term uint64, err error) {
	d, err := openDisk(c, newHCLog(c.Log))
	if err != nil {
		return 0, err
	}
	defer d.close()
	if term, err = d.GetUint64([]byte(keyTerm)); err != nil {
		return 0, err
	}
	return term, d.replay(c.Replica)
}

// replay applies the newest snapshot and the entries after it, committed or not.
func (d *disk) replay(r *Replica) error {
	var index uint64
	snaps, err := d.List()
	if err != nil {
		return err
	}
	if len(snaps) > 0 {
		_, in, err := d.Open(snaps[0].ID)
		if err != nil {
			return err
		}
		defer in.Close()
		if err := r.Restore(in); err != nil {
			return err
		}
		index = snaps[0].Index
	}
	last, err := d.log.LastIndex()
	for i := index + 1; i <= last && err == nil; i++ {
		var l hraft.Log
		if err = d.log.GetLog(i, &l); err == nil && l.Type == hraft.LogCommand {
			fsm{replica: r}.Apply(&l)
		}
	}
	return errors.Join(err, r.Err())
}

// Recover makes this node the only member, with everything in its log, committed or not: for a cluster whose other
// masters are lost for ever. The node must not run, and KeepCopy must be called before. It may be repeated after a crash.
// If it fails, changed says whether this or an earlier attempt has already changed the members.
func Recover(c Config) (changed bool, err error) {
	hlog := newHCLog(c.Log)
	d, err := openDisk(c, hlog)
	if err != nil {
		return false, err
	}
	conf := hraft.DefaultConfig()
	conf.LocalID, conf.Logger = hraft.ServerID(c.ID), hlog
	_, trans := hraft.NewInmemTransport(hraft.ServerAddress(c.Addr))
	alone := hraft.Configuration{Servers: []hraft.Server{{ID: hraft.ServerID(c.ID), Address: hraft.ServerAddress(c.Addr)}}}
	err = hraft.RecoverCluster(conf, fsm{replica: c.Replica}, d.log, d, d, trans, alone)
	if err == nil {
		err = skipTerms(d)
	}
	// RecoverCluster writes the new configuration with a snapshot: without that, nothing has changed.
	list, _ := d.List()
	changed = len(list) > 0 && slices.Equal(list[0].Configuration.Servers, alone.Servers)
	return changed, errors.Join(err, d.close())
}

// skipTerms raises the term to one that the lost masters have not used, nor another recovery. Agents may have their entries,
// and tell these from the new ones by the term.
func skipTerms(d *disk) error {
	const many = 1 << 20
	term, err := d.GetUint64([]byte(keyTerm))
	if err != nil {
		return err
	}
	return d.SetUint64([]byte(keyTerm), term+many+rand.Uint64N(many))
}

// Renew initializes the directory of a master that has lost its log and was readmitted in term. It must not take part in
// earlier terms, nor vote in this one: it may have voted in them.
func Renew(c Config, term uint64) error {
	d, err := openDisk(c, newHCLog(c.Log))
	if err != nil {
		return err
	}
	old, err := d.GetUint64([]byte(keyTerm))
	if err == nil && old < term {
		vote := &stable{StableStore: d, voteTerm: term}
		if err = vote.Set([]byte(keyVoteCandidate), []byte("unknown")); err == nil {
			err = d.SetUint64([]byte(keyTerm), term)
		}
	}
	return errors.Join(err, d.close())
}

// Readmit asks the leader to remove this master and to add it again as a non-voter, since it has lost its vote and its
// log. From the returned term on it is a new member. Until then it must not run: neither vote nor store entries. This
// needs a majority of voters among the other masters.
func (r *Remote) Readmit(ctx context.Context, id, addr string) (term uint64, err error) {
	ctx, cancel := limit(ctx)
	defer cancel()
	err = retryChange(ctx, func() error {
		at := r.pick()
		if at == "" {
			return errRetry{cause: ErrNoLeader}
		}
		var out readmitted
		err := r.rpc.change(ctx, at, memberChange{Op: opReadmit, ID: id, Addr: addr}, &out)
		r.forgetIfFailed(at, err)
		term = out.Term
		return err
	})
	return term, err
}

// readmitted is the response to a readmission.
type readmitted struct {
	Term uint64 `json:"term,omitempty"`
}

// readmitHere removes and adds the member. Both changes are committed by a majority of the others, so that what it once
// acknowledged or voted no longer counts.
func (n *Node) readmitHere(ctx context.Context, id, addr string) error {
	if id == n.conf.ID {
		return errors.New("the leader cannot be readmitted")
	}
	if err := n.RemoveServer(ctx, id); err != nil {
		return err
	}
	return n.member(ctx, n.raft.AddNonvoter(hraft.ServerID(id), hraft.ServerAddress(addr), 0, memberTimeout))
}

// Peers returns the members in the configurations of a log, as far as it can be read. A master whose log is damaged asks
// them to be readmitted.
func Peers(c Config) (out []Server) {
	found, _ := storage.Examine(c.Files) // what is damaged is left out
	for _, conf := range found.Members {
		out = append(out, servers(conf)...)
	}
	return out
}

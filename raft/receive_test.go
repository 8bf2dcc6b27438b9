package raft

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"appliance/raft/storage"

	hclog "github.com/hashicorp/go-hclog"
	hraft "github.com/hashicorp/raft"
)

// follower is a master whose leader, in term 5, is the test.
type follower struct {
	t      *testing.T
	dir    string
	node   *Node
	sm     *tally
	leader *transport
	addr   hraft.ServerAddress
}

// newFollower starts one, with changes of its configuration.
func newFollower(t *testing.T, changes ...func(*Config)) *follower {
	f := &follower{t: t, dir: t.TempDir()}
	own := listenLocally(t)
	f.leader = newTransport(stream{Listener: own, addr: own.Addr().String(), dial: dialTCP}, new(contact), hclog.NewNullLogger())
	f.start(changes...)
	t.Cleanup(func() { f.leader.Close(); f.node.Close() })
	return f
}

// start opens the node, at a new address. It must not be open.
func (f *follower) start(changes ...func(*Config)) {
	f.t.Helper()
	node, err := Open(f.config(changes...))
	if err != nil {
		f.t.Fatal(err)
	}
	f.node = node
}

func (f *follower) config(changes ...func(*Config)) Config {
	ln := listenLocally(f.t)
	f.sm, f.addr = &tally{}, hraft.ServerAddress(ln.Addr().String())
	c := Config{ID: "f", Addr: string(f.addr), Dir: f.dir, Replica: NewReplica(f.sm), Listener: ln, Dial: dialTCP,
		Client: http.DefaultClient, Log: slog.New(slog.DiscardHandler)}
	for _, change := range changes {
		change(&c)
	}
	return c
}

func (f *follower) restart() {
	f.t.Helper()
	if err := f.node.Close(); err != nil {
		f.t.Fatal(err)
	}
	f.start()
}

func dialTCP(ctx context.Context, addr string) (net.Conn, error) {
	return (&net.Dialer{}).DialContext(ctx, "tcp", addr)
}

func listenLocally(t *testing.T) net.Listener {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	return ln
}

// hookedStore is the real storage, with a function that is called before each change, and may refuse it.
type hookedStore struct {
	*storage.Store
	before func(change string) error
}

// withHook gives a follower a hookedStore. A change is "KEY=VALUE", "entries", "delete" or "snapshot".
func withHook(t *testing.T, before func(change string) error) func(*Config) {
	return func(c *Config) {
		s, err := storage.Open(c.Files, hclog.NewNullLogger())
		if err != nil {
			t.Fatal(err)
		}
		c.Storage = hookedStore{s, before}
	}
}

func (s hookedStore) do(change string, write func() error) error {
	if err := s.before(change); err != nil {
		return err
	}
	return write()
}

func (s hookedStore) Set(key, value []byte) error {
	return s.do(fmt.Sprintf("%s=%s", key, value), func() error { return s.Store.Set(key, value) })
}

func (s hookedStore) SetUint64(key []byte, n uint64) error {
	return s.do(fmt.Sprintf("%s=%d", key, n), func() error { return s.Store.SetUint64(key, n) })
}

func (s hookedStore) StoreLogs(logs []*hraft.Log) error {
	return s.do("entries", func() error { return s.Store.StoreLogs(logs) })
}

func (s hookedStore) DeleteRange(low, high uint64) error {
	return s.do("delete", func() error { return s.Store.DeleteRange(low, high) })
}

func (s hookedStore) Create(v hraft.SnapshotVersion, index, term uint64, c hraft.Configuration, at uint64, t hraft.Transport) (hraft.SnapshotSink, error) {
	if err := s.before("snapshot"); err != nil {
		return nil, err
	}
	return s.Store.Create(v, index, term, c, at, t)
}

func (f *follower) header() hraft.RPCHeader {
	return hraft.RPCHeader{ProtocolVersion: hraft.ProtocolVersionMax, ID: []byte("l"), Addr: []byte(f.leader.LocalAddr())}
}

// lines returns the entries from to to.
func lines(from, to, term uint64) (out []*hraft.Log) {
	for i := from; i <= to; i++ {
		out = append(out, &hraft.Log{Index: i, Term: term, Type: hraft.LogCommand, Data: newEnvelope(ProposalID{byte(i), byte(term)}, 0, 0, fmt.Append(nil, i, "/", term))})
	}
	return out
}

func (f *follower) append(prev, prevTerm, commit uint64, entries []*hraft.Log) bool {
	f.t.Helper()
	var resp hraft.AppendEntriesResponse
	if err := f.leader.AppendEntries("f", f.addr, &hraft.AppendEntriesRequest{RPCHeader: f.header(), Term: 5, PrevLogEntry: prev, PrevLogTerm: prevTerm,
		Entries: entries, LeaderCommitIndex: commit}, &resp); err != nil {
		f.t.Fatal(err)
	}
	return resp.Success
}

// snapshot returns one of the lines up to last.
func (f *follower) snapshot(last uint64) (*hraft.InstallSnapshotRequest, io.Reader) {
	f.t.Helper()
	r := NewReplica(&tally{})
	for _, l := range lines(1, last, 5) {
		r.Apply([]Entry{{l.Index, l.Term, l.Data}})
	}
	snap, err := r.Snapshot()
	if err != nil {
		f.t.Fatal(err)
	}
	var b bytes.Buffer
	snap.WriteTo(&b)
	conf := hraft.Configuration{Servers: []hraft.Server{{ID: "l", Address: f.leader.LocalAddr()}, {ID: "f", Address: f.addr}}}
	return &hraft.InstallSnapshotRequest{RPCHeader: f.header(), SnapshotVersion: hraft.SnapshotVersionMax, Term: 5,
		LastLogIndex: last, LastLogTerm: 5, Size: int64(b.Len()), Configuration: hraft.EncodeConfiguration(conf), ConfigurationIndex: 1}, &b
}

// install sends a snapshot of the lines up to last.
func (f *follower) install(last uint64) {
	f.t.Helper()
	req, data := f.snapshot(last)
	var resp hraft.InstallSnapshotResponse
	if err := f.leader.InstallSnapshot("f", f.addr, req, &resp, data); err != nil || !resp.Success {
		f.t.Fatalf("install up to %d: %+v, %v", last, resp, err)
	}
}

// holds waits until this many lines are applied, and checks the last index of the log.
func (f *follower) holds(applied, last uint64) {
	f.t.Helper()
	for end := time.Now().Add(5 * time.Second); f.node.replica.Applied() < applied && time.Now().Before(end); {
		time.Sleep(time.Millisecond)
	}
	time.Sleep(20 * time.Millisecond) // if more were applied, it would be soon
	stored, err := f.node.disk.log.LastIndex()
	if got := f.node.replica.Applied(); err != nil || got != applied || f.node.raft.AppliedIndex() != applied || stored != last {
		f.t.Fatalf("applied %d, raft says %d, the log ends at %d, want %d and %d: %v", got, f.node.raft.AppliedIndex(), stored, applied, last, err)
	}
}

// hashicorp/raft installs a late snapshot over newer entries, which it has acknowledged.
func TestLateSnapshotRemovesNoEntries(t *testing.T) {
	f := newFollower(t)
	f.install(10)
	if !f.append(10, 5, 15, lines(11, 20, 5)) {
		t.Fatal("append refused")
	}
	f.holds(15, 20)
	for _, last := range []uint64{10, 15, 18} { // 18: acknowledged, and not yet known to be committed
		f.install(last)
		f.holds(15, 20)
	}
	f.append(20, 5, 20, nil)
	f.holds(20, 20)
	f.install(30) // this one is needed
	f.holds(30, 0)
}

// After a snapshot of the leader, raft's last entry, its last snapshot or the log may not be what the next append expects.
func TestEntriesAfterASnapshotAreAccepted(t *testing.T) {
	firstAppend := func(f *follower) {
		founder := hraft.Configuration{Servers: []hraft.Server{{ID: "founder", Address: "elsewhere"}}}
		f.append(0, 0, 4, append([]*hraft.Log{{Index: 1, Term: 1, Type: hraft.LogConfiguration, Data: hraft.EncodeConfiguration(founder)}}, lines(2, 4, 5)...))
	}
	// during runs first until it creates a snapshot, and then second, which may have to wait for it.
	type during func(first, second func())
	for name, install := range map[string]func(*follower, during){
		"other entries end at the snapshot": func(f *follower, _ during) { f.append(0, 0, 0, lines(1, 10, 2)); f.install(10) },
		"the first append comes late":       func(f *follower, _ during) { f.install(10); firstAppend(f) },
		"the first append comes meanwhile":  func(f *follower, d during) { d(func() { f.install(10) }, func() { firstAppend(f) }) },
		"a later append comes meanwhile": func(f *follower, d during) {
			f.install(2)
			d(func() { f.install(10) }, func() { f.append(2, 5, 4, lines(3, 4, 5)) })
		},
		"an own snapshot ends later": func(f *follower, d during) {
			f.install(1)
			f.append(1, 5, 5, lines(2, 5, 5))
			f.holds(5, 5)
			d(func() { f.node.Snapshot() }, func() { f.install(10) })
		},
	} {
		t.Run(name, func(t *testing.T) {
			next := make(chan func(), 1)
			f := newFollower(t, withHook(t, func(change string) error {
				if change == "snapshot" && len(next) > 0 {
					(<-next)()
				}
				return nil
			}))
			install(f, func(first, second func()) {
				done := make(chan struct{})
				next <- func() {
					go func() { second(); close(done) }()
					select {
					case <-done:
					case <-time.After(200 * time.Millisecond):
					}
				}
				first()
				<-done
			})
			if servers, err := f.node.Servers(); len(servers) != 2 {
				t.Errorf("the members are %v, not those of the snapshot: %v", servers, err)
			}
			if !f.append(10, 5, 12, lines(11, 12, 5)) {
				t.Fatal("refused")
			}
			f.holds(12, 12)
		})
	}
}

// A leader is paused while it sends a snapshot. Raft's main loop waits for the rest, and the next leader for its vote.
func TestStalledSnapshotIsGivenUp(t *testing.T) {
	t.Parallel()
	begun := make(chan struct{})
	f := newFollower(t, withHook(t, func(change string) error {
		if change == "snapshot" {
			close(begun)
		}
		return nil
	}))
	req, _ := f.snapshot(10)
	req.Size = 8 << 20
	rest, paused := io.Pipe()
	var sender sync.WaitGroup
	defer sender.Wait()
	defer paused.CloseWithError(io.ErrClosedPipe)
	sender.Go(func() {
		f.leader.InstallSnapshot("f", f.addr, req, new(hraft.InstallSnapshotResponse), io.MultiReader(bytes.NewReader(make([]byte, 1<<20)), rest))
	})
	<-begun
	for end := time.Now().Add(30 * time.Second); ; {
		if f.leader.append("f", f.addr, &hraft.AppendEntriesRequest{RPCHeader: f.header(), Term: 6}, new(hraft.AppendEntriesResponse)) == nil {
			return
		}
		if time.Now().After(end) {
			t.Fatal("the next leader gets no answer")
		}
	}
}

// Only a request that has begun has a time limit.
func TestIdleConnectionsStayOpen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		here, there := net.Pipe()
		defer there.Close()
		c := &incoming{Conn: here, contact: new(contact)}
		go func() {
			for range 2 {
				time.Sleep(time.Hour)
				there.Write([]byte("a"))
				time.Sleep(time.Second)
				there.Write([]byte("b"))
				there.Read(make([]byte, 1))
			}
		}()
		for range 2 {
			if _, err := io.ReadFull(c, make([]byte, 2)); err != nil {
				t.Fatal(err)
			}
			c.Write([]byte("!"))
		}
	})
}

// A leader whose snapshot was not needed sends entries from before the first one in this master's log.
func TestAppendBeforeTheFirstEntryOfTheLogIsAccepted(t *testing.T) {
	f := newFollower(t)
	f.install(10)
	if !f.append(10, 5, 12, lines(11, 15, 5)) {
		t.Fatal("append refused")
	}
	f.install(8)
	if !f.append(8, 5, 12, lines(9, 9, 5)) || !f.append(8, 5, 20, lines(9, 20, 5)) {
		t.Fatal("applied entries were refused")
	}
	f.holds(20, 20)
	if f.append(25, 5, 20, lines(26, 27, 5)) {
		t.Error("an append after a gap was accepted")
	}
}

// An append must not commit entries that it has not compared.
func TestAppendCommitsNoMoreThanItCovers(t *testing.T) {
	f := newFollower(t)
	f.append(0, 0, 0, append(lines(1, 5, 1), lines(6, 10, 2)...)) // 6 to 10 are of a leader that was deposed
	f.append(0, 0, 8, lines(1, 5, 1))
	f.holds(5, 10)
	f.append(5, 1, 8, lines(6, 8, 5))
	f.holds(8, 8)
	if got := f.sm.Seen[5]; got != "6/5" {
		t.Errorf("line 6 is %q", got)
	}
}

// When hashicorp/raft stops, it does not answer proposals that are still in its queue.
func TestProposalsAreAnsweredWhenRaftHasStopped(t *testing.T) {
	f := newFollower(t)
	if err := f.node.raft.Shutdown().Error(); err != nil {
		t.Fatal(err)
	}
	over := make(chan struct{})
	close(over)
	for range 32 { // each is refused or taken, by chance
		future := f.node.raft.Apply(nil, time.Second)
		failWhenClosed(future, over)
		if err := future.Error(); err != hraft.ErrRaftShutdown {
			t.Fatal(err)
		}
	}
}

// Node.guard may check the log while the node is being closed.
func TestTheEndOfAClosedLogIsNotRead(t *testing.T) {
	f := newFollower(t)
	f.install(10)
	if err := f.node.Close(); err != nil {
		t.Fatal(err)
	}
	if err := f.node.checkEnd(new(endCheck), time.Now()); err != nil {
		t.Error(err)
	}
}

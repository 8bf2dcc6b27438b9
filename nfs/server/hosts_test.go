package server

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	nfsclient "appliance/nfs/client"
	"appliance/nfs/lockrange"
	"appliance/nfs/proto"
)

const (
	stormSeeds = 12
	calmTime   = 3 * time.Second // for all that still waits a second after a storm; much less than any lease or timeout
)

// Hosts increment counters under locks, append to a log, change names, and come and go, in storms of faults. A seed decides the
// faults, but not the order of goroutines: repeat one that has failed with -count.
func TestHostsAtOnce(t *testing.T) {
	for seed := range uint64(stormSeeds) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := &world{rig: newTimelessRig(t), rand: rand.New(rand.NewPCG(seed, 1)), steps: map[*step]bool{},
					values: map[[2]uint64]bool{}, request: make(chan *site)}
				for _, name := range []string{"a", "b", "c"}[:2+seed%2] {
					w.sites = append(w.sites, &site{name: name})
				}
				w.o.Alive = w.alive
				defer w.end()
				for i := 0; i < 12 && !t.Failed(); i++ {
					w.storm()
					w.calm()
				}
			})
		})
	}
}

// world has the hosts, and what they were promised.
type world struct {
	*rig
	rand    *rand.Rand // of the goroutine that makes the faults
	sites   []*site
	request chan *site // gets those that send one, while a fault waits for that
	cuts    sync.WaitGroup
	running sync.WaitGroup

	state  sync.Mutex // guards the rest, and the fields of sites and mounts
	steps  map[*step]bool
	acked  [2]counter         // the last one of each file
	values map[[2]uint64]bool // all that were committed, by file
	tried  uint64             // increments and lines
	lines  []uint64           // of the log that were committed
}

// counter is the content of a file.
type counter struct{ Value, Writer uint64 }

// step is something that a host is doing.
type step struct {
	m     *mount
	what  string
	began time.Time
}

// site is a machine.
type site struct {
	name    string
	last    *mount // nil: there was none
	starts  byte
	excused bool // it was fenced, or cut off for long, in this storm
}

// mount is one incarnation of a client.
type mount struct {
	*host
	site                   *site
	off, leaves, destroyed bool
	gone                   chan struct{}
}

func (w *world) locked(f func()) {
	w.state.Lock()
	defer w.state.Unlock()
	f()
}

// alive is what gossip might say of a site.
func (w *world) alive(name string) (alive bool) {
	w.locked(func() {
		alive = !slices.ContainsFunc(w.sites, func(s *site) bool { return s.name == name && s.excused })
	})
	return alive
}

func (w *world) log(what string, s *site) {
	w.t.Log(time.Now().Format("04:05.000"), what, s.name)
}

// pause returns a time of at most limit. Short ones are as likely as long ones.
func pause(rnd *rand.Rand, limit time.Duration) time.Duration {
	return time.Duration(rnd.Int64N(int64(limit >> rnd.IntN(8))))
}

// storm makes a few faults. Its short cuts together are shorter than the lease.
func (w *world) storm() {
	for range 1 + w.rand.IntN(8) {
		time.Sleep(pause(w.rand, 400*time.Millisecond))
		s := w.sites[w.rand.IntN(len(w.sites))]
		if w.rand.IntN(2) == 0 { // recoveries and recalls are short, but have many requests
			select {
			case s = <-w.request:
			case <-time.After(100 * time.Millisecond):
			}
		}
		if synctest.Wait(); s.last == nil || s.last.leaves {
			w.start(s)
		} else {
			w.fault(s)
		}
	}
	w.cuts.Wait()
}

func (w *world) fault(s *site) {
	m, off := s.last, false
	w.locked(func() { off = m.off }) // the only field that other goroutines change
	switch n := w.rand.IntN(20); {
	case n < 5:
		w.crashAll()
	case n < 9:
		w.log("lose replies to", s)
		m.deaf.Store(true)
		synctest.Sleep(pause(w.rand, 200*time.Millisecond))
		if m.deaf.Store(false); n < 7 {
			w.crashAll()
		} else {
			w.disconnect()
		}
	case n < 10:
		w.cutFor(m, pause(w.rand, time.Second))
	case n < 11 && !off && w.rand.IntN(2) == 0:
		w.locked(func() { s.excused = true })
		w.cutFor(m, time.Duration(11+w.rand.IntN(30))*time.Second)
	case n < 12:
		w.log("fence", s)
		w.locked(func() { s.excused = true })
		must(w.t, []func(volume, node string) error{w.server().Fence, w.server().EndLeases}[w.rand.IntN(2)]("v", s.name))
	case n < 13 && !off:
		w.log("reboot", s)
		m.cut()
		w.locked(func() { m.destroyed, m.leaves = true, true })
		w.running.Go(m.Close)
		w.start(s)
	case !s.excused: // else it might not be able to say that it leaves
		w.log("unmount", s)
		w.locked(func() { m.leaves = true })
	}
}

// crashAll is crash, after which the hosts return in any order.
func (w *world) crashAll() {
	for _, s := range w.sites {
		if s.last != nil {
			w.cutFor(s.last, pause(w.rand, time.Second))
		}
	}
	w.t.Log(time.Now().Format("04:05.000"), "crash")
	w.crash()
}

func (w *world) cutFor(m *mount, d time.Duration) {
	w.state.Lock()
	defer w.state.Unlock()
	if m.off || m.destroyed {
		return
	}
	w.log(fmt.Sprint("cut for ", d), m.site)
	m.off = true
	m.cut()
	w.cuts.Go(func() {
		time.Sleep(d)
		w.locked(func() { m.off = false; m.heal() })
	})
}

// calm checks that nothing waits for long without a fault. Afterwards all hosts know what they have lost.
func (w *world) calm() {
	if slices.ContainsFunc(w.sites, func(s *site) bool { return s.excused }) {
		time.Sleep(3 * time.Second) // an idle host notices with its next renewal
	}
	time.Sleep(time.Second)
	w.state.Lock()
	defer w.state.Unlock()
	limit := time.Now().Add(calmTime)
	for s := range maps.Clone(w.steps) {
		for w.steps[s] && !s.m.destroyed && time.Now().Before(limit) {
			w.state.Unlock()
			time.Sleep(10 * time.Millisecond)
			w.state.Lock()
		}
		if w.steps[s] && !s.m.destroyed {
			w.t.Errorf("%s waits since %s", s.what, time.Since(s.began))
		}
	}
	for _, s := range w.sites {
		s.excused = false
	}
}

func (w *world) end() {
	for _, s := range w.sites {
		if m := s.last; m != nil {
			w.locked(func() { m.leaves, m.destroyed = true, w.t.Failed() })
			if w.t.Failed() {
				m.Close()
			}
		}
	}
	w.running.Wait()
	time.Sleep(time.Second) // for requests on their way
	if !w.t.Failed() {
		w.checkLog()
	}
}

// checkLog looks for lines that are lost or repeated.
func (w *world) checkLog() {
	buf := make([]byte, 8*w.tried+8)
	n, err := w.file(w.host("reader").Client, "log").Read(never, 0, buf)
	must(w.t, err)
	seen := map[uint64]bool{}
	for line := range slices.Chunk(buf[:n], 8) {
		no := binary.BigEndian.Uint64(line)
		if seen[no] || no == 0 {
			w.t.Errorf("the log has line %d too often", no)
		}
		seen[no] = true
	}
	for _, no := range w.lines {
		if !seen[no] {
			w.t.Errorf("the log lacks line %d", no)
		}
	}
}

// start mounts the volume, unless the last mount is still there.
func (w *world) start(s *site) {
	if m := s.last; m != nil && !m.destroyed {
		select {
		case <-m.gone:
		default:
			w.crashAll()
			return
		}
	}
	w.log("mount", s)
	s.starts++
	m := &mount{host: w.hostWith(nfsclient.Config{Owner: s.name, Verifier: [8]byte{s.starts}}), site: s, gone: make(chan struct{})}
	s.last = m
	m.before = func([]byte) {
		select {
		case w.request <- s:
		default:
		}
		time.Sleep(time.Millisecond)
	}
	seed := w.rand.Uint64()
	w.running.Go(func() {
		defer close(m.gone)
		var programs sync.WaitGroup
		for i := range uint64(2) {
			programs.Go(func() { w.program(m, fmt.Sprint("p", i), rand.New(rand.NewPCG(seed, i))) })
		}
		programs.Wait()
		w.do(m, "unmount", func() error { m.Close(); return nil })
	})
}

// do runs a step, which may fail only if its host has an excuse.
func (w *world) do(m *mount, what string, f func() error) (ok bool) {
	s := &step{m, m.site.name + ": " + what, time.Now()}
	w.locked(func() { w.steps[s] = true })
	err := f()
	w.state.Lock()
	defer w.state.Unlock()
	delete(w.steps, s)
	if err != nil && !m.site.excused && !m.destroyed {
		w.t.Errorf("%s %s: %v", time.Now().Format("04:05.000"), s.what, err)
	}
	return err == nil
}

// program keeps a file open for some transactions, and then another one.
func (w *world) program(m *mount, owner string, rnd *rand.Rand) {
	stays := func() (yes bool) {
		w.locked(func() { yes = !m.leaves })
		return yes
	}
	for stays() {
		var f *nfsclient.File
		no := rnd.IntN(len(w.acked))
		if !w.do(m, "open", func() (err error) {
			f, _, err = m.Create(never, nil, fmt.Sprint("f", no), proto.SetAttr{}, false, [8]byte{})
			return err
		}) {
			continue
		}
		m.Take()
		for n := rnd.IntN(30); n > 0 && stays(); n-- {
			by := nfsclient.Caller{Owners: []string{owner}, Opener: f.Opener()}
			if !w.do(m, "transaction", func() error { return w.increment(f, by, no, rnd) }) {
				w.do(m, "rollback", func() error { return errors.Join(f.Commit(by), f.Release(by, owner)) })
			}
			if rnd.IntN(3) == 0 {
				w.do(m, "requests that cannot be repeated", func() error { return w.unrepeatable(m) })
			}
			time.Sleep(pause(rnd, time.Second))
		}
		w.do(m, "close", func() error { return errors.Join(f.Release(never, owner), f.Close(never)) })
	}
}

func (w *world) increment(f *nfsclient.File, by nfsclient.Caller, no int, rnd *rand.Rand) error {
	if err := f.LockWait(by, by.Owners[0], whole); err != nil {
		return fmt.Errorf("lock: %w", err)
	}
	var acked, read, next counter
	w.locked(func() { w.tried++; acked, next.Writer = w.acked[no], w.tried })
	buf := make([]byte, binary.Size(read))
	if _, err := f.Read(by, 0, buf); err != nil {
		return fmt.Errorf("read: %w", err)
	}
	binary.Decode(buf, binary.BigEndian, &read)
	if read != acked && read.Value <= acked.Value { // a higher one is from a transaction that has failed late
		w.t.Errorf("file %d has %v after the commit of %v", no, read, acked)
	}
	time.Sleep(pause(rnd, 200*time.Millisecond))
	next.Value = read.Value + 1
	binary.Encode(buf, binary.BigEndian, next)
	if err := f.Write(by, 0, buf); err != nil {
		return fmt.Errorf("write: %w", err)
	}
	time.Sleep(pause(rnd, 100*time.Millisecond))
	if err := f.Commit(by); err != nil {
		return fmt.Errorf("commit: %w", err)
	}
	w.locked(func() {
		if w.values[[2]uint64{uint64(no), next.Value}] {
			w.t.Errorf("file %d got the value %d twice", no, next.Value)
		}
		w.values[[2]uint64{uint64(no), next.Value}] = true
		if next.Value > w.acked[no].Value {
			w.acked[no] = next
		}
	})
	if rnd.IntN(3) == 0 {
		if err := f.Lock(by, by.Owners[0], lockrange.Range{End: whole.End}); err != nil {
			return fmt.Errorf("downgrade: %w", err)
		}
		time.Sleep(pause(rnd, 100*time.Millisecond))
	}
	return f.Unlock(by, by.Owners[0], whole)
}

// unrepeatable appends a line to the log, and changes names in ways that fail the second time.
func (w *world) unrepeatable(m *mount) error {
	var no uint64
	w.locked(func() { w.tried++; no = w.tried })
	line, name := binary.BigEndian.AppendUint64(nil, no), fmt.Sprint(no)
	log, _, err := m.Create(never, nil, "log", proto.SetAttr{}, false, [8]byte{})
	if err != nil {
		return fmt.Errorf("open the log: %w", err)
	}
	by := nfsclient.Caller{Opener: log.Opener()}
	if err := errors.Join(log.Append(by, line), log.Commit(by), log.Close(by)); err != nil {
		return fmt.Errorf("append: %w", err)
	}
	w.locked(func() { w.lines = append(w.lines, no) })
	dir, err := m.Make(never, nil, name, nfsclient.Node{Kind: proto.Dir}, proto.SetAttr{})
	if err != nil {
		return fmt.Errorf("mkdir: %w", err)
	}
	f, a, err := m.Create(never, dir.FH, "first", proto.SetAttr{}, true, [8]byte(line))
	if err != nil {
		return fmt.Errorf("create: %w", err)
	}
	_, err = m.Link(never, a.FH, dir.FH, "second")
	return errors.Join(err, m.Rename(never, dir.FH, "first", dir.FH, "third"), m.Remove(never, dir.FH, "second"), m.Remove(never, dir.FH, "third"),
		f.Write(never, 0, line), f.Commit(never), f.Close(never), m.Remove(never, nil, name))
}

package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"appliance/nfs/copies"
	"appliance/nfs/store"
)

// place is a volume's directory. Either this node serves the volume, or it keeps a copy for the primary.
type place struct {
	use  sync.Mutex   // held while somebody uses copy, or the volume is opened or closed
	copy *copies.Copy // guarded by use

	// Guarded by Server.mu.
	conn     net.Conn  // of the primary whose records come, or wait for use
	peer     string    // that primary, or the last one
	serving  bool      // from the beginning of Lead to the end of Yield
	frozen   time.Time // until then silenced is not heard
	silenced string    // a primary; empty: any
	failed   time.Time // when the directory could not be opened last; Server.bad says why
}

// freezeTime is how long a copy gets nothing from its primary after Position, so that the node with the
// longest log can be chosen as the next one.
const freezeTime = 3 * time.Second

// reopenTime is how long Position repeats the error of a copy: it is asked often, and each attempt may replay the whole log.
const reopenTime = 5 * time.Second

// errBusy: the primary tries again.
var errBusy = errors.New("this node serves the volume, or another primary is chosen")

// place returns that of a volume. Called with mu held.
func (s *Server) place(name string) *place {
	p := s.places[name]
	if p == nil {
		options := func(file []byte) (store.Options, error) { return s.storeOptions(name, file) }
		p = &place{copy: copies.New(filepath.Join(s.dir, name), s.o.Reserve, options, s.o.Log)}
		s.places[name] = p
	}
	return p
}

// silence ends the connection of a volume's primary. change is called with mu held.
func (s *Server) silence(name string, change func(*place)) *place {
	s.mu.Lock()
	defer s.mu.Unlock()
	p := s.place(name)
	change(p)
	if p.conn != nil {
		p.conn.Close()
	}
	return p
}

func (s *Server) storeOptions(name string, file []byte) (store.Options, error) {
	f, err := decodeVolumeFile(file)
	o := store.Options{Log: s.o.Log, Now: s.o.Now, Reserve: s.o.Reserve, Checkpoint: s.o.Checkpoint, MaxBytes: f.Options.MaxBytes}
	if s.o.Blocks != nil {
		o.Others = func(ino store.Ino, block uint64) iter.Seq[store.Block] { return s.o.Blocks(name, ino, block) }
	}
	return o, err
}

// Term is the time in which one node serves a volume.
type Term struct {
	Epoch  uint64   // above that of all earlier terms
	Handed bool     // the previous primary has stopped
	InSync []string // other nodes whose copy is complete
	Wanted []string // other nodes that shall have a copy
	Spare  bool     // one of InSync is up, and could serve the volume instead
	// MaxBytes replaces that of the volume's options; 0 means no quota.
	MaxBytes uint64
	// Over reports whether a later term has begun; nil: none has. It is asked when no other primary can change the copy any more.
	Over func() bool
}

// ErrTermOver says that Lead has not opened a volume, because of Term.Over.
var ErrTermOver = errors.New("the volume has had another primary meanwhile")

// Replay opens a volume that Lead shall serve, which takes long after a crash. It leaves errors and a damaged log to Lead.
// It reports whether it has opened the volume.
func (s *Server) Replay(name string) bool {
	s.mu.Lock()
	p := s.place(name)
	s.mu.Unlock()
	if !p.use.TryLock() { // a primary may keep it for good
		return false
	}
	defer p.use.Unlock()
	if s.mayOpenCopy(name) != nil || p.copy.Open() != nil || store.CheckLog(filepath.Join(s.dir, name, "store")) != nil {
		return false
	}
	_, err := p.copy.Position()
	return err == nil
}

// Lead serves a volume whose data this node has, and keeps copies of it on other nodes. If it serves the
// volume already, only the wanted copies and the quota change.
func (s *Server) Lead(name string, t Term) error {
	p := s.silence(name, func(p *place) { p.serving = true })
	p.use.Lock()
	defer p.use.Unlock()
	if s.closed.Load() {
		return errClosed
	}
	if x, err := s.export(name); err == nil {
		if x.primary != nil {
			x.primary.Want(t.Wanted)
			x.resize(t.MaxBytes)
		}
		return nil
	}
	var x *export
	err := ErrTermOver
	if t.Over == nil || !t.Over() {
		x, err = s.open(name, p, t)
		s.noteOpen(name, err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if err != nil {
		p.serving = false
		return err
	}
	s.ex[name] = x
	return nil
}

// noteOpen records the result of an attempt to open a volume or its copy. Called with the place's use held.
func (s *Server) noteOpen(name string, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.bad, name)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		s.bad[name], s.place(name).failed = err, time.Now()
	}
}

// open opens a volume in order to serve it. Called with the place's use held.
func (s *Server) open(name string, p *place, t Term) (*export, error) {
	if t.Spare && p.copy.Open() == nil {
		if err := store.CheckLog(filepath.Join(s.dir, name, "store")); err != nil {
			return nil, fmt.Errorf("volume %s is left to a master with a complete copy: %w", name, err)
		}
	}
	v, raw, err := p.copy.Take()
	if err != nil {
		if _, have := os.Stat(filepath.Join(s.dir, name, "store")); have == nil && errors.Is(err, fs.ErrNotExist) {
			err = errors.New("volume.json is missing: restore it from a backup")
		}
		return nil, fmt.Errorf("volume %s: %w", name, err)
	}
	f, err := decodeVolumeFile(raw)
	if err == nil {
		err = s.settle(name, p, true)
	}
	if err != nil {
		return nil, errors.Join(err, v.CloseWithin(0))
	}
	if s.o.Copies == nil {
		return newExport(name, v, f, s.o, nil, ""), nil
	}
	const restarts = 1 << 16 // each one of a term has an epoch of its own
	var after time.Time
	var replaced string
	if t.Epoch > 0 && !t.Handed {
		after = p.copy.LeaseEnd().Add(dirLeaseTime) // its last answer may give a lease
		s.mu.Lock()
		replaced = p.peer
		s.mu.Unlock()
	}
	primary, err := copies.Lead(s.o.Copies(name), v, raw, t.Epoch*restarts, t.InSync, after)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("volume %s: %w", name, err), v.CloseWithin(0))
	}
	primary.Want(t.Wanted)
	v.SetMaxBytes(t.MaxBytes)
	return newExport(name, v, f, s.o, primary, replaced), nil
}

// Yield stops serving a volume. Before that, its copies get everything that was written, unless another
// node serves it already (moved). It waits for no checkpoint, because apps wait for the next primary meanwhile.
func (s *Server) Yield(name string, moved bool) error {
	s.mu.Lock()
	p := s.place(name)
	s.mu.Unlock()
	p.use.Lock()
	defer p.use.Unlock()
	return s.yield(name, p, moved, 0)
}

// yield is called with the place's use held.
func (s *Server) yield(name string, p *place, moved bool, checkpoint time.Duration) error {
	s.mu.Lock()
	x := s.ex[name]
	delete(s.ex, name)
	s.mu.Unlock()
	if x == nil {
		return nil
	}
	err := x.close(moved, checkpoint)
	s.mu.Lock()
	defer s.mu.Unlock()
	p.serving = false
	return err
}

// Receive keeps a copy of a volume for its primary, which is peer, until the connection ends. The hello line
// must have been answered.
func (s *Server) Receive(c net.Conn, peer, name string) error {
	defer c.Close()
	s.mu.Lock()
	p := s.place(name)
	replaced := s.o.Leads != nil && !s.o.Leads(name, peer) // under the lock: else it could come after the next one
	if replaced || p.serving || time.Now().Before(p.frozen) && (p.silenced == peer || p.silenced == "") {
		s.mu.Unlock()
		return errBusy
	}
	if p.conn != nil {
		p.conn.Close()
	}
	p.conn, p.peer = c, peer
	s.mu.Unlock()
	p.use.Lock()
	defer p.use.Unlock()
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if p.conn == c {
			p.conn = nil
		}
	}()
	if err := s.mayOpenCopy(name); err != nil { // since the wait for use
		return err
	}
	if err := s.settle(name, p, false); err != nil {
		return err
	}
	s.noteOpen(name, nil) // what cannot be opened is made again
	return p.copy.Receive(c)
}

// DisconnectFailed ends the connections of copies that have stopped, and of complete ones if there is a DiskFault. The
// primary connects again, and finds out what is wrong; without writes it would not notice. A new copy goes on, since it may be
// what slows the disk down. It does not wait for the disk, and complete must not call the server.
func (s *Server) DisconnectFailed(complete func(name string) bool) {
	badDisk := s.DiskFault() != nil
	s.mu.Lock()
	defer s.mu.Unlock()
	for name, p := range s.places {
		if v := p.copy.Open(); p.conn != nil && (badDisk && complete(name) || v != nil && v.Err() != nil) {
			p.conn.Close()
		}
	}
}

// DisconnectCopies ends the connections of all copies. Their primaries connect again.
func (s *Server) DisconnectCopies() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, p := range s.places {
		if p.conn != nil {
			p.conn.Close()
		}
	}
}

// mayOpenCopy is called with the place's use held.
func (s *Server) mayOpenCopy(name string) error {
	if s.closed.Load() {
		return errClosed
	}
	if s.Serves(name) {
		return errBusy
	}
	return nil
}

// Position returns the end of the log of this node's copy. For a short time after that, primary cannot change the copy; if
// that is empty, the last one that it has heard, or anybody. It fails if the disk could not serve the volume, or has not
// answered when ctx ends; one goroutine for each volume goes on waiting then.
// A copy that cannot be opened is listed by Damaged, and tried again after some seconds.
func (s *Server) Position(ctx context.Context, name, primary string) (store.Position, error) {
	if !volumeName.MatchString(name) {
		return store.Position{}, badName(name)
	}
	if err := s.unfit(); err != nil {
		return store.Position{}, err
	}
	p := s.silence(name, func(p *place) { p.frozen, p.silenced = time.Now().Add(freezeTime), cmp.Or(primary, p.peer) })
	select {
	case r := <-s.positions.DoChan(name, func() (any, error) { return s.position(name, p) }):
		return r.Val.(store.Position), r.Err
	case <-ctx.Done():
		return store.Position{}, ctx.Err()
	}
}

func (s *Server) position(name string, p *place) (store.Position, error) {
	p.use.Lock()
	defer p.use.Unlock()
	defer s.positions.Forget(name) // whoever asks after the unlock must not share this answer: it may be outdated
	if err := s.mayOpenCopy(name); err != nil {
		return store.Position{}, err
	}
	s.mu.Lock()
	err, failed := s.bad[name], p.failed
	s.mu.Unlock()
	if err != nil && time.Since(failed) < reopenTime {
		return store.Position{}, err
	}
	at, err := p.copy.Position()
	s.noteOpen(name, err)
	return at, err
}

// opened returns a volume that this node serves, or its copy if that is open.
func (s *Server) opened(name string) (*store.Volume, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if x := s.ex[name]; x != nil {
		return x.vol, nil
	}
	if p := s.places[name]; p != nil {
		if v := p.copy.Open(); v != nil {
			return v, nil
		}
	}
	return nil, fmt.Errorf("%w: no copy of %s", ErrNoVolume, name)
}

// openedAll returns the volumes that this node serves, and its open copies.
func (s *Server) openedAll() (out []*store.Volume) {
	s.mu.Lock()
	names := slices.Collect(maps.Keys(s.places))
	s.mu.Unlock()
	for _, name := range names {
		if v, err := s.opened(name); err == nil {
			out = append(out, v)
		}
	}
	return out
}

// Block returns a block of a file as this node has it.
func (s *Server) Block(name string, ino store.Ino, block uint64) (store.Block, error) {
	v, err := s.opened(name)
	if err != nil {
		return store.Block{}, err
	}
	return v.Block(ino, block)
}

// HasDamage is store.Volume.HasDamage. It is false if this node does not have the volume open.
func (s *Server) HasDamage(name string) bool {
	v, err := s.opened(name)
	return err == nil && v.HasDamage()
}

// Scrub checks and repairs this node's data of a volume, see store.Volume.Scrub. It ends when that is closed.
func (s *Server) Scrub(ctx context.Context, name string, every time.Duration) error {
	v, err := s.opened(name)
	if err != nil {
		return err
	}
	return v.Scrub(ctx, every)
}

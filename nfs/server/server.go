// Package server is an NFSv4.1 server (RFC 8881) for named volumes. A connection gives access to
// exactly one volume, whose root is the root file handle. State, leases and grace period are
// separate for each volume, so that a volume can move to another node independently.
package server

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"log/slog"
	"maps"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sync/singleflight"

	"appliance/nfs/copies"
	"appliance/nfs/rpc"
	"appliance/nfs/store"
	"appliance/raft/durable"
)

// Errors of the volume API. Each is wrapped with the volume's name.
var (
	ErrNoVolume = errors.New("no such volume")        // never created here, or removed
	ErrExists   = errors.New("volume exists already") // choose another name
	ErrName     = errors.New("bad volume name")       // see volumeName
	ErrDenied   = errors.New("access denied")         // by Options.Authorize
)

// Defaults of Options.
const (
	DefaultLease = 20 * time.Second // for which locks of a dead client block others; see lease.go for exceptions
	DefaultGrace = 90 * time.Second // it ends earlier when all clients have reclaimed, and later after an outage
	helloTimeout = 10 * time.Second // then a peer that sends nothing is disconnected
)

// Options of a server. The zero value is usable.
type Options struct {
	Log   *slog.Logger
	Now   func() time.Time
	Lease time.Duration
	Grace time.Duration
	// Authorize decides whether peer may use volume; nil allows all. Its error is sent to the peer.
	// One that wraps rpc.ErrFenced ends the peer's mount.
	Authorize func(peer, volume string) error
	// Users returns which nodes currently use a volume, by the newest state; nil: no restriction.
	// Other nodes are fenced before the next connection is admitted.
	Users func(volume string) (uses func(node string) bool)
	// Alive returns whether a node answers. The grace period is relaxed if it waits only for clients of nodes that do not.
	// nil: all do. It must not block.
	Alive func(node string) bool
	// Writes returns whether programs on a node may write to a volume; nil: on all. It restricts nobody, but decides
	// whether other nodes cache data. It must not block.
	Writes func(volume, node string) bool
	// Copies returns what the primary of a volume needs to keep copies of it. Then a volume is served after
	// Lead only. nil: all volumes are served from the start, and have no copies.
	Copies func(volume string) copies.Config
	// Leads returns whether a node is a volume's primary, and so may change this node's copy; nil: any may. It must not block.
	Leads func(volume, node string) bool
	// Blocks is store.Options.Others for every volume; nil: there are no other copies.
	Blocks func(volume string, ino store.Ino, block uint64) iter.Seq[store.Block]
	// CheckDisk returns an error if the directory is not on its disk. That is a DiskFault, and no volume is made.
	// nil: it always is.
	CheckDisk func() error
	// Delegate returns whether a client may have a volume for itself. Every node that may serve the volume later
	// must know delegations. nil: it may.
	Delegate func() bool
	// Reserve and Checkpoint are the store.Options of every volume; 0 means the default.
	Reserve    uint64
	Checkpoint int64
}

// VolumeOptions are stored with a volume when it is created.
type VolumeOptions struct {
	Mode      uint32 `json:"mode,omitempty"` // of the root directory; 0 means 0755
	UID       uint32 `json:"uid,omitempty"`
	GID       uint32 `json:"gid,omitempty"`
	MaxBytes  uint64 `json:"max_bytes,omitempty"`  // 0 means no quota
	AllSquash bool   `json:"all_squash,omitempty"` // all requests are executed as UID and GID
}

// Server serves the volumes in a directory. Safe for concurrent use.
type Server struct {
	dir string
	o   Options
	mu  sync.Mutex
	ex  map[string]*export
	bad map[string]error // volumes that cannot be opened, and why

	places map[string]*place
	closed atomic.Bool // no volume or copy is opened any more

	positions singleflight.Group        // by volume
	probes    singleflight.Group        // one at a time
	probing   atomic.Pointer[time.Time] // since when the disk has not answered a probe; nil: it has
	probed    atomic.Pointer[error]     // the result of the last one
}

var volumeName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._@-]{0,127}$`)

// Open opens every volume in dir. If one cannot be opened the others are still served: it is logged
// and listed, and Stats and clients get the error.
func Open(dir string, o Options) (*Server, error) {
	o = o.withDefaults()
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	s := &Server{dir: dir, o: o, ex: map[string]*export{}, bad: map[string]error{}, places: map[string]*place{}}
	s.probed.Store(new(o.CheckDisk()))
	for _, e := range entries {
		if !volumeName.MatchString(e.Name()) {
			if strings.HasPrefix(e.Name(), newPrefix) || strings.HasPrefix(e.Name(), oldPrefix) || strings.HasPrefix(e.Name(), gonePrefix) {
				_ = os.RemoveAll(filepath.Join(dir, e.Name())) // else at the next start
			}
			continue // partly created or removed
		}
		if o.Copies != nil {
			continue
		}
		if err := s.Lead(e.Name(), Term{}); err != nil && !errors.Is(err, fs.ErrNotExist) {
			o.Log.Error("volume cannot be served", "volume", e.Name(), "err", err)
		}
	}
	return s, nil
}

func (o Options) withDefaults() Options {
	if o.CheckDisk == nil {
		o.CheckDisk = func() error { return nil }
	}
	if o.Log == nil {
		o.Log = slog.New(slog.DiscardHandler)
	}
	if o.Now == nil {
		o.Now = time.Now
	}
	if o.Lease == 0 {
		o.Lease = DefaultLease
	}
	if o.Grace == 0 {
		o.Grace = DefaultGrace
	}
	return o
}

// CreateVolume creates an empty volume atomically.
func (s *Server) CreateVolume(name string, vo VolumeOptions) error {
	if !volumeName.MatchString(name) {
		return badName(name)
	}
	if err := s.o.CheckDisk(); err != nil {
		return err
	}
	f := volumeFile{ID: make([]byte, volumeIDLen), Options: vo}
	rand.Read(f.ID)
	if err := s.add(name, func(dir string) error { return s.create(dir, f) }); err != nil {
		return fmt.Errorf("create volume %s: %w", name, err)
	}
	s.o.Log.Info("volume created", "volume", name)
	return nil
}

// add has put make the directory of a new volume.
func (s *Server) add(name string, put func(dir string) error) error {
	p := s.silence(name, func(*place) {})
	dir := filepath.Join(s.dir, name)
	p.use.Lock()
	_, err := os.Stat(dir)
	if errors.Is(err, fs.ErrNotExist) {
		err = put(dir)
	} else if err == nil {
		err = ErrExists
	}
	p.use.Unlock()
	if err == nil && s.o.Copies == nil {
		err = s.Lead(name, Term{})
	}
	return err
}

func badName(name string) error {
	return fmt.Errorf("%w %q: use letters, digits, '.', '_', '-' and '@', at most 128, starting with a letter or digit", ErrName, name)
}

// RemoveVolume deletes a volume with its data, even if it is in use: its connections are closed,
// and new ones are refused. It returns the freed disk space in bytes. It can be repeated after a
// failure or a crash, also if nothing is left.
func (s *Server) RemoveVolume(name string) (freed uint64, err error) {
	if !volumeName.MatchString(name) {
		return 0, badName(name)
	}
	p := s.silence(name, func(*place) {})
	p.use.Lock()
	defer p.use.Unlock()
	s.noteOpen(name, nil)
	if err := errors.Join(s.yield(name, p, true, 0), p.copy.Close()); err != nil {
		s.o.Log.Warn("removed volume was not closed properly", "volume", name, "err", err)
	}
	if err := s.settle(name, p, false); err != nil {
		return 0, err
	}
	dir, gone := filepath.Join(s.dir, name), filepath.Join(s.dir, gonePrefix+name)
	for _, d := range []string{dir, gone, filepath.Join(s.dir, newPrefix+name), filepath.Join(s.dir, oldPrefix+name)} {
		n, err := DiskUse(d)
		if err == nil && d != dir { // it is left from an interrupted removal or copy
			err = os.RemoveAll(d)
		}
		if err != nil {
			return 0, fmt.Errorf("delete volume %s: %w", name, err)
		}
		freed += n
	}
	err = os.Rename(dir, gone) // a partly deleted volume must not be opened again
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		err = errors.Join(os.RemoveAll(gone), durable.SyncDir(s.dir))
	}
	if err != nil {
		return 0, fmt.Errorf("delete volume %s: %w", name, err)
	}
	s.o.Log.Info("volume removed", "volume", name, "freed", freed)
	return freed, nil
}

// DiskUse returns the disk usage of the files in dir; 0 if dir does not exist.
func DiskUse(dir string) (sum uint64, err error) {
	err = filepath.WalkDir(dir, func(_ string, e fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := e.Info()
		if err != nil {
			return err
		}
		if st, ok := info.Sys().(*syscall.Stat_t); ok {
			sum += uint64(st.Blocks) * 512
		}
		return nil
	})
	if errors.Is(err, fs.ErrNotExist) {
		return sum, nil
	}
	return sum, err
}

// missing returns why a volume has no export. Called with mu held.
func (s *Server) missing(name string) error {
	if err := s.bad[name]; err != nil {
		return err
	}
	return fmt.Errorf("%w: %s", ErrNoVolume, name)
}

// Damaged lists damaged files of volumes and copies, and volumes that cannot be opened.
func (s *Server) Damaged() (out []store.Damage) {
	s.mu.Lock()
	for name, err := range s.bad {
		out = append(out, store.Damage{File: filepath.Join(s.dir, name), Why: err.Error(),
			Fix: "start all masters: a complete copy replaces this one by itself. If there is none: appliance backup restore REPOSITORY --volume NAME"})
	}
	s.mu.Unlock()
	for _, v := range s.openedAll() {
		out = append(out, v.Damaged()...)
	}
	slices.SortFunc(out, func(a, b store.Damage) int { return strings.Compare(a.File, b.File) })
	return out
}

// Volumes returns the sorted names of the volumes whose data this node has.
func (s *Server) Volumes() []string { return s.list("") }

// Unfinished returns the sorted names of the volumes of which this node has begun a new copy.
func (s *Server) Unfinished() []string { return s.list(newPrefix) }

func (s *Server) list(prefix string) (out []string) {
	entries, err := os.ReadDir(s.dir)
	if err != nil {
		s.o.Log.Error("cannot list the volumes", "err", err)
	}
	for _, e := range entries {
		if name, ok := strings.CutPrefix(e.Name(), prefix); ok && volumeName.MatchString(name) {
			out = append(out, name)
		}
	}
	return out
}

// Serves reports whether this node serves a volume.
func (s *Server) Serves(name string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ex[name] != nil
}

func (s *Server) export(name string) (*export, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	x := s.ex[name]
	if x == nil {
		return nil, s.missing(name)
	}
	return x, nil
}

// HasSpaceAgain is store.Volume.HasSpaceAgain for a volume that is served.
func (s *Server) HasSpaceAgain(name string) bool {
	x, err := s.export(name)
	return err == nil && x.vol.HasSpaceAgain()
}

// Stats describes a volume.
type Stats struct {
	store.Usage
	Clients, Opens, Locks int
	Grace                 bool
	Failed                string // error with which the volume stopped, or empty
}

// Stats returns the statistics of a volume.
func (s *Server) Stats(name string) (Stats, error) {
	x, err := s.export(name)
	switch {
	case err != nil && !errors.Is(err, ErrNoVolume):
		return Stats{Failed: err.Error()}, nil
	case err != nil:
		return Stats{}, err
	}
	return x.stats(), nil
}

// Serve reads the connection's hello line, checks access, and serves the volume until the
// connection ends or ctx is done. It owns and closes c.
func (s *Server) Serve(ctx context.Context, c net.Conn, peer string) error {
	defer c.Close()
	c.SetDeadline(time.Now().Add(helloTimeout))
	volume, err := rpc.ReadHello(c)
	if err != nil {
		return err
	}
	return s.Accept(ctx, c, peer, volume)
}

// Accept is Serve for a connection whose hello line has been read.
func (s *Server) Accept(ctx context.Context, c net.Conn, peer, volume string) error {
	c = rpc.Adopt(c)
	defer c.Close()
	c.SetDeadline(time.Now().Add(helloTimeout))
	x, err := s.admit(c, peer, volume)
	if err != nil {
		return errors.Join(err, rpc.WriteHelloReply(c, err))
	}
	if err := rpc.WriteHelloReply(c, nil); err != nil {
		x.leave()
		return err
	}
	c.SetDeadline(time.Time{})
	return x.serve(ctx)
}

// ServeVolume is Serve for a connection without hello line, such as that of a kernel client.
func (s *Server) ServeVolume(ctx context.Context, c net.Conn, peer, volume string) error {
	defer c.Close()
	x, err := s.admit(c, peer, volume)
	if err != nil {
		return err
	}
	return x.serve(ctx)
}

// closeTime limits the checkpoints of Close.
const closeTime = 5 * time.Second

// Close closes all connections, and the volumes after a checkpoint, if that takes no more than a few seconds. Copies get
// all that was written.
func (s *Server) Close() error {
	s.closed.Store(true)
	s.mu.Lock()
	names := slices.Collect(maps.Keys(s.places))
	s.mu.Unlock()
	errs := make([]error, len(names))
	var all sync.WaitGroup
	for i, name := range names {
		all.Go(func() {
			if x, err := s.export(name); err == nil && x.primary != nil { // whoever has use may wait for copies, too
				defer time.AfterFunc(copyTime, x.primary.Close).Stop()
			}
			p := s.silence(name, func(*place) {})
			p.use.Lock()
			defer p.use.Unlock()
			errs[i] = errors.Join(s.yield(name, p, false, closeTime), p.copy.CloseWithin(closeTime))
		})
	}
	all.Wait()
	return errors.Join(errs...)
}

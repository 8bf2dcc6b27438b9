// Package client is an NFSv4.1 client (RFC 8881) for one volume. It retries for ever: a request
// blocks until the server has executed it exactly once, despite broken connections (with the
// session's slots) and restarts of the server (it reclaims opens and locks in the grace period, and
// sends uncommitted data again).
package client

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"appliance/nfs/proto"
)

const (
	slots        = 16 // requests in flight; more would only queue at the server's disk
	maxPending   = 4 << 20
	dialTimeout  = 5 * time.Second
	closeTimeout = 8 * time.Second // for changes that are not durable; then mount.Unmount kills the process
	dialBackoff  = 20 * time.Millisecond
	dialBackMax  = 500 * time.Millisecond
	delayMin     = 5 * time.Millisecond
	delayMax     = 200 * time.Millisecond
	replyTimeout = 60 * time.Second // after this time without a reply the connection is closed
	defaultLease = 20 * time.Second
)

// Config of a client. Dial and Owner are required.
type Config struct {
	// Dial returns a connection on which the volume has been accepted.
	Dial func(context.Context) (net.Conn, error)
	// Owner identifies this client permanently, also after restarts; it must be unique.
	Owner string
	// Verifier is different at every start of the client: the server then drops the state of the
	// previous run.
	Verifier [8]byte
	// Shared is called after Exclusive has become 0, and before another client uses the volume; nil: nobody
	// needs to know.
	Shared func()
	Log    *slog.Logger
}

// Client is safe for concurrent use.
type Client struct {
	cfg    Config
	ctx    context.Context
	cancel context.CancelFunc
	wg     group
	fenced chan struct{} // closed when the server has refused this client permanently
	once   sync.Once

	dialing chan struct{} // semaphore for dialling
	cmu     sync.Mutex
	conn    *conn
	xid     atomic.Uint32

	// gate is held for reading while a request is in flight and its result is recorded, and for
	// writing while a new session is created and state reclaimed. So recovery sees either the complete
	// effect of a request or none.
	gate     modeLock
	gen      uint64 // of the session; guarded by gate
	clientID uint64
	session  proto.SessionID
	free     chan *slot
	nslots   int
	lease    time.Duration
	begun    chan struct{} // for renew: there is a first session

	smu       sync.Mutex // guards the maps; never held during a request
	opens     map[*openState]bool
	files     map[uint64]*File
	nextOwn   uint64
	saving    saving[uint64] // by the numbers of writes
	written   atomic.Uint64  // number of the last write that became pending
	pending   atomic.Int64   // bytes written and not committed
	commitDue atomic.Bool    // see commitSoon

	leases   dirLeases
	versions dataVersions

	// mode is held for reading by each operation, and for writing while the client gets the volume for itself or
	// gives it back. It is the first of all locks.
	mode     modeLock
	own      atomic.Pointer[delegation] // nil: other clients may use the volume
	wants    atomic.Bool                // see Take
	taking   atomic.Bool                // an attempt is running
	ring     ring                       // of the present delegation; guarded by its mu
	synced   inodes                     // files that were synced since they were removed or truncated last
	unsaved  inodes                     // closed files and directories with lost changes that nobody has heard of yet
	periods  atomic.Uint64              // number of delegations until now
	returned atomic.Int64               // time of the last return, in nanoseconds since the epoch
}

type slot struct {
	no  uint32
	seq uint32
}

// ErrClosed is returned by requests after the client has been closed.
var ErrClosed = errors.New("nfs client closed")

// New returns a client. It connects when it is first used.
func New(cfg Config) *Client {
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	c := &Client{cfg: cfg, fenced: make(chan struct{}), dialing: make(chan struct{}, 1), begun: make(chan struct{}, 1),
		lease: defaultLease, opens: map[*openState]bool{}, files: map[uint64]*File{}}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	c.wg.Go(c.renew)
	return c
}

// Fenced is closed when this host may no longer use the volume. All requests fail from then on,
// because the client's locks may belong to another client.
func (c *Client) Fenced() <-chan struct{} { return c.fenced }

// Close ends the session if the server can be reached now, and closes the client in any case.
func (c *Client) Close() {
	c.cmu.Lock()
	if c.conn == nil { // there is no session to end, but recover may still try to begin one
		c.cancel()
	}
	c.cmu.Unlock()
	done := make(chan struct{})
	go func() {
		select {
		case <-time.After(closeTimeout):
		case <-done:
		}
		c.cancel()
	}()
	c.closeDelegation()
	time.AfterFunc(dialTimeout, c.cancel)
	c.destroy()
	close(done)
	c.cancel()
	c.cmu.Lock()
	if c.conn != nil {
		c.conn.close()
	}
	c.cmu.Unlock()
	c.wg.Wait()
}

// renew renews the lease while the client is idle. It reconnects immediately after a broken connection, even without
// requests, because a restarted server waits until every client has reclaimed.
func (c *Client) renew() {
	for {
		c.gate.enter(Caller{})
		every, live := c.lease/3, c.gen > 0
		c.gate.leave()
		var broken <-chan struct{}
		c.cmu.Lock()
		if c.conn != nil && live {
			broken = c.conn.dead
		}
		c.cmu.Unlock()
		select {
		case <-c.ctx.Done():
			return
		case <-c.begun:
			continue
		case <-broken:
		case <-time.After(min(every, 10*time.Second)):
		}
		idle := Caller{C: c.ctx.Done()}
		if live && c.do(idle, request{}) != nil {
			c.sleep(idle, delayMax) // then check again
		}
		if live {
			c.tryTake()
		}
	}
}

// request is one COMPOUND. build may run several times; parse runs at most once, with the gate
// held, and only if all operations up to the failing one can be decoded.
type request struct {
	build func(*ops)
	parse func(*results) error
}

// doOpen is do for requests that use an open file. If the caller has lost a lock on the file, even
// while the request is retried, it returns EIO.
func (c *Client) doOpen(by Caller, f *File, s *openState, r request) error {
	build := r.build
	r.build = func(o *ops) {
		if o.lost = s.lost.Load() || f.lost(by); !o.lost {
			build(o)
		}
	}
	err := c.do(by, r)
	if err == syscall.EINTR { // the request is still executed, and needs its locks until then
		f.mu.Lock()
		defer f.mu.Unlock()
		for _, owner := range by.Owners {
			if f.locks[owner] != nil {
				f.noteKilled(owner)
			}
		}
	}
	return err
}

// do sends a request and retries until there is a final result. Errors are syscall.Errno,
// proto.Status, ErrClosed, or EINTR if interrupted.
func (c *Client) do(by Caller, r request) error {
	wait := delayMin
	for {
		gen, err := c.attempt(by, r)
		var st proto.Status
		if !errors.As(err, &st) {
			return err
		}
		switch st {
		case proto.ErrBadSession, proto.ErrDeadSession, proto.ErrSeqMisordered, proto.ErrBadSlot, proto.ErrBadHighSlot,
			proto.ErrStaleClientid, proto.ErrSeqFalseRetry, errNoSession:
			if err := c.awaitRecovery(by, gen); err != nil {
				return err
			}
			continue
		case proto.ErrStaleStateid, proto.ErrBadStateid, proto.ErrExpired, proto.ErrOldStateid:
			if now, interrupted := c.generation(by); interrupted != nil || now == gen {
				return cmp.Or(interrupted, err)
			}
			continue
		case proto.ErrUncachedRep:
			continue
		case proto.ErrDelay, proto.ErrGrace:
			if err := c.sleep(by, wait); err != nil {
				return err
			}
			wait = min(2*wait, delayMax)
			continue
		}
		return err
	}
}

// Internal statuses.
const (
	errNoSession proto.Status = 1<<31 + iota // there is no session yet
	errRunning                               // the server still executes the request, which arrived before on another connection
)

// generation returns the number of the session. It waits for a running recovery, or returns EINTR.
func (c *Client) generation(by Caller) (uint64, error) {
	if err := c.gate.enter(by); err != nil {
		return 0, err
	}
	defer c.gate.leave()
	return c.gen, nil
}

// awaitRunning returns when all requests that run have their results, also those whose callers were killed.
func (c *Client) awaitRunning() {
	c.gate.lock()
	c.gate.unlock()
}

func (c *Client) sleep(by Caller, d time.Duration) error {
	t := time.NewTimer(d)
	defer t.Stop()
	_, err := receive(by, t.C, c.ctx.Done())
	return err
}

// acquire adds an element to a semaphore. It returns EINTR if the caller is killed before, or ErrClosed.
func (c *Client) acquire(by Caller, sem chan struct{}) error {
	select {
	case sem <- struct{}{}: // also for a killed caller
		return nil
	default:
	}
	for w := by.watch(); ; {
		select {
		case sem <- struct{}{}:
			return nil
		case <-c.ctx.Done():
			return ErrClosed
		case <-w.C:
			if w.killed() {
				return syscall.EINTR
			}
		}
	}
}

// attempt sends the request once, in a slot of the current session.
func (c *Client) attempt(by Caller, r request) (gen uint64, err error) {
	if err := c.gate.enter(by); err != nil {
		return 0, err
	}
	gen = c.gen
	if gen == 0 {
		c.gate.leave()
		return gen, errNoSession
	}
	s, err := c.takeSlot(by)
	if err != nil {
		c.gate.leave()
		return gen, err
	}
	o, free, resume := c.newOps(s, r.build), c.free, func() {}
	if o.changes {
		resume = c.leases.suspend()
	}
	release := func() {
		resume()
		free <- s
		c.gate.leave()
	}
	if o.lost {
		release()
		return gen, syscall.EIO
	}
	s.seq++
	err = c.execute(by, o, r.parse)
	if errors.Is(err, syscall.EINTR) { // the slot stays in use until the server has replied
		c.wg.Go(func() {
			defer release()
			c.execute(Caller{}, o, r.parse)
		})
		return gen, err
	}
	defer release()
	return gen, err
}

// execute sends the same request until there is a result. A new one would be executed once more.
func (c *Client) execute(by Caller, o *ops, parse func(*results) error) error {
	for wait := delayMin; ; wait = min(2*wait, delayMax) {
		rep, err := c.exchange(by, o)
		if err == nil {
			err = o.finish(rep, parse)
		}
		if err != errRunning {
			return err
		}
		if err := c.sleep(by, wait); err != nil {
			return err
		}
	}
}

func (c *Client) takeSlot(by Caller) (*slot, error) {
	select {
	case s := <-c.free: // also for a killed caller
		return s, nil
	default:
		return receive(by, c.free, c.ctx.Done())
	}
}

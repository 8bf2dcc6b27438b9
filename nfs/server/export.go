package server

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"appliance/nfs/copies"
	"appliance/nfs/proto"
	"appliance/nfs/store"
)

const (
	volumeIDLen = 16
	// originMemory is how long the requests of a session stay recorded after a restart, or after its client has expired.
	originMemory = 10 * time.Minute
	// maxOldSessions limits those sessions. The requests of further ones are forgotten at once.
	maxOldSessions = 4096
)

// export is the protocol state of one volume.
type export struct {
	name    string
	id      [volumeIDLen]byte
	vo      VolumeOptions
	o       Options
	log     *slog.Logger
	vol     *store.Volume
	primary *copies.Primary // nil without copies
	leases  *dirLeases
	bootTag uint32
	verf    [8]byte // write verifier: new at every start
	started time.Time
	// replaced is the previous primary, if this node has taken over without its help.
	replaced string
	// firstNew is the first inode that is younger than the start.
	firstNew store.Ino

	// admission is held while a connection is admitted, so that a node cannot be admitted while it is
	// being fenced.
	admission sync.Mutex

	mu        sync.Mutex
	nextID    uint64
	clients   map[uint64]*client
	owners    map[string]*client // confirmed
	sessions  map[proto.SessionID]*session
	files     map[store.Ino]*fileState
	reclaim   map[string]bool               // owners that may still reclaim; nil after the grace period
	taken     map[store.Ino]bool            // see relaxGrace; nil before that, and after the grace period
	oldSess   map[proto.SessionID]time.Time // since when they have ended
	dropped   []*session                    // see draining
	conns     map[*conn]bool
	heard     time.Time // the last request of any client
	answering period    // from the first reply after an outage to the latest one
	closed    bool
	versions  dataVersions

	delegation atomic.Pointer[delegation] // changed with mu held; nil: there is none
	awaited    atomic.Bool                // the client that had one before a restart may continue with it

	wg   sync.WaitGroup
	stop context.CancelFunc
}

func newExport(name string, v *store.Volume, f volumeFile, o Options, primary *copies.Primary, replaced string) *export {
	x := &export{name: name, vo: f.Options, o: o, vol: v, primary: primary, replaced: replaced, log: o.Log.With("volume", name), started: o.Now(),
		leases: newDirLeases(), clients: map[uint64]*client{}, owners: map[string]*client{}, sessions: map[proto.SessionID]*session{},
		files: map[store.Ino]*fileState{}, reclaim: map[string]bool{}, conns: map[*conn]bool{}, oldSess: map[proto.SessionID]time.Time{}}
	copy(x.id[:], f.ID)
	var r [20]byte
	rand.Read(r[:])
	x.bootTag = binary.BigEndian.Uint32(r[:]) | 1 // not 0, which special stateids use
	if x.bootTag == ^uint32(0) {
		x.bootTag = 1
	}
	copy(x.verf[:], r[4:12])
	x.nextID = binary.BigEndian.Uint64(r[12:]) >> 1
	for _, c := range v.Clients() {
		if ownerNode(c) != inside {
			x.reclaim[c] = true
		} else if _, err := v.RemoveClient(c); err != nil { // it ended with its process
			x.log.Warn("cannot remove a client that has ended", "client", c, "err", err)
		}
	}
	x.firstNew = v.KeepOrphans() // until the grace period ends
	for _, s := range v.Origins() {
		x.oldSess[s] = x.started
	}
	x.awaited.Store(len(v.Delegations()) > 0)
	if !x.awaited.Load() { // to abandon a delegation waits for the copies: that is left to sweep
		x.mu.Lock()
		x.maybeEndGrace()
		x.mu.Unlock()
	}
	ctx, cancel := context.WithCancel(context.Background())
	x.stop = cancel
	x.wg.Add(1)
	go x.sweep(ctx)
	return x
}

// sweep ends the grace period and removes expired clients until ctx is done.
func (x *export) sweep(ctx context.Context) {
	defer x.wg.Done()
	t := time.NewTicker(min(x.o.Lease/4, time.Second))
	defer t.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-t.C:
		}
		x.leases.sweep()
		x.skipFormerUsers()
		x.mu.Lock()
		now := x.o.Now()
		x.maybeEndGrace()
		for _, c := range x.clients {
			if x.abandoned(c) {
				x.expire(c)
			}
		}
		for s, ended := range x.oldSess {
			if now.Sub(ended) > originMemory {
				x.vol.Forget(s)
				delete(x.oldSess, s)
			}
		}
		x.mu.Unlock()
	}
}

// expire removes a client's state. First it makes durable that the client may not reclaim, then it
// frees the locks. Called with mu held.
func (x *export) expire(c *client) {
	if x.owners[c.owner] == c {
		lsn, err := x.vol.RemoveClient(c.owner)
		if err != nil || x.vol.Wait(lsn) != nil {
			return
		}
		x.log.Warn("client lost its state", "client", c.owner, "peer", c.peer, "silent", x.o.Now().Sub(c.seen))
	}
	x.dropClient(c)
}

func (x *export) stats() Stats {
	x.mu.Lock()
	defer x.mu.Unlock()
	s := Stats{Usage: x.vol.Usage(), Clients: len(x.owners), Grace: x.grace()}
	for _, f := range x.files {
		s.Opens += len(f.opens)
		s.Locks += len(f.locks)
	}
	if err := x.vol.Err(); err != nil {
		s.Failed = err.Error()
	}
	return s
}

// copyTime is how long the copies of a volume may take to get the rest when it is closed.
const copyTime = 3 * time.Second

// close ends all connections. The copies get the rest, unless moved is true: another node has the volume. A
// checkpoint may take the given time.
func (x *export) close(moved bool, checkpoint time.Duration) error {
	if x.primary != nil {
		defer x.primary.Close()
		defer time.AfterFunc(copyTime, x.primary.Close).Stop()
		if moved {
			x.primary.Close()
		}
	}
	x.mu.Lock()
	x.closed = true
	for c := range x.conns {
		c.c.Close()
	}
	x.mu.Unlock()
	x.stop()
	x.wg.Wait()
	err := x.vol.CloseWithin(checkpoint)
	if x.primary != nil && !moved { // a primary to which the volume is handed waits for no earlier one
		time.Sleep(time.Until(x.primary.PreviousLeaseEnd()))
	}
	return err
}

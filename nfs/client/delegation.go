package client

import (
	"crypto/rand"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"appliance/nfs/proto"
	"appliance/nfs/rpc"
	"appliance/nfs/store"
	"appliance/nfs/xdr"
)

// CacheTime is how long a caller may keep attributes and names that it got while Exclusive was not 0.
const CacheTime = 250 * time.Millisecond

const (
	cacheMargin  = 50 * time.Millisecond // for replies that were on their way when Exclusive changed
	gatherTime   = 3 * time.Millisecond  // for which few changes wait for others
	maxGathers   = 10                    // such waits in a row
	syncEvery    = time.Second           // after which changes become durable without being asked for
	changeSize   = 256                   // bytes of a change without data, in memory
	batchSize    = 1<<20 + 4<<10         // less than rpc.MaxRecord, even with long names
	maxExtended  = 64 << 10              // bytes of writes that become one change
	ringSize     = 64 << 20              // bytes written and not durable
	maxUnsynced  = 16 << 20              // from then on changes are made durable
	maxQueued    = 4 << 20               // changes without data
	takeInterval = time.Second           // between a recall and the next attempt to get the volume
	tellTime     = 10 * time.Second      // for Config.Shared; later the server might take the volume back
)

// errLost: another client may have the volume. The operation is repeated without delegation.
var errLost = errors.New("the server has taken the volume back")

// errObsolete: changes will be sent again, because the server has restarted.
var errObsolete = errors.New("the server has restarted")

// delegation is the exclusive use of the volume. Changes are made in a replica of its names and attributes,
// and sent afterwards. They are kept until they are durable, so that a restart of the server loses none.
type delegation struct {
	c      *Client
	id     proto.SessionID
	period uint64 // see Exclusive
	volume []byte // first part of all file handles
	tree   *store.Replica
	begun  time.Time
	lease  time.Duration // for which the server keeps the volume for this client after each request
	heard  atomic.Int64  // when the last request was sent that has a reply, in nanoseconds since begun

	returning atomic.Bool
	lost      chan struct{} // closed when the server has taken the volume back
	loseOnce  sync.Once
	quit      chan struct{} // closed when the client must give the volume back, whether it was lost or not
	quitOnce  sync.Once
	over      chan struct{} // closed when the delegation is not used any more
	wake      chan struct{} // for stream: there are changes to send
	filled    chan struct{} // for gather: they fill a request

	writing chan struct{} // has a value from the copy of data until its change has a number

	mu     sync.Mutex           // after the lock of tree
	queue  []change             // that are not durable
	sent   int                  // of them
	turn   chan struct{}        // closed when the last batch is on its way, see send; nil: there is none
	next   uint32               // number of the next change
	done   uint32               // all changes before this one have a reply
	ahead  map[uint32]uint32    // later changes that have one: from the key to before the value
	saved  uint32               // all changes before this one are durable, or refused
	sure   uint32               // a request is on its way after which all changes before this one are durable
	round  int                  // number of restarts of the server
	unsure bool                 // the server has restarted, and the delegation has not been resumed yet
	hurry  bool                 // changes become durable as soon as they are sent again after a restart
	bytes  int                  // in the queue, without data
	unsent int                  // bytes of the changes that were not sent, with data
	data   *ring                // what the changes write
	kept   uint64               // end of the data that is being written; guarded by writing
	moved  chan struct{}        // closed when the server has executed changes
	used   map[store.Ino]*space // disk space of sparse files
	habits map[string]steps     // of files that were created, by name

	gathering  time.Time // when the first change was made that has not been sent
	extensible bool      // the last change is a write that was never sent, also not before a restart of the server

	saving saving[uint32] // by the numbers of changes
}

type change struct {
	no  uint32
	r   *store.Record
	end uint64 // of its data in the ring
}

// size is what a change needs in memory, without its data.
func (ch change) size() int {
	return changeSize + len(ch.r.Name) + len(ch.r.Name2) + len(ch.r.Target)
}

// Exclusive returns 0 if other clients may use the volume, and else a number of the time since when none does.
func (c *Client) Exclusive() uint64 {
	if d := c.own.Load(); d != nil && !d.returning.Load() {
		return d.period
	}
	return 0
}

// Take makes the client get the volume for itself whenever nobody else uses it.
func (c *Client) Take() {
	c.wants.Store(true)
	c.tryTake()
}

// tryTake asks for the volume if the last attempt has ended.
func (c *Client) tryTake() {
	if !c.wants.Load() || c.own.Load() != nil || time.Since(time.Unix(0, c.returned.Load())) < takeInterval || !c.taking.CompareAndSwap(false, true) {
		return
	}
	c.wg.Go(func() {
		defer c.taking.Store(false)
		if err := c.take(); err != nil {
			c.cfg.Log.Debug("volume is shared with other hosts", "err", err)
		}
	})
}

// take asks for the volume.
func (c *Client) take() error {
	d := &delegation{c: c, lost: make(chan struct{}), quit: make(chan struct{}), over: make(chan struct{}), wake: make(chan struct{}, 1),
		writing: make(chan struct{}, 1), filled: make(chan struct{}, 1), moved: make(chan struct{}), habits: map[string]steps{}, ahead: map[uint32]uint32{}, begun: time.Now()}
	rand.Read(d.id[:])
	client := c.clientNumber() // from before the look at the files: the server refuses it if they lose something later
	if _, err := d.ask(client, proto.DelegateProbe); err != nil {
		return err
	}
	c.mode.lock()
	defer c.mode.unlock()
	defer c.leases.suspend()() // from now on it changes directories without requests
	c.gate.lock()              // waits for requests whose callers were killed: they must not change the volume later
	d.lease = c.lease - c.lease/16 - CacheTime - cacheMargin
	c.gate.unlock()
	files := c.openFiles()
	by := Caller{C: c.ctx.Done()}
	if err := c.commitAll(by); err != nil {
		return err
	}
	if slices.ContainsFunc(files, (*File).hasLoss) {
		return errors.New("files have errors that nobody has heard of yet")
	}
	if err := d.begin(by, client); err != nil {
		return errors.Join(err, d.end(by))
	}
	states, err := c.adopt(d, client, files)
	if err != nil {
		return errors.Join(err, d.end(by))
	}
	c.wg.Go(d.stream)
	c.wg.Go(d.watch)
	for _, s := range states {
		if err := c.closeState(by, s); err != nil {
			c.cfg.Log.Debug("open file was not closed on the server", "err", err)
		}
	}
	c.DataVersion(by) // so that no open has to wait for it
	c.cfg.Log.Info("volume is used by this host alone")
	return nil
}

// adopt moves the open files into a new delegation, and returns their opens on the server. Recovery sees all of that or
// nothing: it resumes only a delegation that was adopted.
func (c *Client) adopt(d *delegation, client uint64, files []*File) (states []*openState, err error) {
	c.gate.enter(Caller{})
	defer c.gate.leave()
	if c.clientID != client {
		return nil, errLost
	}
	for _, f := range files {
		if err := d.tree.Pin(store.Ino(f.fileid)); err != nil {
			return nil, err
		}
	}
	for _, f := range files {
		f.mu.Lock()
		states = append(states, f.open)
		f.open, f.written = nil, false
		f.mu.Unlock()
	}
	c.ring.release(c.ring.head) // a lost delegation may have left something
	d.data = &c.ring
	d.period = c.periods.Add(1)
	c.own.Store(d)
	return states, nil
}

// hasLoss reports whether the file has lost its open, a lock, or data that was written under one.
func (f *File) hasLoss() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	lost := f.open == nil || f.open.lost.Load() || len(f.failed) > 0
	for _, l := range f.locks {
		lost = lost || l.lost
	}
	return lost
}

func (c *Client) clientNumber() uint64 {
	c.gate.enter(Caller{})
	defer c.gate.leave()
	return c.clientID
}

// openFiles returns all open files. Called with mode locked: nobody opens or closes one.
func (c *Client) openFiles() (out []*File) {
	c.smu.Lock()
	defer c.smu.Unlock()
	for _, f := range c.files {
		if f.refs > 0 {
			out = append(out, f)
		}
	}
	return out
}

// grant is the result of ProcDelegate.
type grant struct {
	last                uint32 // it is durable
	volume              []byte
	maxBytes, tableSize uint64
	used                map[store.Ino]*space
	refused             uint32 // the last change that was refused, if hasRefused
	hasRefused          bool
}

// ask sends ProcDelegate. A probe has no results.
func (d *delegation) ask(client uint64, how uint32) (g grant, err error) {
	r, err := d.once(Caller{C: d.c.ctx.Done()}, proto.ProcDelegate, func(o *ops) {
		o.e.U64(client)
		o.e.U32(how)
	})
	if err != nil || how == proto.DelegateProbe {
		return g, err
	}
	g = grant{last: r.U32(), volume: slices.Clone(r.Fixed(16)), maxBytes: r.U64(), tableSize: r.U64(), used: map[store.Ino]*space{}}
	for n := r.Count(proto.MaxSparse, 16); n > 0; n-- {
		ino, used := store.Ino(r.U64()), r.U64()
		g.used[ino] = &space{used, used}
	}
	if g.hasRefused = r.Len() > 0; g.hasRefused {
		g.refused = r.U32()
	}
	return g, r.Err()
}

// begin gets the delegation and the table.
func (d *delegation) begin(by Caller, client uint64) error {
	g, err := d.ask(client, proto.DelegateTake)
	if err != nil {
		return err
	}
	d.next, d.volume, d.used = g.last+1, g.volume, g.used
	d.done, d.saved, d.sure = d.next, d.next, d.next
	var table []byte
	for uint64(len(table)) < g.tableSize {
		r, err := d.once(by, proto.ProcTable, func(o *ops) { o.e.U64(uint64(len(table))) })
		if err != nil {
			return err
		}
		part := r.Opaque(proto.MaxTablePart)
		if len(part) == 0 {
			return errors.Join(r.Err(), errors.New("a table ends too early"))
		}
		table = append(table, part...)
	}
	d.tree, err = store.NewReplica(table, g.maxBytes, d.record)
	return err
}

// end tells the server that the client does not need the volume for itself any more.
func (d *delegation) end(by Caller) error {
	_, err := d.request(by, proto.ProcReturn, func(*ops) {})
	return err
}

// once sends a request until it has a reply.
func (d *delegation) once(by Caller, proc uint32, build func(*ops)) (*xdr.Decoder, error) {
	o, sent := d.call(proc, build), time.Since(d.begun)
	rep, err := d.c.exchange(by, o)
	if err != nil {
		return nil, err
	}
	return d.result(rep, sent)
}

// call encodes a request.
func (d *delegation) call(proc uint32, build func(*ops)) *ops {
	o := &ops{xid: d.c.xid.Add(1)}
	rpc.StartRecord(&o.e)
	rpc.EncodeDelegationCall(&o.e, o.xid, proc)
	o.e.Fixed(d.id[:])
	build(o)
	o.endRecord()
	return o
}

// result decodes the reply to a request that was sent at a time since begun.
func (d *delegation) result(rep []byte, sent time.Duration) (*xdr.Decoder, error) {
	r := xdr.NewDecoder(rep)
	if _, err := rpc.DecodeReply(r); err != nil {
		return nil, err
	}
	if st := proto.Status(r.U32()); st != proto.OK {
		return nil, st
	}
	for old := d.heard.Load(); old < int64(sent) && !d.heard.CompareAndSwap(old, int64(sent)); old = d.heard.Load() {
	}
	return r, r.Err()
}

// confirm returns when the volume certainly belongs to this client, which may be cut off from the server: that
// gives it to somebody else after the lease.
func (d *delegation) confirm(by Caller) error {
	for time.Since(d.begun)-time.Duration(d.heard.Load()) > d.lease {
		if _, err := d.request(by, proto.ProcChange, func(o *ops) { // of nothing
			d.mu.Lock()
			o.e.U32(d.done)
			d.mu.Unlock()
			o.e.Bool(false)
			o.e.U32(0)
		}); err != nil {
			return err
		}
	}
	return nil
}

// request is once for a delegation that the client has. After a restart of the server it waits until the
// delegation has been resumed.
func (d *delegation) request(by Caller, proc uint32, build func(*ops)) (*xdr.Decoder, error) {
	return d.requestWhile(func() bool { return true }, by, proc, build)
}

// requestWhile returns errObsolete instead of repeating a request that is not valid any more.
func (d *delegation) requestWhile(valid func() bool, by Caller, proc uint32, build func(*ops)) (*xdr.Decoder, error) {
	for {
		if !valid() {
			return nil, errObsolete
		}
		gen, err := d.c.generation(by)
		if err != nil {
			return nil, err
		}
		r, err := d.once(by, proc, build)
		switch {
		case err == proto.ErrDelay:
			if err := d.c.sleep(by, delayMin); err != nil {
				return nil, err
			}
			continue
		case err != proto.ErrBadStateid && !errors.Is(err, rpc.ErrUnavailable):
			return r, err
		}
		if err := d.c.do(by, request{}); err != nil { // recovers the session if the server has restarted
			return nil, err
		}
		if now, err := d.c.generation(by); err != nil {
			return nil, err
		} else if now == gen {
			d.lose()
		}
		if closed(d.lost) {
			return nil, errLost
		}
	}
}

func (d *delegation) lose() {
	d.loseOnce.Do(func() { close(d.lost) })
	d.leave()
}

// leave makes the client give the volume back. There are no more changes from then on.
func (d *delegation) leave() { d.quitOnce.Do(func() { close(d.quit) }) }

func closed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// resume continues after a restart of the server. Called with the gate held for writing.
func (d *delegation) resume(client uint64) error {
	d.mu.Lock()
	d.unsure = true // the new server may answer a request of the old one, and not know that it was refused
	d.mu.Unlock()
	g, err := d.ask(client, proto.DelegateResume)
	if serverRestarted(err) {
		return err
	}
	if err != nil {
		d.lose()
		return nil
	}
	last := g.last
	d.mu.Lock()
	defer d.mu.Unlock()
	if g.hasRefused && int32(g.refused-last) <= 1 { // the log has the refusal before the change
		d.spoilUntil(g.refused)
	}
	d.sent = len(d.queue)
	d.forget(last + 1)
	d.sent, d.unsent, d.done, d.saved, d.sure, d.unsure = 0, 0, last+1, last+1, last+1, false
	clear(d.ahead)
	for _, ch := range d.queue {
		d.unsent += ch.size() + len(ch.r.Data)
	}
	if d.next-uint32(len(d.queue)) != last+1 {
		d.lose() // the server has forgotten what it had on disk
	}
	d.round++
	d.hurry = true // somebody may wait for them
	close(d.moved)
	d.moved = make(chan struct{})
	signal(d.wake)
	return nil
}

// spoilUntil spoils the files of all changes up to a refused one that have no reply: any of them may have been
// refused, too. Called with mu held.
func (d *delegation) spoilUntil(refused uint32) {
	for _, ch := range d.queue {
		if d.outstanding(refused) && d.outstanding(ch.no) && int32(ch.no-refused) <= 0 {
			d.c.spoil(uint64(ch.r.Ino), syscall.EIO)
		}
	}
}

// watch gives the volume back when another client wants to use it.
func (d *delegation) watch() {
	for {
		r, err := d.request(Caller{C: d.quit}, proto.ProcRecalled, func(*ops) {})
		switch {
		case errors.Is(err, ErrClosed) || errors.Is(err, rpc.ErrFenced):
			return
		case err != nil || r.Bool():
			d.c.giveBack(d)
			return
		case r.Len() > 0:
			d.tree.SetMaxBytes(r.U64())
		}
		select {
		case <-d.over:
			return
		default:
		}
	}
}

// giveBack continues without the delegation. Callers of Exclusive get the time to forget what they have
// cached.
func (c *Client) giveBack(d *delegation) {
	d.returning.Store(true)
	if !closed(d.lost) {
		if c.sleep(Caller{}, CacheTime+cacheMargin) != nil {
			return
		}
	}
	c.tellShared(d.quit)
	c.mode.lock()
	defer c.mode.unlock()
	if closed(d.over) { // closeDelegation was faster
		return
	}
	err := d.flush(Caller{})
	if err == nil && !closed(d.lost) {
		err = c.reopen(nil)
	}
	if err == nil && closed(d.lost) {
		err = errLost // everything was saved, but others may have had the locks
	}
	if err == errLost {
		c.cfg.Log.Error("this host did not return the volume in time: files with changes that were not saved, or with locks, get errors")
		err = c.reopen(d)
	} else if err == nil {
		if err = d.end(Caller{}); err == errLost { // perhaps only the reply was; the server has all changes and locks
			err = nil
		}
	}
	if err != nil {
		return // closed
	}
	if closed(d.lost) { // perhaps only this client knows that
		_, _ = d.once(Caller{C: c.ctx.Done()}, proto.ProcReturn, func(o *ops) { o.e.Bool(true) })
	}
	d.clean()
	c.own.Store(nil)
	c.returned.Store(time.Now().UnixNano())
	c.wg.Go(func() { // the other client may only have looked at the volume
		if c.sleep(Caller{}, takeInterval) == nil {
			c.tryTake()
		}
	})
	close(d.over)
	c.cfg.Log.Info("volume is shared with other hosts")
}

// tellShared calls Config.Shared. It does not wait for that for long, nor after quit is closed: then writes wait for
// the end of the delegation, and the kernel cannot drop their data before.
func (c *Client) tellShared(quit <-chan struct{}) {
	if c.cfg.Shared == nil {
		return
	}
	told := make(chan struct{})
	c.wg.Go(func() {
		c.cfg.Shared()
		close(told)
	})
	select {
	case <-told:
	case <-quit:
	case <-time.After(tellTime):
	}
}

// reopen opens the files of a delegation on the server. If it is lost, their locks are, too, and the data that
// was not sent. Called with mode locked.
func (c *Client) reopen(lost *delegation) error {
	if lost != nil {
		lost.mu.Lock()
		for _, ch := range lost.queue {
			c.spoil(uint64(ch.r.Ino), syscall.EIO)
			if ch.r.Op != store.OpWrite {
				c.unsaved.add(ch.r.Dir)
				c.unsaved.add(ch.r.Dir2)
			}
		}
		lost.mu.Unlock()
	}
	by := Caller{}
	for _, f := range c.openFiles() {
		if f.open != nil { // the volume was lost during the first attempt, whose locks nobody would release
			_ = c.closeState(by, f.open)
		}
		s := &openState{owner: c.newOwner(), fh: f.fh}
		err := c.openState(by, s)
		if errors.Is(err, ErrClosed) || errors.Is(err, rpc.ErrFenced) {
			return err
		}
		s.lost.Store(err != nil)
		f.setOpen(s)
		for owner, l := range f.locks {
			for _, r := range l.set.Ranges() {
				if lost == nil && err == nil {
					err = f.lock(by, owner, r)
				}
			}
			if (lost != nil || err != nil) && !l.set.Empty() { // an owner that has unlocked all keeps an empty entry
				f.markLost(owner, l)
			}
		}
	}
	return nil
}

// spoil makes the next fsync of each opener of a file fail, or that of the next one.
func (c *Client) spoil(fileid uint64, cause syscall.Errno) {
	c.smu.Lock()
	defer c.smu.Unlock()
	f := c.files[fileid]
	if f == nil {
		c.unsaved.add(store.Ino(fileid))
		return
	}
	f.mu.Lock()
	f.spoil(cause)
	f.mu.Unlock()
}

// awaitShared returns when a lost delegation is not used any more.
func (c *Client) awaitShared(by Caller, d *delegation) error {
	_, err := receive(by, d.over, c.ctx.Done())
	return err
}

// settle makes the removal, replacement or truncation of a file durable if the file was synced. SQLite commits
// in this way: it syncs its journal, and later removes or truncates it. It returns EIO if the volume is lost meanwhile.
func (d *delegation) settle(by Caller, inos ...store.Ino) error {
	var synced bool
	for _, ino := range inos {
		synced = synced || d.c.synced.has(ino)
		if a, err := d.tree.Attr(ino); err != nil || a.Nlink == 0 {
			d.c.synced.remove(ino)
		}
		d.freed(ino)
	}
	if !synced {
		return nil
	}
	if err := d.flush(by); err != errLost {
		return err
	}
	return syscall.EIO // not to be repeated: the server may have made the change, and the name may be another host's file now
}

// freed forgets the disk space of a file that does not exist any more.
func (d *delegation) freed(ino store.Ino) {
	if _, err := d.tree.Attr(ino); err == nil {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.used, ino)
}

func (d *delegation) fsync(by Caller, f *File) error {
	d.mu.Lock()
	f.habit.synced()
	d.mu.Unlock()
	if err := d.flush(by); err != nil {
		return err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.hears(by.Opener, true) {
		return f.cause
	}
	return nil
}

// closeDelegation makes all changes durable and returns the volume, before the client is closed.
func (c *Client) closeDelegation() {
	d := c.own.Load()
	if d == nil {
		return
	}
	c.mode.lock()
	defer c.mode.unlock()
	if c.own.Load() != d || closed(d.over) {
		return
	}
	err := d.flush(Caller{})
	if err == nil {
		err = d.end(Caller{})
	}
	if err != nil {
		c.cfg.Log.Error("changes that were not synced may be lost: the server did not answer", "err", err)
	}
	close(d.over) // c.own stays, for files that are closed late
}

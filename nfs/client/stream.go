package client

import (
	"errors"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"appliance/nfs/proto"
	"appliance/nfs/store"
	"appliance/nfs/xdr"
)

// Here the changes of a delegation are queued, sent in batches, and kept until they are durable.

// record queues a change. The replica calls it.
func (d *delegation) record(r *store.Record) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.sent == len(d.queue) {
		d.gathering = time.Now()
		signal(d.wake)
	}
	if !d.extend(r) {
		ch := change{no: d.next, r: r}
		if r.Op == store.OpWrite {
			ch.end = d.kept
		}
		d.next++
		d.queue = append(d.queue, ch)
		d.bytes += ch.size()
		d.unsent += ch.size()
		d.extensible = r.Op == store.OpWrite
	}
	if d.unsent += len(r.Data); d.unsent >= proto.MaxIO {
		signal(d.filled)
	}
	return nil
}

// extend adds a write to the last change, if it continues that in the file and in the ring. SQLite writes three pieces for
// each page of its journal. Called with mu held.
func (d *delegation) extend(r *store.Record) bool {
	if !d.extensible || len(d.queue) == 0 || r.Op != store.OpWrite {
		return false
	}
	last := &d.queue[len(d.queue)-1]
	n := len(last.r.Data)
	if r.Ino != last.r.Ino || r.Off != last.r.Off+uint64(n) || n+len(r.Data) > maxExtended {
		return false
	}
	both := d.data.join(last.end-uint64(n), d.kept)
	if len(both) != n+len(r.Data) {
		return false
	}
	last.r.Data, last.r.Time, last.end = both, r.Time, d.kept
	return true
}

// signal puts a value into a channel that has room for one, unless it has one.
func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// gather returns when the changes that were not sent have waited for gatherTime, or fill a request. An fsync that comes sooner
// sends them with a single one. Then later ones are waited for, but not for ever: a close sends changes, too, and leaves it
// to stream to make them durable.
func (d *delegation) gather() {
	for range maxGathers {
		d.mu.Lock()
		left := gatherTime - time.Since(d.gathering)
		enough := d.unsent >= proto.MaxIO || d.hurry
		d.mu.Unlock()
		if enough || left <= 0 {
			return
		}
		select {
		case <-time.After(left):
		case <-d.filled:
		}
	}
}

// stream sends changes until the delegation is over, or the client closed.
func (d *delegation) stream() {
	flights := make(chan struct{}, 4)
	var syncing atomic.Bool // a request is running after which changes are durable
	var sync <-chan time.Time
	for {
		now := false
		select {
		case <-d.over:
			return
		case <-d.c.ctx.Done(): // it may have begun during Close
			return
		case <-d.wake:
			d.gather()
			select {
			case <-sync: // the other select could prefer a busy program again and again
				sync, now = nil, d.unsaved()
			default:
			}
			if sync != nil && d.idle() {
				continue
			}
		case <-sync:
			sync = nil
			if now = d.unsaved(); !now {
				d.clean()
				continue
			}
		}
		for again := true; again; {
			flights <- struct{}{} // first: those of an fsync would have to wait behind a batch that is taken
			d.mu.Lock()
			if d.hurry || !syncing.Load() && d.large() {
				now = true
			}
			b := d.batch(now, false)
			if now {
				syncing.Store(true)
			}
			again = d.sent < len(d.queue)
			d.hurry = d.hurry && again
			d.mu.Unlock()
			synced := now
			d.c.wg.Go(func() {
				b.send()
				if synced {
					syncing.Store(false)
				}
				<-flights
			})
			now = false
		}
		if sync == nil {
			sync = time.After(syncEvery)
		}
	}
}

// idle reports whether there is nothing to send, because an fsync was faster.
func (d *delegation) idle() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.sent == len(d.queue) && !d.large()
}

// large reports whether changes should become durable, to release their memory. Called with mu held.
func (d *delegation) large() bool {
	return d.bytes > maxQueued/2 || d.data.head-d.data.tail > maxUnsynced
}

func (d *delegation) unsaved() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return len(d.queue) > 0
}

// clean frees the memory of data that is durable.
func (d *delegation) clean() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.data.clean()
}

// batch is a request with changes.
type batch struct {
	d       *delegation
	first   uint32
	changes []change
	durable bool            // they, and all before, are durable afterwards
	round   int             // of the delegation
	turn    <-chan struct{} // closed when the batch before is on its way; nil: there is none
	pass    func()          // lets the next one begin
}

// batch takes the next changes. With durable they become that, with lastDurable only if there are no more. Called
// with mu held.
func (d *delegation) batch(durable, lastDurable bool) *batch {
	first, n, size := d.next, 0, 0
	for _, ch := range d.queue[d.sent:] {
		if n == 0 {
			first = ch.no
		}
		more := ch.size() + len(ch.r.Data)
		if n == proto.MaxChanges || n > 0 && size+more > batchSize {
			break
		}
		n++
		size += more
	}
	b := &batch{d: d, first: first, changes: slices.Clone(d.queue[d.sent : d.sent+n]), round: d.round, turn: d.turn}
	d.sent += n
	d.unsent -= size
	d.extensible = false
	if b.durable = durable || lastDurable && d.sent == len(d.queue); b.durable {
		d.sure = first + uint32(n)
	}
	next := make(chan struct{})
	b.pass, d.turn = sync.OnceFunc(func() { close(next) }), next
	return b
}

// start sends the batch without waiting for the reply. alone means that no other change is on its way.
func (b *batch) start(alone bool) {
	if !alone || !b.post() {
		b.d.c.wg.Go(b.send)
	}
}

// post sends the batch if there is a connection, which must have nothing else to do: it must take the request at once. The
// goroutine that reads from the connection handles the reply, so that nobody else has to wake up for it.
func (b *batch) post() bool {
	d := b.d
	cn := d.c.connected()
	if cn == nil {
		return false
	}
	o, sent := d.call(proto.ProcChange, b.encode), time.Since(d.begun)
	if !cn.expect(o.xid, func(rep []byte) {
		if rep != nil {
			if r, err := d.result(rep, sent); err == nil {
				b.finish(r)
				return
			}
		}
		d.c.wg.Go(b.send)
	}) {
		return false
	}
	cn.send(o)
	return true
}

func (b *batch) encode(o *ops) {
	o.sent = b.pass
	o.e.U32(b.first)
	o.e.Bool(b.durable)
	o.e.U32(uint32(len(b.changes)))
	for _, ch := range b.changes {
		ch.r.EncodeHead(&o.e)
		o.insert(ch.r.Data)
	}
}

// current reports whether the server has not restarted since the batch was taken.
func (b *batch) current() bool {
	b.d.mu.Lock()
	defer b.d.mu.Unlock()
	return b.d.round == b.round
}

// send sends the batch until there is a reply. The server would have to wait for changes that are overtaken by later ones.
func (b *batch) send() {
	defer b.pass()
	if b.turn != nil {
		<-b.turn
	}
	d := b.d
	r, err := d.requestWhile(b.current, Caller{}, proto.ProcChange, b.encode)
	if err == nil {
		b.finish(r)
	} else if err != errLost && err != errObsolete && !errors.Is(err, ErrClosed) {
		d.c.cfg.Log.Error("changes of a volume cannot be sent", "err", err)
		d.lose()
	}
}

// finish handles the results.
func (b *batch) finish(r *xdr.Decoder) {
	d := b.d
	free, maxBytes := r.U64(), r.U64()
	d.tree.SetMaxBytes(maxBytes)
	cause := syscall.EIO // the server does not say why it has refused a change
	if free == 0 {
		cause = syscall.ENOSPC
	}
	for n := r.Count(math.MaxInt32, 8); n > 0; n-- {
		d.c.spoil(r.U64(), cause)
	}
	if free < proto.LowDelegatedSpace || d.tree.Files() > proto.MaxDelegatedFiles {
		d.leave()
	}
	b.answered()
}

// answered records the reply. Durable changes are forgotten when they have their own reply, and all before them: only
// that says whether they were refused, and a later one may be faster.
func (b *batch) answered() {
	d, end := b.d, b.first+uint32(len(b.changes))
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.unsure || d.round != b.round {
		return
	}
	if end != b.first {
		d.ahead[b.first] = end
	}
	for next, ok := d.ahead[d.done]; ok; next, ok = d.ahead[d.done] {
		delete(d.ahead, d.done)
		d.done = next
	}
	if b.durable && int32(end-d.saved) > 0 {
		d.saved = end
	}
	if int32(d.done-d.saved) < 0 {
		d.forget(d.done)
	} else {
		d.forget(d.saved)
	}
	close(d.moved)
	d.moved = make(chan struct{})
}

// forget removes sent changes before a number, which are durable. Called with mu held.
func (d *delegation) forget(before uint32) {
	n := 0
	for n < d.sent && int32(d.queue[n].no-before) < 0 {
		d.bytes -= d.queue[n].size()
		d.data.release(d.queue[n].end)
		d.queue[n] = change{}
		n++
	}
	if d.queue, d.sent = d.queue[n:], d.sent-n; len(d.queue) == 0 {
		d.queue = nil
	}
}

// sendAll begins to send all changes, and returns the number of the last one.
func (d *delegation) sendAll() (last uint32) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for d.sent < len(d.queue) {
		d.c.wg.Go(d.batch(false, false).send)
	}
	return d.next - 1
}

// outstanding reports whether a change, or one before it, has no reply. The number may be of any age, although they wrap.
// Called with mu held.
func (d *delegation) outstanding(no uint32) bool { return no-d.done < d.next-d.done }

// deliver returns when the server has executed all writes to a file until now.
func (d *delegation) deliver(by Caller, f *File) error {
	d.mu.Lock()
	for last := f.last; f.written && d.outstanding(last); {
		for d.sent < len(d.queue) {
			d.c.wg.Go(d.batch(false, false).send)
		}
		if err := d.waitMoved(by); err != nil {
			return err
		}
	}
	f.written = f.written && d.outstanding(f.last)
	d.mu.Unlock()
	return nil
}

// flush returns when all changes until now are durable.
func (d *delegation) flush(by Caller) error {
	d.mu.Lock()
	return d.flushUpTo(by, d.next-1)
}

// save is flush for Client.Save.
func (d *delegation) save(by Caller, id uint64) error {
	d.mu.Lock()
	return d.flushUpTo(by, d.saving.upTo(id, d.next-1))
}

// flushUpTo returns when all changes up to the one with the number last are durable. It is called with mu held, and releases it.
func (d *delegation) flushUpTo(by Caller, last uint32) error {
	for len(d.queue) > 0 && int32(d.queue[0].no-last) <= 0 {
		if int32(last-d.sure) >= 0 {
			d.start() // the reply may be here already
		} else if err := d.waitMoved(by); err != nil {
			return err
		}
	}
	d.mu.Unlock()
	return nil
}

// start sends the next changes. The last ones become durable. Called with mu held, which it releases meanwhile.
func (d *delegation) start() {
	alone := d.sent == 0 || int32(d.queue[d.sent-1].no-d.done) < 0
	b := d.batch(false, true)
	d.mu.Unlock()
	b.start(alone)
	d.mu.Lock()
}

// waitMoved waits until the server has executed changes. It is called with mu held, and releases it after an
// error.
func (d *delegation) waitMoved(by Caller) error {
	moved := d.moved
	d.mu.Unlock()
	for w := by.watch(); ; {
		select {
		case <-moved:
			d.mu.Lock()
			return nil
		case <-d.lost:
			return errLost
		case <-d.c.ctx.Done():
			return ErrClosed
		case <-w.C:
			if w.killed() {
				return syscall.EINTR
			}
		}
	}
}

// admit waits until there is room for another change. It returns errLost if the volume is being given back.
func (d *delegation) admit(by Caller) error {
	select {
	case <-d.quit:
		return errLost
	default:
	}
	d.mu.Lock()
	for d.bytes > maxQueued || d.data.full() {
		if err := d.waitMoved(by); err != nil {
			return err
		}
	}
	d.mu.Unlock()
	return nil
}

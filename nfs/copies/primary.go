package copies

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"io"
	"log/slog"
	"net"
	"slices"
	"sync"
	"time"

	"appliance/nfs/buffer"
	"appliance/nfs/store"
	"appliance/raft/sleep"
)

// ErrMoved: another node serves the volume now.
var ErrMoved = errors.New("another node serves the volume now")

const (
	// DefaultLate is how long an in-sync copy may take to answer.
	DefaultLate = 1500 * time.Millisecond
	// leaseTime is how long a primary may answer after a copy that counts has heard from it. A copy that
	// takes its place waits that long, so that two never answer at once, whether the old one notices its
	// replacement or not. It is shorter than the time after which a primary is replaced.
	leaseTime = 1500 * time.Millisecond
	// maxQueued limits what waits for a slow copy, in bytes.
	maxQueued = 32 << 20
	// atOnce is the most bytes that the empty buffer of a socket takes, unless the kernel is short of memory.
	atOnce = 32 << 10
	// nearly is how many records a copy may lack when it begins to get the new ones.
	nearly     = 1000
	retryAfter = 500 * time.Millisecond
)

// Config of a Primary.
type Config struct {
	// Dial connects to a node and sends the hello line; the answer was ok.
	Dial func(ctx context.Context, node string) (net.Conn, error)
	// Record stores in the cluster's log which other nodes have a complete copy. It returns when that is
	// committed, or ErrMoved. Any other error means that it may be tried again.
	Record func(ctx context.Context, inSync []string) error
	// Compare reports whether all nodes know chunks: then a new copy gets only data that it does not have. nil: no.
	Compare func() bool
	Late    time.Duration // 0: DefaultLate
	Log     *slog.Logger
}

// Primary is the Shipper of one volume.
type Primary struct {
	Config
	volume *store.Volume
	file   []byte // volume.json
	ctx    context.Context
	stop   context.CancelFunc
	runs   sync.WaitGroup

	recording sync.Mutex // one change of the in-sync set at a time; locked before mu

	mu       sync.Mutex
	change   sync.Cond // for await
	work     sync.Cond // for sendNew and keepCounted
	links    map[string]*link
	counted  map[string]bool               // copies without which nothing is acknowledged
	recorded []string                      // those of them that the cluster's log certainly calls complete
	follows  map[string]context.CancelFunc // copies that are wanted
	lost     map[string]bool               // copies whose connection has ended
	heard    map[string]time.Time          // when the last message was sent that a copy has answered
	acked    map[string]uint64             // LSN in that answer
	last     *batch                        // the newest one; all before are in the log's files
	retrying bool                          // recordAgain runs

	began uint64    // LSN before the first batch
	after time.Time // the previous primary may answer until then
}

type batch struct {
	first, last uint64
	messages    [][]byte // for the copies
	bytes       int      // of their records
	users       int      // the primary while it is the newest one, and the links that have not sent it; guarded by Primary.mu
}

// newBatch divides a large batch. So a copy writes its beginning while the rest arrives, and both sides can use the memory of
// earlier messages, which have about the same size.
func newBatch(b store.Batch) *batch {
	out := &batch{first: b.First, last: b.Last, bytes: b.Bytes, users: 1}
	for frames := range b.Pieces() {
		out.messages = append(out.messages, encodeRecords(frames...))
	}
	return out
}

// release frees the messages after their last use. Links that end leave that to the garbage collector.
func (b *batch) release() {
	if b.users--; b.users == 0 {
		for _, message := range b.messages {
			buffer.Free(message)
		}
	}
}

// Lead makes a volume the primary, with records of an epoch from now on (see store.Volume.Lead), and
// begins to keep copies. file is the content of volume.json. The copies on inSync are complete: nothing
// is acknowledged without them before Record has said so. The previous primary may answer until after, if
// that was not this one before a restart.
func Lead(c Config, v *store.Volume, file []byte, epoch uint64, inSync []string, after time.Time) (*Primary, error) {
	if c.Late == 0 {
		c.Late = DefaultLate
	}
	if c.Log == nil {
		c.Log = slog.New(slog.DiscardHandler)
	}
	p := &Primary{Config: c, volume: v, file: file, after: after, recorded: slices.Clone(inSync), links: map[string]*link{}, counted: map[string]bool{}, follows: map[string]context.CancelFunc{}, lost: map[string]bool{}, heard: map[string]time.Time{}, acked: map[string]uint64{}}
	p.change.L, p.work.L = &p.mu, &p.mu
	p.ctx, p.stop = context.WithCancel(context.Background())
	for _, node := range inSync {
		p.counted[node] = true
	}
	p.began = v.Position().LSN
	p.last = &batch{first: p.began + 1, last: p.began, users: 1}
	again, err := v.Lead(p, epoch)
	if again {
		p.after = time.Time{}
	}
	return p, err
}

// Close ends everything. The wait of Ship returns ErrMoved from then on if a copy lacks its batch.
func (p *Primary) Close() {
	p.stop()
	p.wake()
	p.runs.Wait()
}

// wake has all that wait look again. With the lock, nobody misses it who is just about to wait.
func (p *Primary) wake() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.changed()
}

// changed is wake with mu held.
func (p *Primary) changed() {
	p.change.Broadcast()
	p.work.Broadcast()
}

// Want says which nodes shall have copies. Those that are not wanted any more do not count from the
// moment at which Record has said so.
func (p *Primary) Want(nodes []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for node, cancel := range p.follows {
		if !slices.Contains(nodes, node) {
			cancel()
			delete(p.follows, node)
		}
	}
	for _, node := range p.without(func(node string) bool { return slices.Contains(nodes, node) }) {
		p.lost[node] = true
		p.recordSoon() // without a write, nothing else would
	}
	for _, node := range nodes {
		if p.follows[node] == nil && p.ctx.Err() == nil {
			ctx, cancel := context.WithCancel(p.ctx)
			p.follows[node] = cancel
			p.runs.Go(func() { p.follow(ctx, node) })
		}
	}
}

// Ship implements store.Shipper.
func (p *Primary) Ship(b store.Batch) (wait func() error) {
	var beside sync.WaitGroup
	var direct []*link
	began := time.Now()
	if b.Bytes < besideSize {
		direct = p.distribute(b)
	} else {
		beside.Go(func() { p.distribute(b) })
	}
	return func() error {
		beside.Wait()
		p.collect(direct)
		p.mu.Lock()
		defer p.mu.Unlock()
		p.letCatchUp(began, b.Last)
		return p.await(began, func(node string) bool {
			l := p.links[node]
			return l != nil && !l.gone && (l.acked >= b.Last || !b.Sync && l.queued < maxQueued)
		})
	}
}

// letCatchUp waits a short time for copies that do not count yet, but answer quickly, until they have a record that was sent
// at a time. Otherwise one that is slower than the primary would never count while apps write. Called with mu held.
func (p *Primary) letCatchUp(sent time.Time, lsn uint64) {
	patience := p.Late / 2
	behind := func() bool {
		for node, l := range p.links {
			if !p.counted[node] && !l.gone && l.acked < lsn && sent.Sub(p.heard[node]) < patience {
				return true
			}
		}
		return false
	}
	if !behind() {
		return
	}
	end := time.AfterFunc(patience-time.Since(sent), p.wake)
	defer end.Stop()
	for behind() && time.Since(sent) < patience {
		p.change.Wait()
	}
}

// distribute gives a batch to all links. It returns those to which it has sent it.
func (p *Primary) distribute(b store.Batch) (direct []*link) {
	next := newBatch(b)
	p.mu.Lock()
	p.last.release()
	p.last = next
	for _, l := range p.links {
		if l.takesAtOnce(next) {
			l.sent = append(l.sent, time.Now())
			direct = append(direct, l)
		} else {
			l.push(next)
			p.work.Broadcast()
		}
	}
	p.mu.Unlock()
	for _, l := range direct {
		p.sendAtOnce(l, next)
	}
	return direct
}

// Copied implements store.Shipper.
func (p *Primary) Copied() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.recorded) > 0
}

// Acked implements store.Shipper. A copy that has not answered yet may be the previous primary, which has handed the volume
// over before its restart.
func (p *Primary) Acked() (lsns []uint64) {
	if p.ctx.Err() != nil {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for node := range p.follows {
		lsns = append(lsns, cmp.Or(p.acked[node], p.began))
	}
	return lsns
}

// Confirm returns when it is certain that no other node has served the volume before the call, or with an error, as
// when ctx ends.
func (p *Primary) Confirm(ctx context.Context) error {
	if wait := time.Until(p.after); wait > 0 {
		if err := sleep.For(ctx, wait); err != nil {
			return err
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	called := time.Now() // a lease that expires later counts: the wait for a silent copy is as long as that of the others
	leased := func(node string) bool {
		age := called.Sub(p.heard[node])
		if l := p.links[node]; l != nil && age > leaseTime/2 && len(l.sent) == 0 && !l.ask {
			l.ask = true
			p.changed()
		}
		return age < leaseTime || ctx.Err() != nil
	}
	if len(p.without(leased)) == 0 { // as for nearly every reply
		return ctx.Err()
	}
	defer context.AfterFunc(ctx, p.wake)()
	err := p.await(called, leased)
	return cmp.Or(err, ctx.Err())
}

// await returns when ok is true for all copies that count. Others do not count any more if they are lost or
// late for what was sent at a time. Called with mu held, as is ok.
func (p *Primary) await(sent time.Time, ok func(node string) bool) error {
	if len(p.without(ok)) == 0 {
		return nil
	}
	lost := func(node string) bool { return p.lost[node] }
	deadline := sent.Add(p.Late)
	late := time.AfterFunc(time.Until(deadline), p.wake)
	defer late.Stop()
	for {
		missing, patient := p.without(ok), time.Now().Before(deadline)
		switch {
		case len(missing) == 0:
			return nil
		case p.ctx.Err() != nil:
			return ErrMoved
		case patient && !slices.ContainsFunc(missing, lost):
			p.change.Wait()
			continue
		}
		p.mu.Unlock()
		err := p.drop(func(node string) bool { return ok(node) || patient && !lost(node) })
		p.mu.Lock()
		if errors.Is(err, ErrMoved) {
			return err
		}
	}
}

// without returns the copies that count and for which have is false. Called with mu held.
func (p *Primary) without(have func(node string) bool) (out []string) {
	for node := range p.counted {
		if !have(node) {
			out = append(out, node)
		}
	}
	return out
}

// drop goes on without the copies that are late, after the cluster's log says so.
func (p *Primary) drop(done func(node string) bool) error {
	p.recording.Lock()
	defer p.recording.Unlock()
	p.mu.Lock()
	late := p.without(done)
	inSync := p.without(func(node string) bool { return slices.Contains(late, node) })
	certain := len(p.recorded) == len(p.counted)
	p.mu.Unlock()
	if len(late) == 0 && certain {
		return nil
	}
	if err := p.record(p.ctx, inSync); err != nil {
		sleep.For(p.ctx, retryAfter)
		return err
	}
	if len(late) > 0 {
		p.Log.Warn("copies of a volume are lost or late", "nodes", late)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, node := range late {
		delete(p.counted, node)
	}
	p.changed() // they may be back already
	return nil
}

// record calls Record, with recording held. After an error the log may have the old set, or the new one.
func (p *Primary) record(ctx context.Context, inSync []string) error {
	slices.Sort(inSync)
	p.mu.Lock()
	p.recorded = slices.DeleteFunc(p.recorded, func(node string) bool { return !slices.Contains(inSync, node) })
	p.mu.Unlock()
	err := p.Record(ctx, inSync)
	p.mu.Lock()
	defer p.mu.Unlock()
	if err == nil {
		p.recorded = slices.Clone(inSync)
	} else {
		p.recordSoon()
	}
	return err
}

// recordSoon starts recordAgain unless it runs. Called with mu held.
func (p *Primary) recordSoon() {
	if !p.retrying && p.ctx.Err() == nil {
		p.retrying = true
		p.runs.Go(p.recordAgain)
	}
}

// recordAgain runs until the cluster's log has all copies that count, and none that is lost: only those can
// take this node's place. Writes go on meanwhile.
func (p *Primary) recordAgain() {
	for again := true; again && sleep.For(p.ctx, retryAfter) == nil; {
		err := p.drop(p.there)
		p.mu.Lock()
		again = !errors.Is(err, ErrMoved) && (len(p.recorded) < len(p.counted) || len(p.without(p.there)) > 0)
		p.retrying = again
		p.mu.Unlock()
	}
}

// there reports whether a copy is not lost. Called with mu held.
func (p *Primary) there(node string) bool { return !p.lost[node] }

// disown has a copy count no more that turns out to lack records, as after its disk was replaced.
func (p *Primary) disown(node string) {
	p.mu.Lock()
	counts := p.counted[node]
	p.lost[node] = true
	p.mu.Unlock()
	if counts {
		_ = p.drop(func(other string) bool { return other != node }) // after an error recordAgain does it
	}
}

// follow keeps one copy until ctx ends.
func (p *Primary) follow(ctx context.Context, node string) {
	for last := ""; ctx.Err() == nil; sleep.For(ctx, retryAfter) {
		if err := p.copyTo(ctx, node); ctx.Err() == nil && err.Error() != last {
			last = err.Error()
			p.Log.Info("a copy of a volume is not connected", "node", node, "err", err)
		}
	}
}

// copyTo brings a copy up to date, and then sends new records as they come.
func (p *Primary) copyTo(ctx context.Context, node string) error {
	v, file := p.volume, p.file
	c, err := p.Dial(ctx, node)
	if err != nil {
		return err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { c.Close() })()
	have, err := readHaving(c)
	if err != nil {
		return err
	}
	var hold *store.Hold
	if have.volume == sha256.Sum256(file) && v.Precedes(have.at) {
		hold = v.Hold(have.at.LSN)
	}
	at, l := have.at.LSN, newLink(node, c, have.at.LSN)
	if hold == nil {
		l.acked = 0 // until the copy says what it has on disk
		l.sent = []time.Time{time.Now()}
		if have.volume != sha256.Sum256(file) || have.at.LSN < v.Position().LSN {
			p.disown(node)
		}
		at = v.Position().LSN
		if hold = v.Hold(at); hold == nil {
			return errors.New("the log was just deleted, or is damaged")
		}
		p.Log.Info("making a new copy of a volume", "node", node)
		if err = sendAll(c, node, v, file, p.Compare != nil && p.Compare()); err == nil {
			err = p.readAnswer(l) // it reads no records before it has synced all files; nobody else has the link yet
		}
		if err != nil {
			hold.Release()
			return err
		}
	}
	defer hold.Release()
	acks := make(chan error, 1)
	go func() { acks <- p.acks(l) }()
	defer func() { c.Close(); <-acks }()
	send := func(frames []byte, last uint64) error {
		message := encodeRecords(frames)
		defer buffer.Free(message)
		return p.send(l, message)
	}
	for { // until little is missing
		to := max(at, p.complete())
		if err := v.ReadLog(at, to, send); err != nil {
			return err
		}
		missed := to - at
		if at = to; missed < nearly {
			break
		}
	}
	var counting sync.WaitGroup
	defer counting.Wait()
	from := p.join(l)
	defer p.leave(l)
	if err := v.ReadLog(at, from, send); err != nil {
		return err
	}
	hold.Release()
	counting.Go(func() { p.keepCounted(ctx, l) })
	return p.sendNew(l)
}

// complete returns the LSN up to which all records are in the log's files.
func (p *Primary) complete() uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.last.first - 1
}

// join has the link get the newest batch and all later ones. It returns the LSN before them.
func (p *Primary) join(l *link) uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.links[l.node] = l
	delete(p.lost, l.node)
	l.push(p.last)
	p.changed() // replies may wait for this copy already
	return p.last.first - 1
}

func (p *Primary) leave(l *link) {
	p.mu.Lock()
	defer p.mu.Unlock()
	l.end()
	delete(p.links, l.node)
	p.lost[l.node] = true
	p.changed()
}

// sendNew sends the queue of a link. For a copy that does not count, it grows until all before is answered.
func (p *Primary) sendNew(l *link) error {
	for {
		p.mu.Lock()
		for (len(l.queue) == 0 || len(l.sent) > 0 && !p.counted[l.node]) && !l.gone && !l.ask {
			l.idle = true
			p.work.Wait()
			l.idle = false
		}
		if l.gone {
			p.mu.Unlock()
			return errors.New("the connection has ended, or is too slow")
		}
		queue := l.queue
		l.queue, l.ask = nil, false
		p.mu.Unlock()
		if len(queue) == 0 {
			if err := p.send(l, encodeRecords()); err != nil {
				return err
			}
		}
		for len(queue) > 0 {
			n, err := p.sendFirst(l, queue)
			if err != nil {
				return err
			}
			p.mu.Lock()
			for _, b := range queue[:n] {
				l.queued -= b.bytes
				b.release()
			}
			p.changed()
			p.mu.Unlock()
			queue = queue[n:]
		}
	}
}

// sendFirst sends the first n batches of a queue: one, or several small ones in one message, which costs the copy one sync.
func (p *Primary) sendFirst(l *link, queue []*batch) (n int, err error) {
	var frames [][]byte
	for size := 0; n < len(queue) && max(size, queue[n].bytes) < besideSize; n++ {
		size += queue[n].bytes
		for _, message := range queue[n].messages {
			frames = append(frames, message[1+numberSize:])
		}
	}
	if n < 2 {
		return 1, p.send(l, queue[0].messages...)
	}
	message := encodeRecords(frames...)
	defer buffer.Free(message)
	return n, p.send(l, message)
}

// keepCounted has a copy count whenever it has caught up, until its link ends. sendNew goes on meanwhile: writes wait for
// the copy before Record has returned.
func (p *Primary) keepCounted(ctx context.Context, l *link) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for !l.gone {
		if p.counted[l.node] || !p.caughtUp(l) {
			p.work.Wait()
			continue
		}
		p.mu.Unlock()
		if err := p.count(ctx, l); err != nil { // recordAgain goes on
			p.Log.Info("a complete copy of a volume is not recorded yet", "node", l.node, "err", err)
		}
		p.mu.Lock()
	}
}

// caughtUp reports whether a copy has all records, and has answered all messages: without writes, a silent one has all
// records, too. Called with mu held.
func (p *Primary) caughtUp(l *link) bool {
	return !l.gone && l.acked >= p.last.last && len(l.sent) == 0
}

// count waits for one more copy from now on, and then has the cluster's log say that it is complete. It does
// nothing if the copy has fallen behind again.
func (p *Primary) count(ctx context.Context, l *link) error {
	p.recording.Lock()
	defer p.recording.Unlock()
	p.mu.Lock()
	if !p.caughtUp(l) {
		p.mu.Unlock()
		return nil
	}
	p.counted[l.node] = true // also if this fails: it may have been stored
	inSync := p.without(func(string) bool { return false })
	p.mu.Unlock()
	if err := p.record(ctx, inSync); err != nil {
		return err
	}
	p.Log.Info("a copy of a volume is complete", "node", l.node)
	return nil
}

// sendAll sends a new copy; if compare is true, only the data that the other side does not have.
func sendAll(w io.ReadWriter, node string, v *store.Volume, file []byte, compare bool) error {
	data := &comparer{to: w}
	put := func(name string, size int64, r io.Reader) error {
		if ino, ok := store.DataOf(name); ok && compare {
			return data.add(ino, size, r)
		}
		if err := data.flush(); err != nil {
			return err
		}
		head := binary.BigEndian.AppendUint64([]byte{partMessage}, uint64(len(name)))
		head = binary.BigEndian.AppendUint64(append(head, name...), uint64(size))
		if _, err := w.Write(head); err != nil {
			return err
		}
		_, err := io.CopyN(w, r, size)
		return err
	}
	if err := put(volumeFile, int64(len(file)), bytes.NewReader(file)); err != nil {
		return err
	}
	if err := v.BackupFor(node, put); err != nil {
		return err
	}
	_, err := w.Write([]byte{endMessage})
	return err
}

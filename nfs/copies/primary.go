package copies

import (
	"cmp"
	"context"
	"errors"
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
	// A copy begins to get the new records when it has lacked less than nearly bytes.
	nearly     = maxQueued / 2
	retryAfter = 500 * time.Millisecond
	// replayTime is more than a copy needs to replay a full log. After that its disk may hang.
	replayTime = time.Minute
)

// Config of a Primary.
type Config struct {
	// Dial connects to a node and sends the hello line; the answer was ok. After rpc.ErrBadDisk its copy does not count.
	Dial func(ctx context.Context, node string) (net.Conn, error)
	// Record stores in the cluster's log which other nodes have a complete copy. It returns when that is
	// committed, or ErrMoved. Any other error means that it may be tried again.
	Record func(ctx context.Context, inSync []string) error
	// Compare reports whether all nodes know chunks: then a new copy gets only data that it does not have. nil: no.
	Compare func() bool
	// Dense reports whether a node may need zeros for all holes; see store.Receiver. nil: no.
	Dense func() bool
	Late  time.Duration // 0: DefaultLate
	Log   *slog.Logger
}

// Primary is the Shipper of one volume.
type Primary struct {
	Config
	volume *store.Volume
	file   []byte // volume.json
	ctx    context.Context
	stop   context.CancelFunc
	runs   sync.WaitGroup
	turns  sync.Map // node -> *sync.Mutex, held by follow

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
	paces    []*pace                       // of the copies that catch up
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
// is acknowledged without them before Record has said so. The previous primary may answer until after, unless
// this one has begun the epoch some seconds ago, before a restart.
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
	waited := time.Since(v.LastLead()) > 2*leaseTime // with room for a coarse time of a file
	again, err := v.Lead(p, epoch)
	if again && waited {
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
		p.keepPace(began, b.Bytes)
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
	p.waitWhile(sent, func() bool {
		for node, l := range p.links {
			if !p.counted[node] && !l.gone && l.acked < lsn && sent.Sub(p.heard[node]) < p.patience() {
				return true
			}
		}
		return false
	})
}

// patience is how long a batch may wait for copies that do not count.
func (p *Primary) patience() time.Duration { return p.Late / 2 }

// waitWhile holds up a batch that was sent at a time, until the end of patience. Called with mu held, as is behind.
func (p *Primary) waitWhile(sent time.Time, behind func() bool) {
	if !behind() {
		return
	}
	end := time.AfterFunc(p.patience()-time.Since(sent), p.wake)
	defer end.Stop()
	for behind() && time.Since(sent) < p.patience() {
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

// Acked implements store.Shipper.
func (p *Primary) Acked() (lsns []uint64) {
	if p.ctx.Err() != nil {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for node := range p.follows {
		lsns = append(lsns, p.likely(node))
	}
	return lsns
}

// likely returns the LSN that a copy probably has. One that has not answered yet may be the previous primary, which has handed
// the volume over before its restart. Called with mu held.
func (p *Primary) likely(node string) uint64 { return cmp.Or(p.acked[node], p.began) }

// PreviousLeaseEnd returns the time until which the previous primary may answer.
func (p *Primary) PreviousLeaseEnd() time.Time { return p.after }

// Confirm returns when it is certain that no other node has served the volume before the call, or with an error, as
// when ctx ends. Then the copies that count also have the log with which this primary began, which no Wait covers.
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
		return age < leaseTime && p.acked[node] >= p.began || ctx.Err() != nil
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

// disown takes a copy out of the in-sync set: its disk fails, or it turns out to lack records, as after its disk was replaced.
func (p *Primary) disown(node string) {
	p.mu.Lock()
	counts := p.counted[node]
	p.lost[node] = true
	p.mu.Unlock()
	if counts {
		_ = p.drop(func(other string) bool { return other != node }) // after an error recordAgain does it
	}
}

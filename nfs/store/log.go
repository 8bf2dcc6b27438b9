package store

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"iter"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"appliance/nfs/xdr"
	"appliance/raft/durable"
)

// Batch is a sequence of consecutive log records for the disk and the replicas.
type Batch struct {
	Epoch, First, Last uint64
	Frames             [][]byte // header, body, header, body, ... as in the log file; must not be modified
	Bytes              int
	Sync               bool // a request waits for durability
}

// Pieces returns Frames in consecutive parts of whole records. Each has at most the bytes of the largest record, a little
// more than 1 MiB.
func (b Batch) Pieces() iter.Seq[[][]byte] {
	return func(yield func([][]byte) bool) {
		first, size, left := 0, 0, 0 // of the piece; left are bytes of its last frame
		for i, part := range b.Frames {
			if left <= 0 {
				left = frameHead + int(binary.BigEndian.Uint32(part))
				if size += left; size > frameHead+maxRecord {
					if !yield(b.Frames[first:i]) {
						return
					}
					first, size = i, left
				}
			}
			left -= len(part)
		}
		if size > 0 {
			yield(b.Frames[first:])
		}
	}
}

// Shipper sends batches to the replicas, in order, before anything in them is acknowledged.
type Shipper interface {
	// Ship begins to send a batch, whose frames it may read until wait returns. The volume writes its own log, and then calls
	// wait. That returns nil when every in-sync replica has stored the batch durably, or when a smaller in-sync set has
	// been recorded. An error stops the volume.
	Ship(b Batch) (wait func() error)
	// Copied reports whether there is an in-sync replica, which could take the primary's place.
	Copied() bool
	// Pacing reports whether batches wait for a replica that catches up. They are kept small then: that wait is limited for
	// each batch, and holds up all writers.
	Pacing() bool
	// Acked returns the last LSN that each replica is known or likely to have, also one that is away. See Retention.
	Acked() []uint64
}

// ErrFailed: the volume has stopped and refuses all requests. It is wrapped with the cause. The
// data on disk is consistent; restart the server after removing the cause.
var ErrFailed = errors.New("volume stopped")

var errClosed = fmt.Errorf("%w: closed", ErrFailed)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

const (
	frameHead = 8         // length and CRC of the body
	flushSize = 16 << 20  // size of the queue from which unstable writes are flushed, which limits memory
	early     = 256 << 10 // from which an idle disk begins, before somebody waits for it
	earlyShip = 2 << 20   // instead of early if there are copies, which sync each batch
)

// syncFile is a log segment; tests inject failures.
type syncFile interface {
	Writev(bufs [][]byte) error
	Sync() error
	Close() error
}

// wal is the write-ahead log: segments named by their first LSN. The first caller that waits for
// durability becomes the leader and commits for all that wait meanwhile (group commit).
type wal struct {
	dir  string
	ship Shipper // nil: a single copy
	open func(path string) (syncFile, error)

	limit int64         // bytes of a segment
	long  chan struct{} // gets a value when a segment grows beyond limit

	mu      sync.Mutex
	done    sync.Cond
	f       syncFile
	epoch   uint64
	next    uint64 // LSN of the next record
	written uint64 // in the segment file
	first   uint64 // LSN with which the segment begins
	durable uint64 // fsynced, and stored by the replicas
	wanted  uint64 // somebody waits until it is durable
	segLen  int64  // bytes in all segments since the last checkpoint
	buf     [][]byte
	bufLen  int
	busy    bool // a leader is committing
	err     error
	older   map[uint64]int64 // bytes of the records of segments that it has closed, by their first LSN

	writing atomic.Pointer[time.Time] // since when the disk has not answered; nil: it has
}

func segmentPath(dir string, first uint64) string {
	return filepath.Join(dir, fmt.Sprintf("wal-%020d", first))
}

// newWAL starts a fresh segment that begins with LSN next.
func newWAL(dir string, next, epoch uint64, open func(string) (syncFile, error)) (*wal, error) {
	w := &wal{dir: dir, open: open, epoch: epoch, next: next, first: next, written: next - 1, durable: next - 1,
		long: make(chan struct{}, 1), older: map[uint64]int64{}}
	w.done.L = &w.mu
	var err error
	w.f, err = w.startSegment(next)
	return w, err
}

// startSegment stops the log after an error, unless no file has the name of the new segment. The previous one cannot go on
// then: a replay may end it where this one begins.
func (w *wal) startSegment(first uint64) (syncFile, error) {
	path := segmentPath(w.dir, first)
	f, err := w.open(path)
	if err == nil {
		if err = durable.SyncDir(w.dir); err == nil {
			return f, nil
		}
		err = errors.Join(err, f.Close())
	} else if _, named := os.Lstat(path); errors.Is(named, os.ErrNotExist) {
		return nil, err
	}
	w.fail(fmt.Errorf("%w: begin a log segment: %w", ErrFailed, err))
	return nil, err
}

// append assigns r its LSN and queues it. The caller serializes append and Table.Apply.
func (w *wal) append(r *Record) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	r.LSN, r.Epoch = w.next, w.epoch
	e := xdr.Encoder{B: make([]byte, frameHead, frameHead+256)}
	r.encodeHead(&e)
	body := e.B[frameHead:]
	binary.BigEndian.PutUint32(e.B, uint32(len(body)+len(r.Data)))
	binary.BigEndian.PutUint32(e.B[4:], r.crc(body))
	return w.queue(e.B, r.Data)
}

// adopt queues records of another copy, with the frames that they have there: none, or all that the log does not
// have yet. It returns those, and the last LSN of the log.
func (w *wal) adopt(rs []*Record, frames [][]byte) (added []*Record, last uint64, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for len(rs) > 0 && rs[0].LSN < w.next {
		rs, frames = rs[1:], frames[1:]
	}
	next, epoch := w.next, w.epoch
	for _, r := range rs {
		if r.LSN != next || r.Epoch < epoch {
			return nil, 0, fmt.Errorf("record %d of epoch %d cannot follow %d of epoch %d", r.LSN, r.Epoch, next-1, epoch)
		}
		next, epoch = next+1, r.Epoch
	}
	w.epoch = epoch
	for _, frame := range frames {
		if err := w.queue(frame, nil); err != nil {
			return nil, 0, err
		}
	}
	return rs, next - 1, nil
}

// take ships all later records, and stamps them with epoch.
func (w *wal) take(ship Shipper, epoch uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.ship, w.epoch = ship, epoch
}

func (w *wal) shipper() Shipper {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.ship
}

// copied is Shipper.Copied.
func (w *wal) copied() bool {
	ship := w.shipper()
	return ship != nil && ship.Copied()
}

// acked is Shipper.Acked.
func (w *wal) acked() []uint64 {
	if ship := w.shipper(); ship != nil {
		return ship.Acked()
	}
	return nil
}

// queue adds a frame in two parts. Called with mu held.
func (w *wal) queue(head, rest []byte) error {
	if w.err != nil {
		return w.err
	}
	w.buf = append(w.buf, head)
	if len(rest) > 0 {
		w.buf = append(w.buf, rest)
	}
	w.bufLen += len(head) + len(rest)
	w.next++
	return nil
}

// wait returns when all records up to lsn are durable here and on the replicas.
func (w *wal) wait(lsn uint64) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.wanted = max(w.wanted, lsn)
	for w.err == nil && w.durable < lsn {
		w.lead(true)
	}
	return w.err
}

// flushLarge writes a large queue to the file, without fsync.
func (w *wal) flushLarge() error {
	limit := flushSize
	if ship := w.shipper(); ship != nil && ship.Pacing() {
		limit = early
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for w.err == nil && w.bufLen > limit {
		w.lead(false)
	}
	return w.err
}

// flushEarly does the same with a smaller one, unless somebody else writes.
func (w *wal) flushEarly() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for w.err == nil && !w.busy && (w.bufLen > earlyShip || w.bufLen > early && w.ship == nil) {
		w.lead(false)
	}
}

// lead commits the queue, or waits for the current leader. Called with mu held, which it releases
// meanwhile.
func (w *wal) lead(sync bool) {
	if w.busy {
		w.done.Wait()
		return
	}
	w.busy = true
	sync = sync || w.wanted > w.durable // else those who wait might never get their turn
	b := Batch{Epoch: w.epoch, First: w.written + 1, Last: w.next - 1, Frames: w.buf, Bytes: w.bufLen, Sync: sync}
	w.buf, w.bufLen = nil, 0
	w.mu.Unlock()
	err := w.commit(b)
	w.mu.Lock()
	w.busy = false
	before := w.segLen
	w.segLen += int64(b.Bytes)
	if before <= w.limit && w.segLen > w.limit {
		select {
		case w.long <- struct{}{}:
		default:
		}
	}
	if err != nil && w.err == nil {
		w.err = fmt.Errorf("%w: write-ahead log: %w", ErrFailed, err)
	}
	if err == nil {
		w.written = b.Last
		if sync {
			w.durable = b.Last
		}
	}
	w.done.Broadcast()
}

func (w *wal) commit(b Batch) error {
	shipped := func() error { return nil }
	if w.ship != nil {
		shipped = w.ship.Ship(b)
	}
	now := time.Now()
	w.writing.Store(&now)
	err := w.f.Writev(b.Frames)
	if err == nil && b.Sync {
		err = w.f.Sync()
	}
	w.writing.Store(nil)
	if err != nil {
		err = fmt.Errorf("%w; free or replace the disk, then restart", err)
	}
	return errors.Join(err, shipped())
}

// rotate syncs and closes the segment and starts a new one. Records up to the returned LSN are in
// older segments.
func (w *wal) rotate() (last uint64, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for w.err == nil && (w.durable < w.next-1 || w.busy) {
		w.lead(true)
	}
	if w.err != nil {
		return 0, w.err
	}
	w.busy = true // instead of mu, which those need who ask whether the disk hangs
	next, now := w.next, time.Now()
	w.mu.Unlock()
	w.writing.Store(&now)
	f, err := w.startSegment(next)
	if err == nil {
		w.f.Close()
	}
	w.writing.Store(nil)
	w.mu.Lock()
	w.busy = false
	w.done.Broadcast()
	if err != nil {
		return 0, err
	}
	w.older[w.first] = w.segLen
	w.f, w.first, w.segLen = f, next, 0
	return next - 1, nil
}

// length returns the bytes of the records in a segment, whose file may be longer. It knows none from before the start.
func (w *wal) length(s segment) (n int64, known bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if s.first == w.first {
		return w.segLen, true
	}
	n, known = w.older[s.first]
	return n, known
}

// dropped forgets the length of a segment.
func (w *wal) dropped(s segment) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.older, s.first)
}

// synced returns the LSN up to which all records are durable.
func (w *wal) synced() uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.durable
}

func (w *wal) size() int64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.segLen + int64(w.bufLen)
}

func (w *wal) fail(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.err == nil {
		w.err = err
	}
	w.done.Broadcast()
}

func (w *wal) failure() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.err
}

func (w *wal) close() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	for w.err == nil && (w.durable < w.next-1 || w.busy) {
		w.lead(true)
	}
	for w.busy {
		w.done.Wait()
	}
	err := w.err
	if w.err == nil {
		w.err = errClosed
		_ = os.Truncate(segmentPath(w.dir, w.first), w.segLen) // only to free disk space
	}
	w.done.Broadcast()
	return errors.Join(err, w.f.Close())
}

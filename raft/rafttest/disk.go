package rafttest

import (
	"errors"
	"maps"
	"math/rand/v2"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/go-hclog"
	hraft "github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"

	"appliance/raft"
	"appliance/raft/storage"
)

// Disk is the disk of a simulated master: the real log store on files in memory. After a crash it has everything that was
// synced and a random part of the other writes. Safe for concurrent use.
type Disk struct {
	// Panics is called, in a goroutine, when hashicorp/raft would panic because there is no space to store its term. It
	// must crash the disk. If it is nil, there is always space for the term.
	Panics func()

	mu     sync.Mutex
	rand   *rand.Rand
	write  time.Duration // how long a durable write takes
	hung   bool
	paused bool
	full   Fullness
	head   *volume // of the running process
	did    Effects
}

// usualWrite is how long a durable write takes without a fault.
const usualWrite = 500 * time.Microsecond

// valueWrites is how many durable writes the real storage needs for a term, or for either part of a vote.
const valueWrites = 3

// Effects counts the effects of a disk's faults.
type Effects struct {
	NoSpace, NoFiles, NoValues int // refused writes, new files and changes of metadata
	Slow, Hung, Paused         int // delayed durable writes
	Torn, Lost                 int // writes of which a part, or all, was lost in a crash
}

// Effects returns the counts so far.
func (d *Disk) Effects() Effects {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.did
}

// Fullness says which writes a full disk refuses.
type Fullness int

const (
	// NoFiles refuses new files. Writes into allocated files succeed.
	NoFiles Fullness = iota + 1
	// NoSpace refuses all writes, after a part of the data.
	NoSpace
)

const (
	// segmentSize is small, so that segments are sealed and deleted in every run.
	segmentSize   = 16 << 10
	keepSnapshots = 2
)

// NewDisk returns an empty disk. seed determines its random behavior.
func NewDisk(seed uint64) *Disk {
	d := &Disk{rand: rand.New(rand.NewPCG(seed, 1)), write: usualWrite}
	d.head = newVolume(d, newImage(), nil)
	return d
}

// Open opens the storage on the disk, for one user at a time. It fails if the log store cannot read the files after a
// crash, or if there is no space.
func (d *Disk) Open() (raft.Storage, error) {
	d.mu.Lock()
	v := d.head
	d.mu.Unlock()
	was := v.image.state
	now, err := storage.RepairTail(func(i types.SegmentInfo) (types.WritableFile, error) {
		return vfs{v}.OpenWriter("log", segment.FileName(i))
	}, was, time.Now())
	if err == nil && now.NextSegmentID != was.NextSegmentID {
		err = meta{v}.CommitState(now)
	}
	if err != nil {
		return nil, err
	}
	full := false
	d.set(func() {
		v.settle(len(v.steps))
		full = d.full == NoSpace && d.Panics != nil
	})
	if full { // raft stores its term at the start
		return nil, syscall.ENOSPC
	}
	v.WAL, err = wal.Open("log", wal.WithLogger(hclog.NewNullLogger()), wal.WithSegmentSize(segmentSize),
		wal.WithMetaStore(meta{v}), wal.WithSegmentFiler(segment.NewFiler("log", vfs{v})))
	return v, err
}

// Crash keeps a random part of the writes in progress. The present user continues with a copy of the disk, which is then
// discarded.
func (d *Disk) Crash() {
	d.mu.Lock()
	defer d.mu.Unlock()
	old := d.head
	under := old.steps[:d.rand.IntN(len(old.steps)+1)]
	d.did.Lost += len(old.steps) - len(under)
	old.image.redo(under)
	torn, lost := old.image.tear(d.rand)
	d.did.Torn, d.did.Lost = d.did.Torn+torn, d.did.Lost+lost
	snaps := old.kept
	for _, s := range under {
		if s.kind == snapped {
			snaps = append(snaps, s.snap)
		}
	}
	d.head = newVolume(d, old.image, snaps[max(0, len(snaps)-keepSnapshots):])
	d.hung, d.paused, d.full = false, false, 0
}

// Wipe empties the disk. Crash must have been called before.
func (d *Disk) Wipe() {
	d.set(func() { d.head = newVolume(d, newImage(), nil) })
}

// Writing reports whether there are writes in progress, which a crash may lose.
func (d *Disk) Writing() (now bool) {
	d.set(func() { now = len(d.head.steps) > 0 })
	return now
}

// SetWrite sets the duration of durable writes; 0 is the default.
func (d *Disk) SetWrite(t time.Duration) {
	if t == 0 {
		t = usualWrite
	}
	d.set(func() { d.write = t })
}

// Hang blocks all writes, or ends that.
func (d *Disk) Hang(hung bool) { d.set(func() { d.hung = hung }) }

// Pause blocks all writes because their machine is paused, independently of Hang.
func (d *Disk) Pause(paused bool) { d.set(func() { d.paused = paused }) }

// Fill makes writes fail because the disk is full; 0 ends that.
func (d *Disk) Fill(f Fullness) { d.set(func() { d.full = f }) }

func (d *Disk) set(f func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	f()
}

// volume is the content of a disk as seen by one process. The lock of the disk protects its fields.
type volume struct {
	*wal.WAL
	disk   *Disk
	busy   chan struct{}     // full during a durable write
	live   map[string][]byte // files as seen by the process
	values map[string][]byte // the log store's values as seen by the process
	image  *image            // the durable content
	steps  []step            // writes that are not durable yet
	snaps  []*snapshot       // oldest first
	kept   []*snapshot       // the durable ones
}

var _ raft.Storage = (*volume)(nil)

func newVolume(d *Disk, img *image, snaps []*snapshot) *volume {
	v := &volume{disk: d, busy: make(chan struct{}, 1), live: map[string][]byte{}, values: maps.Clone(img.values), image: img, snaps: snaps, kept: snaps}
	for name, data := range img.files {
		v.live[name] = append([]byte(nil), data...)
	}
	return v
}

// durable calls f and returns when its changes are durable, after the time of so many writes. It waits after f, not during it,
// so that the log store holds no lock: a goroutine that waits for a lock stops simulated time.
func (v *volume) durable(writes int, f func() error) error {
	v.busy <- struct{}{}
	defer func() { <-v.busy }()
	err := f()
	d := v.disk
	d.mu.Lock()
	defer d.mu.Unlock()
	done := len(v.steps)
	end := time.Now().Add(time.Duration(writes) * (d.write/2 + time.Duration(d.rand.Int64N(int64(d.write)))))
	var did Effects // on this write
	for d.head == v && (d.hung || d.paused || time.Now().Before(end)) {
		wait := time.Until(end)
		if d.hung || d.paused {
			wait = max(wait, 10*time.Millisecond)
		}
		once(d.write > usualWrite, &did.Slow, &d.did.Slow)
		once(d.hung, &did.Hung, &d.did.Hung)
		once(d.paused, &did.Paused, &d.did.Paused)
		d.mu.Unlock()
		time.Sleep(wait)
		d.mu.Lock()
	}
	if d.head == v {
		v.settle(done)
	}
	return err
}

// once counts a delayed write, but only once for each cause.
func once(slow bool, of, all *int) {
	if slow && *of == 0 {
		*of = 1
		*all++
	}
}

// settle makes the first n steps durable.
func (v *volume) settle(n int) {
	for _, s := range v.steps[:n] {
		if s.kind == snapped {
			v.kept = append(v.kept, s.snap)
		}
	}
	v.kept = v.kept[max(0, len(v.kept)-keepSnapshots):]
	v.image.redo(v.steps[:n])
	v.steps = append([]step(nil), v.steps[n:]...)
}

// note adds a step.
func (v *volume) note(s step) {
	v.disk.mu.Lock()
	defer v.disk.mu.Unlock()
	v.steps = append(v.steps, s)
}

// StoreLog implements raft.Storage, like the methods below.
func (v *volume) StoreLog(l *hraft.Log) error { return v.StoreLogs([]*hraft.Log{l}) }

func (v *volume) StoreLogs(logs []*hraft.Log) error {
	return v.durable(1, func() error { return v.WAL.StoreLogs(logs) })
}

func (v *volume) DeleteRange(low, high uint64) error {
	return v.durable(1, func() error { return v.WAL.DeleteRange(low, high) })
}

func (v *volume) Set(key, value []byte) error {
	return v.durable(valueWrites, func() error { return v.WAL.Set(key, value) })
}

func (v *volume) SetUint64(key []byte, n uint64) error {
	writes := 1 // of a node's probe
	if string(key) == termKey || string(key) == "LastVoteTerm" {
		writes = valueWrites
	}
	err := v.durable(writes, func() error { return v.WAL.SetUint64(key, n) })
	if string(key) != termKey || !errors.Is(err, syscall.ENOSPC) {
		return err
	}
	go v.disk.Panics()
	for head := v; head == v; v.disk.set(func() { head = v.disk.head }) {
		time.Sleep(time.Millisecond)
	}
	return nil // the process has crashed
}

// termKey is the key of hashicorp/raft's term.
const termKey = "CurrentTerm"

// Package lyingfs is a file system for tests that behaves like a full, slow, hung or failing
// disk on request. It is a FUSE file system on top of a directory. If the process that
// serves it ends, all access fails.
//
// In normal operation it adds about 35 microseconds to a write of 4 KiB and 110 to a
// write with fsync that takes 150 on a virtual disk (BenchmarkDisk). Reads come from the
// kernel's page cache, also while the disk hangs. Names and attributes can always be
// read, as if they were cached, too.
package lyingfs

import (
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// Behaviour describes the disk's faults. The zero value is normal operation.
type Behaviour struct {
	Fsync time.Duration `json:"fsync_ns,omitempty"` // added to each fsync
	Write time.Duration `json:"write_ns,omitempty"` // added to each write
	Full  bool          `json:"full,omitempty"`     // no space for new data
	Hung  bool          `json:"hung,omitempty"`     // changes, and reads that are not cached, wait
	Bad   bool          `json:"bad,omitempty"`      // writes, syncs, and reads that are not cached, fail with EIO
	Until time.Time     `json:"until,omitzero"`     // end of the faults; zero: until the next Set
}

// pollEvery is the interval at which waiting operations check the behaviour again.
const pollEvery = 5 * time.Millisecond

// disk holds the behaviour in force. Safe for concurrent use.
type disk struct {
	hits atomic.Uint64 // operations delayed or refused

	mu   sync.Mutex
	what Behaviour
}

func (d *disk) set(b Behaviour) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.what = b
}

// now returns the behaviour in force.
func (d *disk) now() Behaviour {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.what.Until.IsZero() && time.Now().After(d.what.Until) {
		d.what = Behaviour{}
	}
	return d.what
}

// write is called before every operation that needs space. It applies the delay and
// returns the error of a full or bad disk.
func (d *disk) write() syscall.Errno {
	b := d.hang()
	if b.Full {
		d.hits.Add(1)
		return syscall.ENOSPC
	}
	d.delay(b.Write)
	return d.fail(b)
}

// sync is called before every fsync.
func (d *disk) sync() syscall.Errno {
	b := d.hang()
	d.delay(b.Fsync)
	return d.fail(b)
}

// read is called before every read.
func (d *disk) read() syscall.Errno { return d.fail(d.hang()) }

// fail returns the error of a bad disk.
func (d *disk) fail(b Behaviour) syscall.Errno {
	if !b.Bad {
		return 0
	}
	d.hits.Add(1)
	return syscall.EIO
}

// change is called before changes of names or attributes, which need no space.
func (d *disk) change() { d.hang() }

// hang waits until the disk does not hang any more. The wait cannot be interrupted: a
// process in such a call cannot be killed, as with a real disk.
func (d *disk) hang() Behaviour {
	b := d.now()
	if b.Hung {
		d.hits.Add(1)
	}
	for ; b.Hung; b = d.now() {
		time.Sleep(pollEvery)
	}
	return b
}

// delay waits in small steps, so that the end of the fault takes effect at once.
func (d *disk) delay(t time.Duration) {
	if t == 0 {
		return
	}
	d.hits.Add(1)
	for end := time.Now().Add(t); ; {
		left := time.Until(end)
		if left <= 0 || d.now() == (Behaviour{}) {
			return
		}
		time.Sleep(min(left, 20*time.Millisecond))
	}
}

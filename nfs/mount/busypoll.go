package mount

import (
	"bytes"
	"math/bits"
	"runtime"
	"strconv"
	"sync"
	"syscall"
	"time"
	"unsafe"
)

const (
	pollTime    = 100 * time.Microsecond // for which the process polls for the next request after an answer
	sampleEvery = 32                     // polls between two counts of runnable threads
	minSoon     = 5                      // of the last 8 requests that must have come within pollTime
	minBusy     = 7                      // of the last 8 counts that mean a busy machine; the volume's own threads cause some
)

// busyPoll decides whether the process polls for the next request for a moment, instead of going to sleep and being woken.
// That saves time if requests follow each other quickly, and a processor is idle. On a busy machine it takes the processor
// from the program that would send the request. Safe for concurrent use.
type busyPoll struct {
	crowded func() bool // whether threads wait for a processor

	mu         sync.Mutex
	last       time.Time // of the last answer
	soon, busy uint8     // one bit for each of the last requests, and of the last results of crowded
	pending    int       // requests without an answer; a poll would delay their replies from the server
	polls      uint
}

// arrived notes that a request has been read. A large one leaves work for other goroutines, which cannot run during a poll.
func (p *busyPoll) arrived(large bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.pending++
	p.soon = shiftIn(p.soon, !large && time.Since(p.last) < pollTime)
}

// answered is called once after each arrived.
func (p *busyPoll) answered() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.pending--
	p.last = time.Now()
}

// poll reports whether to poll now, and until when.
func (p *busyPoll) poll() (until time.Time, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.pending > 0 || bits.OnesCount8(p.soon) < minSoon || time.Since(p.last) >= pollTime {
		return until, false
	}
	if p.polls++; p.polls%sampleEvery == 0 {
		p.busy = shiftIn(p.busy, p.crowded())
	}
	return p.last.Add(pollTime), bits.OnesCount8(p.busy) < minBusy
}

func shiftIn(history uint8, yes bool) uint8 {
	if yes {
		return history<<1 | 1
	}
	return history << 1
}

// loadavg stays open. It is -1 if that has failed.
var loadavg = sync.OnceValue(func() int {
	fd, _ := syscall.Open("/proc/loadavg", syscall.O_RDONLY|syscall.O_CLOEXEC, 0)
	return fd
})

// crowded reports whether more threads are runnable than this process has processors, or that is unknown.
func crowded() bool {
	n := runnable()
	return n == 0 || n > runtime.NumCPU()
}

// runnable returns how many threads of the machine run or wait for a processor, see proc_loadavg(5); 0 after an error.
func runnable() int {
	var b [128]byte
	syscall.RawSyscall6(syscall.SYS_PREAD64, uintptr(loadavg()), uintptr(unsafe.Pointer(&b)), uintptr(len(b)), 0, 0, 0)
	head, _, _ := bytes.Cut(b[:], []byte("/"))
	n, _ := strconv.Atoi(string(head[bytes.LastIndexByte(head, ' ')+1:]))
	return n
}

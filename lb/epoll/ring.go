package epoll

import (
	"runtime"
	"sync/atomic"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// ringSize is how many operations a ring takes at once, and a power of two. After each system call the kernel
// may run the processes that it has woken, so the operations of a turn should need only one.
const ringSize = 64

// A ring does several operations with one system call (io_uring_enter(2)). For a small
// message the call costs more than what it does.
//
// None of the operations waits, so all have ended when the call returns: the kernel neither
// keeps a buffer nor needs a thread of its own.
type ring struct {
	fd           int
	mem, entries []byte  // shared with the kernel
	tail         *uint32 // of the submissions
	head, end    *uint32 // of the completions
	done         *[2 * ringSize]completion
}

// Of <linux/io_uring.h>.
type (
	ringParams struct {
		sqEntries, cqEntries, flags, cpu, idle, features, wq uint32
		_                                                    [3]uint32
		sq                                                   struct{ head, tail, mask, entries, flags, dropped, array, _, _, _ uint32 }
		cq                                                   struct{ head, tail, mask, entries, overflow, cqes, flags, _, _, _ uint32 }
	}
	submission struct {
		opcode, _     uint8
		_             uint16
		fd            int32
		_, addr       uint64
		len, msgFlags uint32
		user          uint64
		_             [3]uint64
	}
	completion struct {
		user uint64
		res  int32
		_    uint32
	}
)

const (
	opSend, opRecv  = 26, 27
	ringFeatures    = 1<<0 | 1<<4 // one mapping, of Linux 5.4, and what came in 5.6 together with opSend and opRecv
	ringGetEvents   = 1 << 0
	ringEntriesAt   = 0x10000000
	submissionBytes = ringSize * int(unsafe.Sizeof(submission{}))
)

// An operation is one read or write on a socket, and its result.
type operation struct {
	opcode uint8
	of     int // index of the Transfer
	fd     int
	b      []byte
	n      int
	err    syscall.Errno
}

// newRing returns an error where io_uring is not permitted.
func newRing() (*ring, error) {
	var p ringParams
	fd, _, errno := unix.Syscall(unix.SYS_IO_URING_SETUP, ringSize, uintptr(unsafe.Pointer(&p)), 0)
	if errno != 0 {
		return nil, errno
	}
	r := &ring{fd: int(fd)}
	err := error(unix.ENOSYS)
	if p.features&ringFeatures == ringFeatures && p.sqEntries == ringSize && p.cqEntries == 2*ringSize {
		err = r.share(&p)
	}
	if err != nil {
		r.close()
		return nil, err
	}
	return r, nil
}

// share maps the memory that the kernel uses, too.
func (r *ring) share(p *ringParams) (err error) {
	size := max(int(p.sq.array)+4*ringSize, int(p.cq.cqes)+int(unsafe.Sizeof(*r.done)))
	if r.mem, err = unix.Mmap(r.fd, 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED|unix.MAP_POPULATE); err != nil {
		return err
	}
	if r.entries, err = unix.Mmap(r.fd, ringEntriesAt, submissionBytes, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED|unix.MAP_POPULATE); err != nil {
		return err
	}
	at := func(offset uint32) *uint32 { return (*uint32)(unsafe.Pointer(&r.mem[offset])) }
	r.tail, r.head, r.end = at(p.sq.tail), at(p.cq.head), at(p.cq.tail)
	r.done = (*[2 * ringSize]completion)(unsafe.Pointer(&r.mem[p.cq.cqes]))
	for i := range uint32(ringSize) {
		*at(p.sq.array + 4*i) = i
	}
	return nil
}

func (r *ring) close() {
	if r.mem != nil {
		_ = unix.Munmap(r.mem)
	}
	if r.entries != nil {
		_ = unix.Munmap(r.entries)
	}
	unix.Close(r.fd)
}

// do returns how many of up to ringSize operations it has done: the first ones.
func (r *ring) do(ops []operation) int {
	tail := *r.tail
	list := (*[ringSize]submission)(unsafe.Pointer(&r.entries[0]))
	for i := range ops {
		o := &ops[i]
		list[(tail+uint32(i))%ringSize] = submission{opcode: o.opcode, fd: int32(o.fd), addr: uint64(uintptr(unsafe.Pointer(unsafe.SliceData(o.b)))),
			len: uint32(len(o.b)), msgFlags: unix.MSG_DONTWAIT | unix.MSG_NOSIGNAL, user: uint64(i)}
	}
	atomic.StoreUint32(r.tail, tail+uint32(len(ops)))
	taken := r.enter(len(ops), len(ops))
	atomic.StoreUint32(r.tail, tail+uint32(taken)) // the kernel has not seen the others
	for left := taken; left > 0; {
		head := *r.head
		if head == atomic.LoadUint32(r.end) { // a signal came first
			r.enter(0, left)
			continue
		}
		c := r.done[head%(2*ringSize)]
		atomic.StoreUint32(r.head, head+1)
		ops[c.user].n, ops[c.user].err = int(max(0, c.res)), syscall.Errno(max(0, -c.res))
		left--
	}
	runtime.KeepAlive(ops)
	return taken
}

// enter has the kernel take new operations and wait for some to end. It returns how many it took.
func (r *ring) enter(submit, wait int) int {
	n, _, err := syscall.RawSyscall6(unix.SYS_IO_URING_ENTER, uintptr(r.fd), uintptr(submit), uintptr(wait), ringGetEvents, 0, 0)
	if err != 0 {
		return 0
	}
	return int(n)
}

package mount

import (
	"context"
	"encoding/binary"
	"fmt"
	"log/slog"
	"os"
	"runtime"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"

	"appliance/nfs/buffer"
	"appliance/nfs/proto"
	"appliance/raft/rawio"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sync/semaphore"
	"golang.org/x/sys/unix"
)

// device is the connection to the kernel. It uses Go's poller, as network connections do, and system calls of which the
// scheduler does not know: they never block. Otherwise it would need several threads that wake each other for each request,
// which takes longer than the request.
type device struct {
	conn    rawio.File
	fs      *fileSystem
	log     *slog.Logger
	large   *semaphore.Weighted    // see maxLarge
	copied  *semaphore.Weighted    // see maxCopied
	idle    atomic.Int32           // goroutines that wait for requests
	spare   atomic.Pointer[[]byte] // a large buffer for the next read; with the race detector a pool drops every fourth
	running sync.WaitGroup
	polling busyPoll

	mu      sync.Mutex
	cancels map[uint64]chan struct{} // of the requests that run, by their number; nil after an interrupt

	ended chan struct{} // closed when the file system is not mounted any more
	once  sync.Once
}

// endTime is how long requests may take after the file system has been unmounted.
const endTime = time.Second

// wait returns when the file system is not mounted any more.
func (d *device) wait() {
	<-d.ended
	answered := make(chan struct{})
	go func() {
		d.running.Wait()
		close(answered)
	}()
	select {
	case <-answered:
	case <-time.After(endTime):
	}
}

const (
	smallRequest = 16 << 10 // and smaller ones do not keep their buffer
	headers      = 4 << 10  // more than a message needs besides data
	maxIdle      = 4
	maxLarge     = 16        // large requests that keep their buffer, whatever their size
	maxCopied    = 256 << 20 // bytes of the others
)

// mountFUSE mounts a file system, and answers its requests.
func mountFUSE(fs *fileSystem, volume, target string, log *slog.Logger) (*device, error) {
	fd, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	options := fmt.Sprintf("fd=%d,rootmode=40000,user_id=0,group_id=0,max_read=%d,allow_other,default_permissions", fd, proto.MaxIO)
	if err := unix.Mount(volume, target, fuseType, unix.MS_NOSUID|unix.MS_NODEV, options); err != nil {
		unix.Close(fd)
		return nil, err
	}
	d := &device{fs: fs, log: log, large: semaphore.NewWeighted(maxLarge), copied: semaphore.NewWeighted(maxCopied),
		cancels: map[uint64]chan struct{}{}, ended: make(chan struct{}), polling: busyPoll{crowded: crowded}}
	f := os.NewFile(uintptr(fd), "/dev/fuse") // after the mount: before, the kernel does not tell a poller of requests
	if d.conn.RawConn, err = f.SyscallConn(); err != nil {
		return nil, err
	}
	fs.kernel = d
	first := make([]byte, proto.MaxIO+headers) // FUSE_INIT
	n, err := d.read(first)
	if err != nil {
		return nil, err
	}
	d.answer(first[:n])
	readAhead(target)
	d.idle.Add(1)
	d.running.Go(d.serve)
	return d, nil
}

// readAhead has the kernel read large files with requests of the largest size instead of 128 KiB. The reply to FUSE_INIT can
// only lower that, and would undo it.
func readAhead(target string) {
	if m := mountAt(target); m != nil { // reads are only slower if this fails
		_ = os.WriteFile(fmt.Sprintf("/sys/class/bdi/%d:%d/read_ahead_kb", m.Major, m.Minor), fmt.Append(nil, proto.MaxIO>>10), 0)
	}
}

// serve answers requests. There is always another goroutine that waits for one, also while the server is away: signals
// come as requests, too.
func (d *device) serve() {
	for {
		b := d.spare.Swap(nil)
		if b == nil {
			b = largeBuffers.Get().(*[]byte)
		}
		n, err := d.read(*b)
		if err != nil {
			d.once.Do(func() { close(d.ended) })
			return
		}
		request, release := d.keep(b, n)
		if d.idle.Add(-1) == 0 {
			d.idle.Add(1)
			d.running.Go(d.serve)
		}
		d.answer(request)
		release()
		if d.idle.Add(1) > maxIdle {
			d.idle.Add(-1)
			return
		}
	}
}

// keep takes a large buffer with a request of n bytes, and returns the request in memory that is valid until release. It
// waits only at maxCopied.
func (d *device) keep(b *[]byte, n int) (request []byte, release func()) {
	request = (*b)[:n]
	if n > smallRequest && d.large.TryAcquire(1) {
		return request, func() { largeBuffers.Put(b); d.large.Release(1) }
	}
	defer func() {
		if !d.spare.CompareAndSwap(nil, b) {
			largeBuffers.Put(b)
		}
	}()
	if n <= smallRequest {
		small := smallBuffers.Get().(*[]byte)
		return (*small)[:copy(*small, request)], func() { smallBuffers.Put(small) }
	}
	_ = d.copied.Acquire(context.Background(), int64(n)) // fails only with its context
	own := buffer.Get(n)
	copy(own, request)
	return own, func() { buffer.Free(own); d.copied.Release(int64(n)) }
}

// read returns an error when the file system has been unmounted.
func (d *device) read(b []byte) (n int, err error) {
	if until, ok := d.polling.poll(); ok {
		if n, err = d.conn.Try(b, until); err == nil {
			return n, nil
		}
	}
	for {
		if n, err = d.conn.Read(b); err != syscall.ENOENT { // the request was interrupted
			return n, err
		}
	}
}

var (
	smallBuffers = sync.Pool{New: func() any { b := make([]byte, smallRequest+headers); return &b }}
	largeBuffers = sync.Pool{New: func() any { b := make([]byte, proto.MaxIO+headers); return &b }}
)

func (d *device) answer(message []byte) {
	head, pool := (*fuse.InHeader)(unsafe.Pointer(&message[0])), &smallBuffers
	if (head.Opcode == opRead || head.Opcode == opReaddir) && (*fuse.ReadIn)(unsafe.Pointer(head)).Size > smallRequest {
		pool = &largeBuffers // no other request has a long reply
	}
	d.polling.arrived(len(message) > smallRequest || head.Opcode == opRead && pool == &largeBuffers)
	defer d.polling.answered()
	b := pool.Get().(*[]byte)
	defer pool.Put(b)
	r := request{InHeader: head, in: message, out: (*b)[:0]}
	reply := r.result[fuse.OutHeader]()
	st := d.execute(&r)
	if head.Opcode == opForget || head.Opcode == opBatchForget || head.Opcode == opInterrupt && st == fuse.OK {
		return
	}
	if st != fuse.OK {
		r.out = r.out[:unsafe.Sizeof(*reply)]
	}
	*reply = fuse.OutHeader{Length: uint32(len(r.out)), Status: -int32(st), Unique: head.Unique}
	_ = d.conn.Control(func(fd uintptr) { // fails if the caller does not wait any more
		syscall.RawSyscall(syscall.SYS_WRITE, fd, uintptr(unsafe.Pointer(reply)), uintptr(reply.Length))
	})
}

// execute executes a request, which may be interrupted meanwhile.
func (d *device) execute(r *request) (st fuse.Status) {
	if r.Opcode == opInterrupt {
		if d.interrupt(r.args[fuse.InterruptIn]().Unique) {
			return fuse.OK
		}
		runtime.Gosched()  // for the goroutine that has read the request, or is about to reply
		return fuse.EAGAIN // the kernel repeats it if the request has no answer yet
	}
	r.cancel = make(chan struct{})
	d.mu.Lock()
	d.cancels[r.Unique] = r.cancel
	d.mu.Unlock()
	defer func() {
		d.mu.Lock()
		delete(d.cancels, r.Unique)
		d.mu.Unlock()
		if p := recover(); p != nil { // if the process ended, all programs would lose their files
			d.log.Error("a request to the volume has failed; please report this", "opcode", r.Opcode, "panic", p, "stack", string(debug.Stack()))
			st = fuse.EIO
		}
	}()
	return d.fs.execute(r)
}

// interrupt tells a request that its caller has got a signal, unless it has been told. It reports whether the request runs.
func (d *device) interrupt(unique uint64) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	cancel, runs := d.cancels[unique]
	if cancel != nil {
		close(cancel)
		d.cancels[unique] = nil
	}
	return runs
}

// drop makes the kernel drop cached data of an inode; n is 0 for all after off. It may wait for requests that use the data.
func (d *device) drop(ino uint64, off, n int64) {
	d.notify(fuse.NOTIFY_INVAL_INODE, fuse.NotifyInvalInodeOut{Ino: ino, Off: off, Length: n}, 0)
}

// extend tells the kernel that a file has at least this size. It takes that only from a message that stores data in its
// cache, where that would replace the data of a write that is on its way. So the data is missing: the kernel sets the size
// first, and then returns EFAULT. See findings/fuse-store-replaces-write.sh.
func (d *device) extend(ino, size uint64) {
	d.notify(fuse.NOTIFY_STORE_CACHE, fuse.NotifyStoreOut{Nodeid: ino, Offset: size - 1, Size: 1}, 1)
}

// notify sends a message about an inode, followed by missing bytes that the kernel cannot read. It then ignores the
// attributes in replies to its running requests.
func (d *device) notify(kind int32, body any, missing int) {
	head := fuse.OutHeader{Status: -kind}
	head.Length = uint32(binary.Size(head) + binary.Size(body) + missing)
	b, _ := binary.Append(nil, binary.NativeEndian, head) // both have a fixed size
	b, _ = binary.Append(b, binary.NativeEndian, body)
	parts := [2]syscall.Iovec{{Base: &b[0]}}
	parts[0].SetLen(len(b))
	parts[1].SetLen(missing)
	_ = d.conn.Control(func(fd uintptr) { // fails if the kernel does not know the inode any more
		syscall.Syscall(syscall.SYS_WRITEV, fd, uintptr(unsafe.Pointer(&parts)), uintptr(len(parts)))
	})
}

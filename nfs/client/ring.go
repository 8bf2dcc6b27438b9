package client

import (
	"sync/atomic"

	"appliance/nfs/buffer"

	"golang.org/x/sys/unix"
)

// ringChunk is the bytes of a ring that are used again together: a huge page.
const ringChunk = ringSize / 32

// ring has the data of writes that are not durable. It is outside of the Go heap, because the garbage collector
// would run all the time while a large file is written. Data is released in the order in which it was added. Only
// expose is safe for concurrent use.
type ring struct {
	mapped     []byte
	buf        []byte // the part of it that begins with a huge page
	head, tail uint64 // positions since the beginning of time
	used       bool   // since the last clean

	exposed atomic.Uint32 // a bit for each chunk that needs new pages, see expose
}

// expose must be called before a new connection is used. The socket of the last one may still have pages of the ring,
// whose data is then released after a reply on the new one. Its peer, such as a previous primary, must not get other data.
func (r *ring) expose() { r.exposed.Store(1<<(ringSize/ringChunk) - 1) }

// add returns a copy of data, and the position to release later; nil if there is no room. Data that is larger
// than the ring never fits.
func (r *ring) add(data []byte) (kept []byte, end uint64, err error) {
	if r.buf == nil {
		if r.buf, r.mapped, err = buffer.Map(ringSize, ringChunk); err != nil { // else new pages for a chunk would split huge ones
			return nil, 0, err
		}
		// Huge pages take less time to get. Volumes that are written little need only the beginning.
		_ = unix.Madvise(r.buf[ringSize/16:], unix.MADV_HUGEPAGE)
	}
	size, n := uint64(len(r.buf)), uint64(len(data))
	at := r.head
	if at%size+n > size {
		at += size - at%size
	}
	if at+n-(r.tail-r.tail%ringChunk) > size {
		return nil, 0, nil
	}
	for chunk := (at%size + ringChunk - 1) / ringChunk; chunk*ringChunk < at%size+n; chunk++ { // those that it begins
		if bit := uint32(1) << chunk; r.exposed.And(^bit)&bit != 0 {
			_ = unix.Madvise(r.buf[chunk*ringChunk:][:ringChunk], unix.MADV_DONTNEED) // fails only for locked memory
		}
	}
	r.head, r.used = at+n, true
	kept = r.buf[at%size:][:n:n]
	copy(kept, data)
	return kept, r.head, nil
}

// join returns all between two positions; nil if the ring begins again there.
func (r *ring) join(from, to uint64) []byte {
	if from%ringSize+to-from > ringSize {
		return nil
	}
	return r.buf[from%ringSize:][:to-from]
}

// full reports whether a write of several processes at once might have to wait.
func (r *ring) full() bool { return r.head-r.tail > ringSize*3/4 }

func (r *ring) release(end uint64) {
	if r.tail = max(r.tail, end); r.head == r.tail { // continue with memory that was used before
		r.head += -r.head % ringSize
		r.tail = r.head
	}
}

// clean returns the memory of an empty ring to the kernel.
func (r *ring) clean() {
	if r.used && r.head == r.tail {
		_ = unix.Madvise(r.buf, unix.MADV_DONTNEED) // it would only need memory for longer
		r.used = false
	}
}

package buffer

import (
	"runtime"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"
)

// MaxAligned is the most that an Aligned has, in bytes: one huge page.
const MaxAligned = 2 << 20

// Aligned is memory for direct I/O (O_DIRECT in open(2)). Above Large it is a huge page if the kernel has one: a
// virtual disk takes each physically contiguous piece by itself, and needs much longer for pieces of 4 KiB.
type Aligned struct {
	B    []byte // begins at a page; valid until Free
	pool *sync.Pool
}

var smallAligned, hugeAligned sync.Pool

// GetAligned returns n bytes with any content, or MaxAligned if that is less. The caller must call Free. An error is that
// of mmap(2).
func GetAligned(n int) (*Aligned, error) {
	pool, size := &smallAligned, Large
	if n > Large {
		pool, size = &hugeAligned, MaxAligned
	}
	a, ok := pool.Get().(*Aligned)
	if !ok {
		b, mapped, err := Map(size, size)
		if err != nil {
			return nil, err
		}
		a = &Aligned{b, pool}
		if size == MaxAligned {
			_ = unix.Madvise(a.B, unix.MADV_HUGEPAGE) // small pages are only slower
		}
		runtime.AddCleanup(a, func(b []byte) { _ = unix.Munmap(b) }, mapped)
	}
	a.B = a.B[:min(n, size)]
	return a, nil
}

// Free gives the memory to a later GetAligned.
func (a *Aligned) Free() { a.pool.Put(a) }

// Map returns n bytes outside of the heap, whose address is a multiple of align, a power of two. The caller owns the mapping
// that contains them, and frees it with unix.Munmap. An error is that of mmap(2).
func Map(n, align int) (b, mapping []byte, err error) {
	if mapping, err = unix.Mmap(-1, 0, n+align, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE); err != nil {
		return nil, nil, err
	}
	return mapping[-uintptr(unsafe.Pointer(&mapping[0]))%uintptr(align):][:n:n], mapping, nil
}

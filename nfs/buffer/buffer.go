// Package buffer uses the memory of large messages again. To get new memory from the kernel takes longer than to copy
// the data. What is not needed for a while is released. It is safe for concurrent use.
package buffer

import (
	"math/bits"
	"sync"
)

// Large is the size in bytes from which on buffers are used again.
const Large = 256 << 10

// pools has *[]byte, with four sizes for each power of two.
var pools [4 * bits.UintSize]sync.Pool

// class returns the pool with the smallest buffers that take n bytes, and their size.
func class(n int) (pool *sync.Pool, size int) {
	shift := bits.Len(uint(n-1)) - 3
	steps := (n-1)>>shift + 1 // 5 to 8
	return &pools[4*shift+steps-5], steps << shift
}

// Get returns n bytes with any content. The caller may Free them.
func Get(n int) []byte {
	if n < Large {
		return make([]byte, n)
	}
	pool, size := class(n)
	if b, ok := pool.Get().(*[]byte); ok {
		return (*b)[:n]
	}
	return make([]byte, n, size)
}

// Free gives memory to a later Get. Nobody may use it any more, up to its capacity.
func Free(b []byte) {
	if cap(b) < Large {
		return
	}
	if pool, size := class(cap(b)); size == cap(b) {
		pool.Put(new(b))
	}
}

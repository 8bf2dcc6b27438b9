package buffer

import (
	"math/rand/v2"
	"runtime"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

func TestBuffersHaveTheirSizeAndLittleMore(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 500 {
		n := max(0, r.IntN(9)<<r.IntN(20)+r.IntN(3)-1) // around the borders of sizes
		b := Get(n)
		if len(b) != n || cap(b) > n+n/4 {
			t.Fatalf("Get(%d) has %d bytes, and room for %d", n, len(b), cap(b))
		}
		if r.IntN(4) == 0 {
			b = make([]byte, n) // not from Get
		}
		Free(b)
	}
}

func TestAlignedMemory(t *testing.T) {
	for _, n := range []int{4096, Large, Large + 4096, MaxAligned, 3 * MaxAligned, 8192} {
		a, err := GetAligned(n)
		if err != nil {
			t.Fatal(err)
		}
		runtime.GC() // must not unmap what is in use
		at := uintptr(unsafe.Pointer(&a.B[0]))
		if len(a.B) != min(n, MaxAligned) || at%4096 != 0 || n > Large && at%MaxAligned != 0 {
			t.Errorf("GetAligned(%d) has %d bytes at %#x", n, len(a.B), at)
		}
		clear(a.B)
		a.Free()
	}
}

func TestUnusedAlignedMemoryIsUnmapped(t *testing.T) {
	a, err := GetAligned(MaxAligned)
	if err != nil {
		t.Fatal(err)
	}
	memory := a.B
	a.Free()
	for end := time.Now().Add(10 * time.Second); unix.Msync(memory, unix.MS_ASYNC) != unix.ENOMEM; runtime.GC() {
		if time.Now().After(end) {
			t.Fatal("it is still mapped")
		}
	}
}

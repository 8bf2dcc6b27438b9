package buffer

import (
	"math/rand/v2"
	"os"
	"runtime"
	"testing"
	"time"
	"unsafe"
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

// Whether the address is mapped says nothing: the runtime may have put something else there meanwhile. So the test looks
// for the content.
func TestUnusedAlignedMemoryIsUnmapped(t *testing.T) {
	memory, err := os.Open("/proc/self/mem")
	if err != nil {
		t.Fatal(err)
	}
	defer memory.Close()
	a, err := GetAligned(MaxAligned)
	if err != nil {
		t.Fatal(err)
	}
	const mark = "only this buffer begins so"
	copy(a.B, mark)
	at := int64(uintptr(unsafe.Pointer(&a.B[0])))
	mapped := func() bool {
		b := make([]byte, len(mark))
		_, err := memory.ReadAt(b, at)
		return err == nil && string(b) == mark
	}
	if !mapped() {
		t.Fatal("the test does not find the buffer")
	}
	a.Free()
	for end := time.Now().Add(10 * time.Second); mapped(); runtime.GC() {
		if time.Now().After(end) {
			t.Fatal("it is still mapped")
		}
	}
}

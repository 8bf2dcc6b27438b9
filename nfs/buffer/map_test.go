package buffer

import (
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"
)

// The kernel aligns mappings only to huge pages, and only in some versions.
func TestMapIsAligned(t *testing.T) {
	for align := 4 << 10; align <= 64<<20; align *= 2 {
		b, mapping, err := Map(12<<10, align)
		if err != nil {
			t.Fatal(err)
		}
		defer unix.Munmap(mapping)
		if clear(b); len(b) != 12<<10 || uintptr(unsafe.Pointer(&b[0]))%uintptr(align) != 0 {
			t.Errorf("%d bytes at %p, for multiples of %#x", len(b), b, align)
		}
	}
}

package store

import (
	"bytes"
	"errors"
	"math"
	"syscall"
	"testing"

	"appliance/nfs/proto"
)

func TestDiskSpaceIsReservedAndFreed(t *testing.T) {
	const mib = 1 << 20
	v := open(t, t.TempDir(), Options{MaxBytes: 16 * mib})
	defer v.Close()
	ino, want := create(t, v, "f"), make([]byte, 8*mib)
	copy(want, bytes.Repeat([]byte{1}, 4*mib))
	put(t, v, ino, 0, want[:4*mib])
	step := func(name string, change func(Ino, uint64, uint64) (uint64, error), off, n, used uint64) {
		t.Helper()
		lsn, err := change(ino, off, n)
		if err := errors.Join(err, v.Wait(lsn), v.Checkpoint()); err != nil {
			t.Fatal(name, err)
		}
		a, _ := v.Attr(ino)
		if got := v.Used(a); got < used || got > used+64<<10 || !bytes.Equal(content(t, v, ino), want) {
			t.Fatalf("%s: %d bytes on disk, want %d, or wrong content", name, got, used)
		}
	}
	step("reserved", v.Allocate, 2*mib, 6*mib, 8*mib)
	clear(want[mib-5 : 3*mib+5])
	step("a hole in data", v.Deallocate, mib-5, 2*mib+10, 6*mib)
	step("reserved space, and after the end", v.Deallocate, 4*mib, math.MaxInt64, 2*mib)

	for want, r := range map[error][2]uint64{syscall.EINVAL: {0, 0}, syscall.EFBIG: {MaxFileSize, 1}, syscall.ENOSPC: {0, 17 * mib}} {
		_, err := v.Allocate(ino, r[0], r[1])
		if a, _ := v.Attr(ino); !errors.Is(err, want) || a.Size != 8*mib {
			t.Errorf("%d: got %v and size %d, want %v", r, err, a.Size, want)
		}
	}
}

func TestCopiesFreeDiskSpaceButNoData(t *testing.T) {
	const mib = 1 << 20
	v := open(t, t.TempDir(), Options{})
	defer v.Close()
	ino, want := create(t, v, "f"), bytes.Repeat([]byte{1}, 4*mib)
	for off := 0; off < len(want); off += mib {
		put(t, v, ino, uint64(off), want[off:off+mib])
	}
	copied := copyOf(t, v)
	defer copied.Close()
	if _, err := v.Deallocate(ino, mib, 2*mib); err != nil {
		t.Fatal(err)
	}
	clear(want[mib : 3*mib])
	delegate(t, v)
	execute(t, v, newTrim(ino, 0, mib), newTrim(ino, 2*mib+1, mib), newTrim(ino, mib, math.MaxInt64), newTrim(ino, math.MaxInt64, 1))
	if err := ship(v, copied); err != nil {
		t.Fatal(err)
	}
	for name, v := range map[string]*Volume{"primary": v, "copy": copied} {
		a, _ := v.Attr(ino)
		if used := v.Used(a); used > 2*mib+64<<10 || !bytes.Equal(content(t, v, ino), want) {
			t.Errorf("%s: %d bytes on disk, or wrong content", name, used)
		}
	}
}

func TestHolesAreNotLoggedAsZeros(t *testing.T) {
	v := open(t, t.TempDir(), Options{})
	defer v.Close()
	ino := create(t, v, "f")
	for i := range uint64(8) {
		put(t, v, ino, i<<20, []byte{1})
	}
	if _, err := v.Deallocate(ino, 0, 8<<20); err != nil || v.wal.size() > 1<<20 {
		t.Errorf("%d bytes of log, %v", v.wal.size(), err)
	}
}

// The block has changed since the checkpoint, so a write to it need not wait for the log, and a replay does not fill it.
func TestPunchThatIsRepeatedAfterACrashReachesCopies(t *testing.T) {
	v := open(t, t.TempDir(), Options{})
	ino := create(t, v, "f")
	put(t, v, ino, 0, bytes.Repeat([]byte{1}, sumBlock))
	if err := v.Checkpoint(); err != nil {
		t.Fatal(err)
	}
	for _, size := range []uint64{100, sumBlock} {
		lsn, err := v.SetAttr(ino, proto.SetAttr{Mask: proto.Bits(proto.AttrSize), Size: size}, Origin{})
		if err := errors.Join(err, v.Wait(lsn)); err != nil {
			t.Fatal(err)
		}
	}
	copied := copyOf(t, v)
	defer copied.Close()
	if _, err := v.Deallocate(ino, 0, sumBlock); err != nil {
		t.Fatal(err)
	}
	crash(v)
	v = open(t, v.dir, Options{})
	defer v.Close()
	_, err := v.Deallocate(ino, 0, sumBlock)
	if err := errors.Join(err, ship(v, copied)); err != nil {
		t.Fatal(err)
	}
	for name, v := range map[string]*Volume{"primary": v, "copy": copied} {
		if !bytes.Equal(content(t, v, ino), zeroBlock[:]) {
			t.Errorf("the %s has data in the hole", name)
		}
	}
}

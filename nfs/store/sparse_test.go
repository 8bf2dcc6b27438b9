package store

import (
	"bytes"
	"errors"
	"os"
	"syscall"
	"testing"

	"appliance/nfs/proto"
)

func TestUsed(t *testing.T) {
	v := open(t, t.TempDir(), Options{})
	defer v.Close()
	ino := create(t, v, "f")
	resize := func(size uint64) {
		lsn, err := v.SetAttr(ino, proto.SetAttr{Mask: proto.Bits(proto.AttrSize), Size: size}, Origin{})
		if err != nil {
			t.Fatal(err)
		}
		wait(t, v, lsn)
	}
	used := func() uint64 {
		a, err := v.Attr(ino)
		if err != nil {
			t.Fatal(err)
		}
		return v.Used(a)
	}
	resize(100)
	if got := used(); got != 4096 {
		t.Errorf("small file: %d", got)
	}
	resize(1 << 30)
	if got := used(); got != 0 {
		t.Errorf("only a hole: %d", got)
	}
	if _, err := v.Write(ino, 1<<29, make([]byte, 64<<10), true, Origin{}); err != nil {
		t.Fatal(err)
	}
	if got := used(); got < 64<<10 || got > 1<<20 {
		t.Errorf("64 KiB between holes: %d", got)
	}
}

func TestSeek(t *testing.T) {
	v := open(t, t.TempDir(), Options{})
	defer v.Close()
	ino := create(t, v, "f")
	const mib = 1 << 20
	seek := func(off uint64, hole bool, want uint64, wantErr error) {
		t.Helper()
		if got, _, err := v.Seek(ino, off, hole); got != want || err != wantErr {
			t.Errorf("from %d, hole %v: got %d, %v, want %d, %v", off, hole, got, err, want, wantErr)
		}
	}
	seek(0, false, 0, syscall.ENXIO)
	if _, err := v.SetAttr(ino, proto.SetAttr{Mask: proto.Bits(proto.AttrSize), Size: 4 * mib}, Origin{}); err != nil {
		t.Fatal(err)
	}
	seek(5, false, 4*mib, nil)
	seek(5, true, 5, nil)
	if _, err := v.Write(ino, mib, make([]byte, mib), true, Origin{}); err != nil {
		t.Fatal(err)
	}
	seek(0, false, mib, nil)
	seek(mib, true, 2*mib, nil)
	seek(3*mib, false, 4*mib, nil)
	seek(3*mib, true, 3*mib, nil)
}

// Programs do not read holes. They would copy zeros, though a read could have repaired the data, or have failed.
func TestLostDataIsNoHole(t *testing.T) {
	const mib = 1 << 20
	for name, lose := range map[string]func(path string) error{
		"removed":   os.Remove,
		"emptied":   func(path string) error { return os.Truncate(path, 0) },
		"in use":    func(path string) error { return os.Truncate(path, 0) },
		"cut short": func(path string) error { return os.Truncate(path, 16*mib+5) },
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			v := open(t, dir, Options{})
			ino := create(t, v, "f")
			put(t, v, ino, 16*mib, bytes.Repeat([]byte{1}, mib))
			if name != "in use" { // else its checksums are only in memory
				if err := v.Close(); err != nil {
					t.Fatal(err)
				}
				v = open(t, dir, Options{})
			}
			defer v.Close()
			if err := lose(v.files.path(ino)); err != nil {
				t.Fatal(err)
			}
			data, a, err := v.Seek(ino, 0, false)
			hole, _, failed := v.Seek(ino, 16*mib, true)
			if err := errors.Join(err, failed); data != 16*mib || hole != 17*mib || v.Used(a) == 0 || err != nil {
				t.Errorf("data from %d to %d, %d bytes on disk, %v", data, hole, v.Used(a), err)
			}
			if _, err := v.Deallocate(ino, 0, 17*mib); err != nil || !bytes.Equal(content(t, v, ino), make([]byte, 17*mib)) {
				t.Errorf("it cannot be made a hole: %v", err)
			}
		})
	}
}

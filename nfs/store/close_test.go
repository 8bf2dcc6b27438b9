package store

import (
	"bytes"
	"errors"
	"io"
	"strings"
	"testing"
)

// After Close the directory may belong to a copy, whose files are longer than the old table says.
func TestClosedVolumeTouchesNoFiles(t *testing.T) {
	for name, use := range map[string]func(*Volume, Ino) error{
		"read":  func(v *Volume, ino Ino) error { _, _, _, err := v.Read(ino, 0, make([]byte, 1)); return err },
		"seek":  func(v *Volume, ino Ino) error { _, _, err := v.Seek(ino, 0, true); return err },
		"write": func(v *Volume, ino Ino) error { _, err := v.Write(ino, 1, []byte("x"), true, Origin{}); return err },
		"punch": func(v *Volume, ino Ino) error { _, err := v.Deallocate(ino, 0, 1); return err },
		"scrub": func(v *Volume, _ Ino) error { return v.Scrub(t.Context(), 0) },
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			v, ino, data := filled(t, dir)
			v.Close()
			old := open(t, dir, Options{})
			old.Close()
			v = open(t, dir, Options{})
			defer v.Close()
			put(t, v, ino, uint64(len(data)), data)
			if err := use(old, ino); !errors.Is(err, ErrFailed) {
				t.Errorf("the closed volume returns %v", err)
			}
			if got := content(t, v, ino); !bytes.Equal(got, append(data, data...)) {
				t.Error("the closed volume has changed the file")
			}
		})
	}
}

// The log that is read after Close may be that of another history.
func TestBackupOfAClosedVolumeFails(t *testing.T) {
	v, _, _ := filled(t, t.TempDir())
	err := v.Backup(Receiver{}, func(name string, _ int64, r io.Reader) error {
		if strings.HasPrefix(name, "wal-") {
			v.Close()
		}
		_, err := io.Copy(io.Discard, r)
		return err
	})
	if !errors.Is(err, ErrFailed) {
		t.Error(err)
	}
}

// A deleted file uses disk space while it is open.
func TestCopyClosesDeletedFiles(t *testing.T) {
	v, y := open(t, t.TempDir(), Options{}), open(t, t.TempDir(), Options{})
	defer v.Close()
	defer y.Close()
	put(t, v, create(t, v, "f"), 0, []byte("data"))
	if _, err := v.Remove(Root, "f", Origin{}); err != nil {
		t.Fatal(err)
	}
	if err := ship(v, y); err != nil {
		t.Fatal(err)
	}
	if n := descriptors(t, y); n > 0 {
		t.Errorf("%d files are open", n)
	}
}

// ship gives a copy the records that it lacks.
func ship(v, to *Volume) error {
	if err := v.Sync(); err != nil {
		return err
	}
	return shipDurable(v, to)
}

func shipDurable(v, to *Volume) error {
	return v.ReadLog(to.Position().LSN, v.wal.synced(), func(frames []byte, _ uint64) error {
		_, apply, err := to.Receive(frames)
		if err != nil {
			return err
		}
		defer clear(frames) // as the next message does
		return apply()
	})
}

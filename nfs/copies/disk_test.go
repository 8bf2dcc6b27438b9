package copies

import (
	"bytes"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"appliance/nfs/proto"
	"appliance/nfs/store"
	"appliance/raft/needs/badsync"
)

// remake makes the copy in dir anew, from a volume with a file of 8 MiB. The copy reads its connection through wrap.
func remake(t *testing.T, dir string, wrap func(io.Reader) io.Reader) error {
	v, err := store.Open(t.TempDir(), store.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer v.Close()
	a, _, err := v.Create(store.Root, "f", store.Record{Kind: proto.Reg})
	for off := uint64(0); err == nil && off < 8<<20; off += 1 << 20 {
		_, err = v.Write(a.Ino, off, bytes.Repeat([]byte{1}, 1<<20), true, store.Origin{})
	}
	if err = errors.Join(err, v.Checkpoint()); err != nil {
		t.Fatal(err)
	}
	y := New(filepath.Join(dir, "v"), 0, func([]byte) (store.Options, error) { return store.Options{}, nil }, slog.New(slog.DiscardHandler))
	defer y.Close()
	primary, own := net.Pipe()
	var sender sync.WaitGroup
	defer sender.Wait()
	defer own.Close()
	sender.Go(func() {
		defer primary.Close()
		if _, err := readHaving(primary); err == nil && sendAll(primary, store.Receiver{}, v, []byte("{}"), true, func(int) {}) == nil {
			readNumber(primary)
		}
	})
	return y.Receive(struct {
		io.Reader
		io.WriteCloser
	}{wrap(own), own})
}

// counter counts the bytes that are written to it.
type counter struct{ atomic.Int64 }

func (c *counter) Write(p []byte) (int, error) { c.Add(int64(len(p))); return len(p), nil }

// After a failed fsync the page cache has data that the disk lacks, and the next fsync succeeds. So the next attempt must not
// find that data.
func TestNewCopyIsDeletedAfterAFailedSync(t *testing.T) {
	for name, limit := range map[string]int64{"all is sent": 1 << 30, "the connection ends in the file": 6 << 20} {
		t.Run(name, func(t *testing.T) {
			var read counter
			dir := badsync.MountFunc(t, func(call string) syscall.Errno {
				if call == "fsync" && read.Load() > 1<<20 {
					return syscall.EIO
				}
				return 0
			})
			err := remake(t, dir, func(r io.Reader) io.Reader { return io.TeeReader(io.LimitReader(r, limit), &read) })
			if left, _ := os.ReadDir(dir); !errors.Is(err, syscall.EIO) || len(left) > 0 {
				t.Errorf("%v is left after %v", left, err)
			}
		})
	}
}

// The old copy may count as complete.
func TestOldCopyStaysIfTheNewOneCannotTakeItsPlace(t *testing.T) {
	var errno atomic.Int64
	dir := badsync.MountFunc(t, func(call string) syscall.Errno {
		if call == "rename .new-v" {
			return syscall.Errno(errno.Load())
		}
		return 0
	})
	for _, refusal := range []syscall.Errno{0, syscall.ENOSPC, syscall.EIO} {
		errno.Store(int64(refusal))
		err := remake(t, dir, func(r io.Reader) io.Reader { return r })
		if refusal != 0 && !errors.Is(err, refusal) || !store.Exists(filepath.Join(dir, "v", "store")) {
			t.Fatalf("%v: no error, or no copy after %v", refusal, err)
		}
	}
}

// The primary tries twice a second, also on a disk that is dead for good.
func TestDamagedCopyIsLoggedOnce(t *testing.T) {
	dir, log := t.TempDir(), new(strings.Builder)
	if err := os.WriteFile(filepath.Join(dir, volumeFile), nil, 0o600); err != nil { // without its data
		t.Fatal(err)
	}
	y := New(dir, 0, nil, slog.New(slog.NewTextHandler(log, nil)))
	for range 3 {
		here, there := net.Pipe()
		there.Close()
		if y.Receive(here) == nil {
			t.Fatal("a closed connection has made a copy")
		}
	}
	if n := strings.Count(log.String(), "is damaged"); n != 1 {
		t.Errorf("%d times:\n%s", n, log)
	}
}

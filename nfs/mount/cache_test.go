package mount

import (
	"errors"
	"io"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// cachedAndOther opens a file on a host that has the volume for itself, and then on another one.
func cachedAndOther(t *testing.T) (cached, other *os.File) {
	t.Parallel()
	v := newVolume(t)
	dir := v.mount(1)
	v.alone(1)
	cached, err := os.Create(dir + "/log")
	must(t, err)
	t.Cleanup(func() { cached.Close() })
	other, err = os.OpenFile(v.mount(2)+"/log", os.O_RDWR, 0)
	must(t, err)
	t.Cleanup(func() { other.Close() })
	return cached, other
}

func TestFollowingWhatAnotherHostAppends(t *testing.T) {
	cached, other := cachedAndOther(t)
	got := make([]byte, 100)
	for i := range 300 {
		_, err := other.WriteString("line\n")
		if i%2 == 0 { // a lookup tells the size, too
			err = errors.Join(err, unix.Access(cached.Name(), unix.F_OK))
		}
		must(t, err)
		if n, err := cached.Read(got); string(got[:n]) != "line\n" {
			t.Fatalf("line %d is %q, %v", i, got[:n], err)
		}
	}
}

// The end of a file is asked for at about the time when the data of a read is dropped.
func TestEndOfAFileUnderALock(t *testing.T) {
	cached, other := cachedAndOther(t)
	for i := range int64(300) {
		size := (i + 2) << 12
		must(t, errors.Join(other.Truncate(size), lock(cached, unix.F_WRLCK)))
		_, err := cached.ReadAt(make([]byte, 1), 0)
		must(t, err)
		for begun := time.Now(); time.Since(begun) < dropAfter*time.Duration(70+i%50)/100; { // a sleep is not that exact
		}
		if end, err := cached.Seek(0, io.SeekEnd); end != size {
			t.Fatalf("it ends at %d, not %d: %v", end, size, err)
		}
		must(t, lock(cached, unix.F_UNLCK))
	}
}

func TestAnotherHostCutsWhatWasWritten(t *testing.T) {
	cached, other := cachedAndOther(t)
	_, err := cached.WriteString("a long line")
	must(t, errors.Join(err, other.Truncate(6)))
	time.Sleep(200 * dropAfter)
	if end, err := cached.Seek(0, io.SeekEnd); end != 6 {
		t.Errorf("it ends at %d: %v", end, err)
	}
}

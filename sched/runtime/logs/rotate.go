package logs

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"appliance/raft/sleep"
)

// MaxBytes is the default size of one log file. With stdout, stderr and a
// rotated file of each, a container's output takes at most four times that.
const MaxBytes = 10 << 20

// rotateEvery is how often sizes are checked: a container that writes 100 MB/s
// exceeds the limit by at most half a gigabyte.
const rotateEvery = 5 * time.Second

// Rotate copies each file larger than max bytes to its ".1" and truncates it.
// The writer has the file open in append mode and continues at its start. Bytes
// written between the end of the copy and the truncation, a matter of
// microseconds, are lost.
func Rotate(dir string, max int64) error {
	var errs []error
	for _, name := range []string{Stdout, Stderr} {
		if err := rotateFile(filepath.Join(dir, name), max); err != nil && !errors.Is(err, fs.ErrNotExist) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

func rotateFile(path string, max int64) error {
	st, err := os.Stat(path)
	if err != nil || st.Size() <= max {
		return err
	}
	in, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer in.Close()
	tmp := path + rotated + ".tmp"
	out, err := os.OpenFile(tmp, os.O_CREATE|os.O_WRONLY|os.O_TRUNC, 0o640)
	if err != nil {
		return err
	}
	defer os.Remove(tmp) // a no-op after the rename
	if _, err = io.Copy(out, in); err == nil {
		err = in.Truncate(0)
	}
	if cerr := out.Close(); err == nil {
		err = cerr
	}
	if err != nil {
		return err
	}
	// Followers recognise the rotation by the new inode of ".1".
	return os.Rename(tmp, path+rotated)
}

// RunRotation rotates the directories that dirs returns until ctx ends.
func RunRotation(ctx context.Context, log *slog.Logger, dirs func() []string) {
	failing := map[string]bool{}
	for sleep.For(ctx, sleep.Next(rotateEvery)) == nil {
		for _, dir := range dirs() {
			err := Rotate(dir, MaxBytes)
			if err != nil && !failing[dir] {
				log.Warn("cannot rotate logs", "dir", dir, "err", err)
			}
			if err == nil {
				delete(failing, dir)
			} else {
				failing[dir] = true
			}
		}
	}
}

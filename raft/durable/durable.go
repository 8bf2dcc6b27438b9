// Package durable writes small files atomically, with checksums. Everything that a call has written is on disk when it
// returns.
package durable

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"
)

// ErrDamaged says that a sealed file was changed or truncated.
var ErrDamaged = errors.New("its checksum does not match")

// Write replaces the file at path (mode 0600) atomically.
func Write(path string, data []byte) error {
	f, err := os.CreateTemp(filepath.Dir(path), filepath.Base(path)+".*.tmp")
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	err = errors.Join(err, f.Sync(), f.Close())
	if err == nil {
		err = os.Rename(f.Name(), path)
	}
	if err != nil {
		os.Remove(f.Name())
		return err
	}
	return SyncDir(filepath.Dir(path))
}

// Seal returns body with an added line that has its SHA-256.
func Seal(body []byte) []byte { return fmt.Appendf(bytes.Clone(body), "\n%s\n", Sum(body)) }

// Unseal undoes Seal. The error is ErrDamaged if raw was changed or truncated.
func Unseal(raw []byte) ([]byte, error) {
	const tail = 1 + 2*sha256.Size + 1
	if len(raw) < tail {
		return nil, ErrDamaged
	}
	body := raw[:len(raw)-tail]
	if string(raw[len(body):]) != "\n"+Sum(body)+"\n" {
		return nil, ErrDamaged
	}
	return body, nil
}

// WriteSealed is Write of Seal(body).
func WriteSealed(path string, body []byte) error { return Write(path, Seal(body)) }

// ReadSealed returns the body of a sealed file. The error is ErrDamaged if the file was changed or truncated.
func ReadSealed(path string) ([]byte, error) {
	raw, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	body, err := Unseal(raw)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return body, nil
}

// Sum returns the SHA-256 of data in hexadecimal.
func Sum(data []byte) string {
	sum := sha256.Sum256(data)
	return hex.EncodeToString(sum[:])
}

// SyncDir syncs a directory, which makes renames and new files in it durable.
func SyncDir(path string) error {
	d, err := os.Open(path)
	if err != nil {
		return err
	}
	defer d.Close()
	return d.Sync()
}

// WithoutDirSync returns an error of Write or SyncDir, or nil if it only says that the file system has no fsync(2) for
// directories, like a shared folder of VirtualBox. It is for places that users name, not for the data of a node.
func WithoutDirSync(err error) error {
	if at, ok := errors.AsType[*os.PathError](err); ok && at.Op == "sync" && at.Err == unix.EINVAL {
		if info, _ := os.Stat(at.Path); info != nil && info.IsDir() {
			return nil
		}
	}
	return err
}

// SyncFile makes a file and its name durable, which another program may have written. A file system that cannot sync,
// such as a read-only image, is no error.
func SyncFile(path string) error {
	err := cmp.Or(SyncDir(path), SyncDir(filepath.Dir(path)))
	if errors.Is(err, unix.EINVAL) { // not EROFS: that comes from one that has stopped after an error
		return nil
	}
	return err
}

// SyncFS makes everything on the file system of path durable, also what other programs have written (syncfs(2)). That may take long.
func SyncFS(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	return os.NewSyscallError("syncfs", unix.Syncfs(int(f.Fd())))
}

// Aside moves path, a file or a directory, into the directory to, with the time in its new name. It returns the new path.
// The node never deletes files there.
func Aside(path, to string, now time.Time) (string, error) {
	if err := os.MkdirAll(to, 0o700); err != nil {
		return "", err
	}
	base := filepath.Join(to, now.UTC().Format("20060102T150405")+"-"+filepath.Base(path))
	place := base
	for i := 2; ; i++ {
		if _, err := os.Lstat(place); os.IsNotExist(err) {
			break
		}
		place = fmt.Sprintf("%s-%d", base, i)
	}
	if err := os.Rename(path, place); err != nil {
		return "", err
	}
	return place, errors.Join(SyncDir(to), SyncDir(filepath.Dir(path)))
}

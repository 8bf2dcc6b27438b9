package restic

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"appliance/raft/durable"
)

// Dir is a Storage in a directory, which must exist. Another machine's may be mounted there.
type Dir string

func (d Dir) path(name string) string { return filepath.Join(string(d), filepath.FromSlash(name)) }

// Save implements Storage.
func (d Dir) Save(ctx context.Context, name string, data []byte) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	path := d.path(name)
	err := durable.WithoutDirSync(durable.Write(path, data))
	if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if _, err := os.Stat(string(d)); err != nil {
		return err // it may be a file system that is not mounted
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	return errors.Join(durable.WithoutDirSync(durable.Write(path, data)), durable.WithoutDirSync(durable.SyncDir(filepath.Dir(filepath.Dir(path)))))
}

// Load implements Storage.
func (d Dir) Load(_ context.Context, name string, offset, length int64) ([]byte, error) {
	if length == 0 {
		return os.ReadFile(d.path(name))
	}
	f, err := os.Open(d.path(name))
	if err != nil {
		return nil, err
	}
	defer f.Close()
	buf := make([]byte, length)
	_, err = io.ReadFull(io.NewSectionReader(f, offset, length), buf)
	return buf, err
}

// List implements Storage.
func (d Dir) List(_ context.Context, dir string) (out []Entry, err error) {
	// With the slash it may be a link.
	err = filepath.WalkDir(d.path(dir)+"/", func(path string, e fs.DirEntry, err error) error {
		if path == d.path(lostDir) && e.IsDir() {
			return fs.SkipDir
		}
		if err != nil || e.IsDir() {
			return err
		}
		info, err := e.Info()
		if errors.Is(err, fs.ErrNotExist) {
			return nil // renamed or removed meanwhile
		}
		if err != nil {
			return err
		}
		name, err := filepath.Rel(string(d), path)
		out = append(out, Entry{Name: filepath.ToSlash(name), Size: info.Size()})
		return err
	})
	if errors.Is(err, fs.ErrNotExist) {
		if _, err := os.Stat(string(d)); err != nil {
			return nil, err
		}
		return out, nil
	}
	return out, err
}

// Remove implements Storage.
func (d Dir) Remove(ctx context.Context, name string) error {
	if err := ctx.Err(); err != nil { // a Prune may have lost its lock
		return err
	}
	if err := os.Remove(d.path(name)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// Close implements Storage.
func (d Dir) Close() error { return nil }

// Mounted returns s with calls that end when their context does, or after a timeout. The system
// calls of a Dir wait for as long as the server of its mount is away. Such a call returns an error, but may still take
// effect later, so the data of a Save that has failed must not be modified.
func Mounted(s Storage) Storage { return mounted{s} }

type mounted struct{ Storage }

// listTimeout is longer than that of one file: a repository may have a million.
const listTimeout = 4 * callTimeout

// finishTime is how long a call is awaited after its context has ended. Otherwise a disk that works would store a lock
// that nobody removes.
const finishTime = time.Second

var errSilent = errors.New("its disk does not answer")

// await returns the result of call, or leaves that behind soon after ctx has ended or after the limit.
func await[T any](ctx context.Context, limit time.Duration, call func() (T, error)) (none T, err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, limit, errSilent)
	defer cancel()
	var out T
	done := make(chan error, 1)
	go func() {
		var err error
		out, err = call()
		done <- err
	}()
	select {
	case err := <-done:
		return out, err
	case <-ctx.Done():
	}
	select {
	case err := <-done:
		return out, err
	case <-time.After(finishTime):
		return none, context.Cause(ctx)
	}
}

// Save implements Storage.
func (m mounted) Save(ctx context.Context, name string, data []byte) error {
	_, err := await(ctx, callTimeout, func() (any, error) { return nil, m.Storage.Save(ctx, name, data) })
	return err
}

// Load implements Storage.
func (m mounted) Load(ctx context.Context, name string, offset, length int64) ([]byte, error) {
	return await(ctx, callTimeout, func() ([]byte, error) { return m.Storage.Load(ctx, name, offset, length) })
}

// List implements Storage.
func (m mounted) List(ctx context.Context, dir string) ([]Entry, error) {
	return await(ctx, listTimeout, func() ([]Entry, error) { return m.Storage.List(ctx, dir) })
}

// Remove implements Storage.
func (m mounted) Remove(ctx context.Context, name string) error {
	_, err := await(ctx, callTimeout, func() (any, error) { return nil, m.Storage.Remove(ctx, name) })
	return err
}

// Package blob is a content-addressed store in one directory. When Commit or
// Put returns, the blob is verified and fsynced (file and directory). It is
// verified again the first time a process opens it. Uploads can be resumed
// after a crash of the process.
//
// Layout: blobs/<algorithm>/<hex> and uploads/<id>.{data,state}. The directory
// is the only index; there is no cache that could be inconsistent with it. The
// time of the empty file "scrubbed" says when all blobs were last verified.
package blob

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"appliance/raft/durable"
	"appliance/registry/ref"

	"golang.org/x/sync/singleflight"
)

var (
	// ErrUnknown: the store has no such blob.
	ErrUnknown = errors.New("blob unknown")
	// ErrCorrupt: the hash of the file is not its name, and it has been deleted; or
	// it cannot be read. The copy must be fetched from another node.
	ErrCorrupt = errors.New("blob corrupt on disk")
	// ErrDigest: the received bytes do not match the expected digest.
	ErrDigest = errors.New("digest mismatch")
	// ErrTooLarge: more bytes than Options.MaxBlob.
	ErrTooLarge = errors.New("blob too large")
	// ErrNoSpace: writing would use the reserved space of the file system.
	ErrNoSpace = errors.New("no space for blobs")
	// ErrUnavailable: too few nodes with copies can be reached. A retry may
	// succeed; nothing is lost.
	ErrUnavailable = errors.New("copies unavailable")
)

const (
	// bufferSize: 1 MiB costs 1.14 CPU s/GiB for a push, 32 KiB costs 1.57
	// (hash inline, while the bytes are in the cache).
	bufferSize = 1 << 20
	// defaultMaxBlob is larger than layers are in practice, and smaller than a
	// disk.
	defaultMaxBlob = 64 << 30
	// maxVerified limits the table of blobs already verified by this process
	// (about 150 bytes each).
	maxVerified = 1 << 16

	scrubbedName = "scrubbed"
)

var buffers = sync.Pool{New: func() any { b := make([]byte, bufferSize); return &b }}

// Info describes a stored blob. Modified is when it was stored or last touched;
// from then on garbage collection keeps it for its grace period.
type Info struct {
	Digest   ref.Digest
	Size     int64
	Modified time.Time
}

// Content is an open blob; the caller closes it. It stays readable if the blob
// is deleted.
type Content struct {
	Info
	io.ReadSeekCloser
}

// Options of a store. The zero value is suitable for production.
type Options struct {
	MaxBlob int64                        // bytes; 0 means 64 GiB
	Reserve func(disk Space) (min int64) // bytes to leave free; nil means DefaultReserve
	Now     func() time.Time             // nil means time.Now
	Log     *slog.Logger                 // nil discards
}

// Store is safe for concurrent use. One process at a time may open a
// directory.
type Store struct {
	root      string
	max       int64
	reserve   func(Space) int64
	now       func() time.Time
	log       *slog.Logger
	sync      map[string]*groupSync // by algorithm
	check     singleflight.Group
	collectMu sync.RWMutex // held for writing by DeleteOlder, so that no blob is touched meanwhile

	mu       sync.Mutex
	verified map[ref.Digest]stamp
	uploads  map[string]*Upload
	unsynced map[ref.Digest]*Upload // renames that may not be on the disk yet
}

// stamp is the size and time of a verified file; if they change it must be
// verified again.
type stamp struct {
	size     int64
	modified time.Time
}

// New opens or creates the store in dir (0700).
func New(dir string, o Options) (*Store, error) {
	s := &Store{
		root: dir, max: o.MaxBlob, reserve: o.Reserve, now: o.Now, log: o.Log,
		sync: map[string]*groupSync{}, verified: map[ref.Digest]stamp{}, uploads: map[string]*Upload{},
		unsynced: map[ref.Digest]*Upload{},
	}
	if s.max <= 0 {
		s.max = defaultMaxBlob
	}
	if s.reserve == nil {
		s.reserve = DefaultReserve
	}
	if s.now == nil {
		s.now = time.Now
	}
	if s.log == nil {
		s.log = slog.New(slog.DiscardHandler)
	}
	for _, algorithm := range []string{ref.SHA256, ref.SHA512} {
		path := filepath.Join(dir, "blobs", algorithm)
		if err := os.MkdirAll(path, 0o700); err != nil {
			return nil, fmt.Errorf("blob store: %w", err)
		}
		s.sync[algorithm] = &groupSync{path: path}
	}
	if err := os.MkdirAll(filepath.Join(dir, "uploads"), 0o700); err != nil {
		return nil, fmt.Errorf("blob store: %w", err)
	}
	// They may be new, or a process was killed between a rename and its sync.
	for _, path := range []string{s.sync[ref.SHA256].path, s.sync[ref.SHA512].path, filepath.Join(dir, "blobs"), dir, filepath.Dir(dir)} {
		if err := durable.SyncDir(path); err != nil {
			return nil, fmt.Errorf("blob store: %w", err)
		}
	}
	return s, nil
}

// path returns the file of a blob. It validates the digest again, because a
// Digest that was converted from a client's text could point outside the
// directory.
func (s *Store) path(d ref.Digest) (string, error) {
	if _, err := ref.ParseDigest(string(d)); err != nil {
		return "", err
	}
	return filepath.Join(s.root, "blobs", d.Algorithm(), d.Hex()), nil
}

// Stat returns the blob's size and time without reading it.
func (s *Store) Stat(d ref.Digest) (Info, error) {
	path, err := s.path(d)
	if err != nil {
		return Info{}, err
	}
	st, err := os.Stat(path)
	if err != nil {
		return Info{}, unknown(d, err)
	}
	return Info{d, st.Size(), st.ModTime()}, nil
}

func unknown(d ref.Digest, err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%w: %s", ErrUnknown, d)
	}
	return fmt.Errorf("blob %s: %w", d, err)
}

// Open returns the blob's content. The first Open by a process reads and hashes
// the whole blob (0.6 s/GiB); a corrupt copy is deleted and reported as
// ErrCorrupt.
func (s *Store) Open(d ref.Digest) (Content, error) {
	path, err := s.path(d)
	if err != nil {
		return Content{}, err
	}
	f, err := os.Open(path)
	if err != nil {
		return Content{}, unknown(d, err)
	}
	st, err := f.Stat()
	if err != nil {
		f.Close()
		return Content{}, fmt.Errorf("blob %s: %w", d, err)
	}
	if !s.isVerified(d, st) {
		if err := s.Verify(d); err != nil {
			f.Close()
			return Content{}, err
		}
	}
	return Content{Info{d, st.Size(), st.ModTime()}, f}, nil
}

func (s *Store) isVerified(d ref.Digest, st fs.FileInfo) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.verified[d] == stamp{st.Size(), st.ModTime()}
}

func (s *Store) markVerified(d ref.Digest, st fs.FileInfo) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.verified) >= maxVerified {
		clear(s.verified)
	}
	s.verified[d] = stamp{st.Size(), st.ModTime()}
}

// Verify compares the blob's hash with its name. A corrupt copy is deleted, so
// that the next read fetches a good one.
func (s *Store) Verify(d ref.Digest) error {
	_, err, _ := s.check.Do(string(d), func() (any, error) { return nil, s.verify(d) })
	return err
}

func (s *Store) verify(d ref.Digest) error {
	path, err := s.path(d)
	if err != nil {
		return err
	}
	f, err := os.Open(path)
	if err != nil {
		return unknown(d, err)
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil {
		return fmt.Errorf("blob %s: %w", d, err)
	}
	h := d.Hash()
	buffer := buffers.Get().(*[]byte)
	defer buffers.Put(buffer)
	if _, err := io.CopyBuffer(h, onlyReader{f}, *buffer); err != nil {
		s.mu.Lock()
		delete(s.verified, d) // the file stays: the error may pass, and there may be no other copy
		s.mu.Unlock()
		return fmt.Errorf("%w: %s: %w", ErrCorrupt, d, err)
	}
	if got := ref.FromHash(h); got != d {
		s.log.Warn("blob corrupt on disk, copy dropped", "digest", d, "found", got, "bytes", st.Size())
		if err := s.removeSame(path, st); err != nil {
			return fmt.Errorf("%w: %s; removing it failed: %w", ErrCorrupt, d, err)
		}
		return fmt.Errorf("%w: %s", ErrCorrupt, d)
	}
	s.markVerified(d, st)
	return nil
}

// Scrubbed returns the time of the last SetScrubbed, or the zero time.
func (s *Store) Scrubbed() time.Time {
	st, err := os.Stat(filepath.Join(s.root, scrubbedName))
	if err != nil {
		return time.Time{}
	}
	return st.ModTime()
}

// SetScrubbed records when all blobs were verified. It does not sync: a loss costs one more scrub.
func (s *Store) SetScrubbed(at time.Time) error {
	path := filepath.Join(s.root, scrubbedName)
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		return err
	}
	return os.Chtimes(path, at, at)
}

// removeSame removes the file unless a good copy has replaced it meanwhile.
func (s *Store) removeSame(path string, bad fs.FileInfo) error {
	now, err := os.Stat(path)
	if err != nil || !os.SameFile(now, bad) {
		return nil
	}
	return os.Remove(path)
}

// onlyReader hides WriteTo, which would not use the pooled buffer.
type onlyReader struct{ io.Reader }

// Touch restarts the blob's grace period: a client has been told that it exists
// and may soon refer to it. A blob that could be touched is durable.
func (s *Store) Touch(d ref.Digest) error {
	// Once in ten minutes is enough for a grace period of an hour.
	const often = 10 * time.Minute
	path, err := s.path(d)
	if err != nil {
		return err
	}
	s.collectMu.RLock()
	defer s.collectMu.RUnlock()
	before, err := os.Stat(path)
	if err != nil {
		return unknown(d, err)
	}
	if err := s.syncName(d); err != nil {
		return fmt.Errorf("blob %s: %w", d, err)
	}
	now := s.now()
	if now.Sub(before.ModTime()) < often {
		return nil
	}
	verified := s.isVerified(d, before)
	if err := os.Chtimes(path, now, now); err != nil {
		return unknown(d, err)
	}
	if after, err := os.Stat(path); err == nil && verified && os.SameFile(before, after) {
		s.markVerified(d, after)
	}
	return nil
}

// syncName syncs the directory of a blob, unless that was done after its rename.
func (s *Store) syncName(d ref.Digest) error {
	s.mu.Lock()
	rename := s.unsynced[d]
	s.mu.Unlock()
	if rename == nil {
		return nil
	}
	if err := s.sync[d.Algorithm()].Sync(); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.unsynced[d] == rename {
		delete(s.unsynced, d)
	}
	return nil
}

// Delete removes the blob. Open readers can continue.
func (s *Store) Delete(d ref.Digest) error {
	path, err := s.path(d)
	if err != nil {
		return err
	}
	if err := os.Remove(path); err != nil {
		return unknown(d, err)
	}
	s.mu.Lock()
	delete(s.verified, d)
	delete(s.unsynced, d)
	s.mu.Unlock()
	return s.sync[d.Algorithm()].Sync()
}

// DeleteOlder removes the blob if it was last stored or touched before limit,
// and reports whether it did. Garbage collection needs it because its list of
// blobs may be outdated.
func (s *Store) DeleteOlder(d ref.Digest, limit time.Time) (bool, error) {
	s.collectMu.Lock()
	defer s.collectMu.Unlock()
	info, err := s.Stat(d)
	if errors.Is(err, ErrUnknown) || err == nil && !info.Modified.Before(limit) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	return true, s.Delete(d)
}

// List returns all blobs in any order. Files that are not blobs are skipped.
func (s *Store) List(ctx context.Context) iter.Seq2[Info, error] {
	return func(yield func(Info, error) bool) {
		for _, algorithm := range []string{ref.SHA256, ref.SHA512} {
			if !s.list(ctx, algorithm, yield) {
				return
			}
		}
	}
}

func (s *Store) list(ctx context.Context, algorithm string, yield func(Info, error) bool) bool {
	dir, err := os.Open(filepath.Join(s.root, "blobs", algorithm))
	if err != nil {
		return yield(Info{}, err)
	}
	defer dir.Close()
	for {
		const batch = 512 // limits the memory
		entries, err := dir.ReadDir(batch)
		for _, e := range entries {
			d, parseErr := ref.ParseDigest(algorithm + ":" + e.Name())
			st, statErr := e.Info()
			if parseErr != nil || statErr != nil {
				continue // not a blob, or deleted meanwhile
			}
			if !yield(Info{d, st.Size(), st.ModTime()}, nil) {
				return false
			}
		}
		switch {
		case err == io.EOF:
			return true
		case err == nil:
			err = ctx.Err()
		}
		if err != nil {
			return yield(Info{}, err) && false
		}
	}
}

// Put stores r under d. The blob is verified and durable when it returns.
func (s *Store) Put(d ref.Digest, r io.Reader) (Info, error) {
	if _, err := ref.ParseDigest(string(d)); err != nil {
		return Info{}, err
	}
	u, err := s.start(false)
	if err != nil {
		return Info{}, err
	}
	defer u.Cancel()
	if _, err := u.Append(r); err != nil {
		return Info{}, err
	}
	return u.Commit(d)
}

package blob

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"hash"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
	"uuid"

	"appliance/registry/ref"
)

var (
	// ErrUploadUnknown: no such upload, or it has expired.
	ErrUploadUnknown = errors.New("upload unknown")
	// ErrUploadBusy: another request writes to this upload at the moment.
	ErrUploadBusy = errors.New("upload in use by another request")
	// ErrTooManyUploads: the limit of concurrent uploads is reached, including
	// abandoned ones that have not expired.
	ErrTooManyUploads = errors.New("too many uploads in progress")
)

const (
	// maxUploads limits memory and abandoned files; it allows 1000 nodes to push
	// at once.
	maxUploads = 4096
	// checkpointEvery limits how many bytes must be hashed again after a crash.
	checkpointEvery = 16 << 20
)

// Upload is a blob that is being received. One request at a time may write to
// it; others get ErrUploadBusy. It survives a crash of the process: see
// Store.Resume.
type Upload struct {
	ID string

	store   *Store
	durable bool // keeps a state file for Resume
	size    atomic.Int64
	used    atomic.Int64 // unix nanoseconds of the last use

	mu   sync.Mutex // held while writing; guards the fields below
	hash hash.Hash  // sha256 of the first size bytes
	done bool       // committed or cancelled
}

// Start creates an upload.
func (s *Store) Start() (*Upload, error) { return s.start(true) }

func (s *Store) start(durable bool) (*Upload, error) {
	if err := s.CheckSpace(0); err != nil {
		return nil, err
	}
	u := &Upload{ID: uuid.New().String(), store: s, durable: durable, hash: sha256.New()}
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.uploads) >= maxUploads {
		return nil, fmt.Errorf("%w: %d", ErrTooManyUploads, len(s.uploads))
	}
	f, err := os.OpenFile(u.dataPath(), os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, s.noSpace(fmt.Errorf("upload: %w", err))
	}
	f.Close()
	u.used.Store(s.now().UnixNano())
	s.uploads[u.ID] = u
	return u, nil
}

// Resume returns the upload with this ID, also one of a previous process.
func (s *Store) Resume(id string) (*Upload, error) {
	if _, err := uuid.Parse(id); err != nil {
		return nil, ErrUploadUnknown
	}
	found, err, _ := s.check.Do(id, func() (any, error) { return s.resume(id) })
	if err != nil {
		return nil, err
	}
	u := found.(*Upload)
	u.used.Store(s.now().UnixNano())
	return u, nil
}

// resume runs once per id at a time, without holding the lock, because it may
// hash gigabytes.
func (s *Store) resume(id string) (*Upload, error) {
	s.mu.Lock()
	u, ok := s.uploads[id]
	s.mu.Unlock()
	if ok {
		return u, nil
	}
	u = &Upload{ID: id, store: s, durable: true}
	if err := u.restore(); err != nil {
		return nil, err
	}
	s.mu.Lock()
	s.uploads[id] = u
	s.mu.Unlock()
	return u, nil
}

func (u *Upload) dataPath() string {
	return filepath.Join(u.store.root, "uploads", u.ID+".data")
}

// Size is the number of bytes received so far.
func (u *Upload) Size() int64 { return u.size.Load() }

// File opens the data for reading, also during an Append. It stays readable
// after Commit.
func (u *Upload) File() (*os.File, error) { return os.Open(u.dataPath()) }

// Append appends the data of r and returns the number of bytes added. These are
// kept after an error: the client continues from Size.
func (u *Upload) Append(r io.Reader) (int64, error) { return u.AppendFunc(r, nil) }

// AppendFunc is Append that calls progress, if any, with the size after each
// piece written.
func (u *Upload) AppendFunc(r io.Reader, progress func(size int64)) (int64, error) {
	if !u.mu.TryLock() {
		return 0, ErrUploadBusy
	}
	defer u.mu.Unlock()
	if u.done {
		return 0, ErrUploadUnknown
	}
	f, err := os.OpenFile(u.dataPath(), os.O_WRONLY, 0)
	if err != nil {
		return 0, ErrUploadUnknown
	}
	defer f.Close() // after a panic
	start := u.Size()
	err = u.copy(f, r, progress)
	if err := f.Close(); err != nil { // it is not known which data is lost, and Commit would not be told again
		u.discard()
		return 0, u.store.noSpace(fmt.Errorf("upload %s: %w", u.ID, err))
	}
	if stateErr := u.checkpoint(); err == nil {
		err = stateErr
	}
	u.used.Store(u.store.now().UnixNano())
	return u.Size() - start, err
}

func (u *Upload) copy(f *os.File, r io.Reader, progress func(int64)) error {
	buffer := buffers.Get().(*[]byte)
	defer buffers.Put(buffer)
	saved := u.Size()
	for {
		n, readErr := fill(r, *buffer)
		if err := u.write(f, (*buffer)[:n]); err != nil {
			return err
		}
		if progress != nil && n > 0 {
			progress(u.Size())
		}
		switch {
		case readErr == io.EOF:
			return nil
		case readErr != nil:
			return fmt.Errorf("upload %s interrupted at byte %d: %w", u.ID, u.Size(), readErr)
		}
		if u.Size()-saved >= checkpointEvery {
			startWriteback(f, saved, u.Size()-saved)
			if err := u.checkpoint(); err != nil {
				return err
			}
			saved = u.Size()
		}
	}
}

// fill reads until p is full. Unlike io.ReadFull it distinguishes io.EOF from
// io.ErrUnexpectedEOF, with which net/http reports a truncated body.
func fill(r io.Reader, p []byte) (n int, err error) {
	for n < len(p) && err == nil {
		var k int
		k, err = r.Read(p[n:])
		n += k
	}
	return n, err
}

func (u *Upload) write(f *os.File, p []byte) error {
	if len(p) == 0 {
		return nil
	}
	size := u.Size()
	if size+int64(len(p)) > u.store.max {
		return fmt.Errorf("%w: more than %d bytes", ErrTooLarge, u.store.max)
	}
	if err := u.store.CheckSpace(int64(len(p))); err != nil {
		return err
	}
	if _, err := f.WriteAt(p, size); err != nil {
		return u.store.noSpace(fmt.Errorf("upload %s: %w", u.ID, err))
	}
	u.hash.Write(p)
	u.size.Add(int64(len(p)))
	return nil
}

// noSpace wraps the kernel's "disk full" errors with ErrNoSpace.
func (s *Store) noSpace(err error) error {
	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		return fmt.Errorf("%w: %w", ErrNoSpace, err)
	}
	return err
}

// Commit verifies the upload against d and makes it a durable blob: file and
// directory are fsynced when it returns. An upload that does not match, or
// whose data cannot be synced, is deleted.
func (u *Upload) Commit(d ref.Digest) (Info, error) {
	path, err := u.store.path(d)
	if err != nil {
		return Info{}, err
	}
	if !u.mu.TryLock() {
		return Info{}, ErrUploadBusy
	}
	defer u.mu.Unlock()
	if u.done {
		return Info{}, ErrUploadUnknown
	}
	f, err := os.OpenFile(u.dataPath(), os.O_RDWR, 0)
	if err != nil {
		return Info{}, ErrUploadUnknown
	}
	defer f.Close()
	if err := u.verify(f, d); err != nil {
		if errors.Is(err, ErrDigest) {
			u.discard()
		}
		return Info{}, err
	}
	if err := f.Sync(); err != nil { // the next one would succeed, without the lost data
		u.discard()
		return Info{}, u.store.noSpace(fmt.Errorf("upload %s: %w", u.ID, err))
	}
	if err := u.publish(d, path); err != nil {
		return Info{}, fmt.Errorf("upload %s: %w", u.ID, err)
	}
	if err := u.store.syncName(d); err != nil {
		return Info{}, fmt.Errorf("upload %s: %w", u.ID, err)
	}
	u.discard()
	st, err := f.Stat()
	if err != nil {
		return Info{}, fmt.Errorf("upload %s: %w", u.ID, err)
	}
	u.store.markVerified(d, st)
	return Info{d, st.Size(), st.ModTime()}, nil
}

// publish renames the file to its digest. It sets the modification time,
// because the data may have been received hours ago.
func (u *Upload) publish(d ref.Digest, path string) error {
	u.store.collectMu.RLock()
	defer u.store.collectMu.RUnlock()
	now := u.store.now()
	if err := os.Chtimes(u.dataPath(), now, now); err != nil {
		return err
	}
	u.store.mu.Lock() // whoever sees the file also sees that it is not synced
	defer u.store.mu.Unlock()
	if err := os.Rename(u.dataPath(), path); err != nil {
		return err
	}
	u.store.unsynced[d] = u
	return nil
}

func (u *Upload) verify(f *os.File, d ref.Digest) error {
	if err := f.Truncate(u.Size()); err != nil { // remove the rest of a failed write
		return fmt.Errorf("upload %s: %w", u.ID, err)
	}
	h := u.hash
	if d.Algorithm() != ref.SHA256 {
		// Rare, so this hash is not computed during the upload.
		h = d.Hash()
		if _, err := io.Copy(h, f); err != nil {
			return fmt.Errorf("upload %s: %w", u.ID, err)
		}
	}
	if got := ref.FromHash(h); got != d {
		return fmt.Errorf("%w: want %s, received %d bytes of %s", ErrDigest, d, u.Size(), got)
	}
	return nil
}

// Cancel deletes the upload. It does nothing after Commit, and waits for a
// running Append.
func (u *Upload) Cancel() {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.discard()
}

func (u *Upload) discard() {
	if u.done {
		return
	}
	u.done = true
	u.store.mu.Lock()
	delete(u.store.uploads, u.ID)
	u.store.mu.Unlock()
	os.Remove(u.dataPath())
	if u.durable {
		os.Remove(u.statePath())
	}
}

// Expire deletes the uploads, of this and previous processes, that have not
// been used for idle. It returns their number.
func (s *Store) Expire(idle time.Duration) (int, error) {
	entries, err := os.ReadDir(filepath.Join(s.root, "uploads"))
	if err != nil {
		return 0, fmt.Errorf("expire uploads: %w", err)
	}
	expired, limit := 0, s.now().Add(-idle)
	for _, e := range entries {
		id, _, _ := strings.Cut(e.Name(), ".")
		st, err := e.Info()
		s.mu.Lock()
		u := s.uploads[id]
		s.mu.Unlock()
		switch {
		case errors.Is(err, fs.ErrNotExist):
		case u == nil && err == nil && st.ModTime().Before(limit):
			os.Remove(filepath.Join(s.root, "uploads", e.Name()))
			if strings.HasSuffix(e.Name(), ".data") {
				expired++
			}
		case u != nil && u.used.Load() < limit.UnixNano() && u.mu.TryLock():
			u.discard()
			u.mu.Unlock()
			expired++
		}
	}
	return expired, nil
}

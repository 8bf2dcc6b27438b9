// Package restic reads and writes encrypted, deduplicated repositories in the format of restic,
// version 2 (https://restic.readthedocs.io/en/stable/100_references.html), so that backups can
// also be read without this program.
//
// A stream is cut into pieces where its content says so. Pieces that the repository has already are
// not stored again. The others are compressed, encrypted, and collected in files of some MiB.
package restic

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"regexp"
	"slices"
	"sync/atomic"

	"github.com/klauspost/compress/zstd"
	"github.com/restic/chunker"
)

// Errors that callers distinguish.
var (
	ErrExists   = errors.New("there is a repository already")
	ErrNotEmpty = errors.New("there are other files")
	ErrBegun    = errors.New("another attempt to make the repository has stored a different key")
	ErrMissing  = errors.New("there is no repository")
	ErrPassword = errors.New("the password is wrong")
	ErrDamaged  = errors.New("the repository is damaged")
	ErrLocked   = errors.New("the repository is locked")
	ErrUnlocked = errors.New("another program has removed the lock")
	ErrNoLock   = errors.New("no lock can be stored")
	ErrOldLock  = errors.New("an outdated lock cannot be deleted")
)

// Storage has the files of a repository. Names are paths with slashes. Safe for concurrent use.
type Storage interface {
	// Save stores a file durably. It exists afterwards as a whole or not at all, also after a crash.
	Save(ctx context.Context, name string, data []byte) error
	// Load returns length bytes from offset on, or if length is 0 the whole file. The error wraps
	// fs.ErrNotExist if there is no such file.
	Load(ctx context.Context, name string, offset, length int64) ([]byte, error)
	// List returns the files below a directory, in any order; none if it does not exist.
	List(ctx context.Context, dir string) ([]Entry, error)
	// Remove deletes a file. That there is none is no error.
	Remove(ctx context.Context, name string) error
	// Close ends its connections.
	Close() error
}

// Entry is a file of a Storage.
type Entry struct {
	Name string
	Size int64
}

// ID is the SHA-256 of a file of the repository or of a piece.
type ID [sha256.Size]byte

func idOf(data []byte) ID { return sha256.Sum256(data) }

// String returns it in hexadecimal.
func (id ID) String() string { return hex.EncodeToString(id[:]) }

// MarshalText implements encoding.TextMarshaler.
func (id ID) MarshalText() ([]byte, error) { return []byte(id.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (id *ID) UnmarshalText(text []byte) error {
	if len(text) != 2*len(id) {
		return fmt.Errorf("%q is not an id", text)
	}
	_, err := hex.Decode(id[:], text)
	return err
}

// id returns the id in the name of a file, false for files that are not part of the repository.
func (e Entry) id() (id ID, ok bool) {
	return id, id.UnmarshalText([]byte(path.Base(e.Name))) == nil
}

const (
	configFile  = "config"
	keyDir      = "keys"
	dataDir     = "data"
	indexDir    = "index"
	snapshotDir = "snapshots"
	lockDir     = "locks"
	// damagedDir has a file with the name of each pack that is known to be damaged. restic does not look there.
	damagedDir = "damaged"
	// lostDir belongs to the file system if the repository is a whole disk. Only root of that machine can read it.
	lostDir = "lost+found"
)

// config is the content of the file config.
type config struct {
	Version    int         `json:"version"`
	ID         ID          `json:"id"`
	Polynomial chunker.Pol `json:"chunker_polynomial"`
}

// Repository is an open repository. Not safe for concurrent use.
type Repository struct {
	// Owner is written into locks, and may be empty. Only one process at a time may work with the same.
	Owner string

	storage Storage
	key     *key
	config  config
	pack    *zstd.Encoder
	unpack  *zstd.Decoder
	index   *index // nil: not read yet
	filling [2]pack
	lock    atomic.Pointer[ID] // nil outside of Locked
	fresh   []packIndex        // stored, but not in an index file yet
	// seen are the files of snapshots that it has listed or stored. A list of OpenSSH may lack files, without an error: see
	// findings/sftp-list-leaves-out-files.sh.
	seen map[string]ID
}

// leftover matches what an interrupted Create leaves, also that of restic: keys, and temporary files of them and of config.
var leftover = regexp.MustCompile(`^(keys/[0-9a-f]{64}|config)(\.new|\.\d+\.tmp|-tmp-\d+|-restic-temp-[0-9a-f]+)?$`)

// Create makes a repository in an empty Storage, or completes one that was begun with the same password.
func Create(ctx context.Context, s Storage, password string) (*Repository, error) {
	if _, err := s.Load(ctx, configFile, 0, 0); !errors.Is(err, fs.ErrNotExist) {
		if err == nil {
			err = ErrExists
		}
		return nil, err
	}
	left, err := s.List(ctx, ".")
	if err != nil {
		return nil, err
	}
	for _, f := range left {
		if !leftover.MatchString(f.Name) {
			return nil, fmt.Errorf("%w, such as %s", ErrNotEmpty, f.Name)
		}
	}
	c := config{Version: 2}
	rand.Read(c.ID[:])
	if c.Polynomial, err = chunker.RandomPolynomial(); err != nil {
		return nil, err
	}
	raw, err := json.Marshal(c)
	if err != nil {
		return nil, err
	}
	k, err := firstKey(ctx, s, password)
	if err != nil {
		return nil, err
	}
	if err := s.Save(ctx, configFile, k.seal(raw)); err != nil {
		return nil, err
	}
	return open(s, k, c)
}

// Open opens a repository.
func Open(ctx context.Context, s Storage, password string) (*Repository, error) {
	sealed, err := s.Load(ctx, configFile, 0, 0)
	if errors.Is(err, fs.ErrNotExist) {
		left, _ := s.List(ctx, snapshotDir) // the directory may be missing, too
		if slices.ContainsFunc(left, func(f Entry) bool { _, ok := f.id(); return ok }) {
			return nil, damaged(configFile, errors.New("it is missing"))
		}
		return nil, ErrMissing
	}
	if err != nil {
		return nil, err
	}
	var c config
	k, err := findKey(ctx, s, password, func(k *key) error {
		raw, err := k.open(sealed)
		if err == nil {
			err = json.Unmarshal(raw, &c)
		}
		if err != nil {
			return damaged(configFile, err)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	if c.Version < 1 || c.Version > 2 || !c.Polynomial.Irreducible() {
		return nil, fmt.Errorf("the repository has the unknown format %d", c.Version)
	}
	return open(s, k, c)
}

func open(s Storage, k *key, c config) (r *Repository, err error) {
	r = &Repository{storage: s, key: k, config: c, seen: map[string]ID{}}
	r.pack, err = zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(512<<10), zstd.WithEncoderCRC(false))
	if err != nil {
		return nil, err
	}
	r.unpack, err = zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(maxDocument))
	return r, err
}

// Close ends the connections of its Storage.
func (r *Repository) Close() error { return r.storage.Close() }

// present returns an error if the repository is not there any more. A disk that is unmounted leaves a directory in which
// everything can be stored and read again.
func (r *Repository) present(ctx context.Context) error {
	_, err := r.storage.Load(ctx, configFile, 0, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("the repository has vanished while it was in use: %w", err)
	}
	return err
}

// damaged says which file is damaged.
func damaged(name string, why error) error { return fmt.Errorf("%w: %s: %w", ErrDamaged, name, why) }

// maxDocument limits indexes, trees and pieces, in bytes without compression.
const maxDocument = 256 << 20

// document begins a compressed document; others begin with the bracket of their JSON.
const document = 2

// saveDocument stores v as a file of its own.
func (r *Repository) saveDocument(ctx context.Context, dir string, v any) (ID, error) {
	raw, err := json.Marshal(v)
	if err != nil {
		return ID{}, err
	}
	if r.config.Version > 1 {
		raw = r.pack.EncodeAll(raw, []byte{document})
	}
	sealed := r.key.seal(raw)
	id := idOf(sealed)
	return id, r.storage.Save(ctx, dir+"/"+id.String(), sealed)
}

// loadDocument reads a file of saveDocument.
func (r *Repository) loadDocument(ctx context.Context, name string, into any) error {
	sealed, err := r.storage.Load(ctx, name, 0, 0)
	if err != nil {
		return err
	}
	raw, err := r.key.open(sealed)
	if err == nil && len(raw) > 0 && raw[0] == document {
		raw, err = r.unpack.DecodeAll(raw[1:], nil)
	}
	if err == nil {
		err = json.Unmarshal(raw, into)
	}
	if err != nil {
		return damaged(name, err)
	}
	return nil
}

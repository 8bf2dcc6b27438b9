// Package copies keeps copies of a volume on other masters. Its [Primary] ships every record of the
// volume's log, and acknowledges none before all copies that are in sync have it on disk. A copy is
// a [Copy].
package copies

import (
	"bufio"
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"appliance/nfs/buffer"
	"appliance/nfs/store"
	"appliance/raft/durable"
)

// After the hello line the copy says what it has:
//
//	SHA-256 of volume.json, LSN, epoch
//
// The primary continues the log from there, or sends a new copy. Its messages begin with one byte:
//
//	'p' length name size data   a file of a new copy
//	'c' number heads            chunks of its data files; see chunks.go
//	'e'                         the new copy is complete
//	'r' length frames           records
//
// The copy answers each 'e' and 'r' with the last LSN that it has on disk. All numbers have 8 bytes.
const (
	partMessage    = 'p'
	chunksMessage  = 'c'
	endMessage     = 'e'
	recordsMessage = 'r'

	numberSize = 8
	maxName    = 100
	maxRecords = 256 << 20 // bytes in a message: what all clients can write at once
	besideSize = 256 << 10 // bytes of records from which on it is worth waking another thread
)

// encodeRecords returns a recordsMessage, which the caller may give to buffer.Free. One without frames is only answered.
func encodeRecords(frames ...[]byte) []byte {
	n := 0
	for _, part := range frames {
		n += len(part)
	}
	message := binary.BigEndian.AppendUint64(append(buffer.Get(1 + 8 + n)[:0], recordsMessage), uint64(n))
	for _, part := range frames {
		message = append(message, part...)
	}
	return message
}

// volumeFile names the file beside the store, which has the identity of all file handles.
const volumeFile = "volume.json"

// having is what a copy has.
type having struct {
	volume [sha256.Size]byte
	at     store.Position
}

func (h having) write(w io.Writer) error {
	_, err := w.Write(binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(h.volume[:], h.at.LSN), h.at.Epoch))
	return err
}

func readHaving(r io.Reader) (h having, err error) {
	var b [sha256.Size + 16]byte
	_, err = io.ReadFull(r, b[:])
	copy(h.volume[:], b[:])
	h.at = store.Position{LSN: binary.BigEndian.Uint64(b[sha256.Size:]), Epoch: binary.BigEndian.Uint64(b[sha256.Size+8:])}
	return h, err
}

func readNumber(r io.Reader) (uint64, error) {
	var b [numberSize]byte
	_, err := io.ReadFull(r, b[:])
	return binary.BigEndian.Uint64(b[:]), err
}

// A Copy is what a node has of a volume while another one, or nobody, serves it. Not safe for concurrent
// use.
type Copy struct {
	dir  string
	o    func(file []byte) (store.Options, error)
	log  *slog.Logger
	v    *store.Volume                // nil: not opened yet, or there is none that can be used
	live atomic.Pointer[store.Volume] // v, for others
	file []byte                       // volume.json

	heard   time.Time // when a primary may have got the last answer
	backlog backlog   // empty outside of Receive
	damaged bool      // that has been logged; on a dead disk each attempt finds it again

	free  func() uint64 // bytes on the disk that a new copy may use
	retry time.Time     // if they were too few: when to try again
	had   uint64        // the fewest that there were since then
}

// New returns the copy in a directory, which may be missing. Nobody else may use the directory before
// Take or Close. reserve is that of store.Options, and options gets the content of volume.json.
func New(dir string, reserve uint64, options func(file []byte) (store.Options, error), log *slog.Logger) *Copy {
	y := &Copy{dir: dir, o: options, log: log, heard: time.Now()}
	y.free = func() uint64 {
		if y.v != nil {
			return y.v.FreeForNewCopy()
		}
		return store.Free(dir, reserve)
	}
	return y
}

// LeaseEnd returns the time until which a primary may answer that has kept this copy.
func (y *Copy) LeaseEnd() time.Time { return y.heard.Add(leaseTime) }

// open returns an error that wraps os.ErrNotExist if there is no copy.
func (y *Copy) open() (err error) {
	if y.v != nil && y.v.Err() == nil {
		return nil
	}
	if err := y.Close(); err != nil {
		y.log.Warn("a copy of a volume had stopped", "dir", y.dir, "err", err)
	}
	if y.file, err = os.ReadFile(filepath.Join(y.dir, volumeFile)); err != nil {
		return err
	}
	dir := filepath.Join(y.dir, "store")
	if !store.Exists(dir) { // an empty one would pass for the volume
		return fmt.Errorf("the data in %s is gone: restore it from a backup", dir)
	}
	o, err := y.o(y.file)
	if err == nil {
		y.v, err = store.Open(dir, o)
		y.live.Store(y.v)
	}
	return err
}

// Open returns the volume if it is open; nil otherwise. Others may read it at any time.
func (y *Copy) Open() *store.Volume { return y.live.Load() }

// Position returns the end of the copy's log.
func (y *Copy) Position() (store.Position, error) {
	if err := y.open(); err != nil {
		return store.Position{}, err
	}
	return y.v.Position(), nil
}

// Take returns the open volume, which the caller must close, and the content of its volume.json.
func (y *Copy) Take() (*store.Volume, []byte, error) {
	if err := y.open(); err != nil {
		return nil, nil, err
	}
	v := y.v
	y.v = nil
	y.live.Store(nil)
	return v, y.file, nil
}

// Close closes the volume without a checkpoint. The copy may be used again.
func (y *Copy) Close() error { return y.CloseWithin(0) }

// CloseWithin is Close with some time for a checkpoint, see store.Volume.CloseWithin.
func (y *Copy) CloseWithin(d time.Duration) error {
	if y.v == nil {
		return nil
	}
	v := y.v
	y.v = nil
	y.live.Store(nil)
	return v.CloseWithin(d)
}

// Receive keeps the copy up to date until the connection of the primary ends. If there is none, or one
// that cannot be continued, it makes a new one. The error wraps ENOSPC if that would fill the disk. It may close c.
func (y *Copy) Receive(c io.ReadWriteCloser) error {
	if time.Now().Before(y.retry) {
		free := y.free()
		if y.had = min(y.had, free); free < y.had+moreSpace {
			return fmt.Errorf("there is still no space for the copy: %w", syscall.ENOSPC)
		}
	}
	err := y.receive(c)
	// After a failed fsync the next attempt would find data that is only in the page cache, and never write it.
	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) || errors.Is(err, syscall.EIO) {
		err = errors.Join(err, os.RemoveAll(y.beside(".new-")))
	}
	if errors.Is(err, syscall.ENOSPC) {
		wait := fullTime
		if time.Since(y.retry) > fullTime {
			wait = firstFullTime
		}
		y.retry, y.had = time.Now().Add(wait), y.free()
		y.log.Warn("there is no space for a copy of a volume; free some on this disk", "dir", y.dir, "err", err)
	}
	return err
}

// After a copy did not fit, the next attempt waits for fullTime, or until there is moreSpace. Otherwise the disk would be
// filled again and again, and the volumes that this node serves could not be written. The first wait is shorter: whoever
// has filled the disk may have freed it again before it was measured.
const (
	firstFullTime = 30 * time.Second
	fullTime      = 10 * time.Minute
	moreSpace     = 32 << 20 // bytes
)

// fitting reads the messages of a new copy while the disk has space for another one.
type fitting struct {
	io.Reader
	free func() uint64
}

func (f fitting) Read(p []byte) (int, error) {
	if f.free() < maxBatch {
		return 0, syscall.ENOSPC
	}
	return f.Reader.Read(p)
}

func (y *Copy) receive(c io.ReadWriteCloser) (err error) {
	var have having
	if err := y.open(); err == nil {
		have = having{sha256.Sum256(y.file), y.v.Position()}
		y.damaged = false
	} else if !errors.Is(err, os.ErrNotExist) && !y.damaged {
		y.damaged = true
		y.log.Warn("a copy of a volume is damaged, making a new one", "dir", y.dir, "err", err)
	}
	y.heard = time.Now() // with the whole log it counts from now on, and an earlier primary may still answer
	if err := have.write(c); err != nil {
		return err
	}
	r := bufio.NewReaderSize(c, 64<<10)
	made, continues := y.beside(".new-"), false
	if err := restart(made); err != nil {
		return err
	}
	data := &assembly{old: filepath.Join(y.dir, "store"), made: filepath.Join(made, "store")}
	defer func() { err = errors.Join(y.backlog.drain(), err, data.finish()) }()
	for {
		kind, err := r.ReadByte()
		if err == nil && kind != recordsMessage {
			err = y.backlog.drain() // so answers keep their order
		}
		if err == nil && kind != chunksMessage {
			err = data.finish()
			data.buf = nil // the connection may last for months
		}
		switch {
		case err != nil:
		case kind == partMessage:
			err = receivePart(fitting{r, y.free}, made)
		case kind == chunksMessage:
			err = data.receive(fitting{r, y.free}, c)
		case kind == endMessage:
			if err = y.replace(made); err == nil {
				err = y.answer(c, y.v.Position().LSN)
			}
		case kind == recordsMessage && y.v != nil:
			if !continues { // then an interrupted attempt to make a new one is not needed
				continues, err = true, os.RemoveAll(made)
			}
			if err == nil {
				err = y.receiveRecords(r, c)
			}
		default:
			err = fmt.Errorf("unknown message %q", kind)
		}
		if err != nil {
			return err
		}
	}
}

// beside returns a directory for something unfinished. The next start deletes it.
func (y *Copy) beside(prefix string) string {
	return filepath.Join(filepath.Dir(y.dir), prefix+filepath.Base(y.dir))
}

// replace puts a new copy in the place of the old one, which may count as complete. After a crash there is one of them, if the
// file system can exchange directories.
func (y *Copy) replace(made string) error {
	if err := y.Close(); err != nil {
		y.log.Warn("a copy of a volume that is replaced was not closed properly", "dir", y.dir, "err", err)
	}
	old := y.beside(".old-")
	if err := errors.Join(store.FinishCopy(filepath.Join(made, "store")), durable.SyncDir(made), os.RemoveAll(old)); err != nil {
		return err
	}
	err := unix.Renameat2(unix.AT_FDCWD, made, unix.AT_FDCWD, y.dir, unix.RENAME_EXCHANGE)
	if err == nil {
		old = made
	} else if err = os.Rename(y.dir, old); err == nil || errors.Is(err, os.ErrNotExist) {
		if err = os.Rename(made, y.dir); err != nil {
			_ = os.Rename(old, y.dir) // there may be none
		}
	}
	if err == nil {
		err = durable.SyncDir(filepath.Dir(y.dir))
	}
	if err == nil {
		err = os.RemoveAll(old)
	}
	return errors.Join(err, y.open())
}

func receivePart(r io.Reader, dir string) error {
	n, err := readNumber(r)
	if err != nil || n > maxName {
		return errors.Join(err, fmt.Errorf("a name of %d bytes", n))
	}
	name := make([]byte, n)
	if _, err := io.ReadFull(r, name); err != nil {
		return err
	}
	size, err := readNumber(r)
	if err != nil {
		return err
	}
	data := &io.LimitedReader{R: r, N: int64(size)}
	if string(name) == volumeFile {
		raw, err := io.ReadAll(io.LimitReader(data, 64<<10))
		if err == nil {
			err = os.MkdirAll(dir, 0o700)
		}
		if err != nil {
			return err
		}
		return writeFile(filepath.Join(dir, volumeFile), raw)
	}
	if err := store.RestorePart(filepath.Join(dir, "store"), string(name), data); err != nil {
		return err
	}
	if data.N > 0 {
		return io.ErrUnexpectedEOF
	}
	return nil
}

func writeFile(path string, raw []byte) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(raw)
	return errors.Join(err, f.Sync(), f.Close())
}

func (y *Copy) answer(w io.Writer, lsn uint64) error {
	y.heard = time.Now()
	_, err := w.Write(binary.BigEndian.AppendUint64(nil, lsn))
	return err
}

// receiveRecords reads a recordsMessage. A large one is stored while the next ones arrive, which then share a sync.
func (y *Copy) receiveRecords(r io.Reader, c io.WriteCloser) error {
	n, err := readNumber(r)
	if err != nil || n > maxRecords {
		return errors.Join(err, fmt.Errorf("records of %d bytes", n))
	}
	frames := buffer.Get(int(n))
	if _, err := io.ReadFull(r, frames); err != nil {
		return err
	}
	v := y.v
	last, apply, err := v.Receive(frames)
	if err != nil {
		return err
	}
	keep := func(earlier func() error) error {
		err := cmp.Or(v.Wait(last), earlier())
		if err == nil {
			err = y.answer(c, last)
		}
		return cmp.Or(err, apply())
	}
	if n < besideSize {
		return keep(y.backlog.drain)
	}
	return y.backlog.add(len(frames), func(earlier func() error) error {
		if err := keep(earlier); err != nil { // the log may still be reading the frames
			c.Close() // ends the read of the next message
			return err
		}
		buffer.Free(frames)
		return nil
	})
}

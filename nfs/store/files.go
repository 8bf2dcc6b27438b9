package store

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"

	"appliance/raft/durable"
)

// maxOpenFiles limits the descriptors that a volume keeps open between requests, up to two per
// file: data and checksums.
const maxOpenFiles = 512

// fileDirs is the number of directories for data files, and of those for checksum files.
const fileDirs = 256

// files are the data files of a volume, one per inode that ever had data.
type files struct {
	dir    string
	sumDir string
	mu     sync.Mutex
	byNo   map[Ino]*file
	open   int            // descriptors of data files and checksum files
	isOpen map[*file]bool // those that have any
	later  int            // bytes that are written later
	behind map[Ino]*file  // those with such data
	due    map[Ino]*file  // those of them that get it after the next reply
	lostAt uint64         // no block with sumLost has changed after this LSN
	log    *wal           // nil until it has been replayed
	closed atomic.Bool    // no file is opened any more

	unsummed  struct{ files, pieces int } // whose checksums are not stored yet, see recount; guarded by mu
	inventory inventory                   // empty until the log has been replayed

	swept   bool // sweep has seen all files from before the start; guarded by mu, like highest
	highest Ino  // then no inode with a higher number has a data file or a checksum file

	unsynced map[string]bool    // directories with files that were synced; used only by sync
	syncDir  func(string) error // tests count its calls
}

// file is the data of one inode. mu keeps writes and truncations in the order of the log: it is
// taken before the volume's lock.
type file struct {
	mu      sync.RWMutex
	later   []laterWrite // guarded by mu, see later.go
	refused error        // guarded by mu; of a change that has failed, after which the checksums in memory do not fit the file
	once    sync.Mutex   // guards the next four
	f       *os.File
	fresh   bool     // has been truncated to the inode's size since the start
	sums    *os.File // see sums.go
	sumless bool     // there is no checksum file

	// The rest is guarded by files.mu.
	users     int
	freed     Ino // not 0: deleted, and forgotten when its last user ends
	dirty     bool
	taken     bool              // the running checkpoint has not synced it yet
	oldest    uint64            // LSN of the first in later that is lent; 0: none
	laterSize int               // bytes of later
	doomed    uint64            // LSN of the record that frees the file, if it had postponed data then
	stale     blocks            // changed since the last checkpoint
	closing   blocks            // blocks whose checksums the running checkpoint stores
	pieces    int               // of both, as files.unsummed has them
	recent    map[uint64]uint32 // checksums of both kinds of blocks, see recent.go
	damaged   []uint64          // blocks, sorted; see damage.go
}

// newFiles returns the files of the volume in dir.
func newFiles(dir string) *files {
	return &files{dir: filepath.Join(dir, "data"), sumDir: filepath.Join(dir, sumsDir), byNo: map[Ino]*file{}, behind: map[Ino]*file{}, due: map[Ino]*file{},
		isOpen: map[*file]bool{}, unsynced: map[string]bool{}, syncDir: durable.SyncDir,
		inventory: inventory{path: filepath.Join(dir, inventoryName), inodes: map[Ino]bool{}}}
}

func (fs *files) path(ino Ino) string    { return inodePath(fs.dir, ino) }
func (fs *files) sumPath(ino Ino) string { return inodePath(fs.sumDir, ino) }

// inodePath returns the file of an inode below top, the directory of data files or of checksum files.
func inodePath(top string, ino Ino) string {
	return filepath.Join(inodeDir(top, ino), strconv.FormatUint(uint64(ino), 10))
}

func inodeDir(top string, ino Ino) string {
	return filepath.Join(top, fmt.Sprintf("%02x", ino%fileDirs))
}

// acquire returns the file of an inode; the caller must release it.
func (fs *files) acquire(ino Ino) *file {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	f := fs.byNo[ino]
	if f == nil {
		f = &file{stale: noBlocks(), closing: noBlocks()}
		fs.byNo[ino] = f
	}
	f.users++
	return f
}

func (fs *files) release(f *file) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if f.users--; f.users == 0 && f.freed != 0 {
		fs.closeFile(f)
		delete(fs.byNo, f.freed)
	}
	if fs.open > maxOpenFiles {
		fs.closeIdle()
	}
}

// forget drops what is known about a file if nothing depends on it. Otherwise to read all files would make the table
// large, and checkpoints slow.
func (fs *files) forget(ino Ino) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if f := fs.byNo[ino]; f != nil && f.users == 0 && !f.dirty && !f.taken && f.stale.empty() && len(f.damaged) == 0 && fs.behind[ino] == nil {
		fs.closeFile(f)
		delete(fs.byNo, ino)
	}
}

// closeIdle closes idle files until at most half the limit is open. Called with mu held.
func (fs *files) closeIdle() {
	for f := range fs.isOpen {
		if fs.open <= maxOpenFiles/2 {
			return
		}
		if f.users == 0 {
			fs.closeFile(f)
		}
	}
}

// closeFile closes the descriptors of an idle file. Called with mu held.
func (fs *files) closeFile(f *file) {
	delete(fs.isOpen, f)
	if f.f != nil {
		f.f.Close()
		f.f = nil
		fs.open--
	}
	if f.sums != nil {
		f.sums.Close()
		f.sums = nil
		fs.open--
	}
}

func (fs *files) opened(f *file) {
	fs.mu.Lock()
	fs.isOpen[f] = true
	fs.open++
	fs.mu.Unlock()
}

func (fs *files) markDirty(f *file) {
	fs.mu.Lock()
	f.dirty = true
	fs.mu.Unlock()
}

// handle opens the data file. size is the inode's size: data after it comes from writes whose log
// records were lost in a crash, and must not reappear when the file grows. Called with the file's mu held.
func (fs *files) handle(ino Ino, f *file, size uint64, create bool) (*os.File, error) {
	if f.refused != nil { // else its blocks would be taken as damaged, also after the next start
		return nil, fatal{f.refused}
	}
	f.once.Lock()
	defer f.once.Unlock()
	if f.f != nil {
		return f.f, nil
	}
	if fs.closed.Load() {
		return nil, errClosed
	}
	h, err := os.OpenFile(fs.path(ino), os.O_RDWR, 0)
	if errors.Is(err, os.ErrNotExist) {
		if !create {
			f.fresh = true
			return nil, nil
		}
		if h, err = fs.create(ino, fs.path(ino)); err != nil {
			return nil, err
		}
	}
	if err != nil {
		return nil, err
	}
	if !f.fresh {
		if len(f.later) > 0 && !create { // settle knows the size itself
			size = f.later[0].old
		}
		if st, err := h.Stat(); err != nil || uint64(st.Size()) > size {
			if err = errors.Join(err, h.Truncate(int64(size))); err != nil {
				h.Close()
				return nil, err
			}
		}
		f.fresh = true
	}
	f.f = h
	fs.opened(f)
	return h, nil
}

// isOpen reports whether the data file is.
func (f *file) isOpen() bool {
	f.once.Lock()
	defer f.once.Unlock()
	return f.f != nil
}

// create creates the data file or the checksum file of an inode.
func (fs *files) create(ino Ino, path string) (*os.File, error) {
	fs.noteFile(ino)
	return createFile(path)
}

// noteFile records that an inode may have a file, so that remove looks for it.
func (fs *files) noteFile(ino Ino) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	fs.highest = max(fs.highest, ino)
}

func createFile(p string) (*os.File, error) {
	h, err := os.OpenFile(p, os.O_RDWR|os.O_CREATE, 0o600)
	if errors.Is(err, os.ErrNotExist) {
		if err := os.MkdirAll(filepath.Dir(p), 0o700); err != nil {
			return nil, err
		}
		h, err = os.OpenFile(p, os.O_RDWR|os.O_CREATE, 0o600)
	}
	return h, err
}

// dataWrite is what a record writes to a data file.
type dataWrite struct {
	lsn  uint64
	old  uint64 // size of the inode before
	off  uint64
	data []byte

	pieces pieceSums // of data; may be nil
}

func writeOf(r *Record, old uint64) dataWrite { return dataWrite{r.LSN, old, r.Off, r.Data, r.pieces} }

func (w dataWrite) end() uint64 { return w.off + uint64(len(w.data)) }

// write writes data, and records its checksums. Called with the file's mu held.
func (fs *files) write(ino Ino, f *file, w dataWrite) error {
	if len(w.data) == 0 {
		return nil
	}
	size := w.old
	if w.off <= size { // what it overwrites need not be cut off: in a replay, ext4 would flush each file that was emptied
		size = max(size, w.end())
	}
	h, err := fs.handle(ino, f, size, true)
	if err != nil {
		return err
	}
	fs.markDirty(f)
	if err := fs.sumWrite(ino, f, w); err != nil {
		return err
	}
	_, f.refused = h.WriteAt(w.data, int64(w.off))
	return f.refused
}

// read fills buf from off and verifies the checksums; bytes that were never written are zero. The
// error wraps EIO if data is damaged.
func (fs *files) read(ino Ino, f *file, size, off uint64, buf []byte) error {
	if len(buf) == 0 {
		return nil
	}
	from, to := span(off, uint64(len(buf)))
	sums, err := fs.sumsOf(ino, f, from, to)
	if err != nil {
		return err
	}
	if slices.Max(sums) == 0 {
		return fs.fill(ino, f, size, off, buf)
	}
	whole := buf
	if off%sumBlock != 0 || len(buf)%sumBlock != 0 {
		whole = make([]byte, (to-from)*sumBlock)
	}
	if err := fs.readBlocks(ino, f, size, from, whole, sums); err != nil {
		clear(buf)
		return err
	}
	copy(buf, whole[off-from*sumBlock:])
	return nil
}

// fill reads without verifying checksums.
func (fs *files) fill(ino Ino, f *file, size, off uint64, buf []byte) error {
	h, err := fs.handle(ino, f, size, false)
	if err != nil {
		return err
	}
	n := 0
	if h != nil {
		n, err = h.ReadAt(buf, int64(off))
		if err != nil && err != io.EOF {
			return err
		}
	}
	clear(buf[n:])
	return nil
}

// truncate applies a record that sets the size, which was old. A data file does not grow by that.
func (fs *files) truncate(f *file, r *Record, old uint64) error {
	h, err := fs.handle(r.Ino, f, old, false)
	fs.markDirty(f)
	if err == nil && r.Set.Size < old {
		err = fs.sumCut(r.Ino, f, r.LSN, old, r.Set.Size)
	}
	if err != nil || h == nil {
		return err
	}
	f.refused = h.Truncate(int64(min(old, r.Set.Size)))
	return f.refused
}

// remove deletes the data of a freed inode, which no client can access any more.
func (fs *files) remove(ino Ino) error {
	f := fs.acquire(ino)
	defer fs.release(f)
	f.once.Lock() // a checkpoint may be creating the checksum file
	defer f.once.Unlock()
	fs.inventory.remove(ino)
	fs.mu.Lock()
	f.freed = ino
	fs.recount(f)
	none := fs.swept && ino > fs.highest
	fs.mu.Unlock()
	if none { // as with most lock files and journals; to look for two files takes longer than all else that they cost
		return nil
	}
	for _, p := range []string{fs.path(ino), fs.sumPath(ino)} {
		if err := syscall.Unlink(p); err != nil && err != syscall.ENOENT { // most are missing, and os.Remove would try twice
			return &os.PathError{Op: "remove", Path: p, Err: err}
		}
	}
	return nil
}

// eachInode calls visit for each inodePath below top, until ctx ends.
func eachInode(ctx context.Context, top string, visit func(Ino)) error {
	for n := range Ino(fileDirs) {
		names, err := os.ReadDir(inodeDir(top, n))
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
		for _, name := range names {
			if ctx.Err() != nil {
				return nil
			}
			if ino, err := strconv.ParseUint(name.Name(), 10, 64); err == nil {
				visit(Ino(ino))
			}
		}
	}
	return nil
}

// sweep calls drop with the inode of each data file and checksum file, until ctx ends. drop reports whether it has deleted
// the files of that inode.
func (fs *files) sweep(ctx context.Context, drop func(Ino) bool) error {
	for _, top := range []string{fs.dir, fs.sumDir} {
		err := eachInode(ctx, top, func(ino Ino) {
			if !drop(ino) {
				fs.noteFile(ino)
			}
		})
		if err != nil || ctx.Err() != nil {
			return err
		}
	}
	fs.mu.Lock()
	defer fs.mu.Unlock()
	fs.swept = true
	return nil
}

// close waits for those who use a file, and lets nobody open one again: the directory may get another user, for whom
// the sizes of this volume's table are wrong.
func (fs *files) close() {
	fs.closed.Store(true)
	fs.mu.Lock()
	all := slices.Collect(maps.Values(fs.byNo))
	fs.mu.Unlock()
	for _, f := range all {
		f.mu.Lock()
		fs.mu.Lock()
		fs.closeFile(f)
		fs.mu.Unlock()
		f.mu.Unlock()
	}
}

package store

import (
	"errors"
	"sync"
	"syscall"
	"time"

	"appliance/nfs/proto"
)

const (
	maxLinks = 32000 // names of a file; a directory may have any number of others in it
	// maxFiles limits the files of any volume, because they are kept in memory. One with a quota may have one for each
	// bytesPerFile, which is the disk space of the smallest file with its checksums, and at least minFiles.
	maxFiles     = 1 << 24
	minFiles     = 1024
	bytesPerFile = 8 << 10
)

// Tree is the names and attributes of a volume, and the rules for their changes. A [Volume] has one, and a
// client that has the volume for itself has another one with the same content, see [NewTree]. Safe for
// concurrent use.
type Tree struct {
	mu       sync.RWMutex
	t        *Table
	pins     map[Ino]int
	maxBytes uint64 // see Options
	clock    func() time.Time
	room     func(n uint64) error // allots disk space for n bytes
	log      func(*Record) error  // logs a record, and sets its LSN and epoch
	stop     func(error) error    // after an error that leaves log and table inconsistent
	dispose  func(freed)          // deletes the data of a freed file

	// delegated is true while a client has the volume for itself. It decides when unlinked files are freed,
	// because only it knows which ones are open.
	delegated bool
	keptBelow Ino // see KeepOrphans
}

type freed struct {
	ino Ino
	lsn uint64
}

// errUnchanged means that there is nothing to log.
var errUnchanged = errors.New("no change")

func (v *Tree) now() int64 { return v.clock().UnixNano() }

func (v *Tree) get(ino Ino) (*inode, error) {
	if n := v.t.inodes[ino]; n != nil {
		return n, nil
	}
	return nil, syscall.ESTALE
}

func (v *Tree) getDir(ino Ino) (*inode, error) {
	n, err := v.get(ino)
	if err != nil {
		return nil, err
	}
	if n.dir == nil {
		return nil, syscall.ENOTDIR
	}
	return n, nil
}

// commit logs and applies a checked record. Called with mu held.
func (v *Tree) commit(r *Record) (uint64, error) {
	if err := v.log(r); err != nil {
		return 0, err
	}
	if err := v.t.Apply(r); err != nil {
		return 0, v.stop(err)
	}
	return r.LSN, nil
}

// change checks, completes, logs and applies a record that concerns no data. After an error nothing has
// changed; lsn is then that of what the error tells about the volume. Called with mu held.
func (v *Tree) change(r *Record) (lsn uint64, err error) {
	if r.Time == 0 {
		r.Time = v.now()
	}
	var unlinked *inode
	switch r.Op {
	case OpCreate:
		lsn, err = v.checkCreate(r)
	case OpRemove:
		unlinked, lsn, err = v.checkRemove(r)
	case OpRename:
		unlinked, lsn, err = v.checkRename(r)
	case OpLink:
		lsn, err = v.checkLink(r)
	case OpSetAttr:
		_, err = v.get(r.Ino)
		r.Set = resolveTimes(r.Set, r.Time)
	default:
		err = syscall.EINVAL
	}
	if err == errUnchanged {
		return lsn, nil
	}
	if err != nil {
		return lsn, err
	}
	lsn, err = v.commit(r)
	if err != nil || unlinked == nil {
		return lsn, err
	}
	return lsn, v.freeUnused(unlinked)
}

// Create creates an inode with the name dir/name. r contains Kind, Set, Target, Major, Minor, Verf
// and Origin.
func (v *Tree) Create(dir Ino, name string, r Record) (a Attr, lsn uint64, err error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	r.Op, r.Dir, r.Name = OpCreate, dir, name
	lsn, err = v.change(&r)
	if err != nil {
		return a, lsn, err
	}
	return v.t.inodes[r.Ino].Attr, lsn, nil
}

func (v *Tree) checkCreate(r *Record) (settled uint64, err error) {
	d, err := v.getDir(r.Dir)
	if err != nil {
		return 0, err
	}
	if d.dir.names[r.Name] != nil {
		return d.Settled, syscall.EEXIST
	}
	if err := v.roomInTable(uint64(len(r.Target))); err != nil {
		return 0, err
	}
	r.Ino = v.t.nextIno
	if d.Mode&syscall.S_ISGID != 0 {
		r.Set.GID = d.GID
		if r.Kind == proto.Dir {
			r.Set.Mode |= syscall.S_ISGID
		}
	}
	if r.Set.Size > 0 {
		r.Set.Mask[0] &^= 1 << proto.AttrSize // files are created empty
	}
	r.Set = resolveTimes(r.Set, r.Time)
	return 0, nil
}

// fileLimit is called with mu held.
func (v *Tree) fileLimit() uint64 { return FileLimit(v.maxBytes) }

// FileLimit returns how many files a volume may have with a quota in bytes; 0 means none.
func FileLimit(quota uint64) uint64 {
	if quota == 0 {
		return maxFiles
	}
	return min(maxFiles, max(minFiles, quota/bytesPerFile))
}

// roomInTable is room for what counts as a file, see Table.files. A client that has the volume for itself has checked the limit.
func (v *Tree) roomInTable(n uint64) error {
	if !v.delegated && v.t.files() >= v.fileLimit() {
		return syscall.ENOSPC
	}
	return v.room(n)
}

func resolveTimes(s proto.SetAttr, now int64) proto.SetAttr {
	if s.AtimeNow {
		s.Atime = now
	}
	if s.MtimeNow {
		s.Mtime = now
	}
	return s
}

// Remove removes dir/name: a file or an empty directory.
func (v *Tree) Remove(dir Ino, name string, o Origin) (lsn uint64, err error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.change(&Record{Op: OpRemove, Dir: dir, Name: name, Origin: o})
}

func (v *Tree) checkRemove(r *Record) (n *inode, settled uint64, err error) {
	d, err := v.getDir(r.Dir)
	if err != nil {
		return nil, 0, err
	}
	e := d.dir.names[r.Name]
	if e == nil {
		return nil, d.Settled, syscall.ENOENT
	}
	n = v.t.inodes[e.Ino]
	if n.dir != nil && len(n.dir.names) > 0 {
		return nil, n.Settled, syscall.ENOTEMPTY
	}
	r.Ino = n.Ino
	return n, 0, nil
}

// freeUnused frees an inode without links that is not pinned. Called with mu held.
func (v *Tree) freeUnused(n *inode) error {
	if v.delegated || n.Ino < v.keptBelow || !v.unused(n) {
		return nil
	}
	return v.free(&Record{Op: OpFree, Time: v.now(), Ino: n.Ino})
}

func (v *Tree) unused(n *inode) bool {
	return n.Nlink == 0 && n.dir == nil && v.pins[n.Ino] == 0 && v.t.inodes[n.Ino] != nil
}

func (v *Tree) free(r *Record) error {
	n := v.t.inodes[r.Ino]
	lsn, err := v.commit(r)
	if err == nil && n.Kind == proto.Reg {
		v.dispose(freed{n.Ino, lsn})
	}
	return err
}

// Rename moves dir/name to dir2/name2 and replaces an existing file there (rename(2)).
func (v *Tree) Rename(dir Ino, name string, dir2 Ino, name2 string, o Origin) (lsn uint64, err error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.change(&Record{Op: OpRename, Dir: dir, Name: name, Dir2: dir2, Name2: name2, Origin: o})
}

// checkRename returns the inode that is replaced, or nil.
func (v *Tree) checkRename(r *Record) (old *inode, settled uint64, err error) {
	from, err := v.getDir(r.Dir)
	if err != nil {
		return nil, 0, err
	}
	to, err := v.getDir(r.Dir2)
	if err != nil {
		return nil, 0, err
	}
	e := from.dir.names[r.Name]
	if e == nil {
		return nil, from.Settled, syscall.ENOENT
	}
	n := v.t.inodes[e.Ino]
	if oe := to.dir.names[r.Name2]; oe != nil {
		old = v.t.inodes[oe.Ino]
	}
	settled = max(from.Settled, to.Settled)
	if old == n {
		return nil, settled, errUnchanged // two names of one file: rename(2) does nothing
	}
	r.Ino = n.Ino
	return old, settled, v.mayReplace(n, old, to)
}

// mayReplace returns an error for an invalid rename of n. old is the inode to be replaced, or nil. The errors are those of
// rename(2), as with Linux's server: RFC 8881 has NFS4ERR_EXIST for all, and the kernel's client would pass that on.
func (v *Tree) mayReplace(n, old, to *inode) error {
	if n.dir != nil {
		for d := to; ; d = v.t.inodes[d.Parent] {
			if d == n {
				return syscall.EINVAL
			}
			if d.Ino == Root {
				break
			}
		}
	}
	switch {
	case old == nil:
		return nil
	case n.dir != nil && old.dir == nil:
		return syscall.ENOTDIR
	case n.dir == nil && old.dir != nil:
		return syscall.EISDIR
	case old.dir != nil && len(old.dir.names) > 0:
		return syscall.ENOTEMPTY
	}
	return nil
}

// Link adds the name dir/name for ino.
func (v *Tree) Link(ino, dir Ino, name string, o Origin) (lsn uint64, err error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.change(&Record{Op: OpLink, Ino: ino, Dir: dir, Name: name, Origin: o})
}

func (v *Tree) checkLink(r *Record) (settled uint64, err error) {
	n, err := v.get(r.Ino)
	if err != nil {
		return 0, err
	}
	d, err := v.getDir(r.Dir)
	switch {
	case err != nil:
		return 0, err
	case n.dir != nil:
		return 0, syscall.EISDIR
	case n.Nlink == 0:
		return 0, syscall.ENOENT
	case n.Nlink >= maxLinks:
		return 0, syscall.EMLINK
	case d.dir.names[r.Name] != nil:
		return d.Settled, syscall.EEXIST
	}
	return 0, v.roomInTable(0)
}

func (v *Tree) checkSize(n *inode, size uint64) error {
	switch {
	case n.dir != nil:
		return syscall.EISDIR
	case n.Kind != proto.Reg:
		return syscall.EINVAL
	case size > MaxFileSize:
		return syscall.EFBIG
	case v.delegated: // the client has compared it with the limit that it knows
	case size > n.Size && v.maxBytes != 0 && v.t.bytes+size-n.Size > v.maxBytes:
		return syscall.ENOSPC
	}
	return nil
}

// changeSize is change for a record that sets the size. Called with mu held.
func (v *Tree) changeSize(r *Record) (lsn uint64, err error) {
	n, err := v.get(r.Ino)
	if err == nil {
		err = v.checkSize(n, r.Set.Size)
	}
	if err != nil {
		return 0, err
	}
	return v.change(r)
}

// changeData checks, completes, logs and applies a write. It returns the previous size. A write of nothing
// is not logged. Called with mu held.
func (v *Tree) changeData(r *Record) (old, lsn uint64, err error) {
	n, err := v.get(r.Ino)
	if err != nil {
		return 0, 0, err
	}
	if r.Off == proto.AppendOffset {
		r.Off = n.Size
	}
	end := r.Off + uint64(len(r.Data))
	if end < r.Off {
		return 0, 0, syscall.EINVAL
	}
	if err := v.checkSize(n, max(end, n.Size)); err != nil {
		return 0, 0, err
	}
	if len(r.Data) == 0 {
		return n.Size, n.Settled, nil
	}
	if err := v.room(uint64(len(r.Data))); err != nil {
		return 0, 0, err
	}
	if r.Time == 0 {
		r.Time = v.now()
	}
	old = n.Size
	lsn, err = v.commit(r)
	return old, lsn, err
}

// Files returns the number that FileLimit limits: that of the inodes, or more if hard links, symbolic links or extended
// attributes need the memory of more.
func (v *Tree) Files() uint64 {
	v.mu.RLock()
	defer v.mu.RUnlock()
	return v.t.files()
}

// Attr returns an inode's attributes.
func (v *Tree) Attr(ino Ino) (Attr, error) {
	v.mu.RLock()
	defer v.mu.RUnlock()
	n, err := v.get(ino)
	if err != nil {
		return Attr{}, err
	}
	return n.Attr, nil
}

// Lookup finds a name in a directory. settled is that of the directory, for a reply with ENOENT.
func (v *Tree) Lookup(dir Ino, name string) (a Attr, settled uint64, err error) {
	v.mu.RLock()
	defer v.mu.RUnlock()
	d, err := v.getDir(dir)
	if err != nil {
		return a, 0, err
	}
	e := d.dir.names[name]
	if e == nil {
		return a, d.Settled, syscall.ENOENT
	}
	return v.t.inodes[e.Ino].Attr, d.Settled, nil
}

// Readdir lists up to max entries with cookies above cookie, and the directory's attributes.
func (v *Tree) Readdir(dir Ino, cookie uint64, max int) ([]DirEntry, Attr, error) {
	v.mu.RLock()
	defer v.mu.RUnlock()
	d, err := v.getDir(dir)
	if err != nil {
		return nil, Attr{}, err
	}
	return d.dir.after(cookie, max), d.Attr, nil
}

// Readlink returns a symbolic link's target.
func (v *Tree) Readlink(ino Ino) (string, error) {
	v.mu.RLock()
	defer v.mu.RUnlock()
	n, err := v.get(ino)
	if err != nil {
		return "", err
	}
	if n.Kind != proto.Lnk {
		return "", syscall.EINVAL
	}
	return n.target, nil
}

// Pin keeps an inode while it is open, even if it is unlinked. It fails if the inode does not
// exist.
func (v *Tree) Pin(ino Ino) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	if _, err := v.get(ino); err != nil {
		return err
	}
	v.pins[ino]++
	return nil
}

// Unpin reverts one Pin.
func (v *Tree) Unpin(ino Ino) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.pins[ino]--; v.pins[ino] > 0 {
		return nil
	}
	delete(v.pins, ino)
	n := v.t.inodes[ino]
	if n == nil {
		return nil
	}
	return v.freeUnused(n)
}

// KeepOrphans lets no inode that exists now be freed before FreeOrphans: clients may still reclaim it. It returns the
// lowest number that a new one can get.
func (v *Tree) KeepOrphans() Ino {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.keptBelow = v.t.nextIno
	return v.keptBelow
}

// FreeOrphans frees inodes that were unlinked but open before a restart, and have not been
// reclaimed.
func (v *Tree) FreeOrphans() error {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.keptBelow = 0
	for _, n := range v.t.inodes {
		if n.Nlink == 0 {
			if err := v.freeUnused(n); err != nil {
				return err
			}
		}
	}
	return nil
}

// SetMaxBytes changes Options.MaxBytes. A volume that is larger keeps its data and does not grow.
func (v *Tree) SetMaxBytes(n uint64) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.maxBytes = n
}

// MaxBytes returns Options.MaxBytes, or what SetMaxBytes has set.
func (v *Tree) MaxBytes() uint64 {
	v.mu.RLock()
	defer v.mu.RUnlock()
	return v.maxBytes
}

package store

import (
	"cmp"
	"errors"
	"path/filepath"
	"syscall"
	"time"
)

// space checks for free disk space before anything is logged, so that "no space" has no partial
// effects. Guarded by the volume's lock.
//
// A disk is also full when it has no inodes. So their free share counts as that share of its bytes, if it is the smaller one.
type space struct {
	dir     string
	reserve uint64
	now     func() time.Time
	owed    func() (bytes, inodes uint64) // that were allotted and are not used yet; nil: none
	checked time.Time
	free    uint64 // at the last check, minus what has been allotted since
	total   uint64
	inode   float64 // bytes that one counts for, if they are limited
	gone    bool    // dir was missing at the last check
}

// errGone stops a volume: what it logs would not be there after a restart.
var errGone = errors.New("its directory is gone")

// inodesPerFile are those of its data and its checksums.
const inodesPerFile = 2

const spaceAge = time.Second

// perRecord is added to every request, for the size of the record itself and overhead of the file
// system.
const perRecord = 8 << 10

// exhausted is less free space than a volume's own writes ever leave: others have filled the disk.
const exhausted = 1 << 20

// maxMargin limits the margin of any volume on a large disk. With the reserve it is less than the free space at which the
// doctor warns.
const maxMargin = 4 << 30

// margin returns how many bytes the volume leaves free above the reserve. They grow with its share of the disk, up to a
// twentieth of that. So an app that writes without end is refused while smaller volumes still have space. Called with mu
// held, like used, floor and copyFloor.
func (v *Volume) margin() uint64 { return v.marginWith(0) }

// marginWith is margin after the files have grown by some bytes.
func (v *Volume) marginWith(more uint64) uint64 {
	s := &v.space
	if s.total == 0 {
		s.refresh(s.now())
	}
	return uint64(min(1, (v.used()+float64(more))/float64(s.total)) * float64(min(s.total/20, maxMargin)))
}

// used estimates the bytes of the volume's files. Sparse and empty ones can make it more than the disk has.
func (v *Volume) used() float64 {
	files := float64(v.t.files())
	return max(float64(v.t.bytes)+files*bytesPerFile, files*inodesPerFile*v.space.inode)
}

// owed is space.owed: the most that received and postponed data may need, and the checksums of the next checkpoint.
func (v *Volume) owed() (bytes, inodes uint64) {
	fs := v.files
	fs.mu.Lock()
	defer fs.mu.Unlock()
	files, dirs := len(fs.behind)+fs.unsummed.files, min(len(fs.behind), fileDirs)+min(fs.unsummed.files, fileDirs)
	return uint64(fs.later+(fs.unsummed.pieces+dirs)*diskBlock) + v.received.Load(), uint64(files + dirs)
}

// floor returns how many bytes a primary leaves free.
func (v *Volume) floor() uint64 { return v.space.reserve + v.margin() }

// copyFloor is floor for a copy. It is lower, so that a disk like the primary's is not full before that one: by half of the
// reserve for a small volume, and by half of the margin for a large one, which must not stop the others.
func (v *Volume) copyFloor() uint64 {
	reserve, margin := v.space.reserve, v.margin()
	return min(reserve/2+2*margin, reserve+margin/2)
}

// FreeForNewCopy returns how many bytes a copy may use that replaces this one. Some are left if this one has ended at
// copyFloor, because the volume may have shrunk since.
func (v *Volume) FreeForNewCopy() uint64 {
	v.mu.Lock()
	defer v.mu.Unlock()
	free, _ := v.space.usable(v.space.reserve + v.margin()/4)
	return free
}

// require is requireAbove for a change of a client. An exhausted disk stops the volume if a copy can take its place: then
// the client repeats the change there, and its app gets no error. Called with mu held.
func (v *Volume) require(reserve, n uint64) error {
	err := v.space.requireAbove(reserve, n, 1)
	if err == errGone {
		return v.fail(err)
	}
	if err != nil && v.space.free < min(exhausted, v.space.reserve/4) && v.wal.copied() {
		return v.fail(errors.New("the disk is full"))
	}
	return err
}

// fatal hides the cause of an error from errors.Is, so that the volume stops even for ENOSPC.
type fatal struct{ error }

// cause returns what a fatal error hides, and any other as it is.
func cause(err error) error {
	if f, ok := errors.AsType[fatal](err); ok {
		return f.error
	}
	return err
}

// HasSpaceAgain reports whether the volume has stopped because its disk was full, and could be opened again now.
func (v *Volume) HasSpaceAgain() bool {
	return errors.Is(cause(v.Err()), syscall.ENOSPC) && Free(v.dir, v.o.Reserve) > 0
}

// requireAbove allots space for n bytes, which are stored twice: in the log and in the data file. Each of their records may
// be the first of a file. Most are not, so that only brings the next check nearer.
func (s *space) requireAbove(reserve, n uint64, records int) error {
	want := 2*n + perRecord
	if now := s.now(); now.Sub(s.checked) > spaceAge || s.free < reserve+16*want {
		s.refresh(now)
	}
	if s.gone {
		return errGone
	}
	if s.free < reserve+want {
		return syscall.ENOSPC
	}
	s.free -= min(s.free, want+uint64(float64(records)*max(bytesPerFile, inodesPerFile*s.inode)))
	return nil
}

func (s *space) refresh(now time.Time) {
	var st syscall.Statfs_t
	err := syscall.Statfs(s.dir, &st)
	if s.gone = err == syscall.ENOENT; err != nil {
		s.free = 0
		return
	}
	var bytes, inodes uint64
	if s.owed != nil {
		bytes, inodes = s.owed()
	}
	s.checked, s.free, s.total = now, st.Bavail*uint64(st.Bsize), st.Blocks*uint64(st.Bsize)
	s.free -= min(s.free, bytes)
	if st.Files > 0 && st.Ffree <= st.Files { // else it has no limit
		s.inode = float64(s.total) / float64(st.Files)
		s.free = min(s.free, uint64(float64(st.Ffree-min(st.Ffree, inodes))*s.inode))
	}
}

// plenty of space is not looked up for each request.
const plenty = 4 << 30

// usable returns the free space above a reserve, and the size of the disk.
func (s *space) usable(reserve uint64) (free, total uint64) {
	if now := s.now(); now.Sub(s.checked) > spaceAge || s.free < reserve+plenty {
		s.refresh(now)
	}
	return s.free - min(s.free, reserve), s.total
}

// Free returns the free space above a reserve (see Options) on the disk with dir, in bytes; less if inodes are scarcer. dir
// may be missing.
func Free(dir string, reserve uint64) uint64 {
	s := space{dir: dir, now: time.Now}
	free, total := s.usable(cmp.Or(reserve, DefaultReserve))
	if up := filepath.Dir(dir); total == 0 && up != dir {
		return Free(up, reserve)
	}
	return free
}

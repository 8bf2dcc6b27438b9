package store

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"appliance/nfs/proto"
	"appliance/raft/needs"
)

func TestCopyKeepsTheReserve(t *testing.T) {
	v, ino, _ := filled(t, t.TempDir())
	defer v.Close()
	y := copyOf(t, v)
	y.Close()
	y = open(t, y.dir, Options{Reserve: 1 << 62})
	defer y.Close()
	resize(t, v, ino, 0)
	if err := ship(v, y); err != nil {
		t.Error("space cannot be freed:", err)
	}
	at := y.Position()
	put(t, v, ino, 0, []byte("more"))
	if err := ship(v, y); !errors.Is(err, syscall.ENOSPC) || y.Position() != at || y.Err() != nil {
		t.Errorf("%v at %v, %v", err, y.Position(), y.Err())
	}
}

// Empty files and hard links use memory and disk space, too.
func TestQuotaLimitsFiles(t *testing.T) {
	const quota = 2 * minFiles * bytesPerFile
	dir := t.TempDir()
	v := open(t, dir, Options{})
	ino := create(t, v, "f")
	v.SetMaxBytes(quota)
	add := func(tree *Tree, name string, link bool) (err error) {
		if link {
			_, err = tree.Link(ino, Root, name, Origin{})
		} else {
			_, _, err = tree.Create(Root, name, Record{Kind: proto.Reg})
		}
		return err
	}
	for i := range v.Usage().FreeFiles {
		if i > 2*minFiles {
			t.Fatal("there is no limit")
		}
		if err := add(&v.Tree, fmt.Sprint(i), i%2 == 0); err != nil {
			t.Fatal(err)
		}
	}
	replica, err := NewReplica(v.t.Encode(), quota, func(*Record) error { return nil })
	if err != nil {
		t.Fatal(err)
	}
	for _, tree := range []*Tree{&v.Tree, &replica.Tree} {
		for _, link := range []bool{false, true} {
			if err := add(tree, "more", link); !errors.Is(err, syscall.ENOSPC) {
				t.Errorf("link %t: %v", link, err)
			}
		}
		if _, err := tree.Rename(Root, "1", Root, "2", Origin{}); err != nil {
			t.Fatal(err)
		}
		if err := add(tree, "more", false); err != nil {
			t.Errorf("after a file was replaced: %v", err)
		}
	}

	// What a client of an older release has done is repeated, and the log is replayed, whatever the limit is.
	if _, _, err := v.Delegate(proto.SessionID{1}, 0); err != nil {
		t.Fatal(err)
	}
	if _, _, err := v.Execute([]*Record{{Op: OpCreate, Kind: proto.Reg, Ino: v.t.nextIno, Dir: Root, Name: "old"}}); err != nil || v.Sync() != nil {
		t.Fatal(err)
	}
	crash(v)
	v = open(t, dir, Options{MaxBytes: 1})
	defer v.Close()
	if _, _, err := v.Lookup(Root, "old"); err != nil {
		t.Error(err)
	}
}

// Extended attributes and the targets of symbolic links are in memory, too, and do not count as the size of a file.
func TestQuotaLimitsTargets(t *testing.T) {
	long := strings.Repeat("x", proto.MaxTarget/2)
	withXattr := func(kind uint32) func(*Volume, string) error {
		return func(v *Volume, name string) error {
			a, _, err := v.Create(Root, name, Record{Kind: kind})
			for _, attr := range []Xattr{{"a", long}, {"a", long + "1234"}, {"b", ""}} {
				if err == nil {
					_, err = v.SetXattr(a.Ino, attr, proto.XattrEither, Origin{})
				}
			}
			return err
		}
	}
	for kind, add := range map[string]func(v *Volume, name string) error{
		"files": withXattr(proto.Reg), "directories": withXattr(proto.Dir),
		"links": func(v *Volume, name string) error {
			_, _, err := v.Create(Root, name, Record{Kind: proto.Lnk, Target: long})
			return err
		},
	} {
		t.Run(kind, func(t *testing.T) {
			v := open(t, t.TempDir(), Options{MaxBytes: minFiles * bytesPerFile})
			defer v.Close()
			n := 0
			for ; add(v, fmt.Sprint(n)) == nil; n++ {
			}
			if most := minFiles * targetPerFile / len(long); n > most || n < most*9/10 || v.Usage().FreeFiles != 0 {
				t.Errorf("%d fit, and %d files are free; want about %d", n, v.Usage().FreeFiles, most)
			}
			if decoded, err := DecodeTable(v.t.Encode()); err != nil || decoded.files() != v.Files() {
				t.Errorf("a snapshot counts other than %d: %v", v.Files(), err)
			}
			entries, _, _ := v.Readdir(Root, 0, minFiles)
			if _, err := v.SetXattr(entries[0].Ino, Xattr{"a", "less"}, proto.XattrEither, Origin{}); err == syscall.ENOSPC {
				t.Error("an attribute cannot get smaller")
			}
			for _, e := range entries {
				if _, err := v.Remove(Root, e.Name, Origin{}); err != nil {
					t.Fatal(err)
				}
			}
			if v.t.targets != 0 {
				t.Errorf("an empty volume has %d bytes of them", v.t.targets)
			}
		})
	}
}

// copied is a primary's shipper that has copies, or none.
type copied bool

func (copied) Ship(Batch) func() error { return func() error { return nil } }
func (copied) Acked() []uint64         { return nil }
func (copied) Pacing() bool            { return false }
func (c copied) Copied() bool          { return bool(c) }

// replaced is the shipper of a primary whose place another one has taken.
type replaced struct{ copied }

func (replaced) Ship(Batch) func() error { return func() error { return errors.New("it has moved") } }

func TestReplacedPrimaryDoesNotBlameItsDisk(t *testing.T) {
	v := open(t, t.TempDir(), Options{})
	defer crash(v)
	ino := create(t, v, "f")
	_, _ = v.Lead(replaced{}, 1) // it may write a record, too
	_, _ = v.Write(ino, 0, []byte("x"), true, Origin{})
	if err := v.Wait(v.Position().LSN); err == nil || !strings.HasSuffix(err.Error(), "it has moved") {
		t.Error(err)
	}
}

// If others have filled the disk, a copy takes over. Only without one does the app get an error.
func TestPrimaryLeavesAFullDisk(t *testing.T) {
	for _, alone := range []bool{false, true} {
		for copies, want := range map[copied]error{false: syscall.ENOSPC, true: ErrFailed} {
			disk := needs.Disk(t, "8m")
			v := open(t, filepath.Join(disk, "v"), Options{})
			ino := create(t, v, "f")
			if _, err := v.Lead(copies, 1); err != nil {
				t.Fatal(err)
			}
			if alone {
				delegate(t, v)
			}
			if _, err := v.Write(ino, 0, make([]byte, 4<<20), false, Origin{}); err != syscall.ENOSPC || v.Err() != nil {
				t.Errorf("a write that is too large: %v, %v", err, v.Err())
			}
			if err := os.WriteFile(filepath.Join(disk, "other"), make([]byte, 8<<20), 0o600); !errors.Is(err, syscall.ENOSPC) {
				t.Fatal(err)
			}
			at := v.Position()
			if _, err := v.Write(ino, 0, make([]byte, 1<<20), false, Origin{}); !errors.Is(err, want) || v.Position() != at {
				t.Errorf("delegated %v, copies %v: %v, from %v to %v", alone, copies, err, at, v.Position())
			}
			crash(v)
		}
	}
}

// An app that writes without end leaves space for other volumes, on the disk of its primary and on that of a copy.
func TestLargeVolumeLeavesSpaceForOthers(t *testing.T) {
	const size, piece = 100 << 20, 128 << 10
	write := func(v *Volume, ino Ino, off uint64) error {
		lsn, err := v.Write(ino, off, make([]byte, piece), true, Origin{})
		return errors.Join(err, v.Wait(lsn))
	}
	for name, grow := range map[string]func(primary, large *Volume, ino Ino, off uint64) error{
		"writes": func(_, v *Volume, ino Ino, off uint64) error { return write(v, ino, off) },
		"allocations": func(_, v *Volume, ino Ino, off uint64) error {
			_, err := v.Allocate(ino, off, piece)
			return err
		},
		"one allocation": func(_, v *Volume, ino Ino, off uint64) error {
			if off == 0 { // nearly all that df shows
				if _, err := v.Allocate(ino, 0, v.Usage().Free-piece); !errors.Is(err, syscall.ENOSPC) {
					t.Errorf("it takes the margin: %v", err)
				}
			}
			_, err := v.Allocate(ino, off, piece)
			return err
		},
		"a copy": func(primary, v *Volume, ino Ino, off uint64) error {
			if primary.Position() == v.Position() { // else it has refused the last write
				if err := errors.Join(primary.Checkpoint(), write(primary, ino, off)); err != nil { // a short log is read faster
					t.Fatal(err)
				}
			}
			return ship(primary, v)
		},
	} {
		disk := needs.Disk(t, fmt.Sprint(size))
		primary := open(t, needs.Disk(t, "1g"), Options{})
		o := Options{Reserve: size / 20} // as on masters with up to 20 GiB
		large, small := open(t, filepath.Join(disk, "large"), o), open(t, filepath.Join(disk, "small"), o)
		ino, other := create(t, primary, "f"), create(t, small, "f")
		err := ship(primary, large)
		for off, refused := uint64(0), 0; refused < 2 && err == nil; {
			switch err = grow(primary, large, ino, off); {
			case err == nil:
				off, refused = off+piece, 0
			case errors.Is(err, syscall.ENOSPC):
				refused, err = refused+1, large.Checkpoint() // which frees the space of its log
			}
		}
		if u := large.Usage(); err != nil || u.Bytes < size*17/20 || u.Free > 4*piece || large.DiskFree() != u.Free {
			t.Errorf("%s: the large volume ends with %+v, %v", name, u, err)
		}
		if free := small.Usage().Free; free < size/60 {
			t.Errorf("%s: the small volume has %d bytes left", name, free)
		}
		if free := large.FreeForNewCopy(); free < size/200 || free > small.DiskFree()-size/200 {
			t.Errorf("%s: a new copy may use %d of %d bytes", name, free, small.DiskFree())
		}
		for off := uint64(0); off < size/200 && err == nil; off += piece {
			if err = write(small, other, off); err != nil {
				t.Errorf("%s: the small volume after %d bytes: %v", name, off, err)
			}
		}
		for _, v := range []*Volume{primary, large, small} {
			crash(v)
		}
	}
}

// A copy whose disk others fill says so, however far it has got with a record: then it is not made again at once.
func TestCopyReportsAFullDisk(t *testing.T) {
	for _, n := range []int{smallLater * 3 / 4, smallLater} { // postponed, and not
		disk := needs.Disk(t, "8m")
		v, y := open(t, t.TempDir(), Options{}), open(t, filepath.Join(disk, "copy"), Options{})
		ino := create(t, v, "f")
		put(t, v, ino, 0, make([]byte, n))
		put(t, v, ino, uint64(n), make([]byte, n))
		var apply func() error
		err := v.ReadLog(0, v.Position().LSN, func(frames []byte, last uint64) (err error) {
			if _, apply, err = y.Receive(frames); err == nil && last < v.Position().LSN {
				err = apply()
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(disk, "other"), make([]byte, 8<<20), 0o600); !errors.Is(err, syscall.ENOSPC) {
			t.Fatal(err)
		}
		if err := apply(); !errors.Is(err, syscall.ENOSPC) {
			t.Errorf("%d bytes: %v", n, err)
		}
		crash(v)
		crash(y)
	}
}

// Records that a copy has received count as used disk space until they are applied.
func TestReceivedRecordsUseSpace(t *testing.T) {
	v, y := open(t, t.TempDir(), Options{}), open(t, t.TempDir(), Options{})
	defer v.Close()
	defer y.Close()
	const size = 1 << 20
	put(t, v, create(t, v, "f"), 0, make([]byte, size))
	err := v.ReadLog(0, v.Position().LSN, func(frames []byte, _ uint64) error {
		_, apply, err := y.Receive(frames)
		if err != nil {
			return err
		}
		if owed, _ := y.space.owed(); owed < 2*size {
			t.Errorf("%d bytes count", owed)
		}
		return apply()
	})
	if owed, inodes := y.space.owed(); err != nil || owed > size/32 || inodes != 2 { // the checksums, with a directory
		t.Errorf("then %d bytes and %d inodes count: %v", owed, inodes, err)
	}
	err = y.Checkpoint()
	if owed, inodes := y.space.owed(); err != nil || owed+inodes != 0 {
		t.Errorf("at the end %d bytes and %d inodes count: %v", owed, inodes, err)
	}
}

// A small file needs two inodes and two blocks of the disk, of which it gets one each only at the next checkpoint. With its
// usual options, ext4 has no more inodes when a quarter of its blocks are used like that.
func TestSmallFilesLeaveSpaceForOthers(t *testing.T) {
	needs.Time(t, "thousands of files")
	const inodes = 8 << 10
	for short, size := range map[string]uint64{"inodes": inodes * 16 << 10, "blocks": inodes * 3 << 10} {
		for _, role := range []string{"primary", "restarted", "delegated", "copy"} {
			t.Run(short+"/"+role, func(t *testing.T) {
				disk := needs.Disk(t, fmt.Sprintf("%d,nr_inodes=%d", size, inodes))
				o := Options{Reserve: size / 20}
				large, small := open(t, filepath.Join(disk, "large"), o), open(t, filepath.Join(disk, "small"), o)
				defer func() { crash(large) }()
				defer crash(small)
				primary := large
				if role == "copy" {
					primary = open(t, needs.Disk(t, "1g"), Options{})
					defer crash(primary)
				} else if role == "delegated" {
					delegate(t, large)
				}
				n := fillWithFiles(t, primary, large, 0)
				if role == "restarted" {
					if err := large.Sync(); err != nil {
						t.Fatal(err)
					}
					crash(large)
					large = open(t, filepath.Join(disk, "large"), o)
					n = fillWithFiles(t, large, large, n+1)
				}
				if err := errors.Join(large.Checkpoint(), large.Err()); err != nil {
					t.Errorf("a checkpoint after %d files: %v", n, err)
				}
				var st syscall.Statfs_t
				if err := syscall.Statfs(disk, &st); err != nil {
					t.Fatal(err)
				}
				if left := min(st.Ffree*100/st.Files, st.Bavail*100/st.Blocks); left < 2 || left > 25 { // estimates are on the safe side
					t.Errorf("after %d files, %d of %d inodes and %d of %d blocks are free", n, st.Ffree, st.Files, st.Bavail, st.Blocks)
				}
				if role != "delegated" { // the server ends that long before
					put(t, small, create(t, small, "f"), 0, []byte("text"))
				}
			})
		}
	}
}

// Blocks that are far apart need a block each in the checksum file. What is removed needs none.
func TestScatteredWritesLeaveSpaceForChecksums(t *testing.T) {
	v := open(t, needs.Disk(t, "16m"), Options{})
	defer crash(v)
	for _, removed := range []bool{true, false} {
		ino := create(t, v, "f")
		var err error
		for off := uint64(0); err == nil; off += 4 << 20 {
			_, err = v.Write(ino, off, []byte{1}, false, Origin{})
		}
		if err != syscall.ENOSPC {
			t.Fatal(err)
		}
		if !v.checkpointDue(2*checkpointRetry) || v.checkpointDue(checkpointRetry/2) {
			t.Error("a checkpoint would show how much space is left, but not all the time")
		}
		if removed {
			if _, err = v.Remove(Root, "f", Origin{}); err == nil {
				v.emptyTrash(t.Context())
			}
		} else {
			err = v.Checkpoint()
		}
		if bytes, inodes := v.owed(); err != nil || bytes+inodes > 0 {
			t.Errorf("removed %v: %d bytes and %d inodes count: %v", removed, bytes, inodes, err)
		}
	}
}

// fillWithFiles makes files of one byte until v has no space, which is the primary or its copy. They are numbered from
// n on; it returns the last number.
func fillWithFiles(t *testing.T, primary, v *Volume, n int) int {
	for ; ; n++ {
		a, _, err := primary.Create(Root, fmt.Sprint(n), Record{Kind: proto.Reg})
		if err == nil {
			_, err = primary.Write(a.Ino, 0, []byte{1}, false, Origin{})
		}
		if err == nil && v != primary && n%50 == 0 {
			if err = ship(primary, v); err == nil && n%200 == 0 {
				err = primary.Checkpoint() // a short log is read faster
			}
		}
		if errors.Is(err, syscall.ENOSPC) {
			return n
		} else if err != nil {
			t.Fatalf("file %d: %v", n, err)
		}
	}
}

// To reserve space takes no time, so a check of a moment ago says nothing.
func TestAllocationsAtOnceLeaveSpaceForOthers(t *testing.T) {
	const size = 100 << 20
	for name, sizes := range map[string][]uint64{"together": {47 << 20, 47 << 20}, "in a row": {87 << 20, 4 << 20, 4 << 20}} {
		disk, now := needs.Disk(t, fmt.Sprint(size)), time.Now()
		o := Options{Reserve: size / 20, Now: func() time.Time { return now }}
		var volumes []*Volume
		var inos []Ino
		for i := range sizes {
			volumes = append(volumes, open(t, filepath.Join(disk, fmt.Sprint(i)), o))
			inos = append(inos, create(t, volumes[i], "f"))
		}
		var all sync.WaitGroup
		var done atomic.Int32
		for i, v := range volumes {
			f := v.files.acquire(inos[i])
			f.once.Lock() // it takes a while to create the file
			time.AfterFunc(100*time.Millisecond, f.once.Unlock)
			all.Go(func() {
				defer v.files.release(f)
				if _, err := v.Allocate(inos[i], 0, sizes[i]); err == nil {
					done.Add(1)
				}
			})
			if name == "in a row" {
				all.Wait()
			}
		}
		all.Wait()
		if free := Free(disk, o.Reserve); int(done.Load()) != len(sizes)-1 || free == 0 {
			t.Errorf("%s: %d have succeeded, and %d bytes are left above the reserve", name, done.Load(), free)
		}
		for _, v := range volumes {
			crash(v)
		}
	}
}

// Databases repeat posix_fallocate(3) for a whole file, to make it longer and at each start.
func TestAllocationNeedsOnlyTheSpaceThatTheFileLacks(t *testing.T) {
	const size = 100 << 20
	v := open(t, filepath.Join(needs.Disk(t, fmt.Sprint(size)), "v"), Options{Reserve: size / 20})
	defer crash(v)
	ino := create(t, v, "f")
	for _, c := range []struct {
		n    uint64
		want error
	}{{60 << 20, nil}, {60 << 20, nil}, {61 << 20, nil}, {96 << 20, syscall.ENOSPC}} {
		if _, err := v.Allocate(ino, 0, c.n); !errors.Is(err, c.want) {
			t.Errorf("%d MiB: %v, want %v", c.n>>20, err, c.want)
		}
	}
}

// A copy whose disk counts as full waits before it is made again, and people are told to free space.
func TestMissingDirectoryIsNoFullDisk(t *testing.T) {
	v, ino, _ := filled(t, t.TempDir())
	defer v.Close()
	y := copyOf(t, v)
	defer y.Close()
	put(t, v, ino, 0, []byte("more"))
	remove := func(v *Volume) {
		if err := os.Rename(v.dir, t.TempDir()+"/gone"); err != nil {
			t.Fatal(err)
		}
		v.mu.Lock()
		defer v.mu.Unlock()
		v.space.checked = time.Time{}
	}
	remove(y)
	if err := ship(v, y); !errors.Is(err, errGone) || y.Err() == nil {
		t.Error("copy:", err)
	}
	remove(v)
	if _, err := v.Write(ino, 0, []byte("more"), true, Origin{}); !errors.Is(err, errGone) || v.Err() == nil {
		t.Error("primary:", err)
	}
}

// Package loopfs keeps a file system of fixed size in a file: ext4 on a loop device. It is the one limit for a directory
// that the kernel enforces on any disk; project quotas must be chosen when a disk is formatted or mounted.
//
// All functions need root, and Linux 5.8. Calls that change one file system must not be concurrent.
package loopfs

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"appliance/raft/durable"
)

const (
	blockSize = 4096
	// A group of blocks has tables, for which the last one needs up to leastGroup blocks.
	groupBlocks, leastGroup = 8 * blockSize, 4096
	// blockCountAt is the offset of s_blocks_count_lo (Linux, Documentation/filesystems/ext4/super.rst).
	blockCountAt = 1024 + 4
	// resizeFS is EXT4_IOC_RESIZE_FS.
	resizeFS = 0x40086610
	// compress and noCOW are FS_COMPR_FL and FS_NOCOW_FL (ioctl_iflags(2)), which exclude each other.
	compress, noCOW = 0x4, 0x800000
	// repaired is the exit code of e2fsck(8) for errors that it has corrected.
	repaired = 1
	// detachTime is how long a loop device or its mount may stay busy after its last user, for example because udev looks at it.
	detachTime = 2 * time.Second
	// claimTime is the same for a wait during which no app can start, because the file system is not mounted.
	claimTime = 100 * time.Millisecond
	// attachTries limits how often other programs may be faster to take a free loop device.
	attachTries = 100
)

// ErrAttached: a loop device has the file already, or a check that an earlier process began. The device lets go when the last
// process that uses the files has ended.
var ErrAttached = errors.New("it is still mounted elsewhere, or being checked")

// ErrInUse is returned by Grow.
var ErrInUse = errors.New("it is in use, and this node lacks CAP_SYS_RESOURCE")

// An FS is a file system in File that is mounted at Dir. The parents of both must exist.
type FS struct{ File, Dir string }

// Create makes an empty file system of size bytes, less than 16 TiB, and takes that space on the disk. After a crash File is
// complete or missing. Without the program mke2fs the error is exec.ErrNotFound.
func (fs FS) Create(ctx context.Context, size int64) error {
	f, err := os.OpenFile(fs.unfinished(), os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())
	defer f.Close()
	inPlace(f)
	if err := f.Truncate(size); err != nil {
		return err
	}
	// A new file has only zeros. The type "default" suits a file system that may grow, however small it begins.
	if err := run(ctx, f, "mke2fs", "-q", "-F", "-t", "ext4", "-T", "default", "-b", strconv.Itoa(blockSize), "-m", "0",
		"-E", "nodiscard,lazy_itable_init=1,lazy_journal_init=1", f.Name()); err != nil {
		return err
	}
	if err := allocate(f, size); err != nil {
		return err
	}
	if err := os.Rename(f.Name(), fs.File); err != nil {
		return err
	}
	return durable.SyncDir(filepath.Dir(fs.File))
}

func (fs FS) unfinished() string { return fs.File + ".new" }

// DropUnfinished frees the disk space that a crash during Create has left in use.
func (fs FS) DropUnfinished() error { return os.RemoveAll(fs.unfinished()) }

// inPlace asks that changes of an empty file need no new disk space, like chattr +C. btrfs would put them elsewhere, and
// fail when others have filled the disk. Most other file systems refuse the flag, and do not need it.
func inPlace(f *os.File) {
	if flags, err := unix.IoctlGetUint32(int(f.Fd()), unix.FS_IOC_GETFLAGS); err == nil {
		_ = unix.IoctlSetPointerInt(int(f.Fd()), unix.FS_IOC_SETFLAGS, int(flags&^compress|noCOW))
	}
}

// run runs a program of e2fsprogs. That keeps f open, and with it its lock: it goes on if this process is killed.
func run(ctx context.Context, f *os.File, program string, args ...string) error {
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.ExtraFiles = []*os.File{f}
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w %s", program, err, strings.Join(strings.Fields(string(out)), " "))
	}
	return nil
}

// allocate makes a file size bytes long, with disk space for all of them if its file system can promise that.
func allocate(f *os.File, size int64) error {
	err := unix.Fallocate(int(f.Fd()), 0, 0, size)
	if err == unix.EOPNOTSUPP {
		err = f.Truncate(size)
	}
	if err != nil {
		return err
	}
	return f.Sync()
}

// Size returns the size of File in bytes.
func (fs FS) Size() (int64, error) {
	st, err := os.Stat(fs.File)
	if err != nil {
		return 0, err
	}
	return st.Size(), nil
}

// device returns the number of the loop device, if the file system is mounted.
func (fs FS) device() (dev uint64, mounted bool) {
	var dir, parent unix.Stat_t
	mounted = unix.Stat(fs.Dir, &dir) == nil && unix.Stat(filepath.Dir(fs.Dir), &parent) == nil && dir.Dev != parent.Dev
	return dir.Dev, mounted
}

// Free returns how many bytes can still be written, if the file system is mounted.
func (fs FS) Free() (bytes int64, mounted bool) {
	var st unix.Statfs_t
	if _, mounted = fs.device(); !mounted || unix.Statfs(fs.Dir, &st) != nil {
		return 0, false
	}
	return int64(st.Bavail) * blockSize, true
}

// Files returns how many inodes of a mounted file system are in use, and how many it has.
func (fs FS) Files() (used, total uint64) {
	var st unix.Statfs_t
	_ = unix.Statfs(fs.Dir, &st) // else both are 0
	return st.Files - st.Ffree, st.Files
}

// Err returns why a mounted file system must be mounted again: its data would be lost, or it takes no more.
func (fs FS) Err() error {
	loop, err := fs.openDevice()
	if err != nil {
		return nil // it is not mounted
	}
	defer loop.Close()
	var file unix.Stat_t
	if has, err := unix.IoctlLoopGetStatus64(int(loop.Fd())); err == nil && (unix.Stat(fs.File, &file) != nil || file.Ino != has.Inode) {
		return fmt.Errorf("%s was deleted or replaced", fs.File)
	}
	if count, err := os.ReadFile("/sys/fs/ext4/" + filepath.Base(loop.Name()) + "/errors_count"); err == nil && string(count) != "0\n" {
		return errors.New("its file system has had an error, and can only be read")
	}
	return nil
}

// Mount checks and mounts the file system, unless it is mounted and has no Err. It stays so when this process ends.
func (fs FS) Mount(ctx context.Context) error {
	if _, mounted := fs.device(); mounted {
		if fs.Err() == nil {
			return nil
		}
		if err := fs.unmount(unix.MNT_DETACH); err != nil {
			return err
		}
	}
	f, err := os.OpenFile(fs.File, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := lock(f); err != nil {
		return err
	}
	if err := errors.Join(repair(ctx, f), os.MkdirAll(fs.Dir, 0o700)); err != nil {
		return err
	}
	loop, err := attach(f)
	if err != nil {
		return fmt.Errorf("no loop device: %w", err)
	}
	defer loop.Close()
	return fs.mount(loop)
}

// repair does what is done at a machine's start: nothing, if the file system is clean and args do not force it.
func repair(ctx context.Context, f *os.File, args ...string) error {
	err := run(ctx, f, "e2fsck", append(args, "-p", f.Name())...)
	if exit := new(exec.ExitError); errors.As(err, &exit) && exit.ExitCode() == repaired {
		return nil
	}
	return err
}

func (fs FS) unmount(flags int) error {
	return os.NewSyscallError("unmount "+fs.Dir, unix.Unmount(fs.Dir, flags))
}

func (fs FS) mount(loop *os.File) error {
	// To write zeros to the tables of inodes would give their disk space away.
	if err := unix.Mount(loop.Name(), fs.Dir, "ext4", unix.MS_NODEV, "noinit_itable,errors=remount-ro"); err != nil {
		return fmt.Errorf("mount %s: %w", fs.File, err)
	}
	return nil
}

// lock takes a lock that the loop device keeps with the open file. Two devices for one file would destroy its data.
func lock(f *os.File) error {
	for end := time.Now().Add(detachTime); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != unix.EWOULDBLOCK {
			return os.NewSyscallError("flock", err)
		}
	}
	return ErrAttached
}

// attach returns a loop device for f (loop(4)), which is free again when it is neither open nor mounted. It does not
// cache f: the file system on it has a cache.
func attach(f *os.File) (*os.File, error) {
	control, err := os.OpenFile("/dev/loop-control", os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer control.Close()
	config := unix.LoopConfig{Fd: uint32(f.Fd()), Size: blockSize, Info: unix.LoopInfo64{Flags: unix.LO_FLAGS_AUTOCLEAR | unix.LO_FLAGS_DIRECT_IO}}
	for range attachTries {
		n, err := unix.IoctlRetInt(int(control.Fd()), unix.LOOP_CTL_GET_FREE)
		if err != nil {
			return nil, err
		}
		loop, err := os.OpenFile("/dev/loop"+strconv.Itoa(n), os.O_RDWR, 0)
		if err != nil {
			return nil, err
		}
		if err = unix.IoctlLoopConfigure(int(loop.Fd()), &config); err == nil {
			return loop, nil
		}
		if loop.Close(); err != unix.EBUSY {
			return nil, err
		}
	}
	return nil, unix.EBUSY
}

// Grow makes the mounted file system size bytes large. One that is larger stays as it is. After an error or a crash it
// can be repeated. It may be in use, unless this process lacks CAP_SYS_RESOURCE, as in containers: ErrInUse then
// changes nothing, but Dir may have been empty for 0.1 s.
func (fs FS) Grow(ctx context.Context, size int64) error {
	loop, err := fs.openDevice()
	if err != nil {
		return err
	}
	defer loop.Close()
	blocks := uint64(size / blockSize)
	if rest := blocks % groupBlocks; rest < leastGroup && blocks > rest { // ext4 may leave it out, and would never have this size
		blocks -= rest
	}
	var count [4]byte
	if _, err := loop.ReadAt(count[:], blockCountAt); err != nil || uint64(binary.LittleEndian.Uint32(count[:])) >= blocks {
		return err
	}
	if errors.Is(fs.resize(uint64(binary.LittleEndian.Uint32(count[:]))), unix.EPERM) { // to its own size, which changes nothing
		return fs.growUnmounted(ctx, loop, size, blocks)
	}
	if err := fs.enlarge(loop, size); err != nil {
		return err
	}
	return fs.resize(blocks)
}

// resize has the kernel enlarge the mounted file system.
func (fs FS) resize(blocks uint64) error {
	root, err := os.Open(fs.Dir)
	if err != nil {
		return err
	}
	defer root.Close()
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, root.Fd(), resizeFS, uintptr(unsafe.Pointer(&blocks))); errno != 0 {
		return fmt.Errorf("enlarge the file system at %s: %w", fs.Dir, errno)
	}
	return nil
}

// enlarge makes File and its device size bytes long at least.
func (fs FS) enlarge(loop *os.File, size int64) error {
	if err := fs.extend(size); err != nil {
		return err
	}
	return os.NewSyscallError("enlarge "+loop.Name(), unix.IoctlSetInt(int(loop.Fd()), unix.LOOP_SET_CAPACITY, 0))
}

// growUnmounted is the second choice, because resize2fs has no journal.
func (fs FS) growUnmounted(ctx context.Context, loop *os.File, size int64, blocks uint64) (err error) {
	if err := whenIdle(detachTime, func() error { return fs.unmount(0) }); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, fs.mount(loop)) }()
	if err := whenIdle(claimTime, func() error { return claim(loop.Name()) }); err != nil {
		return err
	}
	if err := repair(ctx, loop, "-f"); err != nil {
		return err
	}
	if err := fs.enlarge(loop, size); err != nil {
		return err
	}
	return run(context.WithoutCancel(ctx), loop, "resize2fs", loop.Name(), strconv.FormatUint(blocks, 10))
}

// whenIdle repeats a call for a moment while it returns EBUSY: a child that was just started has the files of this process
// until its exec.
func whenIdle(limit time.Duration, call func() error) error {
	for end := time.Now().Add(limit); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		if err := call(); !errors.Is(err, unix.EBUSY) {
			return err
		}
	}
	return ErrInUse
}

// claim returns EBUSY if a device is mounted anywhere, also in a container; see O_EXCL in open(2).
func claim(device string) error {
	syscall.ForkLock.RLock() // a child would keep the claim until its exec
	defer syscall.ForkLock.RUnlock()
	f, err := os.OpenFile(device, os.O_RDONLY|os.O_EXCL, 0)
	if err != nil {
		return err
	}
	return f.Close()
}

// openDevice opens the loop device of the mounted file system for reading.
func (fs FS) openDevice() (*os.File, error) {
	dev, mounted := fs.device()
	if !mounted {
		return nil, fmt.Errorf("%s is not mounted", fs.File)
	}
	link, err := os.Readlink(fmt.Sprintf("/sys/dev/block/%d:%d", unix.Major(dev), unix.Minor(dev)))
	if err != nil {
		return nil, err
	}
	return os.Open("/dev/" + filepath.Base(link))
}

// extend makes File size bytes long at least, or leaves it as it is.
func (fs FS) extend(size int64) error {
	had, err := fs.Size()
	if err != nil || had >= size {
		return err
	}
	f, err := os.OpenFile(fs.File, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := allocate(f, size); err != nil {
		return errors.Join(err, f.Truncate(had))
	}
	return nil
}

// Remove unmounts the file system, deletes it, and returns the size that it had in bytes. It is no error if there is
// none. The disk space is free when no process uses its files any more.
func (fs FS) Remove() (int64, error) {
	if _, mounted := fs.device(); mounted {
		if err := fs.unmount(unix.MNT_DETACH); err != nil {
			return 0, err
		}
	}
	size, _ := fs.Size() // 0 if it is missing
	return size, errors.Join(os.RemoveAll(fs.File), fs.DropUnfinished(), os.RemoveAll(fs.Dir))
}

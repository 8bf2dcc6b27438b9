package volumes

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"iter"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"appliance/nfs/server"
	"appliance/node/doctor"
	"appliance/node/volumes/loopfs"
	"appliance/raft/command"
	"appliance/raft/durable"
	"appliance/raft/model"
	"appliance/raft/state"
)

// formatTime limits the making or checking of a file system.
const formatTime = 10 * time.Minute

func volumesThat(snap *state.Snapshot, fits func(*model.Volume) bool) iter.Seq[*model.Volume] {
	return func(yield func(*model.Volume) bool) {
		for vol := range state.Volumes.All(snap) {
			if fits(vol) && !yield(vol) {
				return
			}
		}
	}
}

// served returns the volumes that masters serve: all but the local ones.
func served(snap *state.Snapshot) iter.Seq[*model.Volume] {
	return volumesThat(snap, func(vol *model.Volume) bool { return !vol.Local })
}

// sized reports whether a volume is local and has a file system of its own. That never changes.
func sized(vol *model.Volume) bool { return vol.Local && vol.MaxBytes > 0 }

// local is the directory of a local volume, or where its file system is mounted. The first task that mounts it creates it.
func (v *Service) local(identity string) string { return filepath.Join(v.Node.Dir("local"), identity) }

func (v *Service) fileSystem(identity string) loopfs.FS {
	return loopfs.FS{File: v.local(identity) + ".ext4", Dir: v.local(identity)}
}

// localRoot is the directory that apps get. In a file system it is not the top one: databases refuse a directory with
// lost+found, and nobody finds this one while nothing is mounted.
func (v *Service) localRoot(vol *model.Volume) string {
	if sized(vol) {
		return filepath.Join(v.local(vol.Identity()), "data")
	}
	return v.local(vol.Identity())
}

func (v *Service) makeLocal(ctx context.Context, vol *model.Volume) (string, error) {
	if vol.Primary != v.Node.ID {
		return "", model.Errorf(model.CodeConflict, "volume %s is on the disk of another node", vol.Name)
	}
	id, dir := vol.Identity(), v.localRoot(vol)
	if err := cmp.Or(requireDisk(v.Node, "local"), v.checkLocalData(vol)); err != nil {
		return "", err
	}
	if err := os.MkdirAll(v.Node.Dir("local"), 0o700); err != nil {
		return "", err
	}
	if sized(vol) {
		if err := v.mountSized(ctx, vol); err != nil {
			return "", v.sizeError(vol, err)
		}
	}
	if _, err := os.Stat(dir); os.IsNotExist(err) && v.had(id) { // e2fsck may have moved it
		return "", v.dataIsGone(vol, dir+" is missing", "look for it in lost+found beside it")
	}
	if err := v.makeRoot(vol, dir); err != nil {
		return "", err
	}
	v.remember(id)
	return dir, nil
}

// checkLocalData returns an error if a local volume has had data on this node, and that is missing.
func (v *Service) checkLocalData(vol *model.Volume) error {
	id, data := vol.Identity(), v.localRoot(vol)
	if sized(vol) {
		data = v.fileSystem(id).File
	}
	switch st, err := os.Stat(data); {
	case !v.had(id):
	case os.IsNotExist(err):
		return v.dataIsGone(vol, data+" is missing", "mount its disk or put it back")
	case err == nil && sized(vol) && st.Size() == 0:
		return v.dataIsGone(vol, data+" is empty", "put it back")
	}
	return nil
}

func (v *Service) dataIsGone(vol *model.Volume, why, fix string) error {
	return model.Errorf(model.CodeUnavailable, "the data of volume %s is gone", vol.Name).Because("%s on %s", why, v.Node.Name).
		Try("%s; to begin with an empty volume, there: rm %s", fix, v.mark(vol.Identity()))
}

// makeRoot creates the directory of a local volume if it is missing. It has no permissions until it has its owner, so the next
// call completes one that was interrupted.
func (v *Service) makeRoot(vol *model.Volume, dir string) error {
	if err := os.Mkdir(dir, 0); os.IsExist(err) {
		if st, err := os.Stat(dir); err != nil || st.Mode().Perm() != 0 || v.had(vol.Identity()) {
			return err
		}
	} else if err != nil {
		return err
	}
	if uid, gid := firstOwner(v.Store.Snapshot(), vol.Name); uid != 0 {
		if err := os.Chown(dir, int(uid), int(gid)); err != nil {
			return err
		}
	}
	// Like the root of a shared volume: the app has any user.
	return errors.Join(os.Chmod(dir, 0o777), durable.SyncDir(dir), durable.SyncDir(filepath.Dir(dir)))
}

// askedSize returns the largest size in bytes that a task of this node names for a volume, 0 if none does.
func (v *Service) askedSize(volume string) (size int64) {
	snap := v.Store.Snapshot()
	for t := range state.Tasks.By(snap, "node", v.Node.ID) {
		for _, c := range command.Claims(snap, t) {
			if c.Volume == volume && t.Live() {
				size = max(size, int64(c.Size)<<20)
			}
		}
	}
	return size
}

// checkRoom returns an error unless a volume can grow from has to want bytes. It leaves twice the reserve: at that, the
// other volumes on the disk are full.
func (v *Service) checkRoom(volume string, has, want int64) error {
	disk, err := doctor.ReadDisk(v.Node.Dir("local"))
	most := has + int64(disk.Free-min(disk.Free, 2*reserve(disk.Size)))
	if err != nil || want <= most {
		return err
	}
	fix := "write a smaller size in the app file, or free space there"
	if has == 0 {
		fix += "; for another node, scale the app to 0, run appliance volumes rm " + volume + ", and give the app a constraint"
	}
	return model.Errorf(model.CodeExhausted, "volume %s cannot have %d MiB", volume, want>>20).Because("the disk of %s has room for %d MiB", v.Node.Name, most>>20).Try("%s", fix)
}

// mountSized mounts the file system of a volume, which it creates or enlarges if necessary. Only tasks that live count for
// the size, so that a release that asks for too much can be rolled back.
func (v *Service) mountSized(ctx context.Context, vol *model.Volume) error {
	v.sizing.Lock()
	defer v.sizing.Unlock()
	own, want := v.fileSystem(vol.Identity()), v.askedSize(vol.Name)
	has, err := own.Size()
	if errors.Is(err, fs.ErrNotExist) {
		want, err = cmp.Or(want, int64(vol.MaxBytes)), own.DropUnfinished()
	}
	if err == nil {
		err = v.checkRoom(vol.Name, has, want)
	}
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, formatTime)
	defer cancel()
	if has == 0 {
		if err := own.Create(ctx, want); err != nil {
			return err
		}
	}
	if err := own.Mount(ctx); err != nil {
		return err
	}
	return own.Grow(ctx, want)
}

// sizeError explains why the file system of a volume cannot be used.
func (v *Service) sizeError(vol *model.Volume, err error) error {
	out := model.Errorf(model.CodeUnavailable, "volume %s cannot be mounted on %s", vol.Name, v.Node.Name).Because("%v", err)
	switch known := new(model.Error); {
	case errors.As(err, &known):
		return err
	case errors.Is(err, exec.ErrNotFound):
		return out.Try("install the package e2fsprogs there: a local volume with a size needs it")
	case errors.Is(err, loopfs.ErrInUse):
		return model.Errorf(model.CodeUnavailable, "volume %s cannot grow on %s", vol.Name, v.Node.Name).Because("%v", err).
			Try("scale its apps to 0 instances, deploy again, and scale them up")
	case errors.Is(err, loopfs.ErrAttached):
		return out.Try("end the process that still uses it; this shows its device: losetup -j %s", v.fileSystem(vol.Identity()).File)
	case errors.As(err, new(*exec.ExitError)):
		own := v.fileSystem(vol.Identity())
		return out.Try("scale its apps to 0; then, there, unmount %s if it is mounted, and run: e2fsck -f %s", own.Dir, own.File)
	}
	return out.Try("see what the kernel says there: dmesg. A local volume with a size needs ext4 and loop devices")
}

// openLocal opens the files of a local volume, which no task may have mounted since the machine has started. The error is
// fs.ErrNotExist if no task ever has.
func (v *Service) openLocal(ctx context.Context, vol *model.Volume) (*os.Root, error) {
	if sized(vol) {
		v.sizing.Lock()
		defer v.sizing.Unlock()
		own := v.fileSystem(vol.Identity())
		if _, mounted := own.Free(); mounted { // also one with an error, whose files somebody wants to save
			return os.OpenRoot(v.localRoot(vol))
		}
		if _, err := own.Size(); err != nil {
			return nil, err
		}
		if err := own.Mount(ctx); err != nil {
			return nil, v.sizeError(vol, err)
		}
	}
	return os.OpenRoot(v.localRoot(vol))
}

func (v *Service) sizedStatus(vol *model.Volume) model.VolumeStatus {
	own := v.fileSystem(vol.Identity())
	size, _ := own.Size() // 0 before the first task has started
	status := model.VolumeStatus{SizeBytes: uint64(size)}
	if free, mounted := own.Free(); mounted {
		status.UsedBytes = new(uint64(max(0, size-free)))
		status.Files, status.MaxFiles = own.Files()
	}
	if err := own.Err(); err != nil {
		status.Failed = err.Error() + "; restart its app"
	}
	return status
}

// removeLocal deletes a local volume and returns the freed disk space in bytes.
func (v *Service) removeLocal(identity string) (freed uint64, err error) {
	own := v.fileSystem(identity)
	if _, mounted := own.Free(); !mounted { // a plain directory, if anything
		freed, _ = server.DiskUse(own.Dir) // too little if the app has made paths that are too long
		if err := os.RemoveAll(own.Dir); err != nil {
			return 0, err
		}
	}
	v.sizing.Lock()
	defer v.sizing.Unlock()
	size, err := own.Remove()
	return freed + uint64(size), err
}

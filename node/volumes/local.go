package volumes

import (
	"errors"
	"iter"
	"os"
	"path/filepath"

	"appliance/nfs/server"
	"appliance/raft/durable"
	"appliance/raft/model"
	"appliance/raft/state"
)

// served returns the volumes that masters serve: all but the local ones.
func served(snap *state.Snapshot) iter.Seq[*model.Volume] {
	return func(yield func(*model.Volume) bool) {
		for vol := range state.Volumes.All(snap) {
			if !vol.Local && !yield(vol) {
				return
			}
		}
	}
}

// local is the directory of a local volume. The first task that mounts it creates it.
func (v *Service) local(identity string) string { return filepath.Join(v.Node.Dir("local"), identity) }

func (v *Service) makeLocal(vol *model.Volume) (string, error) {
	if vol.Primary != v.Node.ID {
		return "", model.Errorf(model.CodeConflict, "volume %s is on the disk of another node", vol.Name)
	}
	dir := v.local(vol.Identity())
	if _, err := os.Stat(dir); os.IsNotExist(err) && v.had(vol.Identity()) {
		return "", model.Errorf(model.CodeUnavailable, "the data of volume %s is gone", vol.Name).Because("%s is missing on %s", dir, v.Node.Name).
			Try("mount its disk or put it back; to begin with an empty volume: mkdir -p -m 777 %s", dir)
	}
	if err := os.MkdirAll(filepath.Dir(dir), 0o700); err != nil {
		return "", err
	}
	err := os.Mkdir(dir, 0o777)
	if err == nil { // like the root of a shared volume: the app has any user
		if uid, gid := firstOwner(v.Store.Snapshot(), vol.Name); uid != 0 {
			err = os.Chown(dir, int(uid), int(gid))
		}
		err = errors.Join(err, os.Chmod(dir, 0o777), durable.SyncDir(filepath.Dir(dir)))
	}
	if err != nil && !os.IsExist(err) {
		return "", err
	}
	v.remember(vol.Identity())
	return dir, nil
}

// removeLocal deletes a local volume and returns the freed disk space in bytes.
func (v *Service) removeLocal(identity string) (freed uint64, err error) {
	dir := v.local(identity)
	freed, _ = server.DiskUse(dir) // too little if the app has made paths that are too long
	return freed, os.RemoveAll(dir)
}

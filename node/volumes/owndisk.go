package volumes

import (
	"os"

	"golang.org/x/sys/unix"

	"appliance/raft/durable"
	"appliance/raft/model"
)

// checkDisk returns an error if a directory of the node, "volumes" or "local", has been on a disk of its own, and is not now.
// What is stored there meanwhile would be covered by older data when that disk returns.
func (v *Service) checkDisk(name string) error {
	dir, mark := v.Node.Dir(name), v.Node.Dir(name+".disk")
	var own, data unix.Stat_t
	separate := unix.Stat(dir, &own) == nil && unix.Stat(v.Node.Data, &data) == nil && own.Dev != data.Dev
	switch _, err := os.Stat(mark); {
	case err == nil && !separate:
		return model.Errorf(model.CodeUnavailable, "the disk for %s is not mounted on %s", dir, v.Node.Name).
			Try("mount it, or a new one; to go on without a disk of its own, there: rm %s", mark)
	case os.IsNotExist(err) && separate:
		if err := durable.Write(mark, nil); err != nil {
			v.Log.Warn("cannot record that volumes have a disk of their own", "dir", dir, "err", err)
		}
	}
	return nil
}

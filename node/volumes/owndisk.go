package volumes

import (
	"cmp"
	"os"

	"golang.org/x/sys/unix"

	"appliance/node/config"
	"appliance/raft/durable"
	"appliance/raft/model"
)

// requireDisk returns an error if a directory of the node, "volumes" or "local", has been on a disk of its own, and is not
// now. What is stored there meanwhile would be covered by older data when that disk returns. If it finds such a disk, it
// records that in the data directory.
func requireDisk(node config.Config, name string) error {
	dir, mark := node.Dir(name), node.Dir(name+".disk")
	var own, data unix.Stat_t
	err := cmp.Or(unix.Stat(dir, &own), unix.Stat(node.Data, &data))
	if err != nil && err != unix.ENOENT {
		return model.Errorf(model.CodeUnavailable, "%s cannot be used on %s", dir, node.Name).Because("%v", err).Try("repair its disk, or unmount it")
	}
	separate := err == nil && own.Dev != data.Dev
	switch _, err := os.Stat(mark); {
	case err == nil && !separate:
		return model.Errorf(model.CodeUnavailable, "the disk for %s is not mounted on %s", dir, node.Name).Because("that directory has had one of its own").
			Try("mount it, or a new one; to go on without, there: rm %s", mark)
	case os.IsNotExist(err) && separate:
		_ = durable.Write(mark, nil) // or the next call does
	}
	return nil
}

// RequireDisks returns an error if a disk that the node has had for its volumes is not mounted.
func RequireDisks(node config.Config) error {
	return cmp.Or(requireDisk(node, "local"), requireDisk(node, "volumes"))
}

// adoptDisk implements server.Options.CheckDisk. A disk that comes late may be from before a recovery of the cluster.
func (v *Service) adoptDisk() error {
	err := requireDisk(v.Node, "volumes")
	if err == nil && v.diskPending.Load() {
		err = v.server.Recovered(v.Generation)
	}
	v.diskPending.Store(err != nil)
	return err
}

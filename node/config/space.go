package config

import (
	"os"
	"path/filepath"
	"time"

	"appliance/node/doctor"
	"appliance/raft/model"

	"golang.org/x/sys/unix"
)

// checkSpace refuses a data directory on a full disk.
func checkSpace(dir string) error {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return err
	}
	if free := st.Bavail * uint64(st.Bsize); free < minFree {
		return model.Errorf(model.CodeExhausted, "the disk of %s is full", dir).
			Because("only %d MiB are free, and a node needs %d", free>>20, minFree>>20).Try("free some space and start again")
	}
	return nil
}

// StartSpace is checkSpace for a node that can delete its reserve file.
func StartSpace(dir string) error {
	if checkSpace(dir) == nil {
		return nil
	}
	if err := doctor.DeleteReserve(dir); err != nil {
		return err
	}
	return checkSpace(dir)
}

// LockData makes this process the only node on a data directory. The lock ends
// with the process. It waits up to 0.2 s for another holder, which may be Set.
func LockData(dir string) (*os.File, error) {
	f, err := os.OpenFile(filepath.Join(dir, "lock"), os.O_CREATE|os.O_RDWR|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return nil, err
	}
	for range 10 {
		if unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB) == nil {
			return f, nil
		}
		time.Sleep(20 * time.Millisecond)
	}
	f.Close()
	return nil, model.Errorf(model.CodeConflict, "another appliance runs on this machine").
		Because("it uses %s", dir).Try("see what it does: appliance status; to restart it: systemctl restart appliance")
}

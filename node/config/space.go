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

// openLock opens the file for the locks of a data directory. On the directory itself, any user who may list it could take them.
func openLock(dir string) (*os.File, error) {
	return os.OpenFile(filepath.Join(dir, "lock"), os.O_CREATE|os.O_RDWR, 0o600)
}

// LockOrder waits until no other caller reads or changes an order of appliance recover in a data directory. The lock ends when
// the file is closed. It is one of fcntl(2), and so independent of LockData.
func LockOrder(dir string) (*os.File, error) {
	f, err := openLock(dir)
	if err != nil {
		return nil, err
	}
	if err := unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLKW, &unix.Flock_t{Type: unix.F_WRLCK}); err != nil {
		f.Close()
		return nil, &os.PathError{Op: "lock", Path: f.Name(), Err: err}
	}
	return f, nil
}

// LockData makes this process the only node on a data directory. The lock ends
// with the process. It waits up to 0.2 s for another holder, which may be Set.
func LockData(dir string) (*os.File, error) {
	f, err := openLock(dir)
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

package restic

import (
	"errors"
	"syscall"
	"testing"

	"appliance/raft/needs/badsync"
)

func TestDirectoriesThatCannotBeSynced(t *testing.T) {
	testStorage(t, Dir(badsync.Mount(t, 0, syscall.EINVAL)), "")
	for want, dir := range map[syscall.Errno]string{syscall.EIO: badsync.Mount(t, 0, syscall.EIO), syscall.EINVAL: badsync.Mount(t, syscall.EINVAL, 0)} {
		if err := Dir(dir).Save(t.Context(), "file", []byte("text")); !errors.Is(err, want) {
			t.Errorf("%v, want %v", err, want)
		}
	}
}

package blob

import (
	"errors"
	"os"
	"strings"
	"testing"

	"appliance/registry/ref"
)

// Linux reports lost data to one fsync only. The hash has counted that data.
func TestUploadWhoseSyncFailedIsNotCommitted(t *testing.T) {
	s, d := newStore(t, Options{}), ref.FromBytes([]byte("data"))
	u, _ := s.Start()
	u.Append(strings.NewReader("data"))
	// The files of /proc can be truncated, but not synced.
	if err := errors.Join(os.Remove(u.dataPath()), os.Symlink("/proc/self/comm", u.dataPath())); err != nil {
		t.Fatal(err)
	}
	if _, err := u.Commit(d); err == nil || !strings.Contains(err.Error(), "sync ") {
		t.Fatal("the sync has not failed:", err)
	}
	if os.Remove(u.dataPath()) == nil {
		os.WriteFile(u.dataPath(), make([]byte, 4), 0o600)
	}
	if _, err := u.Commit(d); err == nil {
		t.Errorf("the second attempt has stored %q", read(t, s, d))
	}
}

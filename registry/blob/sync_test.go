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

// Nodes confirm a copy that they can touch, also if its Commit has failed or is still running.
func TestBlobCountsOnlyWhenItsNameIsSynced(t *testing.T) {
	s, d := newStore(t, Options{}), ref.FromBytes([]byte("data"))
	directory := s.sync[ref.SHA256]
	path := directory.path
	directory.path = "/proc" // cannot be synced
	if _, err := s.Put(d, strings.NewReader("data")); err == nil {
		t.Fatal("the sync has not failed")
	}
	if s.Touch(d) == nil {
		t.Error("the blob counts, although a power cut would remove it")
	}
	directory.path = path
	if err := s.Touch(d); err != nil {
		t.Error(err)
	}
}

// A process may have been killed between the rename and the sync.
func TestNewStoreSyncsItsDirectories(t *testing.T) {
	dir := t.TempDir()
	if err := errors.Join(os.Mkdir(dir+"/blobs", 0o700), os.Symlink("/proc", dir+"/blobs/sha256")); err != nil {
		t.Fatal(err)
	}
	if _, err := New(dir, Options{}); err == nil {
		t.Error("a directory that cannot be synced was not noticed")
	}
}

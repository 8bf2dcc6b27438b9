package blob

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"appliance/registry/ref"
)

// NFS reports lost data when the file is closed, and only once. The hash has counted that data.
func TestUploadWhoseFileCannotBeClosedIsNotCommitted(t *testing.T) {
	s, err := New(t.TempDir(), Options{Reserve: func(Space) int64 { return 0 }})
	if err != nil {
		t.Fatal(err)
	}
	u, err := s.Start()
	if err != nil {
		t.Fatal(err)
	}
	_, err = u.AppendFunc(strings.NewReader("data"), func(int64) {
		open, _ := filepath.Glob("/proc/self/fd/*")
		for _, link := range open {
			if to, _ := os.Readlink(link); to == u.dataPath() {
				fd, _ := strconv.Atoi(filepath.Base(link))
				syscall.Close(fd)
			}
		}
	})
	if err == nil {
		t.Error("the data counts as written")
	}
	h := ref.Digest(ref.SHA256).Hash()
	h.Write([]byte("data"))
	if _, err := u.Commit(ref.FromHash(h)); err == nil {
		t.Error("it is committed")
	}
}

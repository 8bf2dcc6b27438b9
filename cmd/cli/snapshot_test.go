package cli

import (
	"bytes"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"appliance/raft/archive"
	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
	"appliance/raft/needs/badsync"
)

func TestSnapshotReplacesAnotherOnlyWhenItIsOnDisk(t *testing.T) {
	c := commandtest.New()
	c.Must(&command.InitCluster{Cluster: model.Cluster{ID: "c1", Name: "house"}})
	var body bytes.Buffer
	if err := archive.Write(&body, c.Store.Snapshot(), archive.Header{}); err != nil {
		t.Fatal(err)
	}
	for _, sync := range []struct {
		files, dirs syscall.Errno
		works       bool
	}{{files: syscall.ENOSPC}, {dirs: syscall.EINVAL, works: true}} {
		path, want := filepath.Join(badsync.Mount(t, sync.files, sync.dirs), "file"), []byte("old")
		if err := os.WriteFile(path, want, 0o600); err != nil {
			t.Fatal(err)
		}
		if sync.works {
			want = body.Bytes()
		}
		_, err := receive(path, bytes.NewReader(body.Bytes()))
		if got, _ := os.ReadFile(path); (err == nil) != sync.works || !bytes.Equal(got, want) {
			t.Errorf("%+v: %v, and the file has %d bytes, want %d", sync, err, len(got), len(want))
		}
	}
}

package volumes

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"appliance/node/shell"
	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
	"appliance/raft/needs"
	"appliance/raft/state"
	"appliance/sched/runtime"
)

// pausable puts a relay before mm1 for new connections. After pause it passes nothing on, and closes nothing.
func pausable(t *testing.T, c *commandtest.Cluster) (pause func()) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	context.AfterFunc(t.Context(), func() { l.Close() })
	paused, pause := context.WithCancel(context.Background())
	gate := then(func() {
		if paused.Err() != nil {
			<-t.Context().Done()
		}
	})
	n := *state.Nodes.Get(c.Store.Snapshot(), "id-mm1")
	go func(addr string) {
		for {
			from, err := l.Accept()
			if err != nil {
				return
			}
			if to, err := net.Dial("tcp", addr); err == nil {
				context.AfterFunc(t.Context(), func() { from.Close(); to.Close() })
				go io.Copy(io.MultiWriter(gate, to), from)
				go io.Copy(io.MultiWriter(gate, from), to)
			}
		}
	}(n.Addr)
	n.Addr = l.Addr().String()
	c.Must(&command.RegisterNode{Node: n})
	return pause
}

// failing returns three masters, and a volume of mm1 that has the file "old". After pause mm1 answers no request of the others.
func failing(t *testing.T) (all map[string]master, pause, promote func()) {
	c := commandtest.New()
	all = masters(t, c, "mm1", "mm2", "mm3")
	pause = pausable(t, c)
	volume := replicated(t, c, "data")
	if err := all["mm1"].write(t, volume(), "old", []byte("x")); err != nil {
		t.Fatal(err)
	}
	return all, pause, func() {
		all["mm2"].lost.Store("id-mm1", true)
		eventually(t, "it moves", func() bool {
			return all["mm2"].replace(t.Context(), volume(), "test") == nil && volume().Primary == "id-mm2"
		})
	}
}

func TestCommandsWaitForTheNextPrimary(t *testing.T) {
	t.Parallel()
	all, pause, promote := failing(t)
	pause()
	var commands sync.WaitGroup
	for _, by := range []string{"mm2", "mm3"} {
		files := filesOf(t, all[by].Service, "data")
		for _, do := range []shell.Action{shell.ActionList, shell.ActionPack} {
			commands.Go(func() {
				if got, err := files(do, "/", nil); err != nil || !strings.Contains(got, "old") {
					t.Errorf("%s on %s: %q, %v", do, by, got, err)
				}
			})
		}
		archive := archiveOf(t, &tar.Header{Name: by, Size: 100 << 10})
		commands.Go(func() {
			_, err := files(shell.ActionUnpack, "/", archive)
			if got, _ := files(shell.ActionList, by, nil); err != nil || !strings.Contains(got, "102400") {
				t.Errorf("unpack on %s: %q, %v", by, got, err)
			}
		})
	}
	commands.Go(func() {
		if err := all["mm3"].Clone(t.Context(), "data", "copy", ""); err != nil {
			t.Error("clone:", err)
		}
	})
	time.Sleep(time.Second)
	promote()
	commands.Wait()
}

func TestCopyEndsWithItsPrimaryAndLeavesNoTemporaryFile(t *testing.T) {
	t.Parallel()
	all, pause, promote := failing(t)
	files, result := filesOf(t, all["mm3"].Service, "data"), make(chan error, 1)
	in, feed := io.Pipe()
	defer feed.Close()
	archive := archiveOf(t, &tar.Header{Name: "f", Size: 20 << 20}).Bytes()
	go feed.Write(archive[:2<<20])
	go func() { _, err := files(shell.ActionUnpack, "/", in); result <- err }()
	eventually(t, "the copy has begun", func() bool {
		got, _ := files(shell.ActionList, "/", nil)
		return strings.Contains(got, ".appliance-cp-")
	})
	pause()
	go feed.Write(archive[2<<20:]) // more than the connection takes
	time.Sleep(time.Second / 2)
	promote()
	began := time.Now()
	if text := fmt.Sprint(<-result); !strings.Contains(text, "from mm1 to mm2") || !strings.Contains(text, "a part of the copy") || strings.Contains(text, "temporary") {
		t.Error(text)
	}
	if took := time.Since(began); took > 5*time.Second {
		t.Error("it has ended after", took)
	}
	if got, err := files(shell.ActionList, "/", nil); err != nil || strings.Count(got, "\n") != 1 {
		t.Errorf("%s, %v", got, err)
	}
}

func TestOnlyTemporaryFilesAreTidied(t *testing.T) {
	v := volumesForFiles(t)
	files := filesOf(t, v, "shared")
	for _, name := range []string{"f", ".appliance-cp-notes"} {
		if _, err := files(shell.ActionUnpack, "/", archiveOf(t, &tar.Header{Name: name})); err != nil {
			t.Fatal(err)
		}
		if _, err := files(actionTidy, name, nil); err == nil || !strings.Contains(sizes(t, v, "shared"), name) {
			t.Errorf("%s was removed: %v", name, err)
		}
	}
}

func TestDamagedLocalVolumeIsNoLostPrimary(t *testing.T) {
	needs.Root(t)
	c := commandtest.New()
	c.Node("mm1", "192.0.2.1", model.RoleMaster)
	c.Must(&command.PutVolume{Volume: model.Volume{Name: "local", Primary: "id-mm1", Local: true, MaxBytes: 16 << 20}})
	v := storage(t, c, "id-mm1", t.TempDir())
	v.Node.Data = t.TempDir()
	file := v.fileSystem(state.Volumes.Get(c.Store.Snapshot(), "local").Identity()).File
	if err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o700), os.WriteFile(file, make([]byte, 16<<20), 0o600)); err != nil {
		t.Fatal(err)
	}
	_, err := filesOf(t, v, "local")(shell.ActionList, "/", nil)
	if e, _ := errors.AsType[*model.Error](err); e == nil || !strings.Contains(e.Fix, "e2fsck") {
		t.Errorf("%#v", err)
	}
}

// A copy that waits for its user goes on without a leader. One that waits for the other masters does not.
func TestCopyOfFilesEndsOnAPrimaryThatIsCutOff(t *testing.T) {
	t.Parallel()
	c := commandtest.New()
	all := masters(t, c, "mm1", "mm2")
	m, vol := all["mm1"], replicated(t, c, "data")()
	alone := &Service{Config: m.Config, server: m.server}
	alone.Sync = func(context.Context) error { return errors.New("no leader") }
	archive := archiveOf(t, &tar.Header{Name: "f", Size: 3 << 20}).Bytes()
	with := func(meanwhile func()) io.Reader {
		return io.MultiReader(bytes.NewReader(archive[:2<<20]), then(meanwhile), bytes.NewReader(archive[2<<20:]))
	}
	if _, err := filesOf(t, alone, "data")(shell.ActionUnpack, "/", with(func() { time.Sleep((fileSyncs + 2) * watchEvery) })); err != nil {
		t.Fatal("a slow copy:", err)
	}
	defer m.lost.Clear()
	var began time.Time
	err := alone.act(t.Context(), vol, shell.ActionUnpack, "/", runtime.ExecSpec{Stdin: with(func() {
		began = time.Now()
		m.lost.Store("id-mm1", true)
		all["mm2"].deaf.Lock()
		if _, err := all["mm2"].server.Position(t.Context(), vol.Identity(), vol.Primary); err != nil { // ends their connection
			t.Error(err)
		}
	})})
	all["mm2"].deaf.Unlock()
	if took := time.Since(began); model.CodeOf(err) != model.CodeUnavailable || !strings.Contains(err.Error(), "lost contact") || took > 10*time.Second {
		t.Errorf("after %s: %v", took, err)
	}
}

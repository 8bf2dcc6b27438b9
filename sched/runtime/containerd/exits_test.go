package containerd

import (
	"context"
	"os"
	"sync"
	"testing"
	"time"

	apievents "github.com/containerd/containerd/api/events"
	"github.com/containerd/containerd/v2/core/events"
	"github.com/containerd/containerd/v2/pkg/shutdown"

	"appliance/sched/runtime"
)

type noServer struct{}

func (noServer) Publish(context.Context, string, events.Event) error { return nil }
func (noServer) Close() error                                        { return nil }

func forget(t *testing.T, dir, id string) {
	t.Helper()
	if err := forgetExit(dir, id); err != nil {
		t.Fatal(err)
	}
}

func checkEmpty(t *testing.T, dir string) {
	t.Helper()
	if left, err := os.ReadDir(dir); len(left) > 0 || err != nil {
		t.Fatal("left:", left, err)
	}
}

// The shim publishes in the background, so a container may be removed before, during or after that.
func TestLateExitDoesNotOutlastItsContainer(t *testing.T) {
	dir := t.TempDir()
	for i := range 1000 {
		_, down := shutdown.WithShutdown(t.Context())
		r := &recorder{Publisher: noServer{}, Service: down, dir: dir}
		var shim sync.WaitGroup
		shim.Go(func() { _ = r.Publish(t.Context(), "", &apievents.TaskExit{ID: "a", ContainerID: "a"}) })
		time.Sleep(time.Duration(i%100) * time.Microsecond)
		r.Shutdown()
		forget(t, dir, "a")
		checkEmpty(t, dir) // the shim may end at once
		shim.Wait()
		checkEmpty(t, dir)
	}
}

func TestKilledWriterOfAnExit(t *testing.T) {
	for _, writer := range []string{byShim, byDriver} {
		dir := t.TempDir()
		write := func(code int) {
			t.Helper()
			if err := writeExit(dir, "a", writer, runtime.Exit{Known: true, Code: code}); err != nil {
				t.Fatal(err)
			}
			if got, _ := readExit(dir, "a"); got.Code != 1 {
				t.Fatal("not the first record:", got)
			}
		}
		if err := os.WriteFile(tempPath(dir, "a", writer), []byte("{"), 0o600); err != nil { // killed while it writes
			t.Fatal(err)
		}
		write(1)
		if err := os.Link(exitPath(dir, "a"), tempPath(dir, "a", writer)); err != nil { // killed just after
			t.Fatal(err)
		}
		write(2)
		forget(t, dir, "a")
		checkEmpty(t, dir)
	}
}

package mount

import (
	"os"
	"sync"
	"sync/atomic"
	"testing"
)

// The agent's status, its checks of containers and its mounts all ask whether a mount process runs, at any time.
func TestAskingForTheProcessChangesNothing(t *testing.T) {
	st := Status{StateDir: t.TempDir(), Target: "/volume"}
	must(t, os.WriteFile(st.lockFile(), nil, 0o600))
	var done atomic.Bool
	var other sync.WaitGroup
	defer other.Wait()
	defer done.Store(true)
	other.Go(func() {
		for !done.Load() {
			st.alive()
		}
	})
	for range 20_000 {
		if st.alive() {
			t.Fatal("a process that has ended counts as alive")
		}
	}
	for range 200 {
		end, err := st.claim()
		must(t, err)
		if !st.alive() {
			t.Error("a process that runs counts as dead")
		}
		end()
	}
	end, err := st.claim()
	must(t, err)
	defer end()
	if _, err := st.claim(); err == nil {
		t.Error("a mount has two processes")
	}
}

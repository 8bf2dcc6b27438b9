package mount

import (
	"context"
	"errors"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// A task closes a file and ends. The server crashes, and its host may not return.
func TestSavedChangesNeedNoHost(t *testing.T) {
	t.Parallel()
	v := newVolume(t)
	s := v.spec(1)
	s.Kernel = false // it has no delegations
	must(t, Mount(t.Context(), s))
	dir := v.mount(1)
	v.alone(1)
	must(t, errors.Join(os.WriteFile(dir+"/f", []byte("result"), 0o644), s.Save(t.Context())))
	v.kill()
	must(t, s.Save(t.Context())) // nothing is left

	must(t, os.Mkdir(dir+"/late", 0o755))
	ctx, cancel := context.WithTimeout(t.Context(), saveTry+100*time.Millisecond)
	defer cancel()
	if err := s.Save(ctx); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("without a server: %v", err)
	}

	st, _ := read(s.stateFile())
	must(t, unix.Kill(st.PID, unix.SIGKILL))
	st.awaitExit(t.Context())
	v.start()
	wantContent(t, v.mount(1)+"/f", "result")
}

// The end of a task must not wait for a server to which the host has nothing to send.
func TestSaveWithoutChangesNeedsNoServer(t *testing.T) {
	t.Parallel()
	v := newVolume(t)
	s := v.spec(1)
	s.Kernel = false
	must(t, Mount(t.Context(), s))
	for _, dir := range []string{v.mount(2), v.mount(1), v.mount(2)} {
		must(t, os.WriteFile(dir+"/f", []byte("shared"), 0o644))
	}
	v.kill()
	defer v.start()
	time.Sleep(100 * time.Millisecond) // no attributes are cached any more
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	must(t, s.Save(ctx))
}

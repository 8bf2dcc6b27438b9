package mount

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"appliance/raft/sleep"

	"golang.org/x/sys/unix"
)

// A task closes a file and ends. The server crashes, and its host may not return.
func TestSavedChangesNeedNoHost(t *testing.T) {
	if ranInChild(t) {
		return
	}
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

// Another program goes on writing, and each reply takes longer than one try.
func TestSaveDoesNotWaitForLaterChanges(t *testing.T) {
	for _, shared := range []bool{false, true} {
		t.Run(fmt.Sprint("shared=", shared), func(t *testing.T) {
			if ranInChild(t) {
				return
			}
			v := newVolume(t)
			s := v.spec(1)
			var late atomic.Bool
			s.Kernel, s.Endpoint = false, lateReplies(t, s.Endpoint, &late)
			must(t, Mount(t.Context(), s))
			dir := v.mount(1)
			if v.alone(1); shared {
				must(t, os.WriteFile(v.mount(2)+"/other", nil, 0o644))
			}
			ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
			var writers sync.WaitGroup
			defer writers.Wait()
			defer cancel()
			for i := range 4 {
				f, err := os.Create(fmt.Sprint(dir, "/", i))
				must(t, err)
				_, err = f.WriteString("first")
				must(t, err)
				writers.Go(func() {
					for err == nil && sleep.For(ctx, 10*time.Millisecond) == nil {
						_, err = f.WriteString("later")
					}
					if err := errors.Join(err, f.Close()); err != nil {
						t.Error(err)
					}
				})
			}
			late.Store(true)
			defer late.Store(false)
			must(t, s.Save(ctx))
			other := make(chan error, 1) // two tasks end at once
			go func() { other <- s.Save(ctx) }()
			must(t, errors.Join(s.Save(ctx), <-other))
		})
	}
}

// lateReplies returns the socket of a relay to an endpoint. While late is set, it keeps replies back for longer than saveTry.
func lateReplies(t *testing.T, endpoint string, late *atomic.Bool) string {
	return relayTo(t, endpoint, func([]byte) bool {
		if late.Load() {
			time.Sleep(saveTry + 50*time.Millisecond)
		}
		return true
	})
}

// relayTo returns the socket of a relay to an endpoint. It ends a connection instead of passing on replies for which pass is false.
func relayTo(t *testing.T, endpoint string, pass func(replies []byte) bool) string {
	ln, err := net.Listen("unix", endpoint+".relay")
	must(t, err)
	var relays sync.WaitGroup
	t.Cleanup(func() { ln.Close(); relays.Wait() })
	relays.Go(func() {
		for near, err := ln.Accept(); err == nil; near, err = ln.Accept() {
			far, err := net.Dial("unix", endpoint)
			if err != nil {
				near.Close()
				continue
			}
			relays.Go(func() { defer far.Close(); io.Copy(far, near) })
			relays.Go(func() {
				defer near.Close()
				buf := make([]byte, 1<<20)
				for n, err := far.Read(buf); err == nil && pass(buf[:n]); n, err = far.Read(buf) {
					near.Write(buf[:n])
				}
			})
		}
	})
	return ln.Addr().String()
}

// The end of a task must not wait for a server to which the host has nothing to send.
func TestSaveWithoutChangesNeedsNoServer(t *testing.T) {
	if ranInChild(t) {
		return
	}
	v := newVolume(t)
	s := v.spec(1)
	s.Kernel = false
	must(t, Mount(t.Context(), s))
	for _, dir := range []string{v.mount(2), v.mount(1), v.mount(2)} {
		must(t, os.WriteFile(dir+"/f", []byte("shared"), 0o644))
	}
	must(t, s.Save(t.Context())) // close(2) does not wait for the commit
	v.kill()
	defer v.start()
	time.Sleep(100 * time.Millisecond) // no attributes are cached any more
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	must(t, s.Save(ctx))
}

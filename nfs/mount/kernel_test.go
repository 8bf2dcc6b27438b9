package mount

import (
	"context"
	"os"
	"os/exec"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func TestKernelOptions(t *testing.T) {
	const want = "vers=4.2,proto=tcp,sec=sys,addr=127.0.0.1,clientaddr=127.0.0.1,port=7,hard,timeo=50,retrans=2,lookupcache=positive,actimeo=3,rsize=1048576,wsize=1048576"
	if got := kernelOptions("127.0.0.1", "7"); got != want {
		t.Fatalf("got %s", got)
	}
}

// The process of a mount with the kernel's client is killed, and another one continues for it. With
// FUSE the mount ends with its process, and its users get errors.
func TestKilledProcess(t *testing.T) {
	if ranInChild(t) {
		return
	}
	v := newVolume(t)
	s := v.spec(1)
	writer := exec.Command("sh", "-c", `exec >$0/f; echo one; read go; echo two; sync $0/f`, v.mount(1))
	stdin, err := writer.StdinPipe()
	must(t, err)
	must(t, writer.Start())
	for b := []byte(nil); len(b) == 0; b, _ = os.ReadFile(s.Target + "/f") {
		time.Sleep(stopPoll)
	}
	st, _ := read(s.stateFile())
	must(t, unix.Kill(st.PID, unix.SIGKILL))
	for st.alive() {
		time.Sleep(stopPoll)
	}
	must(t, stdin.Close())
	time.Sleep(100 * time.Millisecond) // it waits now
	must(t, Revive(context.Background(), s.StateDir))
	wrote := make(chan error, 1)
	go func() { wrote <- writer.Wait() }()
	select {
	case err := <-wrote:
		if (err == nil) != kernelClient {
			t.Errorf("got %v", err)
		}
	case <-time.After(time.Minute):
		t.Fatal("a process waits for ever")
	}
}

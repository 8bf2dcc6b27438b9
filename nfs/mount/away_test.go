package mount

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// TestKillWhileServerAway tests that processes that wait for a hard mount can be killed.
func TestKillWhileServerAway(t *testing.T) {
	if ranInChild(t) {
		return
	}
	v := newVolume(t)
	d := v.mount(1)
	must(t, os.WriteFile(d+"/f", []byte("x"), 0o644))
	v.kill()
	cmd := exec.Command("cat", d+"/f")
	must(t, cmd.Start())
	exited := make(chan error, 1)
	go func() { exited <- cmd.Wait() }()
	select {
	case err := <-exited:
		t.Fatalf("a hard mount responded without its server: %v", err)
	case <-time.After(200 * time.Millisecond):
	}
	cmd.Process.Kill()
	select {
	case <-exited:
	case <-time.After(5 * time.Second):
		t.Fatal("SIGKILL has no effect")
	}
	v.start()
	wantContent(t, d+"/f", "x")
}

// A container whose volume is already mounted must start while the volume's server is down; only
// its reads and writes wait.
func TestMountPointWorksWithoutServer(t *testing.T) {
	if ranInChild(t) {
		return
	}
	v := newVolume(t)
	d := v.mount(1)
	must(t, os.WriteFile(d+"/f", []byte("x"), 0o644))
	before, err := os.Stat(d)
	must(t, err)
	v.kill()
	withoutServer(t, "Mount", func() error { return Mount(context.Background(), v.spec(1)) })
	withoutServer(t, "a look at the mount point", func() error {
		now, err := os.Stat(d)
		if err == nil && now.Mode() != before.Mode() {
			err = fmt.Errorf("mode %s, before %s", now.Mode(), before.Mode())
		}
		return err
	})
	at := filepath.Join(v.dir, "container")
	must(t, os.Mkdir(at, 0o755))
	withoutServer(t, "a bind mount", func() error { return unix.Mount(d, at, "", unix.MS_BIND, "") })
	t.Cleanup(func() { unix.Unmount(at, unix.MNT_DETACH) })
	v.start()
	wantContent(t, at+"/f", "x")
}

// writer has its file open, and writes pieces of a size to it from when its input ends.
const writer = `exec 3>"$1"; echo; read -r _; exec dd if=/dev/zero bs="$2" >&3`

// However many programs wait for a server with their data, each can be killed, and others can start on the mount.
func TestManyWritersCanBeKilledWhileServerAway(t *testing.T) { // not parallel, since it starts processes: see volume.later
	for _, hosts := range []int{1, 2} {
		for _, fault := range []string{"kill", "freeze"} {
			for _, size := range []int{64 << 10, 1 << 20} {
				t.Run(fmt.Sprintf("%d hosts, %s, %d bytes", hosts, fault, size), func(t *testing.T) {
					v := newVolume(t)
					dir := v.mount(1)
					if v.alone(1); hosts > 1 {
						must(t, os.WriteFile(v.mount(2)+"/other", nil, 0o644))
					}
					writers, begin := startWriters(t, dir, 3*maxLarge, size)
					v.ask(fault)
					defer v.start()
					begin()
					time.Sleep(time.Second) // fewer would wait on a slow machine, which fails nothing
					withoutServer(t, "a look at the mount point", func() error { _, err := os.Stat(dir); return err })
					for i, w := range writers { // one by one: none may wait for another
						withoutServer(t, fmt.Sprint("killed writer ", i), func() error { defer w.Wait(); return w.Process.Kill() })
					}
				})
			}
		}
	}
}

func startWriters(t *testing.T, dir string, n, size int) (writers []*exec.Cmd, begin func() error) {
	input, end, err := os.Pipe()
	must(t, err)
	t.Cleanup(func() { input.Close(); end.Close() })
	for i := range n {
		w := exec.CommandContext(t.Context(), "sh", "-c", writer, "sh", fmt.Sprint(dir, "/", i), strconv.Itoa(size))
		w.Stdin = input
		out, err := w.StdoutPipe()
		must(t, err)
		must(t, w.Start())
		_, err = bufio.NewReader(out).ReadString('\n')
		must(t, err)
		writers = append(writers, w)
	}
	return writers, end.Close
}

// withoutServer fails the test if something waits for a server that is away.
func withoutServer(t *testing.T, what string, do func() error) {
	t.Helper()
	done := make(chan error, 1)
	go func() { done <- do() }()
	select {
	case err := <-done:
		must(t, err)
	case <-time.After(10 * rootTimeout):
		t.Fatalf("%s waits for the server", what)
	}
}

// A program that a signal ends closes its files. SIGKILL has no effect any more while it does that.
func TestSignalsEndAWriterWhileServerAway(t *testing.T) { // not parallel, since it starts processes: see volume.later
	for _, sig := range []unix.Signal{unix.SIGTERM, unix.SIGINT, unix.SIGKILL} {
		t.Run(unix.SignalName(sig), func(t *testing.T) {
			v := newVolume(t)
			dir := v.mount(1)
			v.alone(1)
			w := exec.CommandContext(t.Context(), "env", "--default-signal", "sh", "-c", `exec >"$1"; while read -r line; do echo $line; done`, "sh", dir+"/f")
			in, err := w.StdinPipe()
			must(t, err)
			must(t, w.Start())
			write := func(line string, size int64) {
				fmt.Fprintln(in, line)
				withoutServer(t, "a write", func() error { return awaitSize(t.Context(), dir+"/f", size) })
			}
			write("a", 2)
			v.kill()
			start := sync.OnceFunc(v.start)
			defer start()
			write("b", 4)
			withoutServer(t, "a writer that was ended", func() error { defer w.Wait(); return w.Process.Signal(sig) })
			start()
			wantContent(t, v.mount(2)+"/f", "a\nb\n")
		})
	}
}

func awaitSize(ctx context.Context, path string, size int64) error {
	for ; ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
		if st, err := os.Stat(path); err == nil && st.Size() == size {
			break
		}
	}
	return ctx.Err()
}

// The reader of a log keeps its page locked while it waits for the server.
func TestAppenderCanBeKilledWhileItsReaderWaits(t *testing.T) { // not parallel, since it starts processes: see volume.later
	v := newVolume(t)
	dir := v.mount(1)
	v.alone(1)
	must(t, os.WriteFile(dir+"/f", []byte("x"), 0o644))
	_, err := os.ReadDir(v.mount(readingHost))
	must(t, err)
	log, err := os.OpenFile(dir+"/f", os.O_WRONLY|os.O_APPEND, 0)
	must(t, err)
	defer log.Close()
	reader, err := os.Open(dir + "/f")
	must(t, err)
	defer reader.Close()
	w := exec.Command("sh", "-c", "echo first; read -r _; echo second")
	w.Stdout = log
	begin, err := w.StdinPipe()
	must(t, errors.Join(err, w.Start()))
	must(t, awaitSize(t.Context(), dir+"/f", int64(len("xfirst\n"))))
	v.kill()
	defer v.start()
	must(t, begin.Close())
	ended := make(chan struct{})
	go func() { w.Wait(); close(ended) }()
	endsOrIsIn := func(kernelFunction string) bool {
		for end := time.Now().Add(10 * rootTimeout); time.Now().Before(end); {
			if stack, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stack", w.Process.Pid)); strings.Contains(string(stack), kernelFunction) {
				return true
			}
			select {
			case <-ended:
				return true
			case <-time.After(10 * time.Millisecond):
			}
		}
		return false
	}
	if !endsOrIsIn("request_wait_answer") {
		t.Fatal("the writer sends no request")
	}
	go unix.Fadvise(int(reader.Fd()), 0, 0, unix.FADV_WILLNEED)
	time.Sleep(300 * time.Millisecond) // on a slow machine it may not wait yet, which fails nothing
	must(t, w.Process.Kill())
	// After the reply, some kernels drop the pages of a failed direct write, and so wait for the reader by themselves.
	if !endsOrIsIn("invalidate_inode_pages2") {
		t.Error("the killed writer waits for the server")
	}
}

// A mount without a state file would stay for ever, below the next one. Only FUSE is tested: the process of the kernel's
// client leaves its namespace to the next Mount.
func TestMountIsNotMadeWithoutItsStateFile(t *testing.T) {
	if ranInChild(t) {
		return
	}
	s := newVolume(t).spec(1)
	s.Kernel = false
	must(t, errors.Join(os.MkdirAll(s.StateDir, 0o755), unix.Mkfifo(s.stateFile()+".tmp", 0o600))) // the process waits here
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()
	if err := Mount(ctx, s); err == nil {
		t.Error("its process was not killed")
	}
	if mounted(s.Target) {
		t.Error("a dead mount is left")
		must(t, ForceUnmount(t.Context(), s.StateDir, s.Target))
	}
}

// A process that an earlier agent has started mounts while the next agent waits for its end, and is killed.
func TestProcessThatMountsLateLeavesNoDeadMount(t *testing.T) {
	if ranInChild(t) {
		return
	}
	s := newVolume(t).spec(1)
	s.Kernel = false
	must(t, errors.Join(os.MkdirAll(s.StateDir, 0o755), os.MkdirAll(s.Target, 0o755)))
	unmount := func() error { return Unmount(t.Context(), s.StateDir, s.Target) }
	for name, next := range map[string]func() error{
		"Unmount": unmount,
		"Mount":   func() error { return errors.Join(Mount(t.Context(), s), unmount()) },
	} {
		exit, err := s.claim()
		must(t, errors.Join(err, write(Status{Spec: s, Kind: KindFUSE, PID: math.MaxInt32}))) // no process has this id
		ended := make(chan error)
		go func() { ended <- next() }()
		time.Sleep(200 * time.Millisecond) // it waits now
		dev, err := os.OpenFile("/dev/fuse", os.O_RDWR, 0)
		must(t, err)
		must(t, unix.Mount(s.Volume, s.Target, fuseType, 0, fmt.Sprintf("fd=%d,rootmode=40000,user_id=0,group_id=0", dev.Fd())))
		dev.Close()
		exit()
		if err := <-ended; err != nil || mounted(s.Target) {
			t.Errorf("%s: %v; a dead mount is left: %t", name, err, mounted(s.Target))
			must(t, ForceUnmount(t.Context(), s.StateDir, s.Target))
		}
	}
}

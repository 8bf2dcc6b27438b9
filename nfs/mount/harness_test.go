package mount

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"appliance/raft/needs"
	"appliance/raft/rawio"

	"appliance/nfs/copies"
	"appliance/nfs/server"
)

const serverEnv = "APPLIANCE_TEST_VOLUME_SERVER"

// kernelClient has the tests use the kernel's NFS client instead of FUSE, as `make vm-test` does.
var kernelClient = os.Getenv("APPLIANCE_TEST_KERNEL_CLIENT") != ""

// The test binary also runs as FUSE client and as volume server.
func TestMain(m *testing.M) {
	if Applet() {
		return
	}
	if spec := os.Getenv(laterEnv); spec != "" {
		mountLater(spec)
	}
	if os.Getenv(superviseEnv) != "" {
		supervise()
	}
	if dir := os.Getenv(serverEnv); dir != "" {
		fmt.Fprintln(os.Stderr, runServer(dir))
		os.Exit(1)
	}
	if dir := os.Getenv(copyEnv); dir != "" {
		fmt.Fprintln(os.Stderr, runCopy(dir))
		os.Exit(1)
	}
	os.Exit(m.Run())
}

// ranInChild takes the place of t.Parallel: it runs the test beside others, in a process of its own, and returns true
// when that has ended. It returns false in that process, and with -parallel 1.
//
// Tests with mounts cannot share a process. A child that one starts has the open files of all others until its exec,
// and then closes them: so a mount is busy, a removed file keeps its space, or the child gets the error of a close.
func ranInChild(t *testing.T) bool {
	t.Helper()
	needs.Root(t)
	if flag.Lookup("test.parallel").Value.String() == "1" {
		return false
	}
	t.Parallel()
	var levels []string
	for name := range strings.SplitSeq(t.Name(), "/") {
		levels = append(levels, "^"+regexp.QuoteMeta(name)+"$")
	}
	if asked := strings.Split(flag.Lookup("test.run").Value.String(), "/"); len(asked) > len(levels) {
		levels = append(levels, asked[len(levels):]...)
	}
	cmd := exec.Command("/proc/self/exe", "-test.v", "-test.parallel=1", "-test.run="+strings.Join(levels, "/"),
		"-test.skip="+flag.Lookup("test.skip").Value.String())
	if end, ok := t.Deadline(); ok { // the child has the stacks that are of use
		cmd.Args = append(cmd.Args, fmt.Sprint("-test.timeout=", max(time.Until(end)-5*time.Second, time.Second)))
	}
	cmd.Env = append(os.Environ(), "GORACE=atexit_sleep_ms=0 "+os.Getenv("GORACE")) // else each process waits a second
	cmd.SysProcAttr, cmd.WaitDelay = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}, stopTimeout
	switch out, err := cmd.CombinedOutput(); {
	case err == nil && bytes.Contains(out, []byte("--- SKIP: "+t.Name()+" (")):
		needs.Missing(t, "%s", out)
	case err != nil || !bytes.Contains(out, []byte("--- PASS: "+t.Name()+" (")):
		t.Errorf("%v\n%s", err, out)
	default:
		t.Logf("%s", out)
	}
	return true
}

// superviseEnv makes the test binary start and kill a volume server on request. The test process must not start
// one again itself: while a server is down, a new process may wait for it in exec, which closes the files that the
// tests have open on its volume.
const superviseEnv = "APPLIANCE_TEST_SUPERVISE"

// supervise answers each line of its input, "start", "freeze", "thaw" or "kill", with another one when that is done.
func supervise() {
	os.Unsetenv(superviseEnv)
	var cmd *exec.Cmd
	kill := func() {
		if cmd != nil {
			cmd.Process.Kill()
			cmd.Wait()
		}
	}
	for in := bufio.NewScanner(os.Stdin); in.Scan(); {
		switch in.Text() {
		case "freeze":
			cmd.Process.Signal(syscall.SIGSTOP)
		case "thaw":
			cmd.Process.Signal(syscall.SIGCONT)
		default:
			kill()
			cmd = nil
		}
		if in.Text() == "start" {
			cmd = exec.Command("/proc/self/exe")
			cmd.Stdout, cmd.Stderr = os.Stderr, os.Stderr
			if err := cmd.Start(); err != nil {
				fmt.Println(err)
				os.Exit(1)
			}
		}
		fmt.Println("ok")
	}
	kill()
	os.Exit(0)
}

// laterEnv makes the test binary mount a volume when it gets a line.
const laterEnv = "APPLIANCE_TEST_MOUNT_LATER"

func mountLater(spec string) {
	var s Spec
	err := json.Unmarshal([]byte(spec), &s)
	if err == nil {
		_, err = bufio.NewReader(os.Stdin).ReadString('\n')
	}
	if err == nil {
		err = Mount(context.Background(), s)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(0)
}

// later returns a function that mounts the volume as host number n. This process must not start others while
// one of its mounts is suspended: they would wait in exec, which closes the files that it has open there.
func (v *volume) later(n int) (mount func() string) {
	v.t.Helper()
	s := v.spec(n)
	spec, err := json.Marshal(s)
	if err != nil {
		v.t.Fatal(err)
	}
	cmd := exec.Command("/proc/self/exe")
	cmd.Env = append(os.Environ(), laterEnv+"="+string(spec))
	cmd.Stderr = os.Stderr
	in, err := cmd.StdinPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		v.t.Fatal(err)
	}
	return func() string {
		v.t.Helper()
		fmt.Fprintln(in)
		if err := cmd.Wait(); err != nil {
			v.t.Fatal(err)
		}
		v.unmountLater(s)
		return s.Target
	}
}

// readingHost is the number of a host that the server does not expect to write.
const readingHost = 99

func serverOptions() server.Options {
	log := slog.New(slog.NewTextHandler(os.Stderr, nil))
	o := server.Options{Log: log, Lease: 5 * time.Second, Grace: 10 * time.Second, Reserve: 8 << 20, Checkpoint: 8 << 20}
	o.Writes = func(_, node string) bool { return node != fmt.Sprint("node-", readingHost) }
	if os.Getenv(benchEnv) != "" {
		o.Checkpoint = 0
	}
	return o
}

func runServer(dir string) error {
	o, t := serverOptions(), server.Term{Wanted: strings.Fields(os.Getenv(copiesEnv))}
	if len(t.Wanted) > 0 {
		o.Copies = toCopies
	}
	s, err := server.Open(filepath.Join(dir, "volumes"), o)
	if err != nil {
		return err
	}
	if len(s.Volumes()) == 0 {
		err = s.CreateVolume("notes", server.VolumeOptions{Mode: 0o777})
	}
	if err == nil && len(t.Wanted) > 0 {
		err = s.Lead("notes", t)
	}
	if err != nil {
		return err
	}
	sock := filepath.Join(dir, "sock")
	os.Remove(sock)
	l, err := net.Listen("unix", sock)
	if err != nil {
		return err
	}
	return acceptAll(l, func(c net.Conn) { s.Serve(context.Background(), c, "test") })
}

func acceptAll(l net.Listener, serve func(net.Conn)) error {
	for {
		c, err := l.Accept()
		if err != nil {
			return err
		}
		go serve(c)
	}
}

// benchEnv is set for benchmarks, whose checkpoints are as rare as usual.
const benchEnv = "APPLIANCE_TEST_VOLUME_BENCH"

// copiesEnv has the addresses of the processes with copies, for the volume server.
const copiesEnv = "APPLIANCE_TEST_VOLUME_COPIES"

// copyEnv makes the test binary keep a copy in a directory. Its listener is the first extra file.
const copyEnv = "APPLIANCE_TEST_VOLUME_COPY"

func runCopy(dir string) error {
	o := serverOptions()
	o.Copies = func(string) copies.Config { return copies.Config{} } // it leads no volume
	s, err := server.Open(dir, o)
	if err != nil {
		return err
	}
	l, err := net.FileListener(os.NewFile(3, "listener"))
	if err != nil {
		return err
	}
	return acceptAll(l, func(c net.Conn) { s.Receive(rawio.Linger(c), "primary", "notes") })
}

// startCopy starts a process that keeps a copy on the same disk, and returns its address.
func (v *volume) startCopy(n int) string {
	l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		v.t.Fatal(err)
	}
	defer l.Close()
	f, err := l.File()
	if err != nil {
		v.t.Fatal(err)
	}
	defer f.Close()
	cmd := v.command(copyEnv + "=" + filepath.Join(v.dir, fmt.Sprint("copy", n)))
	cmd.ExtraFiles, cmd.Stderr, cmd.SysProcAttr = []*os.File{f}, os.Stderr, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		v.t.Fatal(err)
	}
	kill := sync.OnceFunc(func() {
		cmd.Process.Kill()
		cmd.Wait()
	})
	v.t.Cleanup(kill)
	v.killCopies = append(v.killCopies, kill)
	return l.Addr().String()
}

// toCopies has a server ship its log to nodes whose names are their addresses.
func toCopies(string) copies.Config {
	return copies.Config{
		Record: func(context.Context, []string) error { return nil },
		Dial: func(_ context.Context, node string) (net.Conn, error) {
			c, err := net.Dial("tcp", node)
			if err != nil {
				return nil, err
			}
			return rawio.Linger(c), nil // as package wire does
		},
	}
}

// command returns the test binary with more variables in its environment.
func (v *volume) command(env ...string) *exec.Cmd {
	cmd := exec.Command("/proc/self/exe")
	cmd.Env = append(os.Environ(), env...)
	if _, ok := v.t.(*testing.B); ok {
		cmd.Env = append(cmd.Env, benchEnv+"=1")
	}
	return cmd
}

// volume is a server process with any number of mounts.
type volume struct {
	t          testing.TB
	dir        string
	copies     []string // their addresses
	killCopies []func()
	in         io.Writer // of the supervisor
	out        *bufio.Reader
}

func newVolume(t testing.TB) *volume { return newCopiedVolume(t, 0) }

// newCopiedVolume is newVolume with copies on the same disk.
func newCopiedVolume(t testing.TB, copies int) *volume {
	t.Helper()
	needs.Root(t)
	needs.Device(t, "/dev/fuse")
	return startVolume(t, t.TempDir(), copies)
}

func startVolume(t testing.TB, dir string, copies int) *volume {
	t.Helper()
	t.Setenv(serverEnv, "") // it panics after t.Parallel: use ranInChild
	v := &volume{t: t, dir: dir}
	for n := range copies {
		v.copies = append(v.copies, v.startCopy(n))
	}
	v.supervisor()
	v.start()
	return v
}

// supervisor starts the process that starts the server.
func (v *volume) supervisor() {
	v.t.Helper()
	cmd := v.command(superviseEnv+"=1", serverEnv+"="+v.dir, copiesEnv+"="+strings.Join(v.copies, " "))
	logf, err := os.OpenFile(filepath.Join(v.dir, "server.log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		v.t.Fatal(err)
	}
	defer logf.Close()
	cmd.Stderr = logf
	in, err := cmd.StdinPipe()
	if err != nil {
		v.t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		v.t.Fatal(err)
	}
	v.in, v.out = in, bufio.NewReader(out)
	v.t.Cleanup(func() {
		in.Close()
		cmd.Wait()
	})
}

func (v *volume) ask(what string) {
	v.t.Helper()
	fmt.Fprintln(v.in, what)
	if got, err := v.out.ReadString('\n'); got != "ok\n" {
		v.t.Fatalf("%s the server: %q, %v", what, got, err)
	}
}

func (v *volume) start() { v.ask("start") }
func (v *volume) kill()  { v.ask("kill") }

// mount mounts the volume as host number n and returns the directory.
func (v *volume) mount(n int) string {
	v.t.Helper()
	s := v.spec(n)
	if err := Mount(context.Background(), s); err != nil {
		b, _ := os.ReadFile(filepath.Join(v.dir, "server.log"))
		v.t.Fatalf("%v\n%s", err, b)
	}
	v.unmountLater(s)
	return s.Target
}

func (v *volume) unmountLater(s Spec) {
	v.t.Cleanup(func() {
		if b, _ := os.ReadFile(s.logFile()); bytes.Contains(b, []byte("DATA RACE")) {
			v.t.Error("the FUSE client has a data race")
		}
		if v.t.Failed() {
			for _, f := range []string{filepath.Join(v.dir, "server.log"), s.logFile()} {
				b, _ := os.ReadFile(f)
				v.t.Logf("%s:\n%s", f, b)
			}
		}
		if err := ForceUnmount(context.Background(), s.StateDir, s.Target); err != nil {
			v.t.Error(err)
		}
	})
}

func (v *volume) spec(n int) Spec {
	return Spec{Volume: "notes", Target: filepath.Join(v.dir, fmt.Sprintf("host%d", n)), Endpoint: filepath.Join(v.dir, "sock"),
		ClientID: fmt.Sprintf("node-%d", n), StateDir: filepath.Join(v.dir, "state"), Kernel: kernelClient}
}

package runtimetest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"appliance/sched/runtime"
)

var ioTests = map[string]func(*testing.T, *suite){
	"Env":               testEnv,
	"LogsApart":         testLogsApart,
	"LogsFollow":        testLogsFollow,
	"LogsTail":          testLogsTail,
	"Exec":              testExec,
	"ExecDetachKeys":    testExecDetachKeys,
	"ExecQuiet":         testExecQuiet,
	"ExecStdin":         testExecStdin,
	"ExecLeavesChild":   testExecLeavesChild,
	"ExecNotRunning":    testExecNotRunning,
	"ExecCancelled":     testExecCancelled,
	"ExecKillsGroup":    testExecKillsGroup,
	"Mounts":            testMounts,
	"NestedMounts":      testNestedMounts,
	"VolumeInsideMount": testVolumeInsideAMount,
	"MountMissing":      testMountMissing,
	"MountPoint":        testMountPoint,
	"HostnameAndHosts":  testHostname,
	"User":              testUser,
	"Reattach":          testReattach,
}

func testEnv(t *testing.T, s *suite) {
	spec := s.spec(t, "env", "MINE", "BOTH")
	spec.Env = []string{"MINE=a b=c", "BOTH=spec"}
	_, out, _ := s.run(t, spec)
	if out != "MINE=a b=c\nBOTH=spec\n" {
		t.Errorf("got %q", out)
	}
	s.needs(t, s.info.Features.Processes, "image configuration")
	if _, out, _ := s.run(t, s.spec(t, "env", "FROM_IMAGE")); out != "FROM_IMAGE=yes\n" {
		t.Errorf("got %q", out)
	}
}

func testLogsApart(t *testing.T, s *suite) {
	spec := s.spec(t, "say", "to out", "to err")
	_, out, errw := s.run(t, spec)
	if out != "to out\n" || errw != "to err\n" {
		t.Errorf("stdout %q, stderr %q", out, errw)
	}
	for name, want := range map[string]string{"stdout": "to out\n", "stderr": "to err\n"} {
		b, err := os.ReadFile(filepath.Join(spec.LogDir, name))
		if err != nil || string(b) != want {
			t.Errorf("file %s: %q, %v", name, b, err)
		}
	}
}

func testLogsFollow(t *testing.T, s *suite) {
	id := s.start(t, s.spec(t, "lines", "20", "10"))
	var out bytes.Buffer
	if err := s.rt.Logs(ctx(t), id, runtime.LogOptions{Stdout: &out, Follow: true}); err != nil {
		t.Fatal(err)
	}
	lines := strings.Split(strings.TrimSpace(out.String()), "\n")
	if len(lines) != 20 || lines[0] != "line 0" || lines[19] != "line 19" {
		t.Errorf("followed %d lines: %q", len(lines), out.String())
	}
	c, cancel := context.WithCancel(ctx(t))
	cancel()
	if err := s.rt.Logs(c, s.start(t, s.spec(t, "run")), runtime.LogOptions{Stdout: &out, Follow: true}); !errors.Is(err, context.Canceled) {
		t.Errorf("following with a cancelled context: %v", err)
	}
}

func testLogsTail(t *testing.T, s *suite) {
	id := s.start(t, s.spec(t, "lines", "9", "0"))
	s.wait(t, id)
	var out bytes.Buffer
	if err := s.rt.Logs(ctx(t), id, runtime.LogOptions{Stdout: &out, Tail: 2}); err != nil || out.String() != "line 7\nline 8\n" {
		t.Errorf("%q, %v", out.String(), err)
	}
}

func testExec(t *testing.T, s *suite) {
	spec := s.spec(t, "run")
	spec.Env = []string{"HERE=container"}
	id := s.start(t, spec)
	code, out, errw := s.exec(t, id, "say", "x", "y")
	if code != 0 || out != "x\n" || errw != "y\n" {
		t.Errorf("code %d, stdout %q, stderr %q", code, out, errw)
	}
	if code, _, _ := s.exec(t, id, "exit", "6"); code != 6 {
		t.Errorf("exit code %d, want 6", code)
	}
	if _, out, _ := s.exec(t, id, "env", "HERE"); out != "HERE=container\n" {
		t.Errorf("environment: %q", out)
	}
	var buf bytes.Buffer
	if _, err := s.rt.Exec(ctx(t), id, runtime.ExecSpec{Args: []string{"/app", "env", "MORE"}, Env: []string{"MORE=1"}, Stdout: &buf}); err != nil || buf.String() != "MORE=1\n" {
		t.Errorf("%q, %v", buf.String(), err)
	}
}

func testExecStdin(t *testing.T, s *suite) {
	id := s.start(t, s.spec(t, "run"))
	var out bytes.Buffer
	in := strings.Repeat("0123456789abcdef\n", 10_000)
	code, err := s.rt.Exec(ctx(t), id, runtime.ExecSpec{Args: []string{"/app", "cat"}, Stdin: strings.NewReader(in), Stdout: &out})
	if err != nil || code != 0 || out.String() != in {
		t.Errorf("code %d, %v, %d of %d bytes came back", code, err, out.Len(), len(in))
	}
}

// The end of its output is not the end of a command.
func testExecQuiet(t *testing.T, s *suite) {
	id := s.start(t, s.spec(t, "run"))
	for _, stdin := range []io.Reader{nil, strings.NewReader("")} {
		code, err := s.rt.Exec(ctx(t), id, runtime.ExecSpec{Args: []string{"/app", "quiet", "2500", "7"}, Stdin: stdin, Stdout: io.Discard})
		if err != nil || code != 7 {
			t.Errorf("with input %v: code %d, %v", stdin != nil, code, err)
		}
	}
}

// With Ctrl-P and Ctrl-Q the clients of Docker leave a terminal. Ours cannot come back to it.
func testExecDetachKeys(t *testing.T, s *suite) {
	s.needs(t, s.info.Features.Processes, "terminals")
	id := s.start(t, s.spec(t, "run"))
	in, keys := io.Pipe()
	defer in.Close()
	go keys.Write([]byte("\x10\x11later\n\x04"))
	var out bytes.Buffer
	code, err := s.rt.Exec(ctx(t), id, runtime.ExecSpec{Args: []string{"/app", "cat"}, TTY: true, Stdin: in, Stdout: &out})
	if err != nil || code != 0 || !strings.Contains(out.String(), "later") {
		t.Errorf("code %d, %v, output %q", code, err, &out)
	}
}

// As a hook of a backup does that holds a lock in the background. All output arrives, however late it is read.
func testExecLeavesChild(t *testing.T, s *suite) {
	s.needs(t, s.info.Features.Processes, "child processes")
	id := s.start(t, s.spec(t, "run"))
	r, w := io.Pipe()
	got := make(chan []byte)
	time.AfterFunc(3*time.Second, func() { all, _ := io.ReadAll(r); got <- all })
	code, err := s.rt.Exec(ctx(t), id, runtime.ExecSpec{Args: []string{"/app", "beside", "lines", "9000", "0"}, Stdout: w})
	w.Close()
	if out := <-got; err != nil || code != 0 || bytes.Count(out, []byte("\n")) != 9000 {
		t.Errorf("code %d, %v, %d bytes", code, err, len(out))
	}
}

func testExecNotRunning(t *testing.T, s *suite) {
	spec := s.spec(t, "exit", "0")
	s.run(t, spec)
	if _, err := s.rt.Exec(ctx(t), spec.ID, runtime.ExecSpec{Args: []string{"/app"}}); !errors.Is(err, runtime.ErrNotRunning) {
		t.Errorf("%v, want ErrNotRunning", err)
	}
}

// As a check or a hook of a backup does that is a shell script, at its time limit.
func testExecKillsGroup(t *testing.T, s *suite) {
	s.needs(t, s.info.Features.Processes, "child processes")
	id := s.start(t, s.spec(t, "run"))
	st, err := s.rt.Inspect(ctx(t), id)
	if err != nil {
		t.Fatal(err)
	}
	hasChild := func() bool {
		all, _ := filepath.Glob(fmt.Sprintf("/proc/%d/root/proc/*/cmdline", st.Pid))
		return slices.ContainsFunc(all, func(file string) bool {
			args, _ := os.ReadFile(file) // it may have ended
			return bytes.Contains(args, []byte("later"))
		})
	}
	c, cancel := context.WithCancel(ctx(t))
	defer cancel()
	out := &signalWriter{seen: make(chan struct{})}
	go func() {
		defer cancel()
		if <-out.seen; !hasChild() {
			t.Error("the child is not found")
		}
	}()
	if _, err := s.rt.Exec(c, id, runtime.ExecSpec{Args: []string{"/app", "beside", "stubborn"}, Stdout: out}); !errors.Is(err, context.Canceled) {
		t.Fatalf("%v, want the context's error", err)
	}
	for end := time.Now().Add(10 * time.Second); hasChild(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("the child of a cancelled command still runs")
		}
	}
}

func testExecCancelled(t *testing.T, s *suite) {
	id := s.start(t, s.spec(t, "run"))
	c, cancel := context.WithCancel(ctx(t))
	out := &signalWriter{seen: make(chan struct{})}
	done := make(chan error, 1)
	go func() {
		_, err := s.rt.Exec(c, id, runtime.ExecSpec{Args: []string{"/app", "stubborn"}, Stdout: out})
		done <- err
	}()
	<-out.seen
	cancel()
	if err := <-done; !errors.Is(err, context.Canceled) {
		t.Errorf("%v, want the context's error", err)
	}
	if st, err := s.rt.Inspect(ctx(t), id); err != nil || st.State != runtime.StateRunning {
		t.Errorf("the container: %v, %v", st.State, err)
	}
}

type signalWriter struct {
	once sync.Once
	seen chan struct{}
}

func (w *signalWriter) Write(p []byte) (int, error) {
	w.once.Do(func() { close(w.seen) })
	return len(p), nil
}

func testMounts(t *testing.T, s *suite) {
	s.needs(t, s.info.Features.Processes, "mounts")
	dir := Dir(t)
	spec := s.spec(t, "write", "/data/new", "from inside")
	spec.Mounts = []runtime.Mount{{Source: dir, Destination: "/data"}}
	if exit, _, errw := s.run(t, spec); exit.Code != 0 {
		t.Fatal(errw)
	}
	if b, err := os.ReadFile(filepath.Join(dir, "new")); err != nil || string(b) != "from inside" {
		t.Errorf("%q, %v", b, err)
	}
	ro := s.spec(t, "write", "/data/new", "again")
	ro.Mounts = []runtime.Mount{{Source: dir, Destination: "/data", ReadOnly: true}}
	if exit, _, errw := s.run(t, ro); exit.Code == 0 || !strings.Contains(errw, "read-only") {
		t.Errorf("wrote to a read-only mount: %v %q", exit, errw)
	}
}

// No mount hides another or makes it writable, in whatever order they are named.
func testNestedMounts(t *testing.T, s *suite) {
	s.needs(t, s.info.Features.Processes, "mounts")
	outer, inner, kept := Dir(t), Dir(t), Dir(t)
	err := errors.Join(os.Mkdir(filepath.Join(kept, "here"), 0o777), os.Mkdir(filepath.Join(kept, "disk"), 0o777),
		syscall.Mount("tmpfs", filepath.Join(kept, "disk"), "tmpfs", 0, ""))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = syscall.Unmount(filepath.Join(kept, "disk"), syscall.MNT_DETACH) })
	spec := s.spec(t, "run")
	spec.ReadOnlyRootFS, spec.Tmpfs = true, []runtime.Tmpfs{{Path: "/data/tmp"}}
	spec.Mounts = []runtime.Mount{{Source: inner, Destination: "/data/db"}, {Source: outer, Destination: "/data"}, {Source: kept, Destination: "/keep", ReadOnly: true}}
	id := s.start(t, spec)
	for _, file := range []string{"/data/db/x", "/data/tmp/x"} {
		if code, _, errw := s.exec(t, id, "write", file, "x"); code != 0 {
			t.Error(errw)
		}
	}
	if hidden, _ := filepath.Glob(filepath.Join(outer, "*", "x")); len(hidden) > 0 {
		t.Error("in the outer mount:", hidden)
	}
	s.exec(t, id, "write", "/keep/here/x", "x") // the image's VOLUME
	if s.info.Name != "docker" {                // which protects these from version 25 on
		s.exec(t, id, "write", "/keep/disk/x", "x")
	}
	if written, _ := filepath.Glob(filepath.Join(kept, "*", "x")); len(written) > 0 {
		t.Error("in a read-only mount:", written)
	}
}

// Such as /var/lib/postgresql/data of PostgreSQL's image, with a volume at /var/lib/postgresql.
func testVolumeInsideAMount(t *testing.T, s *suite) {
	s.needs(t, s.info.Features.Processes, "mounts")
	for _, paths := range [][]string{{"/keep/here"}, {"/keep", "/keep/here/"}, {"/keep"}} {
		spec, file := s.spec(t, "run"), ""
		for _, path := range paths {
			dir := Dir(t)
			if err := os.Mkdir(filepath.Join(dir, "here"), 0o777); err != nil {
				t.Fatal(err)
			}
			spec.Mounts = append(spec.Mounts, runtime.Mount{Source: dir, Destination: path, Whole: true})
			file = filepath.Join(dir, strings.TrimPrefix("/keep/here/x", path))
		}
		if s.info.Name == "docker" && slices.Equal(paths, []string{"/keep"}) {
			if err := s.rt.Create(t.Context(), spec); !errors.Is(err, runtime.ErrInvalid) || !strings.Contains(err.Error(), "VOLUME /keep/here") {
				t.Errorf("mounts at %s: %v", paths, err)
			}
			continue
		}
		s.exec(t, s.start(t, spec), "write", "/keep/here/x", "x")
		if _, err := os.Stat(file); err != nil {
			t.Errorf("mounts at %s: %v", paths, err)
		}
	}
}

func testMountMissing(t *testing.T, s *suite) {
	s.needs(t, s.info.Features.Processes, "mounts")
	spec := s.spec(t, "exit", "0")
	spec.Mounts = []runtime.Mount{{Source: filepath.Join(Dir(t), "nothing"), Destination: "/data"}}
	if err := s.rt.Create(ctx(t), spec); !errors.Is(err, runtime.ErrInvalid) {
		t.Errorf("%v, want ErrInvalid", err)
	}
}

func testMountPoint(t *testing.T, s *suite) {
	s.needs(t, s.info.Features.Processes, "mounts")
	dir := Dir(t)
	file := filepath.Join(dir, "file")
	if err := os.WriteFile(file, nil, 0o644); err != nil {
		t.Fatal(err)
	}
	for _, source := range []string{dir, file} {
		spec := s.spec(t, "exit", "0")
		spec.Mounts = []runtime.Mount{{Source: Dir(t), Destination: "/data", ReadOnly: true}, {Source: source, Destination: "/data/x"}}
		s.create(t, spec)
		if err := s.rt.Start(ctx(t), spec.ID); !errors.Is(err, runtime.ErrMountPoint) || !strings.Contains(err.Error(), ": /data/x; ") {
			t.Errorf("%v, want ErrMountPoint with the path", err)
		}
	}
	// The image has the directory /tmp and the file /app. An empty source means a tmpfs.
	for _, m := range []runtime.Mount{{Source: file, Destination: "/tmp"}, {Source: file, Destination: "/etc"}, {Source: dir, Destination: "/app"}, {Destination: "/app"},
		{Source: file, Destination: "/app/x"}, {Source: dir, Destination: "/app/x/y"}, {Destination: "/app/x"},
		{Source: file, Destination: "/proc/x"}, {Destination: "/proc/x"}, {Source: file, Destination: "/sys/x"}, {Source: file, Destination: "/" + strings.Repeat("x", 256)},
	} {
		spec := s.spec(t, "exit", "0")
		if m.Source == "" {
			spec.Tmpfs = []runtime.Tmpfs{{Path: m.Destination}}
		} else {
			spec.Mounts = []runtime.Mount{m}
		}
		s.create(t, spec)
		if err := s.rt.Start(ctx(t), spec.ID); !errors.Is(err, runtime.ErrMountPoint) || !strings.Contains(err.Error(), ": "+m.Destination+"; ") {
			t.Errorf("%+v: %v, want ErrMountPoint with the path", m, err)
		}
	}
}

func testHostname(t *testing.T, s *suite) {
	s.needs(t, s.info.Features.Processes, "host names")
	spec := s.spec(t, "run")
	spec.Hostname, spec.Network = "notejam-1", runtime.NetworkNone
	spec.ExtraHosts = []runtime.HostEntry{{IP: "10.9.8.7", Names: []string{"db", "db.local"}}}
	spec.Nameservers, spec.Search = []string{"10.1.1.1"}, []string{"service.consul"}
	id := s.start(t, spec)
	for _, tc := range []struct {
		args []string
		want string
	}{
		{[]string{"hostname"}, "notejam-1"},
		{[]string{"read", "/etc/hosts"}, "10.9.8.7\tdb"},
		{[]string{"read", "/etc/resolv.conf"}, "nameserver 10.1.1.1"},
		{[]string{"read", "/etc/resolv.conf"}, "search service.consul"},
	} {
		if _, out, errw := s.exec(t, id, tc.args...); !strings.Contains(out, tc.want) {
			t.Errorf("%v: %q %q, want %q", tc.args, out, errw, tc.want)
		}
	}
}

func testUser(t *testing.T, s *suite) {
	s.needs(t, s.info.Features.Processes, "users")
	for user, want := range map[string]string{"": "0:0\n", "web": "1234:1234\n", "7:8": "7:8\n"} {
		spec := s.spec(t, "id")
		spec.User = user
		if _, out, errw := s.run(t, spec); out != want {
			t.Errorf("user %q: %q %q", user, out, errw)
		}
	}
}

// testReattach restarts the driver while containers run.
func testReattach(t *testing.T, s *suite) {
	running, ending, fresh := s.spec(t, "run"), s.spec(t, "lines", "25", "20"), s.spec(t, "exit", "2")
	running.Labels["reattach"] = "yes"
	s.start(t, running)
	s.start(t, ending)
	s.create(t, fresh)
	s.ready(t, ending.ID, "line 1")
	before, err := s.rt.Inspect(ctx(t), running.ID)
	if err != nil {
		t.Fatal(err)
	}
	gone, err := s.rt.Inspect(ctx(t), ending.ID)
	if err != nil {
		t.Fatal(err)
	}
	if err := s.rt.Close(); err != nil {
		t.Fatal("close:", err)
	}
	if s.info.Features.KeepsExits && gone.Pid > 0 {
		Eventually(t, "the process ends while the driver is away", func() bool { return syscall.Kill(gone.Pid, 0) != nil })
	}
	s.rt = s.open(t)
	after, err := s.rt.List(ctx(t), map[string]string{"reattach": "yes"})
	if err != nil || len(after) != 1 || after[0].State != runtime.StateRunning || after[0].Pid != before.Pid {
		t.Fatalf("after the restart: %+v, %v; before: %+v", after, err, before)
	}
	if exit := s.wait(t, ending.ID); !exit.Known || exit.Code != 0 {
		t.Errorf("the exit while away: %+v", exit)
	}
	if out, _ := s.logs(t, ending.ID); strings.Count(out, "line ") != 25 {
		t.Errorf("output while away is missing or doubled: %q", out)
	}
	if code, _, _ := s.exec(t, running.ID, "exit", "8"); code != 8 {
		t.Errorf("exec after the restart: %d", code)
	}
	if err := s.rt.Start(ctx(t), fresh.ID); err != nil {
		t.Errorf("start of a container that the last driver created: %v", err)
	}
	if exit := s.wait(t, fresh.ID); exit.Code != 2 {
		t.Errorf("%v, want exit code 2", exit)
	}
	if err := s.rt.Stop(ctx(t), running.ID, -1); err != nil {
		t.Fatal(err)
	}
	if exit := s.wait(t, running.ID); exit.Code != 0 {
		t.Errorf("stopped after the restart: %v", exit)
	}
}

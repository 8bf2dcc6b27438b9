package runtimetest

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"appliance/raft/needs"
)

// Dockerd starts a Docker engine with its own state, which ends with the test, and returns its address.
func Dockerd(t testing.TB) (host string) {
	t.Helper()
	NeedsRoot(t)
	return DockerdIn(t, Dir(t))
}

// DockerdIn is Dockerd with its state in a given directory.
func DockerdIn(t testing.TB, root string) (host string) {
	t.Helper()
	dockerd := needs.Tool(t, "dockerd", "docker.io")
	run, err := os.MkdirTemp("/run", "d")
	if err != nil {
		t.Fatal(err)
	}
	socket := filepath.Join(run, "docker.sock")
	host = "unix://" + socket
	cgroup := "/appliance/" + CgroupPrefix + filepath.Base(run)
	cmd := exec.Command(dockerd, "--host", host, "--data-root", root, "--exec-root", filepath.Join(run, "x"),
		"--pidfile", filepath.Join(run, "pid"), "--cgroup-parent", cgroup, "--live-restore")
	Daemon(t, cmd, listens(socket))
	return host
}

// listens tells whether a daemon is ready. That its socket exists does not: until it listens, it refuses.
func listens(socket string) func() bool {
	return func() bool {
		conn, err := net.Dial("unix", socket)
		if err == nil {
			conn.Close()
		}
		return err == nil
	}
}

// Containerd starts the containerd of the distribution with its own state, which ends with the test, and returns the path
// of its socket.
func Containerd(t testing.TB) (socket string) {
	t.Helper()
	NeedsRoot(t)
	bin := needs.Tool(t, "containerd", "docker.io")
	run, err := os.MkdirTemp("/run", "x")
	if err != nil {
		t.Fatal(err)
	}
	socket = filepath.Join(run, "c.sock")
	conf := fmt.Sprintf("version = 2\nroot = %q\nstate = %q\ndisabled_plugins = [\"io.containerd.grpc.v1.cri\"]\n[grpc]\naddress = %q\n[plugins.\"io.containerd.internal.v1.opt\"]\npath = %q\n",
		Dir(t), filepath.Join(run, "state"), socket, filepath.Join(run, "opt"))
	if err := os.WriteFile(filepath.Join(run, "config.toml"), []byte(conf), 0o600); err != nil {
		t.Fatal(err)
	}
	Daemon(t, exec.Command(bin, "--config", filepath.Join(run, "config.toml")), listens(socket))
	return socket
}

// Daemon starts a program that ends with the test, and waits until it is ready. If the test fails, it logs the end of
// the program's output.
func Daemon(t testing.TB, cmd *exec.Cmd, ready func() bool) {
	t.Helper()
	output, err := os.Create(filepath.Join(t.TempDir(), "output"))
	if err != nil {
		t.Fatal(err)
	}
	cmd.Stdout, cmd.Stderr = output, output
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	name := filepath.Base(cmd.Path)
	t.Cleanup(func() {
		_ = cmd.Process.Signal(syscall.SIGTERM)
		_ = cmd.Wait()
		if t.Failed() {
			b, _ := os.ReadFile(output.Name())
			t.Logf("%s: %s", name, b[max(0, len(b)-4000):])
		}
		_ = output.Close()
	})
	Eventually(t, name+" is ready", ready)
}

// Package restictest starts servers on which tests have repositories.
package restictest

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strings"
	"testing"

	"appliance/raft/needs"
	"appliance/sched/runtime/runtimetest"
)

// The credentials for the server of S3.
const (
	S3ID     = "tester"
	S3Secret = "a secret/with+signs="
)

// S3 starts a server of S3 and returns the address of a repository in an empty bucket.
func S3(t testing.TB) (address string) {
	t.Helper()
	gateway := needs.Tool(t, "versitygw", "versitygw")
	data, at := t.TempDir(), port(t)
	if err := os.Mkdir(filepath.Join(data, "bucket"), 0o700); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(gateway, "--quiet", "--port", at, "posix", "--sidecar", t.TempDir(), data)
	cmd.Env = append(os.Environ(), "ROOT_ACCESS_KEY="+S3ID, "ROOT_SECRET_KEY="+S3Secret)
	runtimetest.Daemon(t, cmd, func() bool {
		res, err := http.Get("http://" + at + "/bucket")
		return err == nil && res.Body.Close() == nil && res.StatusCode == http.StatusForbidden // before: unavailable
	})
	return fmt.Sprintf("s3:http://%s/bucket/all/of it", at)
}

// port returns a free address.
func port(t testing.TB) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	return l.Addr().String()
}

// SSH starts a server of SSH and returns the address of a repository in an empty directory. While the test runs, the
// program ssh reaches this server under every name, has a key for it, and knows it as backup.test. options are those of sftp-server(8).
func SSH(t testing.TB, options ...string) (address string) {
	t.Helper()
	sshd := needs.Tool(t, "sshd", "openssh-server")
	ssh, keygen := needs.Tool(t, "ssh", "openssh-client"), needs.Tool(t, "ssh-keygen", "openssh-client")
	me, err := user.Current()
	if err != nil {
		t.Fatal(err)
	}
	dir, at := t.TempDir(), port(t)
	host, number, _ := net.SplitHostPort(at)
	in := func(name string) string { return filepath.Join(dir, name) }
	for _, key := range []string{"host", "user"} {
		if out, err := exec.Command(keygen, "-q", "-t", "ed25519", "-N", "", "-f", in(key)).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	hostKey, err := os.ReadFile(in("host.pub"))
	if err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string]string{
		"sshd_config": fmt.Sprintf("ListenAddress %s:%s\nHostKey %s\nAuthorizedKeysFile %s\nStrictModes no\nUsePAM no\nPidFile none\nPermitRootLogin yes\nSubsystem sftp internal-sftp %s\n",
			host, number, in("host"), in("user.pub"), strings.Join(options, " ")),
		"ssh_config": fmt.Sprintf("Host backup.test\n  HostKeyAlias backup.test\nHost *\n  HostName %s\n  Port %s\n  IdentityFile %s\n  IdentitiesOnly yes\n  UserKnownHostsFile %s\n",
			host, number, in("user"), in("known_hosts")),
		"known_hosts": "backup.test " + string(hostKey),
		"ssh":         fmt.Sprintf("#!/bin/sh\nexec %s -F %s \"$@\"\n", ssh, in("ssh_config")),
	} {
		if err := os.WriteFile(in(name), []byte(text), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	if me.Uid == "0" {
		if err := os.MkdirAll("/run/sshd", 0o755); err != nil { // sshd does not start without it
			t.Fatal(err)
		}
	}
	runtimetest.Daemon(t, exec.Command(sshd, "-D", "-e", "-f", in("sshd_config")), func() bool {
		conn, err := net.Dial("tcp", at)
		return err == nil && conn.Close() == nil
	})
	return fmt.Sprintf("sftp:%s@backup.test:%s", me.Username, t.TempDir())
}

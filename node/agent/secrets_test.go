package agent

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"appliance/raft/needs"

	"appliance/raft/model"
	"appliance/sched/runtime"

	"golang.org/x/sys/unix"
)

func TestSecretsAreWrittenToMemory(t *testing.T) {
	for _, tc := range []struct {
		name, user string
		mode       os.FileMode
		uid        uint32
	}{{"no user", "", 0o444, 0}, {"number", "1234:5", 0o400, 1234}, {"name", "app", 0o444, 0}} {
		t.Run(tc.name, func(t *testing.T) {
			cfg := Config{SecretDir: needs.Disk(t, "1m"), Secrets: func(context.Context, string) (map[string][]byte, error) {
				return map[string][]byte{"db": []byte("s3cret"), "tls": []byte("a\nb")}, nil
			}}
			spec := model.AppSpec{User: tc.user, Secrets: map[string]string{"DB": "db", "TLS": "tls"}}
			c := &container{cfg: cfg, task: model.Task{ID: "test_web.abc"}, spec: spec}
			mounts, err := c.secretMounts(t.Context())
			if err != nil || len(mounts) != 2 || mounts[0].Path != "/run/secrets" || !mounts[0].ReadOnly || !mounts[1].ReadOnly {
				t.Fatalf("%+v: %v", mounts, err)
			}
			raw, err := os.ReadFile(filepath.Join(mounts[0].dir, "db"))
			if err != nil || string(raw) != "s3cret" {
				t.Errorf("%q: %v", raw, err)
			}
			var st unix.Stat_t
			if err := unix.Stat(filepath.Join(mounts[0].dir, "tls"), &st); err != nil || os.FileMode(st.Mode).Perm() != tc.mode || st.Uid != tc.uid {
				t.Errorf("mode %o, owner %d: %v", st.Mode, st.Uid, err)
			}
			cs := containerSpec(cfg, c.task, spec, mounts)
			for _, kv := range cs.Env {
				if strings.Contains(kv, "s3cret") {
					t.Errorf("the container's spec has %s", kv)
				}
			}
			if got := c.wrapped([]string{"check"}); len(got) != 2 || got[0] != wrapperPath {
				t.Errorf("%v", got)
			}
			if err := removeSecrets(cfg, c.task.ID); err != nil {
				t.Fatal(err)
			}
			if _, err := os.Stat(mounts[0].dir); !errors.Is(err, fs.ErrNotExist) {
				t.Errorf("they are still there: %v", err)
			}
			if _, err := c.savedSecretMounts(); err == nil {
				t.Error("removed secrets can be mounted")
			}
		})
	}
}

func TestMissingSecretsAreNotRetried(t *testing.T) {
	for _, tc := range []struct {
		name  string
		err   error
		retry bool
	}{
		{"removed", model.Errorf(model.CodeNotFound, "there is no secret db"), false},
		{"not ours", model.Errorf(model.CodeDenied, "no"), false},
		{"no leader", model.Errorf(model.CodeUnavailable, "no leader"), true},
		{"connection", errors.New("connection refused"), true},
	} {
		c := &container{cfg: Config{SecretDir: t.TempDir(), Secrets: func(context.Context, string) (map[string][]byte, error) { return nil, tc.err }},
			spec: model.AppSpec{Secrets: map[string]string{"DB": "db"}}}
		_, err := c.secretMounts(t.Context())
		if err == nil || temporary(err) != tc.retry || errors.Is(err, runtime.ErrInvalid) == tc.retry {
			t.Errorf("%s: %v", tc.name, err)
		}
	}
}

// A variable ends at a zero byte. A file can have any bytes.
func TestSecretWithAZeroByte(t *testing.T) {
	for _, value := range []string{"hunter2\x00LEAK=def", "\x00hunter2", "hunter2\x00"} {
		c := &container{task: model.Task{ID: "web"}, spec: model.AppSpec{Secrets: map[string]string{"A": "nul"}}, cfg: Config{SecretDir: needs.Disk(t, "1m"),
			Secrets: func(context.Context, string) (map[string][]byte, error) {
				return map[string][]byte{"nul": []byte(value)}, nil
			}}}
		_, err := c.secretMounts(t.Context())
		if err == nil || temporary(err) || !strings.Contains(err.Error(), "nul has a zero byte") || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%q as a variable: %v", value, err)
		}
		c.spec = model.AppSpec{Container: &model.ContainerOptions{Files: []model.ContainerFile{{Secret: "nul", Path: "/key"}}}}
		mounts := withFiles(t, c).Mounts
		if raw, err := os.ReadFile(mounts[len(mounts)-1].Source); string(raw) != value {
			t.Errorf("%q as a file: %q, %v", value, raw, err)
		}
	}
}

// In most images /var/run is a link to /run. An engine cannot create a mount point in the read-only directory of the secrets.
func TestMountsBelowVarRunSecrets(t *testing.T) {
	c := &container{task: model.Task{ID: "web"}, cfg: Config{Dir: t.TempDir(), SecretDir: needs.Disk(t, "1m"),
		Secrets: func(context.Context, string) (map[string][]byte, error) {
			return map[string][]byte{"db": []byte("s3cret")}, nil
		}}}
	c.spec.Volumes = []model.VolumeMount{{Name: "data", Path: "/var/run/secrets/volume"}, {HostPath: "/etc/passwd", Path: "/var/run/secrets/host"}}
	c.spec.Container = &model.ContainerOptions{Tmpfs: []model.Tmpfs{{Path: "/var/run/secrets/app/tmpfs"}}, Files: []model.ContainerFile{
		{Secret: "db", Path: "/var/run/secrets/token"}, {Secret: "db", Path: "/var/run/secrets/app/token"},
		{Content: "text", Path: "/var/run/secrets/text"}, {Content: "text", Path: "/var/run/secrets/db"}}}
	for _, m := range withFiles(t, c).Mounts {
		if m.Destination == secretsPath {
			t.Errorf("%s is mounted, and nothing needs it", secretsPath)
		}
	}
	c.spec.Secrets = map[string]string{"DB": "db"}
	dir := withFiles(t, c).Mounts[0].Source
	for name, isDir := range map[string]bool{"volume": true, "app/tmpfs": true, "host": false, "token": false, "app/token": false, "text": false} {
		if info, err := os.Stat(filepath.Join(dir, name)); err != nil || info.IsDir() != isDir {
			t.Errorf("%s, directory %v: %v", name, isDir, err)
		}
	}
	if raw, err := os.ReadFile(filepath.Join(dir, "db")); string(raw) != "s3cret" {
		t.Errorf("a mount point has replaced a secret: %q, %v", raw, err)
	}
}

// The program is this test binary under the wrapper's name. Its mount namespace
// has /run/secrets as a container would.
func TestWrapperBecomesTheApp(t *testing.T) {
	dir := needs.Disk(t, "1m")
	if err := os.WriteFile(filepath.Join(dir, ".env"), []byte("DB=two\nlines\x00OTHER=x=y\x00"), 0o444); err != nil {
		t.Fatal(err)
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	run := func(args string) (string, error) {
		cmd := exec.Command("/bin/sh", "-c", `mount -t tmpfs tmpfs /run && mkdir /run/secrets && mount --bind "$1" /run/secrets && exec -a `+wrapperPath+` "$2" `+args, "sh", dir, self)
		cmd.Path, _ = exec.LookPath("bash") // exec -a
		cmd.Args[0] = "bash"
		cmd.SysProcAttr = &unix.SysProcAttr{Unshareflags: unix.CLONE_NEWNS}
		out, err := cmd.CombinedOutput()
		return string(out), err
	}
	out, err := run(`sh -c 'echo "$DB|$OTHER|$0|$1"' name arg`)
	if err != nil || out != "two\nlines|x=y|name|arg\n" {
		t.Errorf("%q: %v", out, err)
	}
	out, err = run("no-such-program")
	var exit *exec.ExitError
	if !errors.As(err, &exit) || exit.ExitCode() != 127 || !strings.Contains(out, "no-such-program") || strings.Contains(out, "lines") {
		t.Errorf("%q: %v", out, err)
	}
}

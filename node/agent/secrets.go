package agent

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"appliance/raft/model"
	"appliance/sched/runtime"

	"golang.org/x/sys/unix"
)

// Where a container finds its secrets, and the program that adds them to the
// app's environment. They are not in the container's spec, because engines
// write that to disk.
const (
	secretsPath = model.SecretsPath
	secretsEnv  = ".env"   // in secretsPath: K=V, each followed by a zero byte
	secretFiles = ".files" // in secretsPath: those that the app wants elsewhere, by their index
	wrapperPath = "/run/appliance-with-secrets"
)

// maxTmpfs limits the memory of all secrets on a node.
const maxTmpfs = "size=64m"

// secretMounts fetches the secrets of a task and writes them to a tmpfs.
func (c *container) secretMounts(ctx context.Context) ([]mount, error) {
	if !c.spec.MountsSecrets() {
		return nil, nil
	}
	if c.cfg.Secrets == nil {
		return nil, runtime.Fail(runtime.ErrUnsupported, nil, "use secrets")
	}
	values, err := c.cfg.Secrets(ctx, c.task.ID)
	if err != nil {
		if code := model.CodeOf(err); code == model.CodeNotFound || code == model.CodeDenied {
			return nil, runtime.Fail(runtime.ErrInvalid, err, "fetch secrets")
		}
		return nil, fmt.Errorf("fetch secrets: %w", err)
	}
	for variable, name := range c.spec.Secrets {
		if bytes.Contains(values[name], []byte{0}) {
			return nil, &runtime.Error{Kind: runtime.ErrInvalid, What: "set the variable " + variable, Why: fmt.Errorf("the secret %s has a zero byte", name),
				Do: fmt.Sprintf("store it without one, or mount it as a file only: container: {files: [{secret: %s}]}", name)}
		}
	}
	if err := writeSecrets(c.cfg.SecretDir, secretsDir(c.cfg, c.task.ID), c.spec, values); err != nil {
		return nil, fmt.Errorf("keep secrets in memory: %w", err)
	}
	return c.savedSecretMounts()
}

// savedSecretMounts returns the mounts for secrets that an earlier fetch has
// left in memory. After a reboot there are none.
func (c *container) savedSecretMounts() ([]mount, error) {
	if !c.spec.MountsSecrets() {
		return nil, nil
	}
	dir := secretsDir(c.cfg, c.task.ID)
	if _, err := os.Stat(filepath.Join(dir, secretsEnv)); err != nil {
		return nil, errors.New("its secrets are not in memory any more, and only a master has them")
	}
	var out []mount
	files := c.spec.ContainerOptions().Files
	if len(c.spec.Secrets) > 0 || slices.ContainsFunc(files, func(f model.ContainerFile) bool { return f.AmongSecrets() }) {
		createMountPoints(dir, &c.spec)
		out = append(out, readOnly(secretsPath, dir))
	}
	for i, f := range files {
		if f.Secret != "" && !f.AmongSecrets() {
			out = append(out, readOnly(f.Target(), filepath.Join(dir, secretFiles, strconv.Itoa(i))))
		}
	}
	if len(c.spec.Secrets) == 0 {
		return out, nil
	}
	self, err := os.Executable()
	return append(out, readOnly(wrapperPath, self)), err
}

// createMountPoints creates in dir, which becomes secretsPath, what the app mounts below /var/run/secrets. In most images
// that is the same directory, and an engine cannot write to it. Errors are ignored: the name may be that of a secret, and
// if the image needs the mount point, the engine reports it.
func createMountPoints(dir string, spec *model.AppSpec) {
	points := spec.MountPoints()
	for i, at := range points {
		name, below := strings.CutPrefix(at, "/var"+secretsPath+"/")
		if !below {
			continue
		}
		file := i >= len(points)-len(spec.ContainerOptions().Files)
		if i < len(spec.Volumes) && spec.Volumes[i].HostPath != "" {
			info, err := os.Stat(spec.Volumes[i].HostPath)
			file = err == nil && !info.IsDir()
		}
		if at = filepath.Join(dir, name); file {
			_ = os.MkdirAll(filepath.Dir(at), 0o755)
			_ = unix.Mknod(at, unix.S_IFREG|0o444, 0)
		} else {
			_ = os.MkdirAll(at, 0o755)
		}
	}
}

func readOnly(path, source string) mount {
	return mount{Path: path, ReadOnly: true, dir: source}
}

func secretsDir(cfg Config, task string) string {
	return filepath.Join(cfg.SecretDir, containerID(task))
}

// writeSecrets writes the files of one task below root, a tmpfs.
func writeSecrets(root, dir string, spec model.AppSpec, values map[string][]byte) error {
	if err := ensureTmpfs(root); err != nil {
		return err
	}
	// An earlier attempt may have left other values.
	if err := os.RemoveAll(dir); err != nil {
		return err
	}
	if err := os.Mkdir(dir, 0o755); err != nil { // root is closed to other users; the container mounts only this directory
		return err
	}
	var env bytes.Buffer
	uid, mode := owner(spec.User)
	write := func(name string, value []byte, f model.ContainerFile) error {
		return writeOwned(filepath.Join(dir, name), value, f, uid, mode)
	}
	for variable, name := range spec.Secrets {
		value, ok := values[name]
		if !ok {
			return fmt.Errorf("the master did not send %s", name)
		}
		fmt.Fprintf(&env, "%s=%s\x00", variable, value)
		if err := write(filepath.Base(name), value, model.ContainerFile{}); err != nil {
			return err
		}
	}
	if err := errors.Join(os.Mkdir(filepath.Join(dir, secretFiles), 0o755), write(secretsEnv, env.Bytes(), model.ContainerFile{})); err != nil {
		return err
	}
	for i, f := range spec.ContainerOptions().Files {
		name, value := filepath.Join(secretFiles, strconv.Itoa(i)), []byte(f.Content)
		if f.AmongSecrets() {
			name = filepath.Base(f.Target())
		} else if f.Secret == "" {
			continue // see textMounts
		}
		if f.Secret != "" {
			var ok bool
			if value, ok = values[f.Secret]; !ok {
				return fmt.Errorf("the master did not send %s", f.Secret)
			}
		}
		if err := write(name, value, f); err != nil {
			return err
		}
	}
	return nil
}

// writeOwned replaces a file. uid and mode count where f has none.
func writeOwned(path string, value []byte, f model.ContainerFile, uid int, mode os.FileMode) error {
	gid, mode := -1, cmp.Or(os.FileMode(f.Mode), mode)
	if f.UID != nil {
		uid = int(*f.UID)
	}
	if f.GID != nil {
		gid = int(*f.GID)
	}
	if err := os.WriteFile(path, value, mode); err != nil {
		return err
	}
	return errors.Join(os.Chmod(path, mode), os.Chown(path, uid, gid))
}

// owner returns the owner and mode of the files: only the container's user may
// read them if its number is known. A user's name has its number in the image
// only; then every user of the container may read them.
func owner(user string) (uid int, mode os.FileMode) {
	if n, _, ok := model.UserIDs(user); ok {
		return int(n), 0o400
	}
	return 0, 0o444
}

// ensureTmpfs mounts a tmpfs at root, without swap if the kernel supports that (6.4). It leaves a root that is in
// memory already, as below /run: that may be swapped.
func ensureTmpfs(root string) error {
	if err := os.MkdirAll(root, 0o700); err != nil {
		return err
	}
	var st unix.Statfs_t
	if err := unix.Statfs(root, &st); err != nil {
		return err
	}
	if st.Type == unix.TMPFS_MAGIC || st.Type == unix.RAMFS_MAGIC {
		return os.Chmod(root, 0o700)
	}
	const flags = unix.MS_NOSUID | unix.MS_NODEV | unix.MS_NOEXEC
	err := unix.Mount("tmpfs", root, "tmpfs", flags, maxTmpfs+",mode=0700,noswap")
	if errors.Is(err, unix.EINVAL) {
		err = unix.Mount("tmpfs", root, "tmpfs", flags, maxTmpfs+",mode=0700")
	}
	return err
}

// removeSecrets removes the secrets of a task that has ended.
func removeSecrets(cfg Config, task string) error {
	if cfg.SecretDir == "" {
		return nil
	}
	err := os.RemoveAll(secretsDir(cfg, task))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// removeUnknownSecrets removes the secrets of tasks that do not run here.
func (a *Agent) removeUnknownSecrets() {
	entries, err := os.ReadDir(a.cfg.SecretDir)
	if a.cfg.SecretDir == "" || err != nil {
		return
	}
	live := a.workerDirs()
	for _, e := range entries {
		if !live[e.Name()] {
			os.RemoveAll(filepath.Join(a.cfg.SecretDir, e.Name()))
		}
	}
}

// wrapped puts the program that sets the secrets before a command inside the
// container.
func (c *container) wrapped(args []string) []string {
	if len(c.spec.Secrets) == 0 {
		return args
	}
	return append([]string{wrapperPath}, args...)
}

// withSecrets runs inside the container: it adds the secrets to its environment
// and replaces itself by the app.
func withSecrets(args []string) error {
	raw, err := os.ReadFile(filepath.Join(secretsPath, secretsEnv))
	if err != nil {
		return err
	}
	if len(args) == 0 {
		return errors.New("the image has no command")
	}
	for kv := range strings.SplitSeq(strings.TrimSuffix(string(raw), "\x00"), "\x00") {
		key, value, _ := strings.Cut(kv, "=")
		if err := os.Setenv(key, value); err != nil {
			return err
		}
	}
	path, err := exec.LookPath(args[0])
	if err != nil {
		return err
	}
	return syscall.Exec(path, args, os.Environ())
}

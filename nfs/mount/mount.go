// Package mount mounts a volume at a directory of this host: with a FUSE client or, on
// request, the kernel's NFS client. Both use NFSv4.1.
//
// Each mount has a process of its own, so that restarts and upgrades of the agent do not affect
// mounts, open files and locks. It is the FUSE client, or forwards the connections of the kernel's.
// It runs the same binary: main must call Applet first.
package mount

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sort"
	"strconv"
	"strings"
	"syscall"
	"time"

	"appliance/nfs/client"
	"appliance/nfs/rpc"
	"appliance/raft/mounts"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"
)

// Spec describes a mount.
type Spec struct {
	Volume string `json:"volume"`
	Target string `json:"target"` // an absolute path; created if missing
	// Endpoint is the agent's local volume endpoint, which expects a hello line: the path of a unix
	// socket, or host:port. The FUSE client reconnects to it when the connection breaks.
	Endpoint string `json:"endpoint"`
	// Kernel prefers the kernel's NFS client, if there is one. It has no delegations. Changes by other
	// hosts can be visible three seconds late, and hosts that append to a file at the same time
	// overwrite each other's data. Endpoint must be a unix socket then.
	Kernel bool `json:"kernel,omitempty"`
	// Pin keeps the network namespace of the kernel's client. It is set in the state file only.
	Pin string `json:"pin,omitempty"`
	// ClientID permanently identifies this host (the node's id): two hosts with the same id would take
	// over each other's locks.
	ClientID string `json:"client_id"`
	StateDir string `json:"state_dir"` // contains one state file and log per mount
}

// Kinds of mounts.
const (
	KindKernel = "nfs"
	KindFUSE   = "fuse"
)

// Status describes a mount created by this package.
type Status struct {
	Spec
	Kind    string `json:"kind"`
	PID     int    `json:"pid"` // of the mount process
	Healthy bool   `json:"healthy"`
}

const (
	startTimeout = 20 * time.Second // for the first reply of the volume
	stopTimeout  = 10 * time.Second // for the mount process to close its files
	lastChance   = time.Second      // for a start that is cancelled: a killed process leaves its session behind
	claimTimeout = 2 * time.Second  // for others to let go of the lock with which they ask for the mount process
	stopPoll     = 10 * time.Millisecond
	fuseType     = "fuse.appliance-volume"
	mountsLock   = "mounts.lock"
)

// ErrBusy: the mount is in use. Stop its users, or call ForceUnmount.
var ErrBusy = errors.New("mount is in use")

func (s Spec) check() error {
	switch {
	case s.Volume == "" || s.Endpoint == "" || s.ClientID == "" || s.StateDir == "":
		return errors.New("mount: volume, endpoint, client id and state directory are required")
	case !filepath.IsAbs(s.Target) || filepath.Clean(s.Target) != s.Target || s.Target == "/":
		return fmt.Errorf("mount: target %q must be a clean absolute path", s.Target)
	}
	return nil
}

// owner returns the NFS client identifier of a FUSE mount: each mount is a separate client.
func (s Spec) owner() string { return s.ClientID + "/" + s.Volume + s.Target }

func (s Spec) number() uint64 {
	h := fnv.New64a()
	io.WriteString(h, s.Target)
	return h.Sum64()
}

func (s Spec) base() string      { return filepath.Join(s.StateDir, fmt.Sprintf("mount-%016x", s.number())) }
func (s Spec) stateFile() string { return s.base() + ".json" }
func (s Spec) lockFile() string  { return s.base() + ".lock" }
func (s Spec) logFile() string   { return s.base() + ".log" }

// Mount mounts the volume at s.Target. It is idempotent: a healthy mount of the same volume is
// kept, a dead one is replaced. It returns when the volume responds.
func Mount(ctx context.Context, s Spec) error {
	unlock, err := s.lock()
	if err != nil {
		return err
	}
	defer unlock()
	if st, ok := read(s.stateFile()); ok {
		if err := st.revive(ctx); err != nil {
			return err
		}
		if st.healthy() && st.Volume == s.Volume {
			return nil // without access to it, which would wait for an unreachable server
		}
		if st.healthy() {
			return fmt.Errorf("volume %s is already mounted at %s: unmount it first", st.Volume, s.Target)
		}
		if err := clean(ctx, st); err != nil {
			return err
		}
	}
	if err := os.MkdirAll(s.Target, 0o755); err != nil && !errors.Is(err, syscall.ENOTCONN) && !errors.Is(err, os.ErrExist) {
		return fmt.Errorf("mount %s: %w", s.Volume, err)
	}
	s.Kernel = s.Kernel && haveNFS()
	left, _ := filepath.Glob(s.base() + "-*.net") // of processes that were killed before they had mounted; the pattern is valid
	for _, pin := range left {
		unpin(pin)
	}
	if err := startProcess(ctx, s); err != nil {
		return fmt.Errorf("mount %s at %s: %w", s.Volume, s.Target, err)
	}
	return nil
}

// clean removes a mount whose client has died.
func clean(ctx context.Context, st Status) error {
	if err := st.detach(); err != nil {
		return err
	}
	if st.Kind == KindFUSE { // its process may still run, and has the same client identifier as the next
		st.awaitExit(context.WithoutCancel(ctx)) // it may be saving changes
	}
	return st.forget()
}

func (st Status) detach() error {
	if mounted(st.Target) {
		if err := unix.Unmount(st.Target, unix.MNT_DETACH); err != nil && err != unix.EINVAL {
			return fmt.Errorf("remove dead mount %s: %w", st.Target, err)
		}
	}
	return nil
}

// forget removes the state of a mount after awaitExit.
func (st Status) forget() error {
	if st.Kind == KindFUSE { // a process that was still starting may have mounted meanwhile
		if err := st.detach(); err != nil {
			return err
		}
	}
	return errors.Join(gone(os.Remove(st.stateFile())), gone(os.Remove(st.lockFile())))
}

func gone(err error) error {
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	return err
}

// Unmount unmounts a volume and returns when the client has closed everything. It is no error if
// the target is not mounted; if it is in use it returns ErrBusy.
func Unmount(ctx context.Context, stateDir, target string) error {
	return unmount(ctx, stateDir, target, 0)
}

// ForceUnmount unmounts a volume even if processes use it; their requests fail.
func ForceUnmount(ctx context.Context, stateDir, target string) error {
	return unmount(ctx, stateDir, target, unix.MNT_FORCE|unix.MNT_DETACH)
}

// Release tells the server that the client of a mount that ended with a reboot will not return, and
// removes the empty target. Otherwise a restarted server, and all its clients, would wait for it
// until the end of the grace period. A target that is mounted, or is being mounted, is not changed.
func Release(ctx context.Context, s Spec) error {
	unlock, err := s.lock()
	if err != nil {
		return err
	}
	defer unlock()
	if _, known := read(s.stateFile()); known || mounted(s.Target) {
		return nil
	}
	owners := []string{s.owner()}
	if s.Kernel && haveNFS() {
		kernel, err := s.kernelOwner()
		if err != nil {
			return err
		}
		owners = append(owners, kernel)
	}
	for _, owner := range owners {
		if err := s.release(ctx, owner); err != nil {
			return fmt.Errorf("release volume %s: %w", s.Volume, err)
		}
	}
	return gone(os.Remove(s.Target))
}

func (s Spec) release(ctx context.Context, owner string) error {
	cfg := s.clientConfig(slog.New(slog.DiscardHandler))
	cfg.Owner = owner
	c := client.New(cfg)
	defer c.Close()
	_, err := c.Getattr(client.Caller{C: ctx.Done()}, nil) // the new session replaces the old state
	if errors.Is(err, rpc.ErrFenced) {
		return nil // a fenced client has no state
	}
	return err
}

// clientConfig returns the configuration of a client with a new verifier, so that the server drops
// previous state of the same owner.
func (s Spec) clientConfig(log *slog.Logger) client.Config {
	cfg := client.Config{Dial: s.dial, Owner: s.owner(), Log: log}
	rand.Read(cfg.Verifier[:])
	return cfg
}

func unmount(ctx context.Context, stateDir, target string, flags int) error {
	s := Spec{StateDir: stateDir, Target: target}
	st, known := read(s.stateFile())
	if err := st.revive(ctx); err != nil { // it needs answers to the last requests of the kernel
		return err
	}
	if mounted(target) {
		err := unix.Unmount(target, flags)
		switch {
		case err == unix.EBUSY:
			return fmt.Errorf("%w: %s", ErrBusy, target)
		case err != nil && err != unix.EINVAL:
			return fmt.Errorf("unmount %s: %w", target, err)
		}
	}
	if !known {
		return nil
	}
	st.awaitExit(ctx)
	return errors.Join(st.forget(), gone(os.Remove(s.logFile())))
}

func (st Status) awaitExit(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, stopTimeout)
	defer cancel()
	for st.alive() {
		select {
		case <-ctx.Done():
			if st.Kind == KindFUSE {
				unix.Kill(st.PID, unix.SIGKILL) // it is unmounted, but cannot reach the server to close the session
			}
			return // the kernel's client may have users in containers, which need the process
		case <-time.After(stopPoll):
		}
	}
}

// List returns the mounts recorded in stateDir, by target.
func List(stateDir string) ([]Status, error) {
	names, err := filepath.Glob(filepath.Join(stateDir, "mount-*.json"))
	if err != nil {
		return nil, err
	}
	var out []Status
	for _, n := range names {
		if st, ok := read(n); ok {
			st.Healthy = st.healthy()
			out = append(out, st)
		}
	}
	sort.Slice(out, func(i, j int) bool { return out[i].Target < out[j].Target })
	return out, nil
}

func read(path string) (st Status, ok bool) {
	b, err := os.ReadFile(path)
	return st, err == nil && json.Unmarshal(b, &st) == nil
}

func write(st Status) error {
	b, err := json.Marshal(st)
	if err != nil {
		return err
	}
	tmp := st.stateFile() + ".tmp"
	if err := os.WriteFile(tmp, b, 0o600); err != nil {
		return err
	}
	return os.Rename(tmp, st.stateFile())
}

// claim makes this process the one of the mount. If there is another, it returns EWOULDBLOCK after claimTimeout.
func (s Spec) claim() (unlock func(), err error) {
	return lockFile(s.lockFile(), func(fd uintptr) error {
		for end := time.Now().Add(claimTimeout); ; time.Sleep(time.Millisecond) {
			if err := unix.Flock(int(fd), unix.LOCK_EX|unix.LOCK_NB); err != unix.EWOULDBLOCK || time.Now().After(end) {
				return err
			}
		}
	})
}

// alive reports whether the mount process runs: it holds a file lock all the time. The lock that asks for that is
// shared, or two who ask at once would take each other for the process.
func (st Status) alive() bool {
	f, err := os.OpenFile(st.lockFile(), os.O_RDWR, 0)
	if err != nil {
		return false
	}
	defer f.Close()
	return unix.Flock(int(f.Fd()), unix.LOCK_SH|unix.LOCK_NB) == unix.EWOULDBLOCK
}

// healthy does not access the mount itself, which would block while the server is down.
func (st Status) healthy() bool { return mounted(st.Target) && st.alive() }

// mounted reports whether the target is an NFS mount or one of this package.
func mounted(target string) bool {
	return mountAt(target) != nil
}

// mountAt returns nil unless the target is mounted.
func mountAt(target string) *mountinfo.Info {
	if dir, err := filepath.EvalSymlinks(filepath.Dir(target)); err == nil { // as in the kernel's list
		target = filepath.Join(dir, filepath.Base(target))
	}
	for _, m := range slices.Backward(mounts.Of("self", mountinfo.FSTypeFilter(fuseType, "nfs", "nfs4"))) {
		if m.Mountpoint == target {
			return m
		}
	}
	return nil
}

// LostBy reports whether a process, such as that of a container, has a FUSE mount of the volume whose mount process has
// ended. Every access to its files fails then, also after the volume was mounted again. If the mount ended just before the
// container started, that has the host's directory under it instead, which counts as well.
func (s Spec) LostBy(pid int) bool {
	own, alive := mountAt(s.Target), Status{Spec: s}.alive()
	return slices.ContainsFunc(mounts.Of(strconv.Itoa(pid), nil), func(m *mountinfo.Info) bool {
		if m.FSType != fuseType {
			return s.bindsMountPoint(m)
		}
		if m.Source != s.Volume || alive && own != nil && m.Major == own.Major && m.Minor == own.Minor {
			return false // without access to it, which could wait
		}
		_, err := os.Stat(fmt.Sprintf("/proc/%d/root%s", pid, m.Mountpoint))
		return errors.Is(err, syscall.ENOTCONN)
	})
}

// bindsMountPoint reports whether m is a bind mount of the directory under the volume's mount, or of a part of it. Only the
// last two names are compared, because m.Root is a path within the host's file system, wherever that is mounted.
func (s Spec) bindsMountPoint(m *mountinfo.Info) bool {
	end := filepath.Join("/", filepath.Base(filepath.Dir(s.Target)), filepath.Base(s.Target))
	return strings.Contains(m.Root+"/", end+"/")
}

// lock validates the spec and locks out other mounts and releases of its target. Each target has one byte of a file: its
// holder may wait for a server, which must not delay other volumes.
func (s Spec) lock() (unlock func(), err error) {
	if err := s.check(); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(s.StateDir, 0o755); err != nil {
		return nil, fmt.Errorf("mount %s: %w", s.Volume, err)
	}
	return lockFile(filepath.Join(s.StateDir, mountsLock), func(fd uintptr) error {
		return unix.FcntlFlock(fd, unix.F_OFD_SETLKW, &unix.Flock_t{Type: unix.F_WRLCK, Start: int64(s.number() >> 1), Len: 1})
	})
}

func lockFile(path string, lock func(fd uintptr) error) (unlock func(), err error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	if err := lock(f.Fd()); err != nil {
		f.Close()
		return nil, fmt.Errorf("lock %s: %w", path, err)
	}
	return func() { f.Close() }, nil
}

// startProcess starts the mount process and waits until it has mounted the volume or returns its
// error.
func startProcess(ctx context.Context, s Spec) error {
	spec, err := json.Marshal(s)
	if err != nil {
		return err
	}
	logf, err := os.OpenFile(s.logFile(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer logf.Close()
	r, w, err := os.Pipe()
	if err != nil {
		return err
	}
	defer r.Close()
	cmd := exec.Command("/proc/self/exe") // the running binary, even if an upgrade has replaced the file
	cmd.Args = []string{"appliance-mount", s.Volume, s.Target}
	cmd.Env = append(os.Environ(), appletEnv+"="+appletName, specEnv+"="+string(spec))
	cmd.Stdout, cmd.Stderr, cmd.Dir = logf, logf, "/"
	cmd.ExtraFiles = []*os.File{w}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	err = cmd.Start()
	w.Close()
	if err != nil {
		return err
	}
	go cmd.Wait() // reaps it if it ends first
	r.SetReadDeadline(time.Now().Add(startTimeout + 5*time.Second))
	defer context.AfterFunc(ctx, func() { r.SetReadDeadline(time.Now().Add(lastChance)) })()
	b, err := io.ReadAll(io.LimitReader(r, 4096))
	switch {
	case string(b) == "ok":
		return nil
	case len(b) > 0:
		return errors.New(string(b))
	}
	cmd.Process.Kill()
	return fmt.Errorf("the mount process did not start (%w); see %s", errors.Join(err, ctx.Err()), s.logFile())
}

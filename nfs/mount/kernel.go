package mount

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"appliance/nfs/rpc"
	"appliance/nfs/tunnel"

	"golang.org/x/sys/unix"
)

// The kernel's client connects to an endpoint in a network namespace that contains nothing else: a
// thread of the mount process mounts in it, and listens there. So no process of the host or of a
// container with the host's network can connect to it, its port is never in use by another program,
// the identifier of the host's other NFS mounts stays as it is, and no two volumes share a client.
//
// The namespace is pinned by a bind mount, so that another process can continue for one that was
// killed. Without an endpoint the users of the mount would wait for ever, some even after SIGKILL.

// errNoKernelClient means that the caller must use FUSE.
var errNoKernelClient = errors.New("this kernel has no usable NFS client")

const (
	kernelHost = "127.0.0.1"
	kernelPort = "2049"
	// clientsFile lists the NFS clients of the thread's network namespace after a line of titles.
	clientsFile = "/proc/thread-self/net/nfsfs/servers"
	// clientsPoll is how often the process checks whether the kernel still has a client.
	clientsPoll = time.Second
)

// abandonTime is how long after SIGTERM requests get errors if the agent does not answer. Otherwise
// they wait for it. At a shutdown systemd sends SIGTERM to all processes, after it has stopped the
// agent, and waits for them.
const abandonTime = time.Minute

// serveKernel mounts the volume with the kernel's client and forwards its connections until it has
// ended. If s.Pin is set, it continues for a process that was killed.
func serveKernel(s Spec, ready *os.File, log *slog.Logger) error {
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // and never unlock: the thread stays in the namespace, and ends with it
		done <- s.serveInNamespace(ready, log)
	}()
	return <-done
}

func (s Spec) serveInNamespace(ready *os.File, log *slog.Logger) error {
	again := s.Pin != ""
	if !again {
		s.Pin = fmt.Sprintf("%s-%d.net", s.base(), os.Getpid())
	}
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	err := s.openEndpoint(ctx, !again, log)
	if err == nil {
		err = write(Status{Spec: s, Kind: KindKernel, PID: os.Getpid()}) // first, so that no mount is unknown
	}
	if err == nil && !again {
		err = mountKernel(s)
	}
	if err != nil {
		if !again { // otherwise the next process tries
			os.Remove(s.stateFile())
			unpin(s.Pin)
		}
		return err
	}
	fmt.Fprint(ready, "ok")
	ready.Close()
	log.Info("volume mounted with the kernel's client", "again", again)
	for kernelClients() {
		time.Sleep(clientsPoll)
	}
	unpin(s.Pin)
	log.Info("volume unmounted")
	return nil
}

// openEndpoint moves the thread into the network namespace and serves the kernel there until ctx ends.
func (s Spec) openEndpoint(ctx context.Context, create bool, log *slog.Logger) error {
	if err := enterNamespace(s.Pin, create); err != nil {
		return fmt.Errorf("%w: network namespace: %w", errNoKernelClient, err)
	}
	l, err := kernelEndpoint(s.ClientID)
	if err != nil {
		return fmt.Errorf("%w: %w", errNoKernelClient, err)
	}
	t := &tunnel.Tunnel{Log: log, Dial: s.kernelDial(log)}
	go func() {
		if err := t.ServeKernel(ctx, l, s.Volume); err != nil {
			log.Error("the endpoint of the kernel's client has failed", "err", err)
			os.Exit(1) // the agent starts another process, which continues
		}
	}()
	return nil
}

// kernelDial returns the function that connects to the volume for the kernel.
func (s Spec) kernelDial(log *slog.Logger) func(context.Context, string) (net.Conn, error) {
	term := make(chan os.Signal, 1)
	signal.Notify(term, unix.SIGTERM)
	var abandoned atomic.Int64 // Unix time in seconds
	go func() {
		for range term {
			abandoned.Store(time.Now().Unix())
		}
	}()
	var fenced atomic.Bool
	end := sync.OnceFunc(func() {
		log.Error("this host may no longer use the volume")
		if st, ok := read(s.stateFile()); ok && st.PID == os.Getpid() {
			unix.Unmount(s.Target, unix.MNT_DETACH)
		}
	})
	return func(ctx context.Context, _ string) (net.Conn, error) {
		if fenced.Load() { // for ever, since files are open; a later mount is another file system
			return nil, rpc.ErrFenced
		}
		c, err := s.dial(ctx)
		switch {
		case errors.Is(err, rpc.ErrFenced):
			fenced.Store(true)
			go end() // it needs answers to the last requests of the kernel
		case err != nil && time.Since(time.Unix(abandoned.Load(), 0)) < abandonTime:
			return nil, fmt.Errorf("%w: the node has stopped: %w", rpc.ErrFenced, err)
		}
		return c, err
	}
}

// enterNamespace moves the thread into the network namespace at pin, or into a new one that it pins
// there.
func enterNamespace(pin string, create bool) error {
	f, err := os.OpenFile(pin, os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	defer f.Close()
	if !create {
		return unix.Setns(int(f.Fd()), unix.CLONE_NEWNET)
	}
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		return errors.Join(err, os.Remove(pin))
	}
	if err := unix.Mount("/proc/thread-self/ns/net", pin, "", unix.MS_BIND, ""); err != nil {
		return errors.Join(err, os.Remove(pin))
	}
	return nil
}

// unpin lets a network namespace end with its last user.
func unpin(pin string) {
	unix.Unmount(pin, unix.MNT_DETACH)
	os.Remove(pin)
}

// revive starts the process of a mount with the kernel's client again if it was killed.
func (st Status) revive(ctx context.Context) error {
	if st.Kind != KindKernel || st.alive() {
		return nil
	}
	if _, err := os.Stat(st.Pin); err != nil {
		return nil // it has ended in order
	}
	return startProcess(ctx, st.Spec)
}

// Revive starts the processes of mounts with the kernel's client again that were killed. Meanwhile
// the users of the mounts wait.
func Revive(ctx context.Context, stateDir string) error {
	list, err := List(stateDir)
	errs := []error{err}
	for _, st := range list {
		unlock, err := st.lock()
		if err == nil {
			err = st.revive(ctx)
			unlock()
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// Abandon makes requests to mounts with the kernel's client fail from now on, because the agent has
// stopped and will not return. Otherwise their users could not end.
func Abandon(stateDir string) error {
	list, err := List(stateDir)
	for _, st := range list {
		if st.Kind == KindKernel && st.alive() {
			err = errors.Join(err, unix.Kill(st.PID, unix.SIGTERM))
		}
	}
	return err
}

// kernelEndpoint prepares the thread's network namespace for the kernel's client, and listens.
func kernelEndpoint(clientID string) (net.Listener, error) {
	if err := loopbackUp(); err != nil {
		return nil, fmt.Errorf("loopback interface: %w", err)
	}
	if err := setIdentifier(clientID); err != nil {
		return nil, fmt.Errorf("NFS client identifier: %w", err)
	}
	return net.Listen("tcp4", net.JoinHostPort(kernelHost, kernelPort))
}

func loopbackUp() error {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	r, err := unix.NewIfreq("lo")
	if err != nil {
		return err
	}
	r.SetUint16(unix.IFF_UP | unix.IFF_RUNNING)
	return unix.IoctlIfreq(fd, unix.SIOCSIFFLAGS, r)
}

// setIdentifier sets the client identifier of the thread's network namespace (Linux 5.3). Without
// it Linux uses the host name, which cloned machines share. /sys shows the settings of the host's
// namespace, so it needs a sysfs of its own.
func setIdentifier(id string) error {
	fs, err := unix.Fsopen("sysfs", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return err
	}
	defer unix.Close(fs)
	if err := unix.FsconfigCreate(fs); err != nil {
		return err
	}
	sys, err := unix.Fsmount(fs, unix.FSMOUNT_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(sys)
	f, err := unix.Openat(sys, "fs/nfs/net/nfs_client/identifier", unix.O_WRONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(f)
	_, err = unix.Write(f, []byte(id))
	return err
}

// kernelOwner is the name by which the kernel's client of this host is known to servers.
func (s Spec) kernelOwner() (string, error) {
	host, err := os.Hostname()
	return "Linux NFSv4.2 " + s.ClientID + "/" + host, err
}

func mountKernel(s Spec) error {
	err := unix.Mount(s.Volume+":/", s.Target, "nfs4", unix.MS_NOSUID|unix.MS_NODEV, kernelOptions(kernelHost, kernelPort))
	if err == unix.ENODEV || err == unix.EPROTONOSUPPORT {
		return fmt.Errorf("%w: %w", errNoKernelClient, err)
	}
	return err
}

// kernelOptions returns the mount options: version 4.2, for holes and extended attributes; hard, because otherwise a restart of the server causes
// I/O errors; lookupcache=positive, because a host that has cached "no journal" would read a
// half-written SQLite transaction of another host; a short attribute cache, because otherwise
// changes by other hosts become visible only after a minute.
func kernelOptions(host, port string) string {
	return strings.Join([]string{"vers=4.2", "proto=tcp", "sec=sys", "addr=" + host, "clientaddr=" + host, "port=" + port,
		"hard", "timeo=50", "retrans=2", "lookupcache=positive", "actimeo=3", "rsize=1048576", "wsize=1048576"}, ",")
}

// haveNFS reports whether this kernel has an NFSv4 client, and loads its module.
func haveNFS() bool {
	registered := func() bool {
		b, _ := os.ReadFile("/proc/filesystems")
		return strings.Contains(string(b), "\tnfs4\n")
	}
	if registered() {
		return true
	}
	exec.Command("modprobe", "nfsv4").Run() // errors show in the check below
	return registered()
}

// kernelClients reports whether the kernel has an NFS client in this network namespace: containers
// may use the file system after it was unmounted here.
func kernelClients() bool {
	f, err := os.Open(clientsFile)
	if err != nil {
		return false
	}
	defer f.Close()
	lines := bufio.NewScanner(f)
	lines.Scan()
	return lines.Scan()
}

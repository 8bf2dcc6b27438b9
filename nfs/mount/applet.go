package mount

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"time"

	"appliance/nfs/client"
	"appliance/nfs/rpc"
	"appliance/raft/mounts"
	"appliance/raft/trim"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"
)

const (
	appletEnv  = "APPLIANCE_APPLET"
	appletName = "fuse-mount"
	specEnv    = "APPLIANCE_MOUNT_SPEC"
	readyFD    = 3
)

// Applet runs a mount process if this process was started for that, and does not return then. main
// must call it first; it returns false in all other processes.
func Applet() bool {
	if os.Getenv(appletEnv) != appletName {
		return false
	}
	ready := os.NewFile(readyFD, "ready")
	if err := runApplet(ready); err != nil {
		fmt.Fprint(ready, err)
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(0)
	return true
}

func runApplet(ready *os.File) error {
	debug.SetGCPercent(50)
	var s Spec
	if err := json.Unmarshal([]byte(os.Getenv(specEnv)), &s); err != nil {
		return fmt.Errorf("%s: %w", specEnv, err)
	}
	_ = os.WriteFile("/proc/self/oom_score_adj", []byte("-500"), 0) // all its users would lose their files; a container may forbid it
	signal.Ignore(unix.SIGHUP, unix.SIGINT, unix.SIGPIPE)
	unlock, err := s.claim()
	if err != nil {
		return err
	}
	defer unlock()
	log := slog.New(slog.NewTextHandler(shortLog{os.Stderr, s.logFile()}, nil)).With("volume", s.Volume, "target", s.Target)
	if s.Pin == "" {
		err = reachable(s)
	}
	if err != nil {
		return err
	}
	if s.Kernel {
		err := serveKernel(s, ready, log)
		if s.Pin != "" || !errors.Is(err, errNoKernelClient) {
			return err
		}
		log.Info("using FUSE", "err", err)
	}
	runtime.GOMAXPROCS(1) // the process passes on small messages: to wake another thread takes longer than to do the work
	var fs *fileSystem
	cfg := s.clientConfig(log)
	cfg.Shared = func() { fs.shared() }
	c := client.New(cfg)
	defer c.Close()
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	root, err := c.Getattr(client.Caller{C: ctx.Done()}, nil)
	cancel()
	if err != nil {
		return fmt.Errorf("volume %s does not answer: %w", s.Volume, err)
	}
	fs = newFileSystem(c, root)
	if err := write(Status{Spec: s, Kind: KindFUSE, PID: os.Getpid()}); err != nil { // first, so that no mount is unknown
		return err
	}
	dev, err := mountFUSE(fs, s.Volume, s.Target, log) // after an error, the next Mount or Unmount removes what is left
	if err != nil {
		return fmt.Errorf("FUSE: %w", err)
	}
	c.Take()
	fmt.Fprint(ready, "ok")
	ready.Close()
	log.Info("volume mounted")
	go fs.followVersions()
	go unmountOnTerm(s.Target, log)
	go trim.Program(context.Background()) // the mount uses little of the program
	go func() {
		<-c.Fenced()
		// Processes with open files get errors from now on: a later mount is another file system.
		unix.Unmount(s.Target, unix.MNT_DETACH)
		log.Error("volume unmounted: this host may no longer use it")
		os.Exit(1)
	}()
	dev.wait()
	log.Info("volume unmounted")
	return nil
}

// unmountOnTerm unmounts after SIGTERM if the mount is unused. A used one stays, because its users
// would lose their files.
func unmountOnTerm(target string, log *slog.Logger) {
	term := make(chan os.Signal, 1)
	signal.Notify(term, unix.SIGTERM)
	for range term {
		err := unmountUnused(target)
		for try := 0; err != nil && try < 5; try++ { // its users may be ending, too
			time.Sleep(50 * time.Millisecond)
			err = unmountUnused(target)
		}
		if err != nil {
			log.Warn("SIGTERM ignored: the mount is in use", "err", err)
		}
	}
}

// unmountUnused also refuses while a process has the file system at another path. The bind mounts of containers do not
// make this one busy.
func unmountUnused(target string) error {
	if own := mountAt(target); own != nil {
		elsewhere := func(m *mountinfo.Info) (skip, stop bool) {
			return m.Major != own.Major || m.Minor != own.Minor || m.Mountpoint == own.Mountpoint, false
		}
		processes, _ := filepath.Glob("/proc/[0-9]*") // the pattern is valid
		if slices.ContainsFunc(processes, func(dir string) bool { return len(mounts.Of(filepath.Base(dir), elsewhere)) > 0 }) {
			return unix.EBUSY
		}
	}
	return unix.Unmount(target, 0)
}

// refusedTimeout is how long a refusal may be temporary, because the volume is just being created
// on its node.
const refusedTimeout = 3 * time.Second

// reachable waits until the endpoint accepts the volume. It returns an error if it keeps refusing.
func reachable(s Spec) error {
	start := time.Now()
	deadline := start.Add(startTimeout)
	for {
		ctx, cancel := context.WithDeadline(context.Background(), deadline)
		c, err := s.dial(ctx)
		cancel()
		if err == nil {
			return c.Close()
		}
		if errors.Is(err, rpc.ErrRefused) && time.Since(start) > refusedTimeout || time.Now().After(deadline) {
			return fmt.Errorf("endpoint %s: %w", s.Endpoint, err)
		}
		time.Sleep(50 * time.Millisecond)
	}
}

// dial connects to the endpoint and sends the volume's name.
func (s Spec) dial(ctx context.Context) (net.Conn, error) {
	network := "tcp"
	if strings.HasPrefix(s.Endpoint, "/") {
		network = "unix"
	}
	c, err := (&net.Dialer{}).DialContext(ctx, network, s.Endpoint)
	if err != nil {
		return nil, err
	}
	c = rpc.Adopt(c)
	if d, ok := ctx.Deadline(); ok {
		c.SetDeadline(d)
	}
	err = rpc.WriteHello(c, s.Volume)
	if err == nil {
		err = rpc.ReadHelloReply(c)
	}
	if err != nil {
		c.Close()
		return nil, err
	}
	c.SetDeadline(time.Time{})
	return c, nil
}

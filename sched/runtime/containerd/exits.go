package containerd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"time"

	apievents "github.com/containerd/containerd/api/events"
	"github.com/containerd/containerd/v2/core/events"
	"github.com/containerd/containerd/v2/pkg/shim"
	"github.com/containerd/containerd/v2/pkg/shutdown"

	"appliance/sched/runtime"
)

// exitsDir is the directory beside the server's socket where exits are stored
// until the container is removed.
const exitsDir = "exits"

// recorder is the shim's event publisher. It also writes each exit to disk,
// because containerd has no record of containers that ended while it was down.
type recorder struct {
	shim.Publisher
	shutdown.Service
	dir string

	mu    sync.Mutex // held while an exit is written
	ended bool
}

// Publish runs in the shim, whose working directory is the bundle.
func (r *recorder) Publish(ctx context.Context, topic string, event events.Event) error {
	if e, ok := event.(*apievents.TaskExit); ok && e.ID == e.ContainerID {
		exit := runtime.Exit{Known: true, Code: int(e.ExitStatus), At: e.ExitedAt.AsTime(), OOM: oomKilled(bundleCgroup("."))}
		r.mu.Lock()
		if !r.ended {
			// There is nobody to report an error to; the server usually gets the
			// event anyway.
			_ = writeExit(r.dir, e.ContainerID, byShim, exit)
		}
		r.mu.Unlock()
	}
	return r.Publisher.Publish(ctx, topic, event)
}

// Shutdown is called when the task has been deleted, before the server gets its
// answer. Events may still be queued then. Nothing is written afterwards: it
// would outlast the container, or count for the next one of that name.
func (r *recorder) Shutdown() {
	r.mu.Lock()
	r.ended = true
	r.mu.Unlock()
	r.Service.Shutdown()
}

// bundleCgroup reads the container's cgroup path from its bundle.
func bundleCgroup(bundle string) string {
	b, err := os.ReadFile(filepath.Join(bundle, "config.json"))
	if err != nil {
		return ""
	}
	var spec struct {
		Linux struct {
			CgroupsPath string `json:"cgroupsPath"`
		} `json:"linux"`
	}
	if json.Unmarshal(b, &spec) != nil {
		return ""
	}
	return spec.Linux.CgroupsPath
}

func exitPath(dir, id string) string { return filepath.Join(dir, id+".json") }

// The writers of exits. Each has a temporary file of its own, which stays if it
// is killed.
const (
	byShim   = "shim"
	byDriver = "driver"
)

func tempPath(dir, id, writer string) string { return filepath.Join(dir, id+"."+writer) }

// writeExit keeps the first record of an exit: if both the shim and the driver
// write one, the first is more precise.
func writeExit(dir, id, writer string, exit runtime.Exit) error {
	if _, ok := readExit(dir, id); ok { // a temporary file that has stayed may be a link to it
		return nil
	}
	b, err := json.Marshal(exit)
	if err != nil {
		return err
	}
	temp := tempPath(dir, id, writer)
	defer os.Remove(temp)
	if err = os.WriteFile(temp, b, 0o600); err == nil {
		err = os.Link(temp, exitPath(dir, id))
	}
	if errors.Is(err, fs.ErrExist) {
		return nil
	}
	return err
}

func readExit(dir, id string) (runtime.Exit, bool) {
	b, err := os.ReadFile(exitPath(dir, id))
	if err != nil {
		return runtime.Exit{}, false
	}
	var exit runtime.Exit
	if json.Unmarshal(b, &exit) != nil {
		return runtime.Exit{}, false
	}
	return exit, true
}

// A started marker distinguishes a container that was never started from one
// whose exit was not recorded. Both kinds of files are on tmpfs, so a reboot
// removes them like the containers.
func startedPath(dir, id string) string { return filepath.Join(dir, id+".started") }

func markStarted(dir, id string, at time.Time) error {
	if err := os.WriteFile(startedPath(dir, id), []byte(at.UTC().Format(time.RFC3339Nano)), 0o600); err != nil {
		return fmt.Errorf("mark container as started: %w", err)
	}
	return nil
}

func startedAt(dir, id string) time.Time {
	b, err := os.ReadFile(startedPath(dir, id))
	if err != nil {
		return time.Time{}
	}
	at, err := time.Parse(time.RFC3339Nano, string(b))
	if err != nil {
		return time.Unix(0, 0) // started, but the time is lost
	}
	return at
}

func forgetExit(dir, id string) error {
	return errors.Join(removeFile(exitPath(dir, id)), removeFile(startedPath(dir, id)),
		removeFile(tempPath(dir, id, byShim)), removeFile(tempPath(dir, id, byDriver)))
}

func removeFile(path string) error {
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

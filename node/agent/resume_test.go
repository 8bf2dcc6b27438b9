package agent

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"appliance/raft/model"
	"appliance/raft/needs"
	"appliance/sched/runtime"
	"appliance/sched/runtime/fake"
)

func TestOnlyTheOldestDirectoriesOfEndedTasksAreRemoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := oneTask(t, 0)
		b.stop()
		tasks := []string{"web.1"} // by age, which is not the order of their names
		for i := range keepDirs + 2 {
			tasks = append(tasks, fmt.Sprint("web.", 900-i))
		}
		for i, id := range tasks {
			if err := os.MkdirAll(LogDir(b.dir, id), 0o700); err != nil {
				t.Fatal(err)
			}
			if err := os.Chtimes(filepath.Dir(LogDir(b.dir, id)), time.Time{}, time.Unix(int64(1+i), 0)); err != nil {
				t.Fatal(err)
			}
		}
		b.start()
		synctest.Wait()
		for i, id := range tasks {
			if _, err := os.Stat(LogDir(b.dir, id)); (err != nil) != (i == 1 || i == 2) {
				t.Errorf("%s: removed: %v", id, err != nil)
			}
		}
	})
}

// An agent that stops between the start of a container and its checkpoint leaves the start to be repeated.
func TestRepeatedStartLeavesTheFilesOfARunningContainer(t *testing.T) {
	engine := fake.New()
	defer engine.Close()
	var noMaster error
	c := &container{task: model.Task{ID: "web.1"},
		cfg: Config{Dir: t.TempDir(), SecretDir: needs.Disk(t, "1m"), Runtime: engine.Open(), Registry: "127.0.0.1:5000",
			Secrets: func(context.Context, string) (map[string][]byte, error) {
				return map[string][]byte{"db": []byte("s3cret")}, noMaster
			}},
		spec: model.AppSpec{Image: "web:1", Secrets: map[string]string{"DB": "db"},
			Container: &model.ContainerOptions{Files: []model.ContainerFile{{Path: "/etc/config", Content: "text"}}}}}
	engine.Fail("Start", runtime.ErrUnavailable)
	if c.start(t.Context()) == nil {
		t.Fatal("started without an engine")
	}
	engine.Fail("Start", nil)
	if err := c.start(t.Context()); err != nil {
		t.Fatal(err)
	}
	mounted, err := os.OpenRoot(secretsDir(c.cfg, c.task.ID)) // holds the directory like a bind mount
	config, written := filepath.Join(c.cfg.Dir, "tasks", c.id(), "files", "0"), time.Unix(1, 0)
	if err := errors.Join(err, os.Chtimes(config, written, written)); err != nil {
		t.Fatal(err)
	}
	defer mounted.Close()
	for _, noMaster = range []error{nil, errors.New("no leader")} {
		if err := c.start(t.Context()); err != nil {
			t.Error(err)
		}
	}
	if raw, err := mounted.ReadFile("db"); string(raw) != "s3cret" {
		t.Errorf("the container's secret is %q: %v", raw, err)
	}
	if info, err := os.Stat(config); err != nil || !info.ModTime().Equal(written) {
		t.Errorf("its file was written again: %v", err)
	}
	if st, err := c.cfg.Runtime.Inspect(t.Context(), c.id()); st.State != runtime.StateRunning {
		t.Errorf("it is %s: %v", st.State, err)
	}
}

// A task without checks has no later status that would replace the lost report.
func TestStatusThatWasSavedIsReportedByTheNextAgent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t)
		b.engine.PullDelay(time.Second)
		b.start()
		b.app(model.AppSpec{Image: "web:1"})
		b.place("web.1")
		b.state("web.1", model.TaskStarting)
		b.log.down.Store(true)
		time.Sleep(2 * time.Second)
		b.stop()
		b.log.down.Store(false)
		b.start()
		b.until("ready", func() bool { return b.task("web.1").Ready(false) })
	})
}

// The cluster does not stop such a task, and neither uses nor replaces it while it is being killed.
func TestNextAgentEndsATaskThatHasFailedItsChecks(t *testing.T) {
	var ok atomic.Bool
	ok.Store(true)
	b := newBench(t)
	b.engine.Program("127.0.0.1:5000/web:1", func(ctx context.Context, _ *fake.Proc) int { <-ctx.Done(); return 137 }) // ignores the stop signal
	b.start()
	b.app(model.AppSpec{Image: "web:1", KillGrace: model.Duration(time.Second), Ports: []model.Port{{ContainerPort: 80}}, Checks: []model.Check{{
		Type: "http", Path: "/", Failures: 1, Interval: model.Duration(10 * time.Millisecond)}}})
	b.place("web.1", checked(t, &ok))
	b.until("healthy", func() bool { return b.task("web.1").Ready(true) })
	ok.Store(false)
	b.state("web.1", model.TaskKilling)
	b.stop()
	ok.Store(true)
	b.start()
	b.until("ended", func() bool { return !b.task("web.1").Live() })
	if why := b.task("web.1").Status.Message; !strings.Contains(why, "health check failed") {
		t.Errorf("it says %q", why)
	}
}

// An app that keeps failing leaves a directory with each attempt, and a node may run for months.
func TestDirectoriesOfEndedTasksAreRemovedWithoutARestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := oneTask(t, 0)
		for i := range keepDirs + 2 {
			if err := os.MkdirAll(LogDir(b.dir, fmt.Sprint("old.", i)), 0o700); err != nil {
				t.Fatal(err)
			}
		}
		b.engine.Exit(containerID("web.1"), 1)
		time.Sleep(2 * time.Minute)
		if left, err := os.ReadDir(filepath.Join(b.dir, "tasks")); len(left) != keepDirs+1 { // the state still has web.1
			t.Errorf("%d directories: %v", len(left), err)
		}
	})
}

package agent

import (
	"archive/tar"
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/state"
	"appliance/sched/runtime"
	"appliance/sched/runtime/fake"
)

func TestMain(m *testing.M) {
	Applet()
	os.Exit(m.Run())
}

// log is a one-node log: commands are applied at once.
type log struct {
	mu    sync.Mutex
	store *state.Store
	index uint64
	down  atomic.Bool
}

func (l *log) Propose(ctx context.Context, c command.Command) (command.Result, error) {
	if l.down.Load() {
		return command.Result{}, errors.New("no leader")
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	raw, err := command.Encode(c)
	if err != nil {
		return command.Result{}, err
	}
	l.index++
	tx := l.store.Begin()
	res, err := command.Apply(tx, l.index, raw)
	if err != nil {
		tx.Abort()
		return res, err
	}
	tx.Commit(l.index)
	return res, nil
}

type bench struct {
	agent     *Agent // of the last start
	t         *testing.T
	log       *log
	engine    *fake.Engine
	dir       string
	fresh     atomic.Bool
	sync      func(context.Context) error
	lostAfter time.Duration
	drained   func(ctx context.Context, task string)
	filtered  func(ctx context.Context)
	driver    runtime.Runtime // nil: that of engine
	stop      func()
}

func newBench(t *testing.T) *bench {
	b := &bench{t: t, log: &log{store: state.New()}, engine: fake.New(), dir: t.TempDir()}
	b.fresh.Store(true)
	b.do(&command.InitCluster{Cluster: model.Cluster{ID: "c"}, Environments: []model.Environment{{Name: "test"}}})
	b.do(&command.RegisterNode{Node: model.Node{ID: "n1", Name: "ms1", Role: model.RoleAgent, Addr: "127.0.0.1", Status: model.NodeReady,
		Capacity: model.Resources{CPUs: 4, Memory: 4096}, PortRange: [2]int{31000, 32000}}})
	t.Cleanup(b.engine.Close)
	return b
}

func (b *bench) do(c command.Command) command.Result {
	b.t.Helper()
	res, err := command.Do(context.Background(), b.log, c)
	if err != nil {
		b.t.Fatalf("%T: %v", c, err)
	}
	return res
}

func (b *bench) start() {
	b.t.Helper()
	a, err := Open(Config{Node: "n1", Name: "ms1", Addr: "127.0.0.1", Dir: b.dir, Store: b.log.store, Proposer: b.log,
		Runtime: cmp.Or[runtime.Runtime](b.driver, b.engine.Open()), Volumes: mounted(b.dir), Fresh: b.fresh.Load, Sync: b.sync, MastersLostAfter: b.lostAfter, Drained: b.drained, Filtered: b.filtered, Registry: "127.0.0.1:5000", Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		b.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() { defer close(done); _ = a.Run(ctx); a.Close() }()
	b.agent = a
	var once sync.Once
	b.stop = func() { once.Do(func() { cancel(); <-done }) }
	b.t.Cleanup(b.stop)
}

// mounted is the directory of all volumes.
type mounted string

func (m mounted) Mount(context.Context, string) (string, error) { return string(m), nil }

// MountLost does as if the volume with this name was.
func (m mounted) MountLost(name string, _ int) bool { return name == "lost" }

// Save waits while the directory has a file "unsaved", and removes the file "unasked".
func (m mounted) Save(ctx context.Context, _ string) error {
	os.Remove(string(m) + "/unasked")
	for {
		if _, err := os.Stat(string(m) + "/unsaved"); err != nil || ctx.Err() != nil {
			return ctx.Err()
		}
		time.Sleep(time.Millisecond)
	}
}

func (m mounted) MountNFS(ctx context.Context, source string) (string, error) {
	return string(m), m.Ping(ctx, source)
}

// Ping does as if a server with this name was away, and all are while the directory has such a file.
func (m mounted) Ping(_ context.Context, source string) error {
	if _, err := os.Stat(string(m) + "/away"); err == nil || strings.HasPrefix(source, "away:") {
		return errors.New("waiting for the NFS server of " + source)
	}
	return nil
}

func (b *bench) app(spec model.AppSpec) {
	spec.ID = "/test/web"
	b.do(&command.CreateRelease{Release: model.Release{App: spec.ID, Spec: spec}, Instances: 1, Deployment: model.Deployment{ID: "d1"}})
}

func (b *bench) place(id string, ports ...int) {
	b.do(&command.CreateTasks{Tasks: []model.Task{{ID: id, App: "/test/web", Release: 1, Env: "test"}}})
	b.do(&command.Place{Placements: []model.Placement{{Task: id, Node: "n1", Ports: ports}}})
}

func (b *bench) task(id string) *model.Task { return state.Tasks.Get(b.log.store.Snapshot(), id) }

func (b *bench) until(what string, ok func() bool) {
	b.t.Helper()
	deadline := time.Now().Add(10 * time.Second)
	for !ok() {
		if time.Now().After(deadline) {
			raw, _ := json.MarshalIndent(b.task("web.1"), "", " ")
			b.t.Fatalf("never: %s\n%s", what, raw)
		}
		time.Sleep(5 * time.Millisecond)
	}
}

func (b *bench) state(id string, want model.TaskState) {
	b.t.Helper()
	b.until(id+" "+string(want), func() bool { t := b.task(id); return t != nil && t.Status.State == want })
}

// runsUnhealthy waits until a task is unhealthy, and checks that it is not ended for that.
func (b *bench) runsUnhealthy(id string) {
	b.t.Helper()
	b.until(id+" unhealthy", func() bool {
		h := b.task(id).Status.Healthy
		return h != nil && !*h
	})
	time.Sleep(200 * time.Millisecond) // time for many failures
	if got := b.task(id).Status.State; got != model.TaskRunning {
		b.t.Errorf("%s is %s", id, got)
	}
}

func TestTaskRunsUntilItIsStopped(t *testing.T) {
	b := newBench(t)
	b.start()
	b.app(model.AppSpec{Image: "web:1"})
	b.place("web.1", 31000)
	b.state("web.1", model.TaskRunning)
	b.do(&command.StopTasks{Tasks: []string{"web.1"}, Why: "scaled down"})
	b.state("web.1", model.TaskKilled)
	if got := b.task("web.1").Status.Message; got != "scaled down" {
		t.Errorf("message %q", got)
	}
	b.until("container removed", func() bool { return len(b.engine.IDs()) == 0 })
}

// Nobody outside may reach a port that it opens, not even for a moment.
func TestContainerInTheNodesNetworkWaitsForTheFilter(t *testing.T) {
	for network, waits := range map[string]bool{model.NetworkHost: true, model.NetworkBridge: false} {
		t.Run(network, func(t *testing.T) {
			b := newBench(t)
			asked, there := make(chan struct{}), make(chan struct{})
			b.filtered = func(context.Context) { close(asked); <-there }
			b.start()
			b.app(model.AppSpec{Image: "web:1", Network: network})
			b.place("web.1", 31000)
			if waits {
				<-asked
				if st, err := b.engine.Open().Inspect(t.Context(), containerID("web.1")); err != nil || st.State != runtime.StateCreated {
					t.Errorf("before the filter: %v, %v", st.State, err)
				}
				close(there)
			}
			b.state("web.1", model.TaskRunning)
		})
	}
}

func TestExitCodeDecidesTheFinalState(t *testing.T) {
	for name, c := range map[string]struct {
		code int
		want model.TaskState
	}{"zero is finished": {0, model.TaskFinished}, "other is failed": {3, model.TaskFailed}} {
		t.Run(name, func(t *testing.T) {
			b := newBench(t)
			b.start()
			b.engine.Program("127.0.0.1:5000/web:1", fake.ExitAfter(time.Millisecond, c.code))
			b.app(model.AppSpec{Image: "web:1"})
			b.place("web.1")
			b.state("web.1", c.want)
			if got := b.task("web.1").Status.ExitCode; got == nil || *got != c.code {
				t.Errorf("exit code %v", got)
			}
			if got := b.task("web.1").Status.Message; strings.Contains(got, "once: true") != (c.code == 0) {
				t.Errorf("message %q", got)
			}
		})
	}
}

func TestMissingImageFailsAtOnceAndSaysWhy(t *testing.T) {
	b := newBench(t)
	b.engine.Remote("other:1")
	b.start()
	b.app(model.AppSpec{Image: "web:1"})
	b.place("web.1")
	b.state("web.1", model.TaskFailed)
	if b.task("web.1").Status.Message == "" {
		t.Error("no message")
	}
}

// An NFS server outside of the cluster is away: the state says that the task waits for it.
func TestTaskWaitsForAnNFSServer(t *testing.T) {
	b := newBench(t)
	b.start()
	b.app(model.AppSpec{Image: "web:1", Volumes: []model.VolumeMount{{NFS: "away:/photos", Path: "/photos"}}})
	b.place("web.1")
	b.until("says why it waits", func() bool {
		return strings.Contains(b.task("web.1").Status.Message, "waiting for the NFS server of away:/photos")
	})
	if state := b.task("web.1").Status.State; state != model.TaskStarting {
		t.Errorf("it is %s", state)
	}
	b.state("web.1", model.TaskFailed)
	p := &prober{waits: func(context.Context) string { return "waiting for files:/a" }}
	if got := p.cause(t.Context(), model.Check{Type: "tcp"}, errors.New("timeout")); got.why != "waiting for files:/a" {
		t.Errorf("the failed check says %q", got.why)
	}
}

func TestRunningTaskReportsItsNFSServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t)
		b.start()
		b.app(model.AppSpec{Image: "web:1", Volumes: []model.VolumeMount{{NFS: "files:/photos", Path: "/photos"}}})
		b.place("web.1")
		b.state("web.1", model.TaskRunning)
		after := func(change error, reason, message string) {
			t.Helper()
			time.Sleep(2 * nfsCheck)
			task := b.task("web.1")
			if change != nil || !task.Ready(false) || task.Status.Reason != reason || task.Status.Message != message {
				t.Fatalf("%+v, %v", task.Status, change)
			}
			time.Sleep(5 * nfsCheck)
			if now := b.task("web.1").Status; now.Seq != task.Status.Seq {
				t.Fatalf("reported again: %+v", now)
			}
		}
		const waiting = "waiting for the NFS server of files:/photos"
		after(nil, "", "")
		after(os.Mkdir(b.dir+"/away", 0o700), model.ReasonNFSAway, waiting)
		b.stop()
		b.start()
		after(nil, model.ReasonNFSAway, waiting)
		after(os.Remove(b.dir+"/away"), "", "")
	})
}

func TestNFSServerAndOtherMessages(t *testing.T) {
	for name, c := range map[string]struct {
		checked                    bool
		reason, message, why, want string
	}{
		"a check fails":       {true, "", "status 500", "a:/x: refused", "status 500"},
		"checks pass":         {true, "", "", "a:/x: refused", "a:/x: refused"},
		"restarted":           {false, "", "restarted", "", "restarted"},
		"restarted, and away": {false, "", "restarted", "a:/x: refused", "a:/x: refused"},
		"another error":       {true, model.ReasonNFSAway, "a:/x: refused", "a:/x: timeout", "a:/x: refused"},
		"another server":      {true, model.ReasonNFSAway, "a:/x: refused", "b:/x: refused", "b:/x: refused"},
	} {
		st := model.TaskStatus{Reason: c.reason, Message: c.message}
		if changed := noteNFS(&st, c.why, c.checked); st.Message != c.want || changed != (c.want != c.message) {
			t.Errorf("%s: %q, changed: %v", name, st.Message, changed)
		}
	}
}

func TestTaskThatHasLostAVolumeFails(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	b.start()
	b.app(model.AppSpec{Image: "web:1", Volumes: []model.VolumeMount{{Name: "kept", Path: "/a"}, {Name: "lost", Path: "/b"}}})
	b.place("web.1")
	b.state("web.1", model.TaskFailed)
	if why := b.task("web.1").Status.Message; !strings.Contains(why, "it has lost volume lost") {
		t.Errorf("it says %q", why)
	}
}

// A node without a task of a volume is fenced, and could not send the changes any more.
func TestTaskEndsAfterItsChangesAreSaved(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	if err := errors.Join(os.WriteFile(b.dir+"/unsaved", nil, 0o600), os.WriteFile(b.dir+"/unasked", nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	b.start()
	b.app(model.AppSpec{Image: "web:1", Volumes: []model.VolumeMount{{Name: "data", Path: "/data"}}})
	b.place("web.1")
	b.state("web.1", model.TaskRunning)
	b.engine.Exit(containerID("web.1"), 0)
	b.until("the volume is saved", func() bool { _, err := os.Stat(b.dir + "/unasked"); return err != nil })
	b.stop()
	b.start()
	time.Sleep(200 * time.Millisecond)
	if task := b.task("web.1"); !task.Live() {
		t.Errorf("it is %s before its changes are saved", task.Status.State)
	}
	os.Remove(b.dir + "/unsaved")
	b.state("web.1", model.TaskFinished)
}

// A backup must not count on them.
func TestSaveNamesTheVolumeThatWasNotSaved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir, engine := t.TempDir(), newBench(t).engine
		a := &Agent{cfg: Config{Store: state.New(), Runtime: engine.Open(), Volumes: mounted(dir), Log: slog.New(slog.DiscardHandler)}}
		lost := &model.AppSpec{Volumes: []model.VolumeMount{{Name: "data", Path: "/data"}, {Name: "lost", Path: "/b"}}} // a new mount has nothing to save
		if err := a.Save(t.Context(), &model.Task{ID: "web.1"}, lost); err == nil || !strings.Contains(err.Error(), "volume lost") {
			t.Errorf("after the end of its mount it says %v", err)
		}
		task, spec := &model.Task{ID: "web.1", App: "/test/web"}, &model.AppSpec{Volumes: []model.VolumeMount{{Name: "data", Path: "/data"}}}
		engine.Fail("Inspect", runtime.ErrUnavailable)
		if err := a.Save(t.Context(), task, spec); !errors.Is(err, runtime.ErrUnavailable) {
			t.Errorf("without the engine, which knows the mounts, it says %v", err)
		}
		if err := a.Save(t.Context(), task, &model.AppSpec{}); err != nil {
			t.Errorf("for a task without volumes it says %v", err)
		}
		engine.Fail("Inspect", nil)
		if err := errors.Join(a.Save(t.Context(), task, spec), os.WriteFile(dir+"/unsaved", nil, 0o600)); err != nil {
			t.Fatal(err)
		}
		if err := a.Save(t.Context(), task, spec); err == nil || !strings.Contains(err.Error(), "volume data") {
			t.Errorf("it says %v", err)
		}
	})
}

// It can write until it is removed.
func TestChangesOfAContainerThatMayRunAreSavedAfterItsRemoval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t)
		b.engine.Fail("Wait", runtime.ErrUnavailable)
		b.engine.Fail("Stop", runtime.ErrUnavailable)
		b.engine.Fail("Remove", runtime.ErrUnavailable)
		b.start()
		b.app(model.AppSpec{Image: "web:1", Volumes: []model.VolumeMount{{Name: "data", Path: "/data"}}})
		b.place("web.1")
		b.state("web.1", model.TaskRunning)
		b.do(&command.StopTasks{Tasks: []string{"web.1"}, Why: "scaled down"})
		time.Sleep(5 * time.Minute)
		if err := os.WriteFile(b.dir+"/unasked", nil, 0o600); err != nil {
			t.Fatal(err)
		}
		b.engine.Fail("Remove", nil)
		b.state("web.1", model.TaskKilled)
		if _, err := os.Stat(b.dir + "/unasked"); err == nil {
			t.Error("it has ended with changes that were not saved")
		}
	})
}

// Its end may wait for a server that is away. That says nothing about its release.
func TestTaskThatHasExitedGetsNoRequestsWhileItsChangesAreSaved(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	if err := os.WriteFile(b.dir+"/unsaved", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	b.start()
	b.app(model.AppSpec{Image: "web:1", Volumes: []model.VolumeMount{{Name: "data", Path: "/data"}}})
	b.place("web.1", 31000)
	b.state("web.1", model.TaskRunning)
	b.engine.Exit(containerID("web.1"), 0)
	b.until("it is not ready", func() bool { return !b.task("web.1").Ready(false) })
	if task := b.task("web.1"); !task.Live() || task.Status.ReadyAt.IsZero() {
		t.Errorf("it has ended, or counts as one that never got healthy: %+v", task.Status)
	}
	b.do(&command.StopTasks{Tasks: []string{"web.1"}, Why: "scaled down"}) // too late to count as its cause
	time.Sleep(200 * time.Millisecond)                                     // nothing shows that the agent has seen it
	os.Remove(b.dir + "/unsaved")
	b.state("web.1", model.TaskFinished)
}

// The state of the next agent lags, so that sees the exit before it sees that the task is to stop.
func TestTaskThatThePreviousAgentStoppedCountsAsKilled(t *testing.T) {
	t.Parallel()
	b, next := newBench(t), newBench(t)
	next.dir, next.engine = b.dir, b.engine
	if err := os.WriteFile(b.dir+"/unsaved", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, b := range []*bench{b, next} {
		b.app(model.AppSpec{Image: "web:1", Volumes: []model.VolumeMount{{Name: "data", Path: "/data"}}})
		b.place("web.1")
	}
	stop := &command.StopTasks{Tasks: []string{"web.1"}, Why: "scaled down"}
	b.start()
	b.state("web.1", model.TaskRunning)
	b.do(stop)
	b.state("web.1", model.TaskKilling)
	b.stop()
	b.engine.Exit(containerID("web.1"), 143)
	if err := os.WriteFile(b.dir+"/unasked", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	next.start()
	next.until("its changes are being saved", func() bool { _, err := os.Stat(b.dir + "/unasked"); return err != nil })
	next.do(stop)
	time.Sleep(200 * time.Millisecond) // nothing shows that the agent has seen it
	os.Remove(b.dir + "/unsaved")
	next.state("web.1", model.TaskKilled)
}

func TestRestartedAgentFindsItsContainersAndTheirExits(t *testing.T) {
	b := newBench(t)
	b.start()
	b.app(model.AppSpec{Image: "web:1"})
	b.place("web.1")
	b.place("web.2")
	b.state("web.1", model.TaskRunning)
	b.state("web.2", model.TaskRunning)
	b.stop()
	if n := len(b.engine.IDs()); n != 2 {
		t.Fatalf("%d containers after the agent stopped, want 2", n)
	}
	b.engine.Exit(containerID("web.2"), 7)
	b.start()
	b.state("web.2", model.TaskFailed)
	if got := b.task("web.1").Status.State; got != model.TaskRunning {
		t.Errorf("web.1 is %s", got)
	}
}

// A restarted agent has contact with a master before it has the master's state.
// Its tasks continue until the state is current.
func TestRestartedAgentEndsNothingBeforeTheStateIsCurrent(t *testing.T) {
	b := newBench(t)
	b.start()
	b.app(model.AppSpec{Image: "web:1"})
	b.place("web.1")
	b.state("web.1", model.TaskRunning)
	b.stop()
	full := b.log
	b.log = &log{store: state.New()} // no state yet, but a master answers
	b.sync = func(context.Context) error { return errors.New("not there yet") }
	b.start()
	time.Sleep(100 * time.Millisecond) // several rounds
	if n := len(b.engine.IDs()); n != 1 {
		t.Fatalf("%d containers, want 1", n)
	}
	b.stop()
	b.log, b.sync = full, nil
	b.start()
	b.state("web.1", model.TaskRunning)
}

func TestExitWhileMastersAreDownIsReportedLater(t *testing.T) {
	b := newBench(t)
	b.start()
	b.app(model.AppSpec{Image: "web:1"})
	b.place("web.1")
	b.state("web.1", model.TaskRunning)
	b.log.down.Store(true)
	b.engine.Exit(containerID("web.1"), 1)
	b.until("exit noticed", func() bool { return len(b.engine.IDs()) == 0 })
	b.stop()
	b.start()
	b.log.down.Store(false)
	b.state("web.1", model.TaskFailed)
}

func TestLostTaskIsEndedWhenTheNodeComesBack(t *testing.T) {
	b := newBench(t)
	b.start()
	b.app(model.AppSpec{Image: "web:1"})
	b.place("web.1")
	b.state("web.1", model.TaskRunning)
	b.do(&command.SetNodeStatus{Node: "n1", Status: model.NodeDown, Why: "silent"})
	b.state("web.1", model.TaskLost)
	b.until("container removed", func() bool { return len(b.engine.IDs()) == 0 })
}

func TestUnknownContainersAreRemovedOnlyWhenTheStateIsCurrent(t *testing.T) {
	b := newBench(t)
	b.fresh.Store(false)
	rt := b.engine.Open()
	ctx := context.Background()
	if _, err := rt.Pull(ctx, "web:1", runtime.PullOptions{}); err != nil {
		t.Fatal(err)
	}
	spec := runtime.ContainerSpec{ID: "stray", Image: "web:1", Labels: map[string]string{labelNode: "n1", labelTask: "gone"}}
	if err := errors.Join(rt.Create(ctx, spec), rt.Start(ctx, "stray")); err != nil {
		t.Fatal(err)
	}
	b.start()
	time.Sleep(50 * time.Millisecond)
	if n := len(b.engine.IDs()); n != 1 {
		t.Fatalf("%d containers while the state is stale, want 1", n)
	}
	b.fresh.Store(true)
	b.until("stray removed", func() bool { return len(b.engine.IDs()) == 0 })
}

// While nothing could replace an unhealthy instance, it is not ended: the cause
// may be what has taken the masters away.
func TestUnhealthyTaskIsNotEndedWhileMastersAreDown(t *testing.T) {
	var ok atomic.Bool
	ok.Store(true)
	b := newBench(t)
	port := checked(t, &ok)
	b.start()
	b.app(model.AppSpec{Image: "web:1", Ports: []model.Port{{ContainerPort: 80}}, Checks: []model.Check{{
		Type: "http", Path: "/", Failures: 1, Interval: model.Duration(5 * time.Millisecond)}}})
	b.place("web.1", port)
	b.until("healthy", func() bool { return b.task("web.1").Ready(true) })
	b.log.down.Store(true)
	ok.Store(false)
	time.Sleep(time.Second) // time for many failures
	if n := len(b.engine.IDs()); n != 1 {
		t.Fatalf("%d containers, want 1", n)
	}
	b.log.down.Store(false)
	b.until("ended when a master answers", func() bool { return b.task("web.1").Status.State == model.TaskFailed })
}

// checked serves health checks that pass while ok is true; it returns the port.
func checked(t *testing.T, ok *atomic.Bool) int {
	srv := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !ok.Load() {
			w.WriteHeader(500)
		}
	})}
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	go func() { _ = srv.Serve(ln) }()
	t.Cleanup(func() { srv.Close() })
	_, p, _ := net.SplitHostPort(ln.Addr().String())
	port, _ := strconv.Atoi(p)
	return port
}

func TestHealthFollowsTheCheck(t *testing.T) {
	var ok atomic.Bool
	port := checked(t, &ok)
	b := newBench(t)
	b.start()
	b.app(model.AppSpec{Image: "web:1", Ports: []model.Port{{ContainerPort: 80}}, Checks: []model.Check{{
		Type: "http", Path: "/", Failures: 1, Interval: model.Duration(10 * time.Millisecond)}}})
	b.place("web.1", port)
	b.state("web.1", model.TaskRunning)
	if b.task("web.1").Ready(true) {
		t.Error("ready before the check passed")
	}
	ok.Store(true)
	b.until("healthy", func() bool { return b.task("web.1").Ready(true) })
	ok.Store(false)
	b.until("unhealthy, then replaced", func() bool { return b.task("web.1").Status.State == model.TaskFailed })
}

func TestCommandTaskRunsInASandboxAndSurvivesTheAgent(t *testing.T) {
	b := newBench(t)
	b.start()
	b.do(&command.PutFramework{Framework: model.Framework{ID: "f"}})
	b.do(&command.LaunchTasks{Tasks: []model.Task{{ID: "f-1", Framework: "f", Node: "n1",
		Foreign: &model.ForeignTask{TaskID: "1", Shell: true, Value: "echo hello; while [ ! -e go ]; do sleep 0.02; done; exit 4"}}}})
	b.state("f-1", model.TaskRunning)
	b.stop()
	b.start()
	sandbox := filepath.Join(filepath.Dir(LogDir(b.dir, "f-1")), "sandbox")
	if err := os.WriteFile(filepath.Join(sandbox, "go"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	b.state("f-1", model.TaskFailed)
	if got := b.task("f-1").Status.ExitCode; got == nil || *got != 4 {
		t.Errorf("exit code %v", got)
	}
	out, err := os.ReadFile(filepath.Join(LogDir(b.dir, "f-1"), "stdout"))
	if err != nil || string(out) != "hello\n" {
		t.Errorf("stdout %q, %v", out, err)
	}
}

func TestContainerIDs(t *testing.T) {
	for name, c := range map[string]struct{ task, want string }{
		"plain":        {"abc-1", "abc-1"},
		"dots":         {"test_notejam.3.x1", "test-notejam-3-x1-"},
		"path escapes": {"../../etc", "etc-"},
	} {
		t.Run(name, func(t *testing.T) {
			got := containerID(c.task)
			if err := runtime.ValidateID(got); err != nil {
				t.Error(err)
			}
			if len(got) < len(c.want) || got[:len(c.want)] != c.want {
				t.Errorf("got %q, want prefix %q", got, c.want)
			}
		})
	}
	if containerID("a.b") == containerID("a-b") {
		t.Error("two tasks share a container name")
	}
}

func TestArtifactsAreFetchedIntoTheSandbox(t *testing.T) {
	var archive bytes.Buffer
	z := gzip.NewWriter(&archive)
	w := tar.NewWriter(z)
	body := "#!/bin/sh\necho from-archive\n"
	if err := w.WriteHeader(&tar.Header{Name: "bin/tool", Mode: 0o755, Size: int64(len(body)), Typeflag: tar.TypeReg}); err != nil {
		t.Fatal(err)
	}
	if _, err := w.Write([]byte(body)); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(w.Close(), z.Close()); err != nil {
		t.Fatal(err)
	}
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/tools.tgz":
			_, _ = w.Write(archive.Bytes())
		case "/run":
			_, _ = io.WriteString(w, "#!/bin/sh\nexec ./bin/tool\n")
		default:
			http.NotFound(w, r)
		}
	}))
	defer srv.Close()
	b := newBench(t)
	b.start()
	b.do(&command.PutFramework{Framework: model.Framework{ID: "f"}})
	launch := func(id string, uris ...model.URI) {
		b.do(&command.LaunchTasks{Tasks: []model.Task{{ID: id, Framework: "f", Node: "n1",
			Foreign: &model.ForeignTask{TaskID: id, Shell: true, Value: "./run", URIs: uris}}}})
	}
	launch("good", model.URI{Value: srv.URL + "/tools.tgz", Extract: true}, model.URI{Value: srv.URL + "/run", Executable: true})
	b.state("good", model.TaskFinished)
	if out, err := os.ReadFile(filepath.Join(LogDir(b.dir, "good"), "stdout")); string(out) != "from-archive\n" {
		t.Errorf("stdout %q, %v", out, err)
	}
	launch("escape", model.URI{Value: srv.URL + "/run", File: "../../../run"})
	b.state("escape", model.TaskError)
	launch("missing", model.URI{Value: srv.URL + "/gone"})
	b.state("missing", model.TaskFailed)
}

func TestInstancesThatAreAllUnhealthyAreNotEnded(t *testing.T) {
	var ok atomic.Bool
	ok.Store(true)
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if !ok.Load() {
			w.WriteHeader(500)
		}
	}))
	defer srv.Close()
	_, p, _ := net.SplitHostPort(srv.Listener.Addr().String())
	port, _ := strconv.Atoi(p)
	b := newBench(t)
	b.start()
	b.app(model.AppSpec{Image: "web:1", Ports: []model.Port{{ContainerPort: 80}}, Checks: []model.Check{{
		Type: "http", Path: "/", Failures: 1, Interval: model.Duration(5 * time.Millisecond)}}})
	b.place("web.1", port)
	b.place("web.2", port+1) // nothing answers there: never ready
	b.state("web.2", model.TaskRunning)
	b.until("web.1 ready", func() bool { return b.task("web.1").Ready(true) })
	ok.Store(false)
	b.runsUnhealthy("web.1")
	ok.Store(true)
	b.until("web.1 ready again", func() bool { return b.task("web.1").Ready(true) })
}

func TestFrozenInstanceIsNotEnded(t *testing.T) {
	b := newBench(t)
	b.start()
	b.app(model.AppSpec{Image: "web:1", Ports: []model.Port{{ContainerPort: 80}}, Checks: []model.Check{{
		Type: "tcp", Failures: 1, KillAfter: 2, Interval: model.Duration(5 * time.Millisecond)}}})
	backup := &command.TakeLease{Name: model.HookLease, Holder: "word web.1", At: time.Now(), TTL: time.Millisecond}
	b.do(backup)
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	b.place("web.1", ln.Addr().(*net.TCPAddr).Port)
	b.until("web.1 ready", func() bool { return b.task("web.1").Ready(true) })
	ln.Close()
	b.runsUnhealthy("web.1")
	b.do(&command.ReleaseLease{Name: backup.Name, Holder: backup.Holder})
	b.until("web.1 ended", func() bool { return !b.task("web.1").Live() })
}

// A restarted agent begins with an old state, whose tasks may have ended long
// ago.
func TestRestartedAgentStartsNothingBeforeTheStateIsCurrent(t *testing.T) {
	b := newBench(t)
	b.app(model.AppSpec{Image: "web:1"})
	b.place("web.1")
	var current atomic.Bool
	b.sync = func(context.Context) error {
		if current.Load() {
			return nil
		}
		return errors.New("no leader")
	}
	b.start()
	time.Sleep(100 * time.Millisecond)
	if ids := b.engine.IDs(); len(ids) != 0 {
		t.Fatalf("containers %v", ids)
	}
	current.Store(true)
	b.state("web.1", model.TaskRunning)
}

// A proposal may return before its entry is applied to the local state. The
// ended task is not started again then.
func TestEndedTaskIsNotStartedAgainWhileTheStateLags(t *testing.T) {
	r := newReporter("n1", nil, nil, nil)
	r.add(model.TaskStatus{Task: "t", State: model.TaskKilled})
	r.acknowledge([]model.TaskStatus{{Task: "t", State: model.TaskKilled}}, 7)
	if r.applied(6); !r.hasEnded("t") {
		t.Error("forgotten at index 6 of 7")
	}
	if r.applied(7); r.hasEnded("t") {
		t.Error("kept for ever")
	}
}

package backup

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/raft/state"
)

// frozen is a cluster with an app that backups freeze.
type frozen struct {
	*commandtest.Cluster
	t *testing.T

	mu  sync.Mutex
	did []string
}

// member is one of its masters.
type member struct {
	*writer
	cluster *frozen
	cut     atomic.Bool
}

var freezing = &model.BackupHooks{Before: []string{"freeze"}, After: []string{"thaw"}, Timeout: model.Duration(90 * time.Second)}

func withFrozenApp(t *testing.T, test func(*frozen)) {
	synctest.Test(t, func(t *testing.T) {
		c := &frozen{Cluster: commandtest.New(), t: t}
		c.Node("agent", "10.0.0.9", model.RoleAgent)
		c.Deploy(model.AppSpec{ID: "/test/db", Instances: 1, Backup: freezing})
		c.Run("db.1", "/test/db", "agent")
		test(c)
	})
}

// master returns a master whose commands take a minute.
func (c *frozen) master(name string) *member {
	m := &member{cluster: c}
	m.writer = &writer{report: quiet, Service: &Service{Config{Store: c.Store, Proposer: m, Log: slog.New(slog.DiscardHandler),
		Exec: func(ctx context.Context, _ *model.Task, epoch uint64, args []string, _ io.Writer) (int, error) {
			if m.cut.Load() {
				return 0, errors.New("cut off")
			}
			if l := state.Leases.Get(c.Store.Snapshot(), model.HookLease); l != nil && epoch != l.Epoch {
				c.t.Errorf("%s runs %s in epoch %d, not %d", name, args[0], epoch, l.Epoch)
			}
			c.mu.Lock()
			c.did = append(c.did, args[0]+" by "+name)
			c.mu.Unlock()
			return 0, sleep.For(ctx, time.Minute)
		}}}}
	return m
}

func (c *frozen) after(d time.Duration, want ...string) {
	c.t.Helper()
	time.Sleep(d)
	c.mu.Lock()
	defer c.mu.Unlock()
	if !slices.Equal(c.did, want) {
		c.t.Errorf("%q, want %q", c.did, want)
	}
	c.did = nil
}

func (m *member) Propose(ctx context.Context, c command.Command) (command.Result, error) {
	if m.cut.Load() {
		return command.Result{}, errors.New("no leader")
	}
	return m.cluster.Propose(ctx, c)
}

// backUp starts a backup, and returns a function that waits for what it lacks.
func (m *member) backUp() (lacks func(want ...string)) {
	t, ended := m.cluster.t, make(chan error, 1)
	m.then = m.Store.Snapshot()
	go func() { ended <- m.volumes(t.Context()) }()
	synctest.Wait()
	return func(want ...string) {
		t.Helper()
		if err := <-ended; err != nil || !slices.Equal(m.tags, want) {
			t.Errorf("it has the tags %q, want %q; %v", m.tags, want, err)
		}
	}
}

func (m *member) lead() (stop func()) {
	ctx, stop := context.WithCancel(m.cluster.t.Context())
	go m.Lead(ctx)
	return stop
}

func TestAppGoesOnWhenTheMasterOfABackupIsLost(t *testing.T) {
	withFrozenApp(t, func(c *frozen) {
		a := c.master("a")
		stop := c.master("leader").lead()
		lacks := a.backUp()
		c.after(30*time.Second, "freeze by a")
		a.cut.Store(true)
		c.after(hookLeaseTTL+2*time.Second, "thaw by leader")
		stop() // during the command
		defer c.master("next").lead()()
		c.after(hookLeaseTTL+2*time.Second, "thaw by next")
		lacks("without:before:/test/db", "without:after:/test/db")
		c.after(time.Hour)
		if l := state.Leases.Get(c.Store.Snapshot(), model.HookLease); !l.Expires.IsZero() {
			t.Errorf("the lease is still held: %+v", l)
		}
	})
}

// Its copy may be from after the leader has let the app go on.
func TestBackupOfAMasterThatWasAwayIsIncomplete(t *testing.T) {
	for away, want := range map[time.Duration][]string{hookLeaseTTL / 2: nil, 2 * hookLeaseTTL: {"without:before:/test/db"}} {
		withFrozenApp(t, func(c *frozen) {
			a := c.master("a")
			defer c.master("leader").lead()()
			lacks := a.backUp()
			a.cut.Store(true)
			time.Sleep(away)
			a.cut.Store(false)
			lacks(want...)
		})
	}
}

// setClock makes the times in a member's leases wrong.
func (m *member) setClock(ahead time.Duration) {
	m.Proposer = proposeFunc(func(ctx context.Context, c command.Command) (command.Result, error) {
		if take, ok := c.(*command.TakeLease); ok {
			wrong := *take
			wrong.At = take.At.Add(ahead)
			c = &wrong
		}
		return m.Propose(ctx, c)
	})
}

func TestLeaseOfAClockThatIsAheadEndsWithItsMaster(t *testing.T) {
	withFrozenApp(t, func(c *frozen) {
		a := c.master("a")
		a.setClock(24 * time.Hour)
		defer c.master("leader").lead()()
		lacks := a.backUp()
		c.after(40*time.Second, "freeze by a")
		a.cut.Store(true)
		c.after(3*hookLeaseTTL, "thaw by leader")
		lacks("without:before:/test/db", "without:after:/test/db")
		c.master("b").backUp()()
		c.after(0, "freeze by b", "thaw by b")
	})
}

// For the leader the lease has expired at once, long before its holder thinks so.
func TestBackupWithAClockThatIsBehindIsIncomplete(t *testing.T) {
	withFrozenApp(t, func(c *frozen) {
		a := c.master("a")
		a.setClock(-time.Minute)
		a.Exec = func(ctx context.Context, _ *model.Task, _ uint64, _ []string, _ io.Writer) (int, error) {
			return 0, sleep.For(ctx, 5*time.Second)
		}
		defer c.master("leader").lead()()
		lacks := a.backUp()
		c.after(2*time.Second, "thaw by leader")
		lacks("without:before:/test/db")
	})
}

func TestBackupsFreezeInTurn(t *testing.T) {
	withFrozenApp(t, func(c *frozen) {
		defer c.master("leader").lead()()
		for _, lacks := range []func(...string){c.master("a").backUp(), c.master("b").backUp()} {
			lacks()
		}
		c.after(time.Hour, "freeze by a", "thaw by a", "freeze by b", "thaw by b")
	})
}

// Each would copy the other's unfinished dump.
func TestBackupsDumpInTurn(t *testing.T) {
	withFrozenApp(t, func(c *frozen) {
		c.Deploy(model.AppSpec{ID: "/test/db", Instances: 1, Backup: &model.BackupHooks{Before: []string{"dump"}}})
		c.Observe("db.1", model.TaskKilled, nil)
		c.Run("db.2", "/test/db", "agent")
		a, b := c.master("a").backUp(), c.master("b").backUp()
		c.after(30*time.Second, "dump by a")
		a()
		b()
		c.after(0, "dump by b")
	})
}

// A leader of an older release does not know the lease.
func TestNextBackupEndsWhatALostOneHasBegun(t *testing.T) {
	withFrozenApp(t, func(c *frozen) {
		a := c.master("a")
		lost := a.backUp()
		a.cut.Store(true)
		lost("without:before:/test/db", "without:after:/test/db")
		c.master("b").backUp()()
		c.after(0, "freeze by a", "thaw by b", "freeze by b", "thaw by b")
	})
}

func TestNothingIsFrozenThatTheClusterDoesNotKnowOf(t *testing.T) {
	withFrozenApp(t, func(c *frozen) {
		a := c.master("a")
		a.Proposer = &member{cluster: c}
		a.Proposer.(*member).cut.Store(true)
		a.backUp()("without:before:/test/db")
		c.after(0)
	})
}

func TestCommandThatTakesTooLong(t *testing.T) {
	withFrozenApp(t, func(c *frozen) {
		err := (&hold{Service: c.master("a").Service}).run(c.t.Context(), state.Tasks.Get(c.Store.Snapshot(), "db.1"), []string{"freeze"}, 2*time.Second)
		if err == nil || !strings.Contains(err.Error(), "within 2s (backup.timeout") {
			t.Error(err)
		}
	})
}

// The leader has run the commands after the copy and released the lease, so nobody would let the second app go on.
func TestMasterThatHasLostTheLeaseFreezesNoFurtherApp(t *testing.T) {
	withFrozenApp(t, func(c *frozen) {
		c.Observe("db.1", model.TaskKilled, nil)
		for app, hooks := range map[string]*model.BackupHooks{"db": {Before: []string{"dump"}}, "web": freezing} {
			c.Deploy(model.AppSpec{ID: "/test/" + app, Instances: 1, Backup: hooks, Volumes: []model.VolumeMount{{Name: "both", Path: "/data", Shared: true}}})
			c.Run(app+".2", "/test/"+app, "agent")
		}
		a := c.master("a")
		reach := a.Exec // it loses the other masters, but not the agent
		a.Exec = func(ctx context.Context, in *model.Task, epoch uint64, args []string, stderr io.Writer) (int, error) {
			if args[0] == "dump" {
				return 0, sleep.For(ctx, 5*time.Minute)
			}
			return reach(ctx, in, epoch, args, stderr)
		}
		contact := &member{cluster: c}
		a.Proposer = contact
		defer c.master("leader").lead()()
		lacks := a.backUp()
		contact.cut.Store(true)
		c.after(time.Hour, "thaw by leader")
		lacks("without:before:/test/web", "without:before:/test/db")
	})
}

// freezeAndLose has a master freeze another app than db, and be lost until its lease has expired.
func (c *frozen) freezeAndLose() (lacks func(...string)) {
	c.Deploy(model.AppSpec{ID: "/test/app", Instances: 1, Backup: &model.BackupHooks{Before: []string{"lock"}, After: []string{"unlock"}}})
	c.Run("app.1", "/test/app", "agent")
	lost := c.master("lost")
	lacks = lost.backUp()
	lost.cut.Store(true)
	c.after(2*hookLeaseTTL, "lock by lost")
	return lacks
}

// Only the lease tells which apps a lost master has frozen.
func TestMasterThatReturnsLeavesTheLeaseOfALostOne(t *testing.T) {
	withFrozenApp(t, func(c *frozen) {
		c.Deploy(model.AppSpec{ID: "/test/db", Instances: 1, Backup: &model.BackupHooks{Before: []string{"dump"}}})
		c.Observe("db.1", model.TaskKilled, nil)
		c.Run("db.2", "/test/db", "agent")
		a := c.master("a")
		stop := c.master("leader").lead()
		lacks := a.backUp()
		a.cut.Store(true)
		c.after(hookLeaseTTL+2*time.Second, "dump by a")
		stop()
		lost := c.freezeAndLose()
		a.cut.Store(false)
		lacks("without:before:/test/db")
		defer c.master("next").lead()()
		c.after(2*time.Second, "unlock by next")
		lost("without:before:/test/app", "without:after:/test/app", "without:before:/test/db")
	})
}

// A master whose state is behind takes the lease for released, or for that of an earlier backup.
func TestMasterThatIsBehindLeavesTheLeaseOfALostOne(t *testing.T) {
	for _, earlier := range []bool{false, true} {
		withFrozenApp(t, func(c *frozen) {
			behind := commandtest.New()
			behind.Node("agent", "10.0.0.9", model.RoleAgent)
			behind.Deploy(model.AppSpec{ID: "/test/db", Instances: 1, Backup: &model.BackupHooks{}})
			behind.Run("db.1", "/test/db", "agent")
			if earlier {
				behind.Must(&command.TakeLease{Name: model.HookLease, Holder: "earlier", At: time.Now().Add(-time.Hour), TTL: hookLeaseTTL})
			}
			lost := c.freezeAndLose()
			a := c.master("a")
			a.Store = behind.Store
			lacks := a.backUp()
			time.Sleep(5 * time.Second)
			defer c.master("leader").lead()()
			c.after(2*time.Second, "unlock by leader")
			behind.Must(&command.ReleaseLease{Name: model.HookLease, Holder: "earlier"})
			lacks()
			lost("without:before:/test/app", "without:after:/test/app", "without:before:/test/db")
		})
	}
}

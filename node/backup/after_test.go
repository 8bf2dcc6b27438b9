package backup

import (
	"context"
	"io"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/raft/state"
)

// byTask is master, with commands that are recorded by their task, and need one that runs. They fail while failing is set.
func (c *frozen) byTask(failing *atomic.Bool) *member {
	m := c.master("")
	m.Exec = func(ctx context.Context, in *model.Task, _ uint64, args []string, _ io.Writer) (int, error) {
		switch t := state.Tasks.Get(c.Store.Snapshot(), in.ID); {
		case m.cut.Load() || t != nil && t.Unreachable():
			return 0, model.Errorf(model.CodeUnavailable, "the node does not answer")
		case !runs(t) || failing.Load():
			return 1, nil
		}
		c.mu.Lock()
		c.did = append(c.did, args[0]+" in "+in.ID)
		c.mu.Unlock()
		return 0, sleep.For(ctx, time.Minute)
	}
	return m
}

// An app may keep its maintenance mode in a volume, so that its next instance is frozen, too.
func TestAfterOutlivesItsInstance(t *testing.T) {
	const before, after = "without:before:/test/db", "without:after:/test/db"
	var failing atomic.Bool
	end := func(c *frozen) {
		c.Observe("db.1", model.TaskFailed, nil)
		c.Must(&command.ForgetTasks{Tasks: []string{"db.1"}})
	}
	for name, test := range map[string]func(*frozen, *member, func(...string)){
		"a replacement comes later": func(c *frozen, _ *member, lacks func(...string)) {
			end(c)
			c.after(3 * time.Minute)
			c.Run("db.2", "/test/db", "other")
			c.after(2*time.Second, "thaw in db.2")
			lacks(before)
		},
		"none comes": func(c *frozen, _ *member, lacks func(...string)) {
			end(c)
			lacks(before, after)
		},
		"the replacement is still starting": func(c *frozen, _ *member, lacks func(...string)) {
			end(c)
			failing.Store(true)
			c.Run("db.2", "/test/db", "other")
			c.Observe("db.2", model.TaskRunning, new(false))
			c.after(3 * time.Minute)
			failing.Store(false)
			c.after(2*time.Second, "thaw in db.2")
			lacks(before)
		},
		"it fails in a ready replacement": func(c *frozen, _ *member, lacks func(...string)) {
			end(c)
			failing.Store(true)
			c.Run("db.2", "/test/db", "other")
			c.after(2 * time.Minute)
			failing.Store(false)
			lacks(before, after)
		},
		"its node returns": func(c *frozen, _ *member, lacks func(...string)) {
			c.Status("agent", model.NodeDown)
			c.Run("db.2", "/test/db", "other")
			c.after(3*time.Minute, "thaw in db.2")
			c.Status("agent", model.NodeReady)
			c.after(2*time.Second, "thaw in db.1")
			lacks(before)
		},
		"its node stays away": func(c *frozen, _ *member, lacks func(...string)) {
			c.Status("agent", model.NodeDown)
			c.Run("db.2", "/test/db", "other")
			c.after(3*time.Minute, "thaw in db.2")
			lacks(before)
		},
		"it is still stopping": func(c *frozen, _ *member, lacks func(...string)) {
			c.Stop("db.1")
			c.Run("db.2", "/test/db", "other")
			c.after(time.Minute, "thaw in db.1")
			lacks(before)
		},
		"another instance has other volumes": func(c *frozen, m *member, lacks func(...string)) {
			c.Deploy(model.AppSpec{ID: "/test/db", Instances: 2, Volumes: []model.VolumeMount{{Name: "db-{instance}", Path: "/data"}}, Backup: freezing})
			defer c.byTask(&failing).lead()()
			m.cut.Store(true)
			end(c)
			c.Must(&command.CreateTasks{Tasks: []model.Task{{ID: "db.b", App: "/test/db", Release: 1, Instance: 1}}})
			c.Run("db.b", "/test/db", "other")
			c.after(3 * time.Minute)
			c.Run("db.2", "/test/db", "other")
			c.after(2*time.Second, "thaw in db.2")
			lacks(before, after)
		},
		"its number is not needed any more": func(c *frozen, _ *member, lacks func(...string)) {
			numbered := model.AppSpec{ID: "/test/db", Instances: 2, Volumes: []model.VolumeMount{{Name: "db-{instance}", Path: "/data"}}, Backup: freezing}
			c.after(2*time.Minute, "thaw in db.1")
			lacks()
			end(c)
			c.Deploy(numbered)
			c.Must(&command.CreateTasks{Tasks: []model.Task{{ID: "db.b", App: "/test/db", Release: 1, Instance: 1}}})
			c.Run("db.b", "/test/db", "other")
			lacks = c.byTask(&failing).backUp()
			c.after(time.Second/2, "freeze in db.b")
			numbered.Instances = 1
			c.Deploy(numbered)
			c.Observe("db.b", model.TaskKilled, nil)
			began := time.Now()
			if lacks(before+"#0", before+"#1", after+"#1"); time.Since(began) > time.Minute {
				c.t.Errorf("the backup has waited %s for an instance that cannot come", time.Since(began))
			}
		},
		"the master is lost, and the next release has no hooks": func(c *frozen, m *member, lacks func(...string)) {
			defer c.byTask(&failing).lead()()
			m.cut.Store(true)
			c.Deploy(model.AppSpec{ID: "/test/db", Instances: 1})
			end(c)
			c.Run("db.2", "/test/db", "other")
			c.after(time.Minute, "thaw in db.2")
			lacks(before, after)
		},
		"the master is lost, and none comes": func(c *frozen, m *member, lacks func(...string)) {
			defer c.byTask(&failing).lead()()
			m.cut.Store(true)
			end(c)
			c.after(afterTime + time.Minute)
			lacks(before, after)
			if all := slices.Collect(state.Clusters.All(c.Store.Snapshot())); !strings.Contains(all[0].BackupFailed, "/test/db may still be frozen") {
				c.t.Errorf("the doctor is told %q", all[0].BackupFailed)
			}
		},
		"the master returns during another backup": func(c *frozen, m *member, lacks func(...string)) {
			m.cut.Store(true)
			c.after(2 * time.Minute)
			next := c.byTask(&failing).backUp()
			c.after(90*time.Second, "thaw in db.1", "freeze in db.1")
			m.cut.Store(false)
			lacks(before)
			next()
			c.after(0, "thaw in db.1")
		},
		"the master is lost with it": func(c *frozen, m *member, lacks func(...string)) {
			leader := c.byTask(&failing)
			defer leader.lead()()
			m.cut.Store(true)
			end(c)
			c.after(time.Minute)
			c.Run("db.2", "/test/db", "other")
			c.after(2*time.Second, "thaw in db.2")
			lacks(before, after)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withFrozenApp(t, func(c *frozen) {
				c.Node("other", "10.0.0.10", model.RoleAgent)
				c.Raise()
				m := c.byTask(&failing)
				lacks := m.backUp()
				c.after(time.Second/2, "freeze in db.1")
				test(c, m, lacks)
				c.after(time.Hour)
			})
		})
	}
}

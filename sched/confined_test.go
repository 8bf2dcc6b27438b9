package sched

import (
	"fmt"
	"maps"
	"strings"
	"testing"

	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
	"appliance/raft/state"
)

func TestConfinedEnvironments(t *testing.T) {
	for _, tt := range []struct {
		name string
		spec model.AppSpec
		ok   bool
	}{
		{"an ordinary app", model.AppSpec{Volumes: []model.VolumeMount{{Name: "data", Path: "/data"}}}, true},
		{"capabilities that all have", model.AppSpec{Container: &model.ContainerOptions{CapDrop: []string{"ALL"}, CapAdd: []string{"CAP_CHOWN"}}}, true},
		{"privileged", model.AppSpec{Privileged: true}, false},
		{"the node's network", model.AppSpec{Network: model.NetworkHost}, false},
		{"the node's files", model.AppSpec{Volumes: []model.VolumeMount{{HostPath: "/etc", Path: "/data"}}}, false},
		{"another NFS server", model.AppSpec{Volumes: []model.VolumeMount{{NFS: "files:/srv", Path: "/data"}}}, false},
		{"a strong capability", model.AppSpec{Container: &model.ContainerOptions{CapAdd: []string{"SYS_ADMIN"}}}, false},
	} {
		for _, confined := range []bool{true, false} {
			err := admitConfined(&model.Environment{Name: "test", Confined: confined}, &tt.spec)
			if (err == nil) != (tt.ok || !confined) {
				t.Errorf("%s, confined %v: %v", tt.name, confined, err)
			}
		}
	}
}

func TestVolumesThatExistAlready(t *testing.T) {
	c := commandtest.New()
	c.Must(&command.InitCluster{Cluster: model.Cluster{ID: "c", Level: command.Speaks},
		Environments: []model.Environment{{Name: "ci", Confined: true}, {Name: "test"}}},
		&command.RegisterNode{Node: model.Node{ID: "n", Name: "n", Role: model.RoleAgent, Level: command.Speaks}})
	for _, v := range []model.Volume{{Name: "db-1", Env: "test"}, {Name: "all"}, {Name: "own", Env: "ci"}, {Name: "disk-1", Local: true}, {Name: "sized", Local: true, MaxBytes: 1 << 30}} {
		v.Primary = "n"
		c.Must(&command.PutVolume{Volume: v})
	}
	for _, tt := range []struct {
		env   string
		mount model.VolumeMount
		want  model.Code
	}{
		{"ci", model.VolumeMount{Name: "db-1", ReadOnly: true}, model.CodeDenied},
		{"ci", model.VolumeMount{Name: "db-{instance}"}, model.CodeDenied},
		{"ci", model.VolumeMount{Name: "db"}, ""},
		{"ci", model.VolumeMount{Name: "all"}, model.CodeDenied},
		{"ci", model.VolumeMount{Name: "all", ReadOnly: true}, model.CodeDenied},
		{"test", model.VolumeMount{Name: "all"}, ""},
		{"ci", model.VolumeMount{Name: "own"}, ""},
		{"test", model.VolumeMount{Name: "own", ReadOnly: true}, ""},
		{"test", model.VolumeMount{Name: "own"}, model.CodeDenied},
		{"test", model.VolumeMount{Name: "disk-{instance}"}, model.CodeConflict},
		{"test", model.VolumeMount{Name: "disk-{instance}", Local: true}, ""},
		{"test", model.VolumeMount{Name: "disk-{instance}", Local: true, Size: 100}, model.CodeConflict},
		{"test", model.VolumeMount{Name: "sized", Local: true, Size: 100}, ""},
		{"test", model.VolumeMount{Name: "new", Local: true, Size: 10}, model.CodeInvalid},
		{"test", model.VolumeMount{Name: "new", Size: 100}, ""},
		{"test", model.VolumeMount{Name: "new", Size: 100, ReadOnly: true}, model.CodeInvalid},
		{"test", model.VolumeMount{Name: "disk-1", ReadOnly: true}, ""},
		{"test", model.VolumeMount{Name: "db-{instance}", Local: true}, model.CodeConflict},
	} {
		tt.mount.Path = "/data"
		err := Admit(c.Store.Snapshot(), &model.AppSpec{ID: "/" + tt.env + "/a", Image: "a", Instances: 1, Volumes: []model.VolumeMount{tt.mount}})
		if (err == nil) != (tt.want == "") || err != nil && model.CodeOf(err) != tt.want {
			t.Errorf("%+v in %s: %v", tt.mount, tt.env, err)
		}
		p := Pending{Task: &model.Task{Instance: 1}, Spec: &model.AppSpec{Volumes: []model.VolumeMount{tt.mount}}, App: &model.App{}, Env: state.Environments.Get(c.Store.Snapshot(), tt.env)}
		if p.mount(c.Store.Snapshot(), func() map[string][]model.Claim { return nil }); (p.Held != "") != (tt.want == model.CodeDenied) {
			t.Errorf("%+v in %s, in a release that is older than the volume: %q", tt.mount, tt.env, p.Held)
		}
	}
}

// The old instance would be stopped for one that never starts.
func TestReleaseMustFitTheNodesOfItsLocalVolumes(t *testing.T) {
	c := commandtest.New()
	c.Must(&command.InitCluster{Cluster: model.Cluster{ID: "c", Level: command.Speaks}, Environments: []model.Environment{{Name: "test"}}})
	for name, memory := range map[string]float64{"small": 100, "large": 1000, "spare": 1000} {
		c.Must(&command.RegisterNode{Node: model.Node{ID: name, Name: name, Role: model.RoleAgent, Level: command.Speaks, Capacity: model.Resources{Memory: memory},
			Attributes: map[string]string{"rack": fmt.Sprint(name == "spare")}}})
	}
	for name, node := range map[string]string{"db-0": "large", "db-1": "small", "log-1": "large"} {
		c.Must(&command.PutVolume{Volume: model.Volume{Name: name, Primary: node, Local: true}})
	}
	for want, change := range map[string]func(*model.AppSpec){
		"volume db-1 is on the disk of small, but hostname": func(s *model.AppSpec) {
			s.Constraints = []model.Constraint{{Attribute: "hostname", Operator: "IS", Value: "large"}}
		},
		"but hostname CLUSTER": func(s *model.AppSpec) {
			s.Constraints = []model.Constraint{{Attribute: "hostname", Operator: "CLUSTER"}}
		},
		"but rack UNIQUE": func(s *model.AppSpec) {
			s.Constraints = []model.Constraint{{Attribute: "rack", Operator: "UNIQUE"}}
		},
		"the most free is 100 on small": func(s *model.AppSpec) { s.Resources.Memory = 500 },
		"but volume log-1 is on the disk of large": func(s *model.AppSpec) {
			s.Volumes = append(s.Volumes, model.VolumeMount{Name: "log-{instance}", Path: "/log", Local: true})
		},
	} {
		spec := &model.AppSpec{ID: "/test/db", Image: "a", Instances: 1, Volumes: []model.VolumeMount{
			{Name: "db-{instance}", Path: "/data", Local: true}, {Name: "new", Path: "/new", Shared: true}}}
		change(spec)
		if err := Admit(c.Store.Snapshot(), spec); err != nil {
			t.Errorf("one instance: %v", err)
		}
		spec.Instances = 2
		if err := Admit(c.Store.Snapshot(), spec); model.CodeOf(err) != model.CodeUnplaceable || !strings.Contains(err.Error(), want) {
			t.Errorf("%v, not: %s", err, want)
		}
	}
}

// A new instance would keep the place for good, since its volume is created there.
func TestNewInstancesLeaveTheNodesOfLocalVolumesFree(t *testing.T) {
	for name, waiting := range map[string][]int{"before the others are replaced": {2}, "together with them": {2, 1, 0}} {
		c := commandtest.New()
		c.Must(&command.InitCluster{Cluster: model.Cluster{ID: "c", Level: command.Speaks}, Environments: []model.Environment{{Name: "test"}}})
		nodes := []string{"a", "b", "c"}
		for i, node := range nodes {
			c.Must(&command.RegisterNode{Node: model.Node{ID: node, Name: node, Role: model.RoleAgent, Status: model.NodeReady, Level: command.Speaks}})
			if i < 2 {
				c.Must(&command.PutVolume{Volume: model.Volume{Name: fmt.Sprint("db-", i), Primary: node, Local: true}})
			}
		}
		c.Deploy(model.AppSpec{ID: "/test/db", Instances: 3, Constraints: []model.Constraint{{Attribute: "hostname", Operator: "UNIQUE"}},
			Volumes: []model.VolumeMount{{Name: "db-{instance}", Path: "/data", Local: true}}})
		want := map[string]string{}
		for i, number := range waiting {
			id := fmt.Sprint("db.", i)
			c.Must(&command.CreateTasks{Tasks: []model.Task{{ID: id, App: "/test/db", Release: 1, Env: "test", Instance: number}}})
			want[id] = nodes[number]
		}
		got := map[string]string{}
		for _, p := range Match(Queue(c.Store.Snapshot()), Allocate(c.Store.Snapshot(), now), now).Placements {
			got[p.Task] = p.Node
		}
		if !maps.Equal(got, want) {
			t.Errorf("%s: %v, not %v", name, got, want)
		}
	}
}

// Nodes that are away for now count, and so does a spread that is uneven.
func TestAdmissionIgnoresWhatMayChange(t *testing.T) {
	c := commandtest.New()
	c.Must(&command.InitCluster{Cluster: model.Cluster{ID: "c", Level: command.Speaks}, Environments: []model.Environment{{Name: "test"}}})
	for _, n := range []model.Node{{ID: "down", Status: model.NodeDown}, {ID: "drained", Drain: true}, {ID: "stopped", Status: model.NodeReady, AwayAt: now}} {
		n.Name, n.Role, n.Level = n.ID, model.RoleAgent, command.Speaks
		tx := c.Store.Begin()
		state.Nodes.Put(tx, tx.Index()+1, &n)
		tx.Commit(tx.Index() + 1)
	}
	spec := &model.AppSpec{ID: "/test/db", Image: "a", Instances: 3, Constraints: []model.Constraint{{Attribute: "hostname", Operator: "UNIQUE"}}}
	if err := Admit(c.Store.Snapshot(), spec); err != nil {
		t.Error(err)
	}
	for _, name := range []string{"db-0", "db-1"} {
		c.Must(&command.PutVolume{Volume: model.Volume{Name: name, Primary: "stopped", Local: true}})
	}
	spec.Constraints[0].Operator, spec.Volumes = "GROUP_BY", []model.VolumeMount{{Name: "db-{instance}", Path: "/data", Local: true}}
	if err := Admit(c.Store.Snapshot(), spec); err != nil {
		t.Error(err)
	}
}

// An app that only reads a local volume may be placed first, as after a restore.
func TestReaderDoesNotCreateALocalVolume(t *testing.T) {
	c := commandtest.New()
	c.Must(&command.InitCluster{Cluster: model.Cluster{ID: "c", Level: command.Speaks}, Environments: []model.Environment{{Name: "test"}}})
	c.Deploy(model.AppSpec{ID: "/test/db", Instances: 1, Volumes: []model.VolumeMount{{Name: "db-{instance}", Path: "/data", Local: true}}})
	for name, waits := range map[string]bool{"db-0": true, "other": false} {
		p := Pending{Task: &model.Task{}, Spec: &model.AppSpec{Volumes: []model.VolumeMount{{Name: name, ReadOnly: true}}}, App: &model.App{}}
		if p.mount(c.Store.Snapshot(), func() map[string][]model.Claim { return nil }); (p.Held != "") != waits || (len(p.Volumes) == 0) != waits {
			t.Errorf("%s: it creates %v; %q", name, p.Volumes, p.Held)
		}
	}
}

// Scaling up later does not look at the volume.
func TestLocalVolumeStaysLocalWithoutInstances(t *testing.T) {
	c := commandtest.New()
	c.Must(&command.InitCluster{Cluster: model.Cluster{ID: "c", Level: command.Speaks}, Environments: []model.Environment{{Name: "test"}}},
		&command.PutVolume{Volume: model.Volume{Name: "db", Primary: "id-ms1", Local: true}})
	for m, want := range map[model.VolumeMount]model.Code{{Local: true}: "", {}: model.CodeConflict, {Local: true, Size: 50}: model.CodeConflict} {
		m.Name, m.Path = "db", "/data"
		spec := model.AppSpec{ID: "/test/db", Image: "db", Volumes: []model.VolumeMount{m}}
		if err := Admit(c.Store.Snapshot(), &spec); (err == nil) != (want == "") || err != nil && model.CodeOf(err) != want {
			t.Errorf("%+v: %v", m, err)
		}
	}
}

// The data is intact, so nobody must be advised to delete it.
func TestLocalVolumeOnAMasterWithoutApps(t *testing.T) {
	c := commandtest.New()
	c.Node("mm1", "192.0.2.1", model.RoleMaster)
	c.Must(&command.PutVolume{Volume: model.Volume{Name: "db", Primary: "id-mm1", Local: true}})
	tasks := queue(model.AppSpec{Volumes: []model.VolumeMount{{Name: "db", Local: true}}}, 1)
	tasks[0].mount(c.Store.Snapshot(), func() map[string][]model.Claim { return nil })
	if got := fmt.Sprintf("%+v", Explain(tasks, []Offer{agent("a", 9)}, now)); !strings.Contains(got, "on mm1: appliance set --role master,agent") || strings.Contains(got, "removed") {
		t.Error(got)
	}
}

func TestLocalVolumeOnANodeWhoseServiceIsStopped(t *testing.T) {
	c := commandtest.New()
	c.Must(&command.InitCluster{Cluster: model.Cluster{ID: "c", Level: command.Speaks}, Environments: []model.Environment{{Name: "test"}}},
		&command.RegisterNode{Node: model.Node{ID: "id-ms1", Name: "ms1", Role: model.RoleAgent, Status: model.NodeReady, Level: command.Speaks}},
		&command.PutVolume{Volume: model.Volume{Name: "db", Primary: "id-ms1", Local: true}}, &command.SayGoodbye{Node: "id-ms1", At: now})
	tasks := queue(model.AppSpec{Volumes: []model.VolumeMount{{Name: "db", Local: true}}}, 1)
	tasks[0].mount(c.Store.Snapshot(), func() map[string][]model.Claim { return nil })
	if e := Explain(tasks, Allocate(c.Store.Snapshot(), now), now); e == nil || e.Cause != "volume db is on the disk of ms1, which is stopped" {
		t.Errorf("%+v", e)
	}
}

func TestEnvironmentsDoNotWriteToOneDirectory(t *testing.T) {
	dir, export := model.VolumeMount{HostPath: "/srv/db"}, model.VolumeMount{NFS: "files:/db"}
	for name, tt := range map[string]struct {
		mount            model.VolumeMount
		nodes            int
		test, production string // the nodes to which they are pinned
		want             model.Code
	}{
		"one node for both":       {dir, 2, "n0", "n0", model.CodeConflict},
		"no other node":           {dir, 1, "", "", model.CodeConflict},
		"an NFS server":           {export, 2, "n0", "n1", model.CodeConflict},
		"a node for each":         {dir, 2, "n0", "n1", ""},
		"a directory of any node": {dir, 2, "", "", ""},
		"a directory for each":    {model.VolumeMount{HostPath: "/srv/{env}"}, 1, "", "", ""},
		"an export for each":      {model.VolumeMount{NFS: "files:/{env}"}, 1, "", "", ""},
		"shared":                  {model.VolumeMount{HostPath: "/srv/db", Shared: true}, 1, "", "", ""},
		"read-only":               {model.VolumeMount{HostPath: "/srv/db", ReadOnly: true}, 1, "", "", ""},
		"a device":                {model.VolumeMount{HostPath: "/dev/dri"}, 1, "", "", ""},
	} {
		c := commandtest.New()
		c.Must(&command.InitCluster{Cluster: model.Cluster{ID: "c", Level: command.Speaks}, Environments: []model.Environment{{Name: "test"}, {Name: "production"}}})
		for i := range tt.nodes {
			c.Must(&command.RegisterNode{Node: model.Node{ID: fmt.Sprint("n", i), Name: fmt.Sprint("n", i), Role: model.RoleAgent, Level: command.Speaks}})
		}
		in := func(env, node string) *model.AppSpec {
			tt.mount.Path = "/data"
			spec := model.DefaultSpec()
			spec.ID, spec.Explicit, spec.Image, spec.Volumes = "/"+env+"/db", true, "db", []model.VolumeMount{tt.mount}
			spec = spec.InEnv(env)
			if node != "" {
				spec.Constraints = []model.Constraint{model.Pin(node)}
			}
			return &spec
		}
		release := func(spec *model.AppSpec) {
			c.Must(&command.CreateRelease{Release: model.Release{App: spec.ID, Spec: *spec}, Deployment: model.Deployment{ID: spec.ID}})
		}
		release(in("test", tt.test))
		promoted := in("production", tt.production)
		if err := Admit(c.Store.Snapshot(), promoted); (err == nil) != (tt.want == "") || err != nil && model.CodeOf(err) != tt.want {
			t.Errorf("%s: %v", name, err)
		}
		release(promoted) // as an older version would have
		if err := Admit(c.Store.Snapshot(), promoted); err != nil {
			t.Errorf("%s, deployed again: %v", name, err)
		}
	}
}

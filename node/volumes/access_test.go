package volumes

import (
	"bytes"
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"appliance/nfs/client"
	"appliance/nfs/lockrange"
	"appliance/nfs/mount"
	"appliance/nfs/proto"
	"appliance/nfs/rpc"
	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
	"appliance/raft/needs"
	"appliance/raft/state"
)

// The next writer is placed on a node that has the volume mounted for a reader, so no connection is admitted.
func TestWriterOnAConnectedNodeFencesThePreviousOne(t *testing.T) {
	c := commandtest.New()
	m := masters(t, c, "mm1")["mm1"]
	for _, name := range []string{"ms1", "ms2"} {
		c.Must(&command.RegisterNode{Node: model.Node{ID: "id-" + name, Name: name, Role: model.RoleAgent, Status: model.NodeReady, Level: command.Speaks}})
	}
	c.Must(&command.PutVolume{Volume: model.Volume{Name: "data", ID: "1", Primary: "id-mm1", InSync: []string{"id-mm1"}}})
	eventually(t, "it is served", func() bool { return m.server.Serves("data@1") })
	c.Deploy(model.AppSpec{ID: "/test/db", Instances: 1, Volumes: []model.VolumeMount{{Name: "data", Path: "/data"}}})
	c.Deploy(model.AppSpec{ID: "/test/dump", Instances: 1, Volumes: []model.VolumeMount{{Name: "data", Path: "/data", ReadOnly: true}}})
	c.Run("db.1", "/test/db", "ms1")
	c.Run("dump.1", "/test/dump", "ms2")
	previous, next := connect(t, m, "id-ms1"), connect(t, m, "id-ms2")
	if err := errors.Join(previous(), next()); err != nil {
		t.Fatal(err)
	}

	c.Status("ms1", model.NodeDown)
	if err := previous(); err != nil {
		t.Fatal("the writer is refused before there is another one:", err)
	}
	c.Run("db.2", "/test/db", "ms2")
	eventually(t, "the previous writer is fenced", func() bool { return previous() != nil })
	if err := next(); err != nil {
		t.Error("the next writer:", err)
	}
}

// The same with a real mount, while the state of the primary lacks the next writer, unless it is the same node.
func TestPreviousWriterIsFencedBeforeTheNextHasAccess(t *testing.T) {
	needs.Root(t)
	needs.Device(t, "/dev/fuse")
	reader := model.AppSpec{ID: "/test/other", Instances: 1, Volumes: []model.VolumeMount{{Name: "data", Path: "/data", ReadOnly: true}}}
	job := model.AppSpec{ID: "/test/other", Instances: 1, Once: true, Explicit: true, Volumes: []model.VolumeMount{{Name: "data", Path: "/data", Shared: true}}}
	for name, next := range map[string]struct {
		node  string
		other model.AppSpec
	}{"beside a reader": {"mm2", reader}, "beside a job": {"mm2", job}, "on the primary": {"mm1", reader}} {
		t.Run(name, func(t *testing.T) {
			behind, ahead := commandtest.New(), commandtest.New()
			all := masters(t, behind, "mm1", "mm2")
			ahead.Must(&command.InitCluster{Cluster: model.Cluster{ID: "c", Name: "house", Level: command.Speaks}})
			for n := range state.Nodes.All(behind.Store.Snapshot()) {
				ahead.Must(&command.RegisterNode{Node: *n})
			}
			for _, c := range []*commandtest.Cluster{behind, ahead} {
				c.Must(&command.RegisterNode{Node: model.Node{ID: "id-ms1", Name: "ms1", Role: model.RoleAgent, Status: model.NodeReady, Level: command.Speaks}})
				c.Must(&command.PutVolume{Volume: model.Volume{Name: "data", ID: "1", Primary: "id-mm1", InSync: []string{"id-mm1"}}})
				c.Deploy(model.AppSpec{ID: "/test/db", Instances: 1, Volumes: []model.VolumeMount{{Name: "data", Path: "/data"}}})
				c.Deploy(next.other)
				c.Run("db.1", "/test/db", "ms1")
				c.Run("other.1", "/test/other", next.node)
				c.Status("ms1", model.NodeDown)
			}
			primary, node := all["mm1"], all[next.node].Service
			if node != primary.Service {
				node = &Service{Config: node.Config}
				node.Store = ahead.Store
			}
			eventually(t, "it is served", func() bool { return primary.server.Serves("data@1") })
			serveMounts(t, node)
			defer mount.ForceUnmount(t.Context(), node.stateDir(), node.spec("data@1").Target)
			start := func() error {
				dir, err := node.Mount(t.Context(), "data")
				if err == nil {
					_, err = os.ReadDir(dir)
				}
				return err
			}
			previous := connect(t, primary, "id-ms1")
			if err := errors.Join(previous(), start(), previous()); err != nil {
				t.Fatal("before there is another writer:", err)
			}

			ahead.Run("db.2", "/test/db", next.node)
			if place := func() { behind.Run("db.2", "/test/db", next.node) }; node == primary.Service {
				place()
			} else {
				primary.late <- place
			}
			if err := start(); err != nil {
				t.Error("the next writer:", err)
			}
			if previous() == nil {
				t.Error("the previous writer has access after the next one")
			}
		})
	}
}

// A master begins with its last snapshot, in which a node is down that has long been back.
func TestOldStateRevokesNoLocks(t *testing.T) {
	c := commandtest.New()
	c.Must(&command.InitCluster{Cluster: model.Cluster{ID: "c", Name: "house", Level: command.Speaks}})
	for name, role := range map[string]model.Role{"mm1": model.RoleMaster, "ms1": model.RoleAgent} {
		c.Must(&command.RegisterNode{Node: model.Node{ID: "id-" + name, Name: name, Role: role, Status: model.NodeReady, Level: command.Speaks, StartedAt: commandtest.Start}})
	}
	c.Must(&command.PutVolume{Volume: model.Volume{Name: "data", ID: "1", Primary: "id-mm1", InSync: []string{"id-mm1"}}})
	c.Deploy(model.AppSpec{ID: "/test/web", Instances: 2, Volumes: []model.VolumeMount{{Name: "data", Path: "/data", Shared: true}}})
	c.Run("web.1", "/test/web", "ms1")
	v := storage(t, c, "id-mm1", t.TempDir())
	start := func(catchUp func()) { // one round of a worker
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		v.Sync = func(context.Context) error { catchUp(); stop(); return nil }
		(&worker{v: v, identity: "data@1", opening: make(chan struct{}, 1)}).run(ctx)
	}
	start(func() {})
	nfs := clientOf(t, v, "id-ms1")
	defer nfs.Close() // while it can reach the server
	by := client.Caller{C: t.Context().Done(), Owners: []string{"o"}}
	f, _, err := nfs.Create(by, nil, "f", proto.SetAttr{}, false, [8]byte{})
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(f.Lock(by, "o", lockrange.Range{End: 9, Write: true}), v.server.Yield("data@1", false)); err != nil {
		t.Fatal(err)
	}

	c.Status("ms1", model.NodeDown)
	start(func() { c.Status("ms1", model.NodeReady) })
	if err := f.Write(by, 0, []byte("x")); err != nil {
		t.Error("a write under the lock:", err)
	}
}

// A job renames its result and ends while the agent restarts. The next task, on another node, has this one fenced.
func TestLastChangesOfATaskReachTheNext(t *testing.T) {
	t.Run("with the current state", func(t *testing.T) {
		lastChangesReachTheNext(t, func(v *Service) error { return v.Save(t.Context(), "data") })
	})
	t.Run("before the node has a state", func(t *testing.T) {
		lastChangesReachTheNext(t, func(v *Service) error {
			started := &Service{Config: v.Config}
			started.Store = commandtest.New().Store
			return started.Save(t.Context(), "data")
		})
	})
}

func lastChangesReachTheNext(t *testing.T, save func(*Service) error) {
	needs.Root(t)
	needs.Device(t, "/dev/fuse")
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	c := commandtest.New()
	all := masters(t, c, "mm1", "mm2")
	first, next := all["mm1"].Service, all["mm2"].Service
	c.Must(&command.PutVolume{Volume: model.Volume{Name: "data", ID: "1", Primary: "id-mm2", InSync: []string{"id-mm2"}}})
	eventually(t, "it is served", func() bool { return next.server.Serves("data@1") })
	c.Deploy(model.AppSpec{ID: "/test/db", Instances: 1, Volumes: []model.VolumeMount{{Name: "data", Path: "/data"}}})
	c.Run("db.1", "/test/db", "mm1")
	serveMounts(t, next)
	var err error
	first.listener, err = net.Listen("unix", first.socket())
	must(err)
	agent, stop := context.WithCancel(t.Context())
	var running errgroup.Group
	running.Go(func() error { return first.ServeMounts(agent) })
	dir, err := first.Mount(t.Context(), "data")
	defer mount.ForceUnmount(t.Context(), first.stateDir(), dir)
	must(err)
	eventually(t, "it has the volume for itself", func() bool {
		logs, _ := filepath.Glob(first.stateDir() + "/*.log")
		text, _ := os.ReadFile(logs[0])
		return bytes.Contains(text, []byte("alone"))
	})
	must(os.WriteFile(dir+"/part", []byte("result"), 0o644))

	stop()
	must(errors.Join(running.Wait(), os.Rename(dir+"/part", dir+"/done")))
	time.Sleep(400 * time.Millisecond) // the mount waits longer between its attempts
	serveMounts(t, first)
	must(save(first))
	c.Status("mm1", model.NodeDown)
	c.Run("db.2", "/test/db", "mm2")
	dir, err = next.Mount(t.Context(), "data")
	defer mount.ForceUnmount(t.Context(), next.stateDir(), dir)
	must(err)
	if got, err := os.ReadFile(dir + "/done"); string(got) != "result" {
		t.Errorf("the next task reads %q, %v", got, err)
	}
}

// connect returns a function that uses the volume data@1 as a node.
func connect(t *testing.T, m master, node string) (access func() error) {
	nfs := clientOf(t, m.Service, node)
	return func() error { _, err := nfs.Statfs(client.Caller{C: t.Context().Done()}); return err }
}

// clientOf returns a node's client of the volume data@1.
func clientOf(t *testing.T, v *Service, node string) *client.Client {
	nfs := client.New(client.Config{Owner: node + "/data", Dial: func(context.Context) (net.Conn, error) {
		near, far := net.Pipe()
		go v.server.Serve(t.Context(), far, node)
		return near, errors.Join(rpc.WriteHello(near, "data@1"), rpc.ReadHelloReply(near))
	}})
	t.Cleanup(nfs.Close)
	return nfs
}

// A node is unreachable for a few seconds, and is back before its task is replaced.
func TestNodeThatIsDownKeepsLocksThatNobodyWants(t *testing.T) {
	for _, meanwhile := range []string{"nothing", "another node wants the lock", "its task is replaced"} {
		t.Run(meanwhile, func(t *testing.T) {
			c := commandtest.New()
			v := storage(t, c, "id-mm1", t.TempDir())
			c.Must(&command.InitCluster{Cluster: model.Cluster{ID: "c", Level: command.Speaks}},
				&command.RegisterNode{Node: model.Node{ID: "id-mm1", Name: "mm1", Role: model.RoleMaster, Status: model.NodeReady, Level: command.Speaks}},
				&command.PutVolume{Volume: model.Volume{Name: "data", ID: "1", Primary: "id-mm1", InSync: []string{"id-mm1"}}})
			c.Deploy(model.AppSpec{ID: "/test/web", Instances: 2, Volumes: []model.VolumeMount{{Name: "data", Path: "/data", Shared: true}}})
			for _, name := range []string{"ms1", "ms2"} {
				c.Must(&command.RegisterNode{Node: model.Node{ID: "id-" + name, Name: name, Role: model.RoleAgent, Status: model.NodeReady, StartedAt: commandtest.Start, Level: command.Speaks}})
				c.Run("web."+name, "/test/web", name)
			}
			if !v.adopt(t.Context(), c.Store.Snapshot()) {
				t.Fatal("the volume is not served")
			}
			by := client.Caller{C: t.Context().Done(), Owners: []string{"o"}}
			down, other := clientOf(t, v, "id-ms1"), clientOf(t, v, "id-ms2")
			defer down.Close() // while it can reach the server
			defer other.Close()
			lock := func(nfs *client.Client) *client.File {
				f, _, err := nfs.Create(by, nil, "f", proto.SetAttr{}, false, [8]byte{})
				if err == nil {
					err = f.Lock(by, "o", lockrange.Range{End: 9, Write: true})
				}
				if err != nil {
					t.Fatal(err)
				}
				return f
			}
			f, w := lock(down), &worker{v: v, identity: "data@1"}
			c.Status("ms1", model.NodeDown)
			w.fence()
			var want error = syscall.EIO
			switch meanwhile {
			case "nothing":
				want = nil
			case "another node wants the lock":
				lock(other)
			default:
				c.Stop("web.ms1")
				w.fence()
			}
			c.Status("ms1", model.NodeReady)
			if err := f.Write(by, 0, []byte("x")); err != want {
				t.Errorf("a write under the lock: %v", err)
			}
		})
	}
}

// The service of the writer's machine is stopped, and an operator looks at the files meanwhile.
func TestLookAtFilesDoesNotTakeTheVolumeFromAnAbsentWriter(t *testing.T) {
	c := commandtest.New()
	v := storage(t, c, "id-mm1", t.TempDir())
	c.Node("mm1", "192.0.2.1", model.RoleMaster)
	c.Node("ms1", "192.0.2.2", model.RoleAgent)
	c.Must(&command.PutVolume{Volume: model.Volume{Name: "data", ID: "1", Primary: "id-mm1", InSync: []string{"id-mm1"}}})
	c.Deploy(model.AppSpec{ID: "/test/db", Instances: 1, Volumes: []model.VolumeMount{{Name: "data", Path: "/data"}}})
	c.Run("db.1", "/test/db", "ms1")
	if !v.adopt(t.Context(), c.Store.Snapshot()) {
		t.Fatal("the volume is not served")
	}
	writer := clientOf(t, v, "id-ms1")
	defer writer.Close() // while it can reach the server
	if _, err := writer.Getattr(client.Caller{C: t.Context().Done()}, nil); err != nil {
		t.Fatal(err)
	}
	writer.Take()
	eventually(t, "it has the volume for itself", func() bool { return writer.Exclusive() != 0 })
	look := func(alive bool) error {
		v.Alive = func(string) bool { return alive }
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, end, err := v.tree(ctx, state.Volumes.Get(c.Store.Snapshot(), "data"))
		if err == nil {
			end()
		}
		return err
	}
	if err := look(false); err == nil || !strings.Contains(err.Error(), "ms1 runs its app") {
		t.Error("while the writer is away:", err)
	}
	if err := look(true); err != nil {
		t.Error("while it answers:", err)
	}
	c.Stop("db.1")
	if err := look(false); err != nil {
		t.Error("after it was given up:", err)
	}
}

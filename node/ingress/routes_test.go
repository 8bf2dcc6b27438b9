package ingress

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"reflect"
	"slices"
	"sync"
	"testing"
	"time"

	"appliance/discovery"
	"appliance/lb"
	"appliance/node/api"
	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
	"appliance/raft/state"

	"pgregory.net/rapid"
)

var yes, no = true, false

// web is an app with one checked port.
func web(id string, routes ...model.Route) model.AppSpec {
	return model.AppSpec{ID: id, Image: "web", Instances: 2, Ports: []model.Port{{Name: "http", ContainerPort: 8000}},
		Checks: []model.Check{{Type: "http", Path: "/"}}, Routes: routes}
}

// newCluster returns a cluster with two agents.
func newCluster() *commandtest.Cluster {
	c := commandtest.New()
	c.Node("ms1", "10.0.0.1", model.RoleAgent)
	c.Node("ms2", "10.0.0.2", model.RoleAgent)
	return c
}

// observe reports an agent's running task; once is whether it was ever ready.
func observe(c *commandtest.Cluster, id string, seq uint64, healthy *bool, once bool) {
	st := model.TaskStatus{Task: id, State: model.TaskRunning, Healthy: healthy, Seq: seq, At: commandtest.Start}
	if once {
		st.ReadyAt = commandtest.Start
	}
	t := state.Tasks.Get(c.Store.Snapshot(), id)
	c.Must(&command.Observe{Node: t.Node, Statuses: []model.TaskStatus{st}})
}

// tableOf derives the proxies' table, which must always be valid.
func tableOf(t interface{ Fatal(...any) }, c *commandtest.Cluster, live discovery.Liveness) *lb.Table {
	snap := c.Store.Snapshot()
	table, err := lb.NewTable(ingressTable(publishedApps(snap), snap, discovery.Catalog(snap, live)))
	if err != nil {
		t.Fatal(err)
	}
	return table
}

// backendsOf returns "task" or "task draining" for each backend of a host.
func backendsOf(t *testing.T, table *lb.Table, host, path string) []string {
	t.Helper()
	r, ok := table.Match(host, path)
	if !ok {
		t.Fatalf("no route for %s%s", host, path)
	}
	s, _ := table.Service(r.Service)
	var out []string
	for _, b := range s.Backends {
		if b.Draining {
			b.ID += " draining"
		}
		out = append(out, b.ID)
	}
	slices.Sort(out)
	return out
}

func TestBackendsFollowTheTasks(t *testing.T) {
	cases := []struct {
		name string
		do   func(c *commandtest.Cluster)
		want []string
	}{
		{"both ready", func(c *commandtest.Cluster) { observe(c, "a", 1, &yes, true); observe(c, "b", 1, &yes, true) }, []string{"a", "b"}},
		{"one never ready", func(c *commandtest.Cluster) { observe(c, "a", 1, &yes, true); observe(c, "b", 1, nil, false) }, []string{"a"}},
		{"one unhealthy", func(c *commandtest.Cluster) { observe(c, "a", 1, &yes, true); observe(c, "b", 1, &no, true) }, []string{"a"}},
		{"all unhealthy, both once ready", func(c *commandtest.Cluster) { observe(c, "a", 1, &no, true); observe(c, "b", 1, &no, true) }, []string{"a", "b"}},
		{"all unhealthy, one once ready", func(c *commandtest.Cluster) { observe(c, "a", 1, &no, true); observe(c, "b", 1, &no, false) }, []string{"a"}},
		{"none was ever ready", func(c *commandtest.Cluster) { observe(c, "a", 1, nil, false); observe(c, "b", 1, &no, false) }, nil},
		{"one stopping", func(c *commandtest.Cluster) {
			observe(c, "a", 1, &yes, true)
			observe(c, "b", 1, &yes, true)
			c.Stop("b")
		}, []string{"a", "b draining"}},
		{"one stopping, the other unhealthy", func(c *commandtest.Cluster) {
			observe(c, "a", 1, &no, true)
			observe(c, "b", 1, &yes, true)
			c.Stop("b")
		}, []string{"a", "b draining"}},
		{"one ended", func(c *commandtest.Cluster) {
			observe(c, "a", 1, &yes, true)
			c.Observe("b", model.TaskFailed, nil)
		}, []string{"a"}},
		{"node down", func(c *commandtest.Cluster) {
			observe(c, "a", 1, &yes, true)
			observe(c, "b", 1, &yes, true)
			c.Status("ms2", model.NodeDown)
		}, []string{"a"}},
	}
	for _, tc := range cases {
		t.Run(tc.name, func(t *testing.T) {
			c := newCluster()
			c.Deploy(web("/test/web", model.Route{Host: "app-test"}))
			c.Task("a", "/test/web", "ms1", 31000)
			c.Task("b", "/test/web", "ms2", 31000)
			tc.do(c)
			if got := backendsOf(t, tableOf(t, c, commandtest.NewLiveness()), "app-test", "/"); !reflect.DeepEqual(got, tc.want) {
				t.Errorf("got %v, want %v", got, tc.want)
			}
		})
	}
}

func TestOlderAppKeepsAContestedHost(t *testing.T) {
	cases := []struct {
		name         string
		older, newer model.Route
		path         string
		owner        string
	}{
		{"same", model.Route{Host: "shop"}, model.Route{Host: "shop"}, "/", "/test/z"},
		{"same but for the slash", model.Route{Host: "shop", Path: "/"}, model.Route{Host: "shop"}, "/", "/test/z"},
		{"same but for a trailing slash", model.Route{Host: "shop", Path: "/cart"}, model.Route{Host: "shop", Path: "/cart/"}, "/cart/1", "/test/z"},
		{"other path", model.Route{Host: "shop", Path: "/cart"}, model.Route{Host: "shop"}, "/", "/production/a"},
		{"other host", model.Route{Host: "shop-2"}, model.Route{Host: "shop"}, "/", "/production/a"},
	}
	for _, tc := range cases {
		t.Run(tc.name, func(t *testing.T) {
			c := newCluster()
			c.Deploy(web("/test/z", tc.older)) // later by name, earlier by age
			c.Deploy(web("/production/a", tc.newer))
			r, ok := tableOf(t, c, commandtest.NewLiveness()).Match("shop", tc.path)
			if !ok || r.Service != tc.owner {
				t.Errorf("%q answers, want %q", r.Service, tc.owner)
			}
		})
	}
}

// Releases from before routes became explicit keep their default host.
func TestOnlyOldReleasesHaveADefaultHost(t *testing.T) {
	c := newCluster()
	c.Deploy(web("/test/shop/cart"))
	redis := web("/test/redis")
	redis.Explicit = true
	c.Deploy(redis)
	c.Deploy(model.AppSpec{ID: "/test/batch", Image: "batch", Instances: 1}) // has no port
	if hosts := tableOf(t, c, commandtest.NewLiveness()).Hosts(); !reflect.DeepEqual(hosts, []string{"shop-cart-test"}) {
		t.Error(hosts)
	}
}

func TestPublicPortsLeadToTheirApps(t *testing.T) {
	c := newCluster()
	older, newer := web("/test/z"), web("/test/a")
	older.Explicit, newer.Explicit = true, true
	older.Ports = []model.Port{{ContainerPort: 53, Public: 5353, Protocol: "udp"}, {ContainerPort: 6379, Public: 6379}}
	newer.Ports = []model.Port{{ContainerPort: 1}, {ContainerPort: 6379, Public: 6379}, {ContainerPort: 2, Public: 5353}}
	c.Deploy(older)
	c.Deploy(newer)
	c.Task("a", "/test/z", "ms1", 31000, 31001)
	observe(c, "a", 1, &yes, true)
	want := map[publicPort]string{{5353, "udp"}: "/test/z", {6379, "tcp"}: "/test/z#1", {5353, "tcp"}: "/test/a#2"}
	if got := servicesBehind(c.Store.Snapshot()); !reflect.DeepEqual(got, want) {
		t.Errorf("got %v", got)
	}
	table := tableOf(t, c, commandtest.NewLiveness())
	if s, ok := table.Service("/test/z#1"); !ok || len(s.Backends) != 1 || s.Backends[0].Addr != "10.0.0.1:31001" {
		t.Errorf("backends of a public port: %v", s.Backends)
	}
	if hosts := table.Hosts(); len(hosts) > 0 {
		t.Errorf("port 80 answers for %v", hosts)
	}
	listed := api.ReachablePorts(c.Store.Snapshot())[len(model.NodePorts):]
	if len(listed) != 4 || listed[0].Ports() != "5353" || listed[0].Protocol != "tcp" || listed[1].Protocol != "udp" || listed[1].From != "visitors" {
		t.Errorf("ports that must be reachable: %+v", listed)
	}
}

// An agent that has just started has a saved state, but no backends yet.
func TestPublicPortsOpenWhenTheStateIsKnown(t *testing.T) {
	free, err := net.Listen("tcp", ":0")
	if err != nil {
		t.Fatal(err)
	}
	addr := free.Addr().(*net.TCPAddr)
	free.Close()
	c, spec := newCluster(), web("/test/redis")
	spec.Ports = []model.Port{{ContainerPort: 6379, Public: addr.Port}}
	c.Deploy(spec)
	known := make(chan struct{})
	ports := &PublicPorts{Store: c.Store, Sockets: &lb.Sockets{}, Proxy: lb.New(lb.Config{}), Log: slog.New(slog.DiscardHandler), Report: func(string, string, string) {},
		Known: func(ctx context.Context) {
			select {
			case <-known:
			case <-ctx.Done():
			}
		}}
	ctx, cancel := context.WithCancel(t.Context())
	var serving sync.WaitGroup
	defer serving.Wait()
	defer cancel()
	serving.Go(func() { _ = ports.Run(ctx) })
	open := func() bool {
		c, err := net.Dial("tcp", fmt.Sprint("127.0.0.1:", addr.Port))
		if err == nil {
			c.Close()
		}
		return err == nil
	}
	for range 20 {
		if open() {
			t.Fatal("open before anything is known")
		}
		time.Sleep(5 * time.Millisecond)
	}
	close(known)
	for end := time.Now().Add(10 * time.Second); !open(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("it never opens")
		}
	}
}

func TestRoutesToSeveralPorts(t *testing.T) {
	c := newCluster()
	spec := web("/test/web", model.Route{Host: "app-test"}, model.Route{Host: "admin-test", Port: 1}, model.Route{Host: "app-test", Path: "/admin", Port: 1})
	spec.Ports = append(spec.Ports, model.Port{Name: "admin", ContainerPort: 9000})
	c.Deploy(spec)
	c.Task("a", "/test/web", "ms1", 31000, 31001)
	observe(c, "a", 1, &yes, true)
	table := tableOf(t, c, commandtest.NewLiveness())
	for url, want := range map[[2]string]string{
		{"app-test", "/"}: "10.0.0.1:31000", {"admin-test", "/"}: "10.0.0.1:31001", {"app-test", "/admin/x"}: "10.0.0.1:31001",
	} {
		r, _ := table.Match(url[0], url[1])
		if s, _ := table.Service(r.Service); len(s.Backends) != 1 || s.Backends[0].Addr != want {
			t.Errorf("%v goes to %v", url, s.Backends)
		}
	}
}

// For any reports in any order the table is valid, and while a task runs that
// was ever ready and is not stopping, it has a backend.
func TestThereIsABackendWhileAnyInstanceMayServe(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		c, live := newCluster(), commandtest.NewLiveness()
		c.Deploy(web("/test/web", model.Route{Host: "app-test"}))
		var ids []string
		seq := map[string]uint64{}
		t.Repeat(map[string]func(*rapid.T){
			"start": func(t *rapid.T) {
				id := fmt.Sprint("t", len(ids))
				ids = append(ids, id)
				c.Task(id, "/test/web", rapid.SampledFrom([]string{"ms1", "ms2"}).Draw(t, "node"), 31000+len(ids))
			},
			"report": func(t *rapid.T) {
				if len(ids) == 0 {
					t.Skip("no task")
				}
				id := rapid.SampledFrom(ids).Draw(t, "task")
				seq[id]++
				healthy := rapid.SampledFrom([]*bool{nil, &yes, &no}).Draw(t, "healthy")
				was := state.Tasks.Get(c.Store.Snapshot(), id)
				observe(c, id, seq[id], healthy, healthy == &yes || !was.Status.ReadyAt.IsZero())
			},
			"stop": func(t *rapid.T) {
				if len(ids) > 0 {
					c.Stop(rapid.SampledFrom(ids).Draw(t, "task"))
				}
			},
			"liveness": func(t *rapid.T) {
				name := rapid.SampledFrom([]string{"ms1", "ms2"}).Draw(t, "node")
				if rapid.Bool().Draw(t, "alive") {
					live.Revive(name)
				} else {
					live.Kill(name, commandtest.Start.Add(time.Duration(rapid.IntRange(0, 100).Draw(t, "at"))*time.Second))
				}
			},
			"": func(t *rapid.T) {
				table := tableOf(t, c, live)
				s, _ := table.Service("/test/web")
				offered := slices.ContainsFunc(s.Backends, func(b lb.Backend) bool { return !b.Draining })
				for task := range state.Tasks.All(c.Store.Snapshot()) {
					if task.Status.State == model.TaskRunning && !task.Stop && !task.Status.ReadyAt.IsZero() && !offered {
						t.Fatalf("%s was ready, and the proxies have only %v", task.ID, s.Backends)
					}
				}
			},
		})
	})
}

// A plain route must stay plain: the proxy forwards its requests with less work.
func TestOnlyRoutesWithRulesHaveThem(t *testing.T) {
	hour := model.Duration(time.Hour)
	r := route(model.Route{Host: "a", Timeout: &hour, MaxBody: 0.5}, "s")
	if r.Rules == nil || r.Options.ResponseTimeout != time.Hour || r.Options.MaxBodyBytes != 512<<10 {
		t.Errorf("%+v", r)
	}
	if r = route(model.Route{Host: "a", Path: "/b", Port: 1, Redirect: &yes, HSTS: hour}, "s"); r.Rules != nil {
		t.Errorf("%+v", r)
	}
}

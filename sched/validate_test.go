package sched

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"
	"time"

	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/state"
)

func TestValidate(t *testing.T) {
	good := func() model.AppSpec {
		return model.AppSpec{ID: "/test/notejam", Image: "notejam:1", Instances: 3, Resources: model.Resources{CPUs: 0.5, Memory: 64},
			Ports: []model.Port{{Name: "http", ContainerPort: 8080}}, Checks: []model.Check{{Type: "http", Path: "/health"}},
			Volumes: []model.VolumeMount{{Name: "notejam", Path: "/data"}}, Routes: []model.Route{{Host: "app-test"}}}
	}
	spec := good()
	if err := Validate(&spec); err != nil {
		t.Fatalf("a good spec: %v", err)
	}
	spec.Container = &model.ContainerOptions{StopSignal: "SIGRTMIN+3", CapAdd: []string{"cap_net_admin"}, CapDrop: []string{"ALL"},
		Ulimits: map[string]model.Ulimit{"nofile": {Soft: 1024, Hard: -1}}, Sysctls: map[string]string{"net.core.somaxconn": "1024", "kernel.sem": "250 32000 32 128"},
		Tmpfs: []model.Tmpfs{{Path: "/tmp"}, {Path: "/run"}, {Path: "/run/secrets2"}, {Path: "/etc/app.conf.d"}}, Hosts: map[string]string{"host.docker.internal": model.HostGateway, "db": "fd00::1"},
		Files: []model.ContainerFile{{Secret: "db-password"}, {Secret: "db-password", Path: "/run/secrets/db"}, {Path: "/etc/app.conf", Content: "x=1", Mode: 0o440}}}
	if err := Validate(&spec); err != nil {
		t.Errorf("good options: %v", err)
	}
	with := func(o model.ContainerOptions) func(*model.AppSpec) {
		return func(s *model.AppSpec) { s.Container = &o }
	}
	limit := func(c ...model.Constraint) func(*model.AppSpec) {
		return func(s *model.AppSpec) { s.Constraints = c }
	}
	for _, c := range []struct {
		name   string
		change func(*model.AppSpec)
		path   string
	}{
		{"no id", func(s *model.AppSpec) { s.ID = "" }, "/id"},
		{"relative id", func(s *model.AppSpec) { s.ID = "notejam" }, "/id"},
		{"no environment", func(s *model.AppSpec) { s.ID = "/notejam" }, "/id"},
		{"capital id", func(s *model.AppSpec) { s.ID = "/test/Notejam" }, "/id"},
		{"long id", func(s *model.AppSpec) { s.ID = "/test/" + strings.Repeat("a/", 150) + "a" }, "/id"},
		{"no image", func(s *model.AppSpec) { s.Image = "" }, "/image"},
		{"cmd and args", func(s *model.AppSpec) { s.Shell, s.Args = "x", []string{"y"} }, "/cmd"},
		{"negative instances", func(s *model.AppSpec) { s.Instances = -1 }, "/instances"},
		{"too many instances", func(s *model.AppSpec) { s.Instances = 1e6 }, "/instances"},
		{"negative cpus", func(s *model.AppSpec) { s.Resources.CPUs = -1 }, "/cpus"},
		{"absurd memory", func(s *model.AppSpec) { s.Resources.Memory = 1e12 }, "/mem"},
		{"policy", func(s *model.AppSpec) { s.Upgrade.MinHealth = 2 }, "/upgradeStrategy/minimumHealthCapacity"},
		{"settles too long", func(s *model.AppSpec) { d := model.Duration(time.Hour); s.Upgrade.Settle = &d }, "/upgrade/settle"},
		{"network", func(s *model.AppSpec) { s.Network = "weave" }, "/network"},
		{"port range", func(s *model.AppSpec) { s.Ports[0].HostPort = 70000 }, "/ports(0)/hostPort"},
		{"port twice", func(s *model.AppSpec) {
			s.Ports = []model.Port{{ContainerPort: 80, HostPort: 9000}, {ContainerPort: 81, HostPort: 9000}}
		}, "/ports(1)/hostPort"},
		{"public port of the proxies", func(s *model.AppSpec) { s.Ports[0].Public = 80 }, "/ports(0)/public"},
		{"public port of SSH", func(s *model.AppSpec) { s.Ports[0].Public = 22 }, "/ports(0)/public"},
		{"public port of tasks", func(s *model.AppSpec) { s.Ports[0].Public = 31500 }, "/ports(0)/public"},
		{"public port that is a host port", func(s *model.AppSpec) { s.Ports[0].Public, s.Ports[0].HostPort = 6379, 6379 }, "/ports(0)/public"},
		{"public port twice", func(s *model.AppSpec) {
			s.Ports[0].Public = 6379
			s.Ports = append(s.Ports, model.Port{ContainerPort: 1, Public: 6379})
		}, "/ports(1)/public"},
		{"protocol", func(s *model.AppSpec) { s.Ports[0].Protocol = "sctp" }, "/ports(0)/protocol"},
		{"volume without source", func(s *model.AppSpec) { s.Volumes[0].Name = "" }, "/volumes(0)"},
		{"volume with two sources", func(s *model.AppSpec) { s.Volumes[0].NFS = "files:/a" }, "/volumes(0)"},
		{"options as an NFS server", func(s *model.AppSpec) { s.Volumes[0] = model.VolumeMount{NFS: "files,soft:/a", Path: "/a"} }, "/volumes(0)/nfs"},
		{"NFS export that climbs", func(s *model.AppSpec) { s.Volumes[0] = model.VolumeMount{NFS: "files:/a/../b", Path: "/a"} }, "/volumes(0)/nfs"},
		{"NFS export with a new line", func(s *model.AppSpec) { s.Volumes[0] = model.VolumeMount{NFS: "files:/a\nb", Path: "/a"} }, "/volumes(0)/nfs"},
		{"NFS server with a zone", func(s *model.AppSpec) { s.Volumes[0] = model.VolumeMount{NFS: "[fe80::1%eth0]:/a", Path: "/a"} }, "/volumes(0)/nfs"},
		{"volume climbs", func(s *model.AppSpec) { s.Volumes[0].Path = "/data/../etc" }, "/volumes(0)/path"},
		{"check type", func(s *model.AppSpec) { s.Checks[0].Type = "icmp" }, "/checks(0)/type"},
		{"check port", func(s *model.AppSpec) { s.Checks[0].Port = 3 }, "/checks(0)/port"},
		{"redirect without a host", func(s *model.AppSpec) { s.Routes[0].RedirectTo = &model.RedirectTo{URL: "/new"} }, "/routes(0)/redirectTo/url"},
		{"redirect with an unknown group", func(s *model.AppSpec) {
			s.Routes[0].RedirectTo = &model.RedirectTo{Regex: "^(.*)$", URL: "https://a/$1x"}
		}, "/routes(0)/redirectTo"},
		{"broken pattern", func(s *model.AppSpec) { s.Routes[0].ReplacePath = &model.ReplacePath{Regex: "("} }, "/routes(0)/replacePath/regex"},
		{"relative prefix", func(s *model.AppSpec) { s.Routes[0].StripPrefix = "api" }, "/routes(0)/stripPrefix"},
		{"header of the connection", func(s *model.AppSpec) { s.Routes[0].RequestHeaders = map[string]string{"content-length": "1"} }, "/routes(0)/requestHeaders"},
		{"header with a line break", func(s *model.AppSpec) { s.Routes[0].ResponseHeaders = map[string]string{"X-A": "a\r\nX-B: b"} }, "/routes(0)/responseHeaders/X-A"},
		{"no time to answer", func(s *model.AppSpec) { s.Routes[0].Timeout = new(model.Duration) }, "/routes(0)/timeout"},
		{"name instead of a network", func(s *model.AppSpec) { s.Routes[0].AllowIPs = []string{"office"} }, "/routes(0)/allowIPs"},
		{"user with a plain password", func(s *model.AppSpec) { s.Routes[0].BasicAuth = []string{"me:secret"} }, "/routes(0)/basicAuth"},
		{"user with a slow hash", func(s *model.AppSpec) {
			s.Routes[0].BasicAuth = []string{"me:$6$rounds=999999$abcdefgh$" + strings.Repeat("a", 86)}
		}, "/routes(0)/basicAuth"},
		{"all sites with cookies", func(s *model.AppSpec) { s.Routes[0].CORS = &model.CORS{Origins: []string{"*"}, Credentials: true} }, "/routes(0)/cors/credentials"},
		{"origin with a path", func(s *model.AppSpec) { s.Routes[0].CORS = &model.CORS{Origins: []string{"https://a/"}} }, "/routes(0)/cors/origins"},
		{"no requests", func(s *model.AppSpec) { s.Routes[0].RateLimit = &model.RateLimit{} }, "/routes(0)/rateLimit/perSecond"},
		{"cookie with a space", func(s *model.AppSpec) { s.Routes[0].Sticky = "a b" }, "/routes(0)/sticky"},
		{"unknown balance", func(s *model.AppSpec) { s.Routes[0].Balance = "random" }, "/routes(0)/balance"},
		{"negative body", func(s *model.AppSpec) { s.Routes[0].MaxBody = -1 }, "/routes(0)/maxBody"},
		{"route host", func(s *model.AppSpec) { s.Routes[0].Host = "a b" }, "/routes(0)/host"},
		{"env name", func(s *model.AppSpec) { s.Env = map[string]string{"A=B": "c"} }, "/env"},
		{"stop signal", with(model.ContainerOptions{StopSignal: "SIGFOO"}), "/container/stopSignal"},
		{"all capabilities", with(model.ContainerOptions{CapAdd: []string{"all"}}), "/container/capAdd(0)"},
		{"capability", with(model.ContainerOptions{CapAdd: []string{"CAP_NET_ADMIN", "NET"}}), "/container/capAdd(1)"},
		{"dropped capability", with(model.ContainerOptions{CapDrop: []string{"ALL", "NET"}}), "/container/capDrop(1)"},
		{"capabilities of a privileged container", func(s *model.AppSpec) {
			s.Privileged, s.Container = true, &model.ContainerOptions{CapDrop: []string{"ALL"}}
		}, "/container/capAdd"},
		{"ulimit", with(model.ContainerOptions{Ulimits: map[string]model.Ulimit{"files": {}}}), "/container/ulimits/files"},
		{"soft above hard", with(model.ContainerOptions{Ulimits: map[string]model.Ulimit{"nofile": {Soft: -1, Hard: 5}}}), "/container/ulimits/nofile"},
		{"sysctl of the node", with(model.ContainerOptions{Sysctls: map[string]string{"vm.max_map_count": "262144"}}), "/container/sysctls/vm.max_map_count"},
		{"sysctl that climbs", with(model.ContainerOptions{Sysctls: map[string]string{"net.../vm.x": "1"}}), "/container/sysctls/net.../vm.x"},
		{"sysctl of the node's network", func(s *model.AppSpec) {
			s.Network, s.Container = model.NetworkHost, &model.ContainerOptions{Sysctls: map[string]string{"net.core.somaxconn": "1"}}
		}, "/container/sysctls/net.core.somaxconn"},
		{"host without address", with(model.ContainerOptions{Hosts: map[string]string{"db": "db.example.com"}}), "/container/hosts/db"},
		{"host with two lines", with(model.ContainerOptions{Hosts: map[string]string{"a\n1.2.3.4 b": "1.2.3.4"}}), "/container/hosts/a\n1.2.3.4 b"},
		{"tmpfs on a volume", with(model.ContainerOptions{Tmpfs: []model.Tmpfs{{Path: "/data"}}}), "/container/tmpfs(0)/path"},
		{"file without path", with(model.ContainerOptions{Files: []model.ContainerFile{{Content: "x"}}}), "/container/files(0)/path"},
		{"file with two sources", with(model.ContainerOptions{Files: []model.ContainerFile{{Content: "x", Secret: "x"}}}), "/container/files(0)"},
		{"file with the login of a registry", with(model.ContainerOptions{Files: []model.ContainerFile{{Secret: model.RegistrySecrets + "docker.io"}}}), "/container/files(0)/secret"},
		{"file that climbs", with(model.ContainerOptions{Files: []model.ContainerFile{{Path: "/run/secrets/../x", Content: "x"}}}), "/container/files(0)/path"},
		{"file named as the secrets' list", with(model.ContainerOptions{Files: []model.ContainerFile{{Path: "/run/secrets/.env", Content: "x"}}}), "/container/files(0)/path"},
		{"file below the secrets", with(model.ContainerOptions{Files: []model.ContainerFile{{Path: "/run/secrets/a/b", Content: "x"}}}), "/container/files(0)/path"},
		{"file twice", with(model.ContainerOptions{Files: []model.ContainerFile{{Secret: "a"}, {Path: "/run/secrets/a", Content: "x"}}}), "/container/files(1)/path"},
		{"file on a volume", with(model.ContainerOptions{Files: []model.ContainerFile{{Path: "/data", Content: "x"}}}), "/container"},
		{"file on a tmpfs", with(model.ContainerOptions{Tmpfs: []model.Tmpfs{{Path: "/a"}}, Files: []model.ContainerFile{{Path: "/a", Secret: "a"}}}), "/container"},
		{"tmpfs in a file", with(model.ContainerOptions{Tmpfs: []model.Tmpfs{{Path: "/a/b"}}, Files: []model.ContainerFile{{Path: "/a", Content: "x"}}}), "/container"},
		{"file in a file", with(model.ContainerOptions{Files: []model.ContainerFile{{Path: "/a/b", Content: "x"}, {Path: "/a", Content: "x"}}}), "/container"},
		{"tmpfs among the secrets", with(model.ContainerOptions{Tmpfs: []model.Tmpfs{{Path: "/run/secrets/a"}}, Files: []model.ContainerFile{{Secret: "b"}}}), "/container"},
		{"volume under the secrets", func(s *model.AppSpec) {
			s.Volumes[0].Path, s.Secrets = model.SecretsPath, map[string]string{"KEY": "key"}
		}, "/container"},
		{"local at one of two paths", func(s *model.AppSpec) {
			s.Volumes = []model.VolumeMount{{Name: "a", Path: "/a", Local: true}, {Name: "a", Path: "/b"}}
		}, "/volumes(1)/local"},
		{"local with a size at the second path", func(s *model.AppSpec) {
			s.Volumes = []model.VolumeMount{{Name: "a", Path: "/a", Local: true, ReadOnly: true}, {Name: "a", Path: "/b", Local: true, Size: 64}}
		}, "/volumes(1)/size"},
		{"setuid file", with(model.ContainerOptions{Files: []model.ContainerFile{{Path: "/a", Mode: 0o4755}}}), "/container/files(0)/mode"},
		{"large files", with(model.ContainerOptions{Files: []model.ContainerFile{{Path: "/a", Content: strings.Repeat("x", 200<<10)}}}), "/container/files"},
		{"operator", limit(model.Constraint{Attribute: "a", Operator: "NEAR"}), "/constraints(0)"},
		{"pattern", limit(model.Constraint{Attribute: "a", Operator: "LIKE", Value: "("}), "/constraints(0)"},
		{"max per", limit(model.Constraint{Attribute: "a", Operator: "MAX_PER", Value: "many"}), "/constraints(0)"},
		{"two values", limit(model.Constraint{Attribute: "a", Operator: "IS", Value: "x"}, model.Constraint{Attribute: "a", Operator: "CLUSTER", Value: "y"}), "/constraints(1)"},
		{"unique in one", limit(model.Constraint{Attribute: "a", Operator: "UNIQUE"}, model.Constraint{Attribute: "a", Operator: "IS", Value: "y"}), "/constraints(0)"},
		{"like excludes is", limit(model.Constraint{Attribute: "a", Operator: "LIKE", Value: "x.*"}, model.Constraint{Attribute: "a", Operator: "IS", Value: "y"}), "/constraints(0)"},
	} {
		t.Run(c.name, func(t *testing.T) {
			spec := good()
			c.change(&spec)
			var invalid *InvalidSpec
			err := Validate(&spec)
			if !errors.As(err, &invalid) || model.CodeOf(err) != model.CodeInvalid {
				t.Fatalf("error %v", err)
			}
			if len(invalid.Fields) != 1 || invalid.Fields[0].Path != c.path {
				t.Errorf("faults %+v, want one at %s", invalid.Fields, c.path)
			}
		})
	}
}

func FuzzValidate(f *testing.F) {
	f.Add([]byte(`{"id":"/test/a","image":"a","constraints":[{"attribute":"a","operator":"LIKE","value":"("}]}`))
	f.Fuzz(func(t *testing.T, b []byte) {
		var spec model.AppSpec
		if json.Unmarshal(b, &spec) == nil {
			_ = Validate(&spec)
		}
	})
}

func TestAdmit(t *testing.T) {
	s := state.New()
	put := func(c command.Command) {
		tx := s.Begin()
		if res, err := command.ApplyCommand(tx, tx.Index()+1, c); err != nil || res.Err != nil {
			t.Fatal(err, res.Err)
		}
		tx.Commit(tx.Index() + 1)
	}
	put(&command.PutEnvironment{Environment: model.Environment{Name: "test", Selector: map[string]string{"env": "test"}}})
	for _, n := range []string{"ms1", "ms2"} {
		put(&command.RegisterNode{Node: model.Node{ID: n, Name: n, Role: model.RoleAgent, Status: model.NodeReady, Drain: true,
			Capacity: model.Resources{CPUs: 2, Memory: 1000}, Attributes: map[string]string{"env": "test"}}})
	}
	put(&command.PutEnvironment{Environment: model.Environment{Name: "new", Selector: map[string]string{"env": "new"}}})
	put(&command.RegisterNode{Node: model.Node{ID: "ms3", Name: "ms3", Role: model.RoleAgent, Attributes: map[string]string{"env": "new"}}})
	for _, id := range []string{"/test/shop/db", "/test/old/db", "/test/old-db"} {
		put(&command.CreateRelease{Release: model.Release{App: id, Spec: model.AppSpec{ID: id, Image: "a"}}})
	}
	for _, c := range []struct {
		name string
		spec model.AppSpec
		code model.Code
		says string
	}{
		{"fits", model.AppSpec{ID: "/test/a", Instances: 9, Resources: model.Resources{CPUs: 2}}, "", ""},
		{"environment", model.AppSpec{ID: "/prod/a", Instances: 1}, model.CodeNotFound, "no environment"},
		{"name in the catalog", model.AppSpec{ID: "/test/shop-db"}, model.CodeConflict, "both have the name shop-db-test"},
		{"name in DNS", model.AppSpec{ID: "/test/db.shop"}, model.CodeConflict, "both have the name db.shop.test"},
		{"name in another environment", model.AppSpec{ID: "/new/shop-db"}, "", ""},
		{"apps that have one name already", model.AppSpec{ID: "/test/old-db"}, "", ""},
		{"too big", model.AppSpec{ID: "/test/a", Instances: 1, Resources: model.Resources{CPUs: 3}}, model.CodeUnplaceable, "free is 2 on ms"},
		{"unique", model.AppSpec{ID: "/test/a", Instances: 3, Constraints: []model.Constraint{{Attribute: "hostname", Operator: "UNIQUE"}}}, model.CodeUnplaceable, "UNIQUE"},
		{"unique fits", model.AppSpec{ID: "/test/a", Instances: 2, Resources: model.Resources{CPUs: 2}, Constraints: []model.Constraint{{Attribute: "hostname", Operator: "UNIQUE"}}}, "", ""},
		{"node that has not started", model.AppSpec{ID: "/new/a", Instances: 2, Resources: model.Resources{CPUs: 3, Memory: 5000, Disk: 1, GPUs: 1}}, "", ""},
		{"unique before the start", model.AppSpec{ID: "/new/a", Instances: 2, Constraints: []model.Constraint{{Attribute: "hostname", Operator: "UNIQUE"}}}, model.CodeUnplaceable, "UNIQUE"},
		{"nowhere", model.AppSpec{ID: "/test/a", Instances: 1, Constraints: []model.Constraint{{Attribute: "hostname", Operator: "IS", Value: "ms9"}}}, model.CodeUnplaceable, "ms9"},
	} {
		t.Run(c.name, func(t *testing.T) {
			c.spec.Image = "a"
			err := Admit(s.Snapshot(), &c.spec)
			if c.code == "" {
				if err != nil {
					t.Fatal(err)
				}
				return
			}
			if err == nil || model.CodeOf(err) != c.code || !strings.Contains(err.Error(), c.says) {
				t.Errorf("error %v", err)
			}
		})
	}
}

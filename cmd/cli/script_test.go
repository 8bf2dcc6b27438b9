package cli

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"appliance/discovery"
	"appliance/discovery/consul"
	"appliance/node/api"
	"appliance/node/config"
	"appliance/node/shell"
	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
	"appliance/raft/needs"
	"appliance/raft/state"
	"appliance/registry/mirror"
	"appliance/sched"
	"appliance/sched/runtime"
	"appliance/sched/schedtest"

	"github.com/rogpeppe/go-internal/testscript"
)

var update = flag.Bool("update", false, "write the golden files")

func TestMain(m *testing.M) {
	node := Node{Start: func(_ context.Context, data, run, _, _ string) error { // as far as the scripts get
		_, err := config.Load(data, run)
		return err
	}}
	testscript.Main(m, map[string]func(){
		"appliance": func() { os.Exit(Main("v1.2.3", node, os.Args[1:])) },
	})
}

// TestScripts runs testdata/script. For a script whose name begins with "cluster",
// APPLIANCE_ADDR is the API of a cluster with two agents in test and one in
// production. It has the real handlers and scheduler, a state without a raft log,
// and fake agents.
func TestScripts(t *testing.T) {
	testscript.Run(t, testscript.Params{
		Dir:                 "testdata/script",
		UpdateScripts:       *update,
		RequireExplicitExec: true,
		Setup: func(e *testscript.Env) error {
			for _, name := range variables {
				e.Setenv(name, "")
			}
			e.Setenv("GORACE", "atexit_sleep_ms=0") // without it each command of a race build takes a second
			switch t := e.T().(testing.TB); {
			case strings.HasPrefix(t.Name(), "TestScripts/cluster"):
				return serveCluster(e)
			case strings.HasPrefix(t.Name(), "TestScripts/root"):
				needs.Root(t)
			}
			return nil
		},
		Cmds: map[string]func(*testscript.TestScript, bool, []string){"exit": exitCode},
	})
}

// exitCode is "exit CODE COMMAND...": the command must end with that code.
func exitCode(ts *testscript.TestScript, neg bool, args []string) {
	err := ts.Exec(args[1], args[2:]...)
	code := "0"
	if e, ok := err.(interface{ ExitCode() int }); ok {
		code = string(rune('0' + e.ExitCode()))
	} else if err != nil {
		ts.Fatalf("%v", err)
	}
	if code != args[0] || neg {
		ts.Fatalf("exit code is %s, want %s", code, args[0])
	}
}

const digest = "sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"

func serveCluster(e *testscript.Env) error {
	t := e.T().(testing.TB)
	c := schedtest.New(t)
	c.Must(t, &command.RegisterNode{Node: model.Node{ID: "mm1", Name: "mm1", Role: model.RoleMaster, Addr: "192.0.2.1", Status: model.NodeReady, Ingress: true, StartedAt: time.Now()}})
	c.Must(t, &command.PutCertificate{
		Certificate: model.Certificate{Name: "app-test", Names: []string{"app-test"}, Source: model.CertCluster, Chain: []byte("PEM"), Version: 1, To: certEnd},
		Key:         model.Secret{Name: model.CertSecret("app-test"), Version: 1, Key: "seal", Wrapped: []byte("x")}})
	c.Must(t, &command.PutVolume{Volume: model.Volume{Name: "uploads", Primary: "mm1", InSync: []string{"mm1"}}})
	c.AddAgent(t, "ms1", "test")
	c.AddAgent(t, "ms2", "test")
	c.AddAgent(t, "ms3", "production")
	c.Must(t, &command.InitCluster{Cluster: model.Cluster{ID: "c1", Name: "house", VIP: "192.0.2.100", Level: command.Speaks}})
	for _, repo := range []string{"web", "broken"} {
		c.Must(t, &command.PutManifest{Manifest: model.Manifest{Repo: repo, Digest: digest, PushedAt: time.Now()}, Tags: []string{"latest"}})
	}
	c.Behave = func(task *model.Task, st *model.TaskStatus) {
		rel := state.Releases.Get(c.Store.Snapshot(), model.ReleaseKey(task.App, task.Release))
		if rel != nil && rel.Spec.Image == "broken" {
			st.State, st.Message = model.TaskFailed, "exited with 1"
		} else if st.State != model.TaskRunning {
			schedtest.Run(st)
		} else if rel != nil && rel.Spec.Once && rel.Spec.Command == nil { // else it waits for a command
			st.State, st.ExitCode = model.TaskFinished, new(int)
		}
	}
	catalog := discovery.NewWatcher(c.Store, commandtest.NewLiveness())
	log := slog.New(slog.DiscardHandler)
	loop := &sched.Loop{Store: c.Store, Proposer: c, Self: "mm1", NewID: c.NewID, Log: log}
	for _, run := range []func(context.Context) error{catalog.Run, loop.Run, func(ctx context.Context) error { c.Agents(ctx); return nil }} {
		schedtest.Start(t, func(ctx context.Context) { _ = run(ctx) }) // it ends with its context
	}
	own := (&api.Server{Store: c.Store, Cluster: cluster{c, catalog}, Secrets: secrets{c.Store}, Registries: &logins{}, Certificates: certificates{}, Volumes: volumes{proposer: c, dir: e.WorkDir}, Version: "v1.2.3", Log: log,
		Proposer:  &api.Admission{Next: c, Store: c.Store, Admit: sched.Admit, Images: images{}},
		Authorize: func(*http.Request, api.Need) error { return nil }}).Handler()
	dialect := consul.New(consul.Config{Store: c.Store, Catalog: catalog, Proposer: c, Leader: func() string { return "mm1" }, Log: log,
		ReadIndex: func(context.Context) (uint64, error) { return c.Store.Index(), nil }, NodeID: "mm1", Node: "mm1", Addr: "192.0.2.1"})
	return serveSocket(e, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasPrefix(r.URL.Path, "/v1/") {
			dialect.ServeHTTP(w, r)
			return
		}
		own.ServeHTTP(w, r)
	}))
}

// serveSocket serves h for the script, in a directory of its own: the script's may
// be too long for the path of a socket.
func serveSocket(e *testscript.Env, h http.Handler) error {
	dir, err := os.MkdirTemp("", "cli")
	if err != nil {
		return err
	}
	ln, err := net.Listen("unix", dir+"/api.sock")
	if err != nil {
		return err
	}
	srv := &http.Server{Handler: h}
	done := make(chan struct{})
	go func() { defer close(done); _ = srv.Serve(ln) }() // ends by Close
	e.Defer(func() {
		srv.Close()
		<-done
		os.RemoveAll(dir)
	})
	e.Setenv("APPLIANCE_ADDR", "unix://"+dir+"/api.sock")
	return nil
}

// cluster implements api.Cluster.
type cluster struct {
	*schedtest.Cluster
	catalog *discovery.Watcher
}

func (cluster) Self() string                              { return "mm1" }
func (cluster) Leader() string                            { return "mm1" }
func (cluster) Fresh() bool                               { return true }
func (cluster) Sync(context.Context) error                { return nil }
func (cluster) Alive(string) bool                         { return true }
func (cluster) VIPHolder() string                         { return "mm1" }
func (cluster) Votes() []string                           { return nil }
func (cluster) Warnings() []string                        { return []string{"1 master: join more"} }
func (cluster) Confirm(context.Context) (time.Time, bool) { return time.Time{}, true }

func (c cluster) Catalog(context.Context) (*discovery.Table, error) { return c.catalog.Current(), nil }

func (cluster) Logs(_ context.Context, t *model.Task, stream string, _ bool, _ int, w io.Writer) error {
	_, err := io.WriteString(w, "hello from "+stream+"\n")
	return err
}

// volumes has one directory for the files of all volumes.
type volumes struct {
	api.Volumes
	proposer command.Proposer
	dir      string
}

func (volumes) Status(context.Context) map[string]model.VolumeStatus {
	return map[string]model.VolumeStatus{"uploads": {UsedBytes: new(uint64(3 << 20)), Failed: "volume stopped"},
		"photos": {UsedBytes: new(uint64(3 << 20)), Files: 2000}}
}

func (v volumes) Create(ctx context.Context, vol model.Volume) error {
	vol.Primary, vol.InSync = "mm1", []string{"mm1"}
	_, err := command.Do(ctx, v.proposer, &command.PutVolume{Volume: vol})
	return err
}

func (v volumes) Files(w http.ResponseWriter, r *http.Request, _ *model.Volume, do shell.Action) error {
	return shell.Answer(w, r, func(_ context.Context, c shell.Command, spec runtime.ExecSpec) (int, error) {
		root, err := os.OpenRoot(v.dir)
		if err != nil {
			return 0, err
		}
		defer root.Close()
		tree, name := shell.Dir{Root: root}, path.Clean(strings.TrimPrefix(c.Args[0], "/"))
		switch do {
		case shell.ActionList:
			return 0, shell.ListTree(spec.Stdout, tree, name)
		case shell.ActionPack:
			return 0, shell.PackTree(spec.Stdout, tree, name, path.Base(name))
		}
		return 0, shell.UnpackTree(spec.Stdin, tree, c.Args[0], shell.Kept)
	})
}

// Exec repeats the command's arguments and its input.
func (cluster) Exec(w http.ResponseWriter, r *http.Request, t *model.Task) error {
	return shell.Answer(w, r, func(_ context.Context, c shell.Command, spec runtime.ExecSpec) (int, error) {
		switch c.Do {
		case shell.ActionStats:
			_, err := io.WriteString(spec.Stdout, `{"cpu": 0.25, "memoryBytes": 33554432, "memoryLimit": 67108864, "pids": 3}`)
			return 0, err
		case shell.ActionPack:
			return 0, shell.Pack(spec.Stdout, "/", c.Args[0])
		case shell.ActionUnpack:
			return 0, shell.Unpack(spec.Stdin, "/", c.Args[0], shell.Belonging(-1, -1))
		}
		if spec.Args[0] == "false" {
			return 5, nil
		}
		fmt.Fprintln(spec.Stdout, t.App, spec.User, spec.Args)
		_, err := io.Copy(spec.Stdout, spec.Stdin)
		return 0, err
	})
}

func (cluster) NewJoinToken(role model.Role, now time.Time) (string, model.JoinToken, error) {
	return "APPL1-secret", model.JoinToken{ID: "j1", Role: role, CreatedAt: now}, nil
}

func (cluster) NewAPIToken(now time.Time) (string, model.APIToken, error) {
	return "appl_secret", model.APIToken{ID: "a1", CreatedAt: now}, nil
}

// logins implements api.Registries.
type logins struct{ hosts []*mirror.Host }

func (l *logins) Registries() ([]*mirror.Host, error) { return l.hosts, nil }

func (l *logins) PutRegistry(_ context.Context, _ command.Proposer, h *mirror.Host) error {
	if h.User != "" && h.Password != "hunter2" {
		return errors.New("wrong password")
	}
	l.hosts = append(l.hosts, h)
	return nil
}

func (l *logins) RemoveRegistry(_ context.Context, _ command.Proposer, name string) error {
	l.hosts = slices.DeleteFunc(l.hosts, func(h *mirror.Host) bool { return h.Name == name })
	return nil
}

// secrets implements api.Secrets for a cluster without keys.
type secrets struct{ store *state.Store }

func (secrets) SealKeys(*state.Snapshot) (map[string][]byte, map[string]error) { return nil, nil }

func (s secrets) PutSecret(ctx context.Context, p command.Proposer, env, name string, value []byte) (*model.Secret, error) {
	next := model.Secret{Name: name, Env: env, Version: 1, Value: value, Key: "none", Wrapped: []byte("none")}
	if old := state.Secrets.Get(s.store.Snapshot(), next.ID()); old != nil {
		next.Version += old.Version
	}
	_, err := p.Propose(ctx, &command.PutSecret{Secret: next})
	return &next, err
}

// certificates implements api.Certificates for a cluster without keys.
type certificates struct{}

func (certificates) Add(_ context.Context, _ command.Proposer, chain, key []byte) (*model.Certificate, error) {
	if string(key) != "key\n" {
		return nil, errors.New("the key does not match")
	}
	return &model.Certificate{Name: "shop.example.com", Names: []string{"shop.example.com"}, Source: model.CertAdded, Chain: chain, To: certEnd}, nil
}

func (certificates) Renew(ctx context.Context, p command.Proposer, name string) error {
	order := &model.CertOrder{Failures: 1, Cause: "letsencrypt: no address", Next: certEnd}
	_, err := command.Do(ctx, p, &command.SetCertOrder{Name: name, Order: order})
	return err
}

func (certificates) PutIssuer(ctx context.Context, p command.Proposer, i model.Issuer, binding []byte) error {
	if i.KeyID != "" && binding != nil && string(binding) != "hello" {
		return errors.New("wrong key")
	}
	_, err := command.Do(ctx, p, &command.PutIssuer{Issuer: i})
	return err
}

var certEnd = time.Date(2027, 3, 1, 12, 0, 0, 0, time.UTC)

type images struct{}

func (images) Config(context.Context, string, string) (api.ImageConfig, error) {
	const spec = `{"instances": 2, "ports": [{"containerPort": 8000}], "routes": [{"host": "app-{env}"}], "upgrade": {"deadline": "2s"}}`
	return api.ImageConfig{Labels: map[string]string{api.SpecLabel: spec}, Exposed: []string{"9100/tcp"}}, nil
}

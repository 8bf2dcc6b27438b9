package node

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	ours "appliance/node/api"
	"appliance/node/config"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/sleep"

	"github.com/hashicorp/consul/api"
)

// regular is a node that clients send requests to all the time.
type regular struct {
	*live
	consul *api.Client
	floor  atomic.Int64 // last value written before the process started
}

// begin starts the node. Where ports would collide with those of the other nodes, it uses
// others: DNS only at the node's address, proxy and Mesos at unix sockets.
func (r *regular) begin(c config.Config) {
	r.t.Helper()
	r.live = start(r.t, c).listen()
	names, err := r.newDNS(net.JoinHostPort(c.Advertise, portDNS))
	if err != nil {
		r.t.Fatal(err)
	}
	r.run(part{"names", names.Run})
	r.serve("front", &http.Server{Handler: r.frontend()})
	if r.voter != nil {
		r.serve("mesos", r.httpServer(r.dialects.mesos))
	}
}

func (r *regular) serve(socket string, srv *http.Server) {
	r.t.Helper()
	ln, err := net.Listen("unix", filepath.Join(r.cfg.Run, socket+".sock"))
	if err != nil {
		r.t.Fatal(err)
	}
	r.run(part{socket, func(ctx context.Context) error { return serve(ctx, srv, ln) }})
}

// restartEnv sets the number of restarts, for a longer run.
const restartEnv = "NODE_RESTARTS"

// errLater is an answer after which clients retry.
var errLater = errors.New("not now")

// look is a request that fails if the answer is incomplete.
type look struct {
	name string
	ask  func(*api.QueryOptions) error
	// options has it sent with Consul's options too: stale, and waiting for a change.
	options bool
}

// While nodes restart, no client of any API gets an incomplete answer: not from a new process,
// whose state is empty at first, not in a read that waits for a change, and not in a stale
// read. Errors are such that clients retry. If there is a program consul-template, it is a client,
// too.
func TestRestartsGiveNoPartialAnswers(t *testing.T) {
	restarts := 6
	if n, err := strconv.Atoi(os.Getenv(restartEnv)); err == nil {
		restarts = n
	}
	mm1 := found(t)
	configs := []config.Config{mm1.cfg, mm1.admit("mm2", model.RoleMaster), mm1.admit("mm3", model.RoleMaster), mm1.admit("ms1", model.RoleAgent), mm1.admit("ms2", model.RoleAgent)}
	mm1.stop()
	var nodes []*regular
	for _, c := range configs {
		r := &regular{live: &live{t: t}}
		r.begin(c)
		nodes = append(nodes, r)
	}
	nodes[0].votes("mm1 mm2 mm3", "")
	// A master that is away for some seconds is down, and so are services registered there.
	names, instances := map[model.Role]string{model.RoleMaster: "other", model.RoleAgent: "web"}, 2
	for _, n := range nodes {
		web := fmt.Sprintf(`{"ID": "web", "Name": %q, "Port": 8000}`, names[n.cfg.Role])
		n.until("it accepts a registration", func() bool {
			_, _, err := n.call(http.MethodPut, "/v1/agent/service/register", web)
			return err == nil
		})
		var err error
		if n.consul, err = api.NewClient(&api.Config{Address: "unix://" + filepath.Join(n.cfg.Run, "api.sock")}); err != nil {
			t.Fatal(err)
		}
	}
	shop := model.AppSpec{ID: "/test/shop", Image: "shop", Explicit: true, Ports: []model.Port{{ContainerPort: 80}}, Routes: []model.Route{{Host: "shop"}}}
	release := &command.CreateRelease{Release: model.Release{App: shop.ID, Spec: shop}, Deployment: model.Deployment{ID: "d", StartedAt: time.Now()}}
	if _, err := command.Do(t.Context(), nodes[0].proposer, release); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	var clients sync.WaitGroup
	defer clients.Wait()
	defer cancel()
	var written atomic.Int64
	clients.Go(func() { // the key that is overwritten all the time
		for n := int64(1); ctx.Err() == nil; sleep.For(ctx, 20*time.Millisecond) {
			at := nodes[rand.IntN(len(nodes))]
			if _, err := at.consul.KV().Put(&api.KVPair{Key: "count", Value: []byte(fmt.Sprint(n))}, nil); err == nil {
				written.Store(n)
				n++
			}
		}
	})
	for written.Load() == 0 {
		sleep.For(ctx, time.Millisecond)
	}
	tallies := map[string]*tally{}
	for _, n := range nodes {
		name := n.cfg.Name
		n.floor.Store(written.Load())
		n.until("it has the newest state", func() bool { return n.core.Linearize(ctx) == nil })
		for _, l := range n.looks(instances, &written) {
			if tallies[l.name] == nil {
				tallies[l.name] = new(tally)
			}
			for way := range 4 {
				stale, waits := way&1 != 0, way&2 != 0
				if way > 0 && !l.options {
					break
				}
				clients.Go(func() {
					q := &api.QueryOptions{AllowStale: stale, WaitTime: time.Second}
					for ctx.Err() == nil {
						switch err := l.ask(q.WithContext(ctx)); {
						case err == nil:
							tallies[l.name].answers.Add(1)
						case errors.Is(err, errLater), api.IsRetryableError(err), strings.Contains(err.Error(), "EOF"), strings.Contains(err.Error(), ".sock"):
							tallies[l.name].refusals.Add(1)
						case ctx.Err() == nil:
							t.Errorf("%s, %s, stale %v, waits %v: %v", name, l.name, stale, waits, err)
							sleep.For(ctx, time.Second)
						}
						if !waits {
							q.WaitIndex = 0
						}
						sleep.For(ctx, 10*time.Millisecond)
					}
				})
			}
		}
	}
	if program, err := exec.LookPath("consul-template"); err == nil {
		for _, n := range nodes {
			n.render(ctx, &clients, program, instances)
		}
	}
	for i := range restarts {
		n := nodes[rand.IntN(len(nodes))]
		n.stop()
		away := 100 * time.Millisecond
		if i%4 == 1 {
			away = 4 * time.Second // long enough to be dead for gossip
		}
		sleep.For(ctx, rand.N(away))
		n.floor.Store(written.Load())
		n.begin(n.cfg)
		select {
		case <-n.ready.Ready():
		case <-time.After(busyLimit):
			t.Fatalf("restart %d: %s does not get ready", i, n.cfg.Name)
		}
		sleep.For(ctx, time.Duration(rand.IntN(300))*time.Millisecond)
		if i%100 == 99 {
			t.Logf("%d restarts", i+1)
		}
	}
	cancel()
	clients.Wait()
	for name, c := range tallies {
		t.Logf("%d restarts, %s: %d answers, %d refusals", restarts, name, c.answers.Load(), c.refusals.Load())
		if c.answers.Load() == 0 {
			t.Errorf("%s was never answered", name)
		}
	}
}

// render runs consul-template against the node. Whatever it writes must have all instances, and
// never an older value of the key than before.
func (r *regular) render(ctx context.Context, clients *sync.WaitGroup, program string, instances int) {
	r.t.Helper()
	dir := r.t.TempDir()
	template, out, all := filepath.Join(dir, "template"), filepath.Join(dir, "out"), filepath.Join(dir, "all")
	const text = `{{range service "web"}}x{{end}} {{keyOrDefault "count" "0"}}` + "\n"
	if err := os.WriteFile(template, []byte(text), 0o600); err != nil {
		r.t.Fatal(err)
	}
	cmd := exec.CommandContext(ctx, program, "-consul-addr", "unix://"+filepath.Join(r.cfg.Run, "api.sock"), "-wait", "200ms:400ms",
		"-consul-retry-attempts", "0", "-log-level", "err", "-template", template+":"+out+":cat "+out+" >>"+all)
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.WaitDelay = 10 * time.Second
	log, err := os.Create(filepath.Join(dir, "log"))
	if err != nil {
		r.t.Fatal(err)
	}
	cmd.Stdout, cmd.Stderr = log, log
	if err := cmd.Start(); err != nil {
		r.t.Fatal(err)
	}
	clients.Go(func() {
		defer log.Close()
		_ = cmd.Wait() // ends with ctx; if it ends before, it has rendered little
		rendered, _ := os.ReadFile(all)
		last, lines := 0, 0
		for line := range strings.Lines(string(rendered)) {
			found, value, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " ")
			n, err := strconv.Atoi(value)
			if len(found) != instances || err != nil || n < last {
				r.t.Errorf("%s: consul-template wrote %d instances of %d, and the key %q after %d", r.cfg.Name, len(found), instances, value, last)
			}
			last, lines = n, lines+1
		}
		r.t.Logf("%s: consul-template wrote %d times", r.cfg.Name, lines)
		if lines < 2 {
			said, _ := os.ReadFile(log.Name())
			r.t.Errorf("it said: %.2000s", said)
		}
	})
}

type tally struct{ answers, refusals atomic.Int64 }

// looks returns all requests: for services with so many instances, a key that changes all the
// time, and an app.
func (r *regular) looks(instances int, written *atomic.Int64) []look {
	list := []look{
		{"Consul's health", r.looksAtService(instances), true},
		{"Consul's catalog", r.looksAtServices, true},
		{"Consul's keys", r.looksAtKey(written), true},
		{"Consul's agent", r.looksAtAgent, false},
		{"DNS", r.looksAtNames(instances), false},
		{"the proxy", r.reads("front", "http://shop/", "0 instances of /test/shop"), false},
		{"Marathon", r.reads("api", "http://node/v2/apps", "/test/shop"), false},
		{"Marathon's stale reads", r.reads("api", "http://node/v2/apps//test/shop?stale", "/test/shop"), false},
		{"the API", r.reads("api", "http://node"+ours.Prefix+"/apps", "/test/shop"), false},
		{"the API's stale reads", r.reads("api", "http://node"+ours.Prefix+"/nodes?stale", "mm1", "mm2", "mm3", "ms1", "ms2"), false},
		{"a page", r.reads("api", "http://node/ui/apps", "shop"), false},
	}
	if r.voter != nil {
		list = append(list, look{"Mesos", r.reads("mesos", "http://node/master/state", `"cluster":"house"`), false})
	}
	return list
}

// reads returns a request by HTTP. The answer must contain all words.
func (r *regular) reads(socket, url string, words ...string) func(*api.QueryOptions) error {
	path := filepath.Join(r.cfg.Run, socket+".sock")
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", path)
	}}}
	return func(q *api.QueryOptions) error {
		req, err := http.NewRequestWithContext(q.Context(), http.MethodGet, url, nil)
		if err != nil {
			return err
		}
		resp, err := client.Do(req)
		if err != nil {
			return fmt.Errorf("%w: %w", errLater, err)
		}
		defer resp.Body.Close()
		body, err := io.ReadAll(resp.Body)
		if err != nil {
			return fmt.Errorf("%w: %w", errLater, err)
		}
		for _, word := range words {
			if strings.Contains(string(body), word) {
				continue
			}
			if resp.StatusCode == http.StatusServiceUnavailable && resp.Header.Get("Retry-After") != "" {
				return errLater
			}
			return fmt.Errorf("%s has no %s: %s %.300s", url, word, resp.Status, body)
		}
		return nil
	}
}

// looksAtNames resolves a service, which must have all its instances.
func (r *regular) looksAtNames(want int) func(*api.QueryOptions) error {
	addr := net.JoinHostPort(r.cfg.Advertise, portDNS)
	ask := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "udp", addr)
	}}
	return func(q *api.QueryOptions) error {
		_, list, err := ask.LookupSRV(q.Context(), "", "", "web.service.consul.")
		var e *net.DNSError
		switch {
		case err == nil && len(list) == want:
			return nil
		case errors.As(err, &e) && !e.IsNotFound:
			return errLater
		}
		return fmt.Errorf("the name has %d instances of %d: %v", len(list), want, err)
	}
}

// looksAtService requests a service, which must have all its instances.
func (r *regular) looksAtService(want int) func(*api.QueryOptions) error {
	return func(q *api.QueryOptions) error {
		rows, meta, err := r.consul.Health().Service("web", "", true, q)
		if err != nil {
			return err
		}
		q.WaitIndex = meta.LastIndex
		if len(rows) != want {
			return fmt.Errorf("the service has %d instances of %d, index %d", len(rows), want, meta.LastIndex)
		}
		return nil
	}
}

func (r *regular) looksAtServices(q *api.QueryOptions) error {
	all, meta, err := r.consul.Catalog().Services(q)
	if err != nil {
		return err
	}
	q.WaitIndex = meta.LastIndex
	if all["web"] == nil || all["consul"] == nil {
		return fmt.Errorf("the services are %v, index %d", all, meta.LastIndex)
	}
	return nil
}

// looksAtKey reads the key. A stale read must return the value from when the process started
// or a later one, any other read that from when it began.
func (r *regular) looksAtKey(written *atomic.Int64) func(*api.QueryOptions) error {
	return func(q *api.QueryOptions) error {
		least := written.Load()
		if q.AllowStale {
			least = r.floor.Load()
		}
		pair, meta, err := r.consul.KV().Get("count", q)
		if err != nil {
			return err
		}
		q.WaitIndex = meta.LastIndex
		if pair == nil {
			return fmt.Errorf("there is no key, index %d", meta.LastIndex)
		}
		if n, err := strconv.ParseInt(string(pair.Value), 10, 64); err != nil || n < least {
			return fmt.Errorf("the key is %s, and was %d before", pair.Value, least)
		}
		return nil
	}
}

func (r *regular) looksAtAgent(*api.QueryOptions) error {
	own, err := r.consul.Agent().Services()
	if err == nil && own["web"] == nil {
		err = fmt.Errorf("the agent has the services %v", own)
	}
	return err
}

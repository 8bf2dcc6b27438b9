package demo

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"appliance/raft/sleep"
	"appliance/vagrant"
	"appliance/vagrant/lab"
)

// servers are three servers that speak Consul's HTTP API: our masters, or Consul's servers on the same machines.
type servers struct {
	name  string
	http  []string // addresses; the leader's first
	dns   string   // address of the leader's DNS server
	pids  []int    // on the host, in the order of http
	token string   // for writes
}

// comparison is a row that is measured with our masters and with Consul.
type comparison struct {
	what        string
	unit        string
	more        bool    // more is better
	floor, goal float64 // of our figure over Consul's; 0: none
	row         string  // see Rows
	run         func(context.Context, *servers) (float64, error)
}

const (
	benchService   = "bench-web"
	benchInstances = 10
	benchWatchers  = 2000
)

var comparisons = []comparison{
	{"durable KV writes, 64 clients", "/s", true, 0.8, 3, rowKV, kvWrites(kvClients)},
	{"durable KV writes, one client", "/s", true, 1.05, 1.5, rowKV, kvWrites(1)},
	{"default KV reads, leader", "/s", true, 0.56, 3, rowKV, reads(0, "/v1/kv/bench/0")},
	{"default KV reads, follower", "/s", true, 1.1, 5, rowKV, reads(1, "/v1/kv/bench/0")},
	{"stale KV reads, leader", "/s", true, 0, 0, rowKV, reads(0, "/v1/kv/bench/0?stale")},
	{"health of a service with 10 instances, leader", "/s", true, 0.39, 5, rowWatch, reads(0, "/v1/health/service/"+benchService+"?passing=1")},
	{"health of a service with 10 instances, follower", "/s", true, 1.2, 10, rowWatch, reads(1, "/v1/health/service/"+benchService+"?passing=1")},
	{"2,000 watchers of a service, last one woken", "s", false, 2.3, 0.2, rowWatch, watchers},
	{"DNS answers with 10 addresses", "/s", true, 3.2, 6, rowDNS, dnsAnswers},
	{"processor time at rest, leader", "%", false, 0, 0, rowRest, rest(0)},
	{"processor time at rest, follower", "%", false, 0, 0, rowRest, rest(1)},
}

// consul compares three masters with three servers of Consul on the same machines, in turns: ours, theirs, theirs, ours.
func (b *Bench) consul(ctx context.Context, program string, wanted func(string) bool) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	ours, err := b.s.ownServers(ctx)
	if err != nil {
		return err
	}
	theirs, err := b.s.startConsul(ctx, program, cancel)
	if err != nil {
		return err
	}
	for _, s := range []*servers{ours, theirs} {
		if err := s.prepare(ctx); err != nil {
			return fmt.Errorf("%s: %w", s.name, err)
		}
	}
	settled := false
	for _, c := range comparisons {
		if !wanted(c.row) {
			continue
		}
		if c.row == rowRest && !settled {
			settled = true
			if err := sleep.For(ctx, idleTime); err != nil {
				return err
			}
		}
		var sum [2]float64
		if err := b.s.findLeader(ctx, ours); err != nil { // it may have changed
			return err
		}
		for _, i := range []int{0, 1, 1, 0} {
			s := []*servers{ours, theirs}[i]
			v, err := c.run(ctx, s)
			if err != nil {
				return fmt.Errorf("%s: %s: %w", c.what, s.name, err)
			}
			sum[i] += v / 2
		}
		figures := Row{Unit: c.unit}
		b.add(Row{What: c.what + ", over Consul", Unit: "x", Measured: sum[0] / sum[1], More: c.more, Floor: c.floor, Goal: c.goal, Bounded: c.goal > 0,
			Note: figures.value(sum[0]) + " and " + figures.value(sum[1])})
	}
	return nil
}

func (s *Demo) ownServers(ctx context.Context) (*servers, error) {
	res, err := s.Command(ctx, "token", "create", "--name", "bench", "--operator", "--json")
	var made struct{ Token string }
	if err == nil {
		err = json.Unmarshal([]byte(res.Stdout), &made)
	}
	if err != nil {
		return nil, fmt.Errorf("token create: %w: %s", err, res.Stderr)
	}
	out := &servers{name: "appliance", token: made.Token}
	return out, s.findLeader(ctx, out)
}

// findLeader puts the leader first. Soon after the start of a cluster leadership moves away from the holder of the virtual
// address; findLeader waits for that.
func (s *Demo) findLeader(ctx context.Context, out *servers) error {
	var leader string
	err := await(ctx, stepTime, func(ctx context.Context) error {
		st, err := s.status(ctx, s.cluster.Machines[0].Name)
		if leader = st.Leader; err == nil && (leader == "" || leader == st.VIPNode) {
			err = fmt.Errorf("the leader is %q, the virtual address is on %q", leader, st.VIPNode)
		}
		return err
	})
	out.http, out.pids = nil, nil
	for _, m := range leaderFirst(s.cluster.Machines, leader) {
		pid, failed := s.hostPid(ctx, m.Name)
		err = errors.Join(err, failed)
		out.http = append(out.http, net.JoinHostPort(m.Address.String(), "8500"))
		out.pids = append(out.pids, pid)
	}
	host, _, _ := net.SplitHostPort(out.http[0])
	out.dns = net.JoinHostPort(host, "8600")
	return err
}

func leaderFirst(all []vagrant.Machine, leader string) (out []vagrant.Machine) {
	for _, m := range all {
		if m.Name == leader {
			out = append([]vagrant.Machine{m}, out...)
		} else {
			out = append(out, m)
		}
	}
	return out
}

// startConsul runs a server of Consul beside each master, with its data on the same disk, until ctx ends. It calls
// failed if one ends earlier. The timeouts are those that Consul recommends for production (raft_multiplier 1).
func (s *Demo) startConsul(ctx context.Context, program string, failed context.CancelCauseFunc) (*servers, error) {
	const httpPort, dnsPort = "9500", "9600"
	out := &servers{name: "Consul"}
	for _, m := range s.cluster.Machines {
		ip := m.Address.String()
		inside := "/tmp/" + filepath.Base(program) // a machine does not see all directories of the host
		if err := s.lab.Put(ctx, m.Name, program, inside, "755"); err != nil {
			return nil, err
		}
		args := []string{inside, "agent", "-server", "-node", m.Name, "-data-dir", "/var/lib/appliance/consul", "-bind", ip, "-client", ip,
			"-bootstrap-expect", strconv.Itoa(len(s.cluster.Machines)), "-log-level", "warn",
			"-http-port", httpPort, "-dns-port", dnsPort, "-server-port", "9300", "-serf-lan-port", "9301", "-serf-wan-port", "-1",
			"-hcl", `performance { raft_multiplier = 1 }`, "-hcl", `limits { http_max_conns_per_client = 10000 }`,
			"-hcl", `dns_config { udp_answer_limit = 10 }`}
		for _, other := range s.cluster.Machines {
			if other.Name != m.Name {
				args = append(args, "-retry-join", net.JoinHostPort(other.Address.String(), "9301"))
			}
		}
		log := &bytes.Buffer{}
		go func() { // ends with ctx
			code, err := s.lab.Exec(ctx, m.Name, lab.Command{Args: args, Stdout: log, Stderr: log})
			failed(errors.Join(err, fmt.Errorf("the server of Consul on %s ended with exit code %d: %s", m.Name, code, log)))
		}()
		out.http = append(out.http, net.JoinHostPort(ip, httpPort))
	}
	var leader string
	err := await(ctx, stepTime, func(ctx context.Context) error {
		text, err := fetchText(ctx, "http://"+out.http[0]+"/v1/status/leader")
		if err == nil {
			err = json.Unmarshal([]byte(text), &leader)
		}
		if err == nil && leader == "" {
			err = errors.New("no server of Consul leads yet")
		}
		return err
	})
	if err != nil {
		return nil, errors.Join(err, context.Cause(ctx))
	}
	host, _, _ := net.SplitHostPort(leader)
	for _, m := range s.cluster.Machines {
		if m.Address.String() == host {
			leader = m.Name
		}
	}
	out.http = nil
	for _, m := range leaderFirst(s.cluster.Machines, leader) {
		pid, err := s.findPid(ctx, m.Name, func(pid int) bool { return commandOf(pid) == filepath.Base(program) })
		if err != nil {
			return nil, err
		}
		out.http, out.pids = append(out.http, net.JoinHostPort(m.Address.String(), httpPort)), append(out.pids, pid)
	}
	out.dns = net.JoinHostPort(host, dnsPort)
	return out, nil
}

func fetchText(ctx context.Context, url string) (string, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return "", err
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(io.LimitReader(resp.Body, maxResponse))
	if err == nil && resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: HTTP %d: %s", url, resp.StatusCode, text)
	}
	return string(text), err
}

// dial opens a connection to server i.
func (s *servers) dial(ctx context.Context, i int) (*rawClient, error) {
	conn, err := (&net.Dialer{Timeout: stepTime}).DialContext(ctx, "tcp", s.http[i])
	if err != nil {
		return nil, err
	}
	c := newRawClient(conn)
	c.token = s.token
	return c, nil
}

// prepare writes the key and the service that the clients read.
func (s *servers) prepare(ctx context.Context) error {
	c, err := s.dial(ctx, 0)
	if err != nil {
		return err
	}
	defer c.conn.Close()
	if err := c.put("/v1/kv/bench/0", "a value of an ordinary length"); err != nil {
		return err
	}
	for i := range benchInstances {
		if err := c.register(i, 8000); err != nil {
			return err
		}
	}
	return await(ctx, stepTime, func(ctx context.Context) error { // followers learn of it a little later
		for i := range s.http {
			text, err := fetchText(ctx, "http://"+s.http[i]+"/v1/health/service/"+benchService+"?passing=1")
			if err == nil && strings.Count(text, `"ServiceID"`)+strings.Count(text, `"ID":"`+benchService) < benchInstances {
				err = fmt.Errorf("%s does not list the service yet", s.http[i])
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
}

// register adds or changes an instance of the service, each on a node of its own.
func (c *rawClient) register(i, port int) error {
	node, addr := fmt.Sprintf("outside-%d", i), fmt.Sprintf("192.0.2.%d", i+1)
	body, err := json.Marshal(map[string]any{"Node": node, "Address": addr,
		"Service": map[string]any{"ID": fmt.Sprintf("%s-%d", benchService, i), "Service": benchService, "Port": port, "Address": addr}})
	if err != nil {
		return err
	}
	return c.put("/v1/catalog/register", string(body))
}

// requestRate runs clients for rateTime, each on a connection of its own, and returns their requests per second.
func requestRate(ctx context.Context, clients int, dial func(ctx context.Context, client int) (*rawClient, error), request func(c *rawClient, client, n int) error) (float64, error) {
	ctx, cancel := context.WithTimeout(ctx, rateTime)
	defer cancel()
	var done atomic.Int64
	var first atomic.Pointer[error]
	var wg sync.WaitGroup
	began := time.Now()
	for i := range clients {
		c, err := dial(ctx, i)
		if err != nil {
			return 0, err
		}
		wg.Go(func() {
			defer c.conn.Close()
			for n := 0; ctx.Err() == nil; n++ {
				if err := request(c, i, n); err != nil {
					first.CompareAndSwap(nil, &err)
					return
				}
				done.Add(1)
			}
		})
	}
	wg.Wait()
	if err := first.Load(); err != nil {
		return 0, *err
	}
	return float64(done.Load()) / time.Since(began).Seconds(), nil
}

// putKey writes one of the keys of a client.
func putKey(c *rawClient, client, n int) error {
	return c.put(fmt.Sprintf("/v1/kv/bench/%d/%d", client, n%100), "a value of an ordinary length")
}

func kvWrites(clients int) func(context.Context, *servers) (float64, error) {
	return func(ctx context.Context, s *servers) (float64, error) {
		return requestRate(ctx, clients, func(ctx context.Context, _ int) (*rawClient, error) { return s.dial(ctx, 0) }, putKey)
	}
}

func reads(server int, path string) func(context.Context, *servers) (float64, error) {
	return func(ctx context.Context, s *servers) (float64, error) {
		dial := func(ctx context.Context, _ int) (*rawClient, error) { return s.dial(ctx, server) }
		return requestRate(ctx, kvClients, dial, func(c *rawClient, _, _ int) error {
			_, err := c.get(path, stepTime)
			return err
		})
	}
}

// watchers returns the seconds from a change of the service until the last of the blocking queries has returned.
func watchers(ctx context.Context, s *servers) (float64, error) {
	const path = "/v1/health/service/" + benchService + "?passing=1"
	writer, err := s.dial(ctx, 0)
	if err != nil {
		return 0, err
	}
	defer writer.conn.Close()
	var waiting, woken sync.WaitGroup
	var first atomic.Pointer[error]
	var last atomic.Int64
	waiting.Add(benchWatchers)
	for range benchWatchers {
		c, err := s.dial(ctx, 0)
		if err != nil {
			return 0, err
		}
		woken.Go(func() {
			defer c.conn.Close()
			index, err := c.get(path, stepTime)
			waiting.Done()
			if err == nil {
				_, err = c.get(path+"&wait=60s&index="+index, 2*stepTime)
			}
			if err != nil {
				first.CompareAndSwap(nil, &err)
			}
			last.Store(time.Now().UnixNano())
		})
	}
	waiting.Wait()
	time.Sleep(time.Second) // until all blocking queries have arrived
	began := time.Now()
	if err := writer.register(0, 9000+int(began.UnixNano()%1000)); err != nil {
		return 0, err
	}
	woken.Wait()
	if err := first.Load(); err != nil {
		return 0, *err
	}
	return time.Unix(0, last.Load()).Sub(began).Seconds(), nil
}

func dnsAnswers(ctx context.Context, s *servers) (float64, error) {
	ctx, cancel := context.WithTimeout(ctx, rateTime)
	defer cancel()
	var answers, wrong atomic.Int64
	var clients sync.WaitGroup
	began := time.Now()
	for range 2 {
		clients.Go(func() { askDNS(ctx, s.dns, benchService+".service.consul", benchInstances, &answers, &wrong) })
	}
	clients.Wait()
	if wrong.Load() > 0 || answers.Load() == 0 {
		return 0, fmt.Errorf("%d answers, %d of them wrong", answers.Load(), wrong.Load())
	}
	return float64(answers.Load()) / time.Since(began).Seconds(), nil
}

// rest returns the processor time of a server without requests, in percent of a core.
func rest(server int) func(context.Context, *servers) (float64, error) {
	return func(ctx context.Context, s *servers) (float64, error) {
		used, err := cpuShares(ctx, s.pids[server])
		return used[0], err
	}
}

// consulProgram is the Consul to compare with: that of the environment variable CONSUL, else that on the path.
func consulProgram() string {
	if program := os.Getenv("CONSUL"); program != "" {
		return program
	}
	program, err := exec.LookPath("consul")
	if err != nil {
		return ""
	}
	return program
}

func commandOf(pid int) string {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", pid))
	return strings.TrimSpace(string(text))
}

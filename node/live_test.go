package node

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"appliance/lb"
	"appliance/node/api"
	"appliance/node/config"
	"appliance/node/health"
	"appliance/node/trust"
	"appliance/raft/model"
	"appliance/raft/needs"
	"appliance/raft/wire"
	"appliance/registry/peer"
)

// live is a node in the process of the test, founded or joined like a machine, with real log,
// gossip, certificates, files, sockets and watchdogs. It has no parts whose ports only one
// node of a machine can have (registry, ingress, dialects), and no container runtime.
type live struct {
	*Node
	t      *testing.T
	tokens map[string]string // of the founder
	client *http.Client      // to its API socket
	ctx    context.Context
	cancel context.CancelFunc
	parts  sync.WaitGroup
	ended  func(part string, err error)
}

var lives atomic.Uint32 // number of addresses in use

// liveConfig returns the configuration of a node. Each has another loopback address, since
// all use the same ports.
func liveConfig(t *testing.T, name string, role model.Role) config.Config {
	c := machine(t)
	pid := os.Getpid()
	host := netip.AddrFrom4([4]byte{127, byte(128 + lives.Add(1)%120), byte(pid >> 8), byte(pid)})
	c.Data = filepath.Join(needs.Disk(t, "1g"), "data") // the disk of a busy machine would cause other errors
	c.Name, c.Role, c.Advertise, c.VIP, c.Ingress = name, role, host.String(), "", false
	return c
}

// found founds a cluster with one master.
func found(t *testing.T) *live {
	t.Helper()
	return foundWith(t, liveConfig(t, "mm1", model.RoleMaster))
}

func foundWith(t *testing.T, c config.Config) *live {
	t.Helper()
	f, err := trust.Init(c, founding)
	if err != nil {
		t.Fatal(err)
	}
	l := start(t, c).listen()
	l.tokens = f.Join
	l.until("it leads", func() bool { return l.core.LeaderID() == l.cfg.ID && !l.Node.founding() })
	return l
}

// admit joins a node to the cluster, without starting it.
func (l *live) admit(name string, role model.Role) config.Config {
	l.t.Helper()
	c := liveConfig(l.t, name, role)
	if _, err := trust.Join(l.t.Context(), c, l.tokens[string(role)], l.cfg.Advertise); err != nil {
		l.t.Fatal(err)
	}
	return c
}

// start runs a node with the data in its directory. The others cannot reach it before it
// listens.
func start(t *testing.T, c config.Config) *live {
	t.Helper()
	return startUntil(t, c, func(part string, err error) { t.Errorf("%s: %s ended: %v", c.Name, part, err) })
}

// startUntil is start for a node whose parts may end.
func startUntil(t *testing.T, c config.Config, ended func(part string, err error)) *live {
	t.Helper()
	c, err := config.Load(c.Data, c.Run)
	if err != nil {
		t.Fatal(err)
	}
	log := quiet()
	if os.Getenv("NODE_TEST_LOG") != "" {
		log = slog.New(slog.NewTextHandler(os.Stderr, nil)).With("host", c.Name)
	}
	l := &live{t: t, ended: ended}
	l.ctx, l.cancel = context.WithCancel(context.Background())
	n := &Node{cfg: c, version: "v1", log: log, done: l.ctx.Done(), watchdogs: health.NewWatchdogs(log), started: time.Now(),
		inherited: make(chan struct{}), sockets: new(lb.Sockets),
		blobs: new(peer.Service)} // only one node of a machine can open its registry
	close(n.inherited)
	l.Node = n
	for _, open := range []func(context.Context) error{n.openData, n.openIdentity, n.openCore, n.openGeneration, n.openLevels, n.openHashes, n.openGossip,
		n.openWatchdogs, n.openCatalog, n.openVolumes, n.openCertificates, n.openIngress, n.openLeader, n.openAPI} {
		if err := open(l.ctx); err != nil {
			t.Fatal(err)
		}
	}
	n.part("announce", n.announce)
	n.part("membership", n.members.Run)
	n.part("trust", n.trust.Run)
	for _, p := range n.parts {
		l.run(p)
	}
	l.client = &http.Client{Transport: &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", filepath.Join(c.Run, "api.sock"))
	}}}
	t.Cleanup(l.stop)
	return l
}

func (l *live) run(p part) {
	l.parts.Go(func() {
		if err := p.run(l.ctx); l.ctx.Err() == nil {
			l.ended(p.name, err)
		}
	})
}

// listen opens the wire port.
func (l *live) listen() *live {
	l.t.Helper()
	ln, err := listen(net.JoinHostPort(l.cfg.Advertise, strconv.Itoa(wire.Port)), "other nodes")
	if err != nil {
		l.t.Fatal(err)
	}
	l.server.HandleHTTP(l.recovery.Fence.Handler(l.rpc))
	if l.voter != nil {
		l.server.HandleJoin(l.trust.Admission(l.members.Alive, (&api.Server{Store: l.store}).OnlyOn, l.recovery.Generation).Handler())
	}
	l.run(part{"wire", func(ctx context.Context) error { return l.server.Run(ctx, ln) }})
	return l
}

func (l *live) stop() {
	l.cancel()
	l.parts.Wait()
	l.dialer.Close()
}

// call makes one request over the API socket.
func (l *live) call(method, path, body string) (*http.Response, string, error) {
	ctx, cancel := context.WithTimeout(l.t.Context(), 20*time.Second)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, method, "http://node"+path, bytes.NewReader([]byte(body)))
	if err != nil {
		return nil, "", err
	}
	resp, err := l.client.Do(req)
	if err != nil {
		return nil, "", err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err == nil && resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s", resp.Status, text)
	}
	return resp, string(text), err
}

// put writes a key.
func (l *live) put(key, value string) error {
	_, _, err := l.call(http.MethodPut, "/v1/kv/"+key, value)
	return err
}

// get reads a key from this node's state.
func (l *live) get(key string) string {
	_, text, err := l.call(http.MethodGet, "/v1/kv/"+key+"?raw&stale", "")
	if err != nil {
		return err.Error()
	}
	return text
}

// view reads from the node's own API.
func (l *live) view(path string, out any) {
	l.t.Helper()
	if err := wire.Get(l.t.Context(), l.client, "http://node"+api.Prefix+path, 1<<20, out); err != nil {
		l.t.Fatalf("%s of %s: %v", path, l.cfg.Name, err)
	}
}

// busyLimit is the time limit on a busy machine, where an election may take many attempts.
const busyLimit = 90 * time.Second

func (l *live) until(what string, ok func() bool) {
	l.t.Helper()
	for end := time.Now().Add(busyLimit); !ok(); time.Sleep(50 * time.Millisecond) {
		if time.Now().After(end) {
			var st api.Status
			l.view("/status", &st)
			l.t.Fatalf("%s: not within the time limit on %s; leader %q, %v", what, l.cfg.Name, st.Leader, st.Warnings)
		}
	}
}

func quiet() *slog.Logger { return slog.New(slog.DiscardHandler) }

package trust

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"appliance/node/config"
	"appliance/raft/archive"
	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
	"appliance/raft/pki"
	"appliance/raft/state"
	"appliance/raft/wire"
	"appliance/raft/wire/wiretest"
)

// testCluster is a cluster of nodes with real certificates, sockets and files,
// and a log that applies entries at once.
type testCluster struct {
	*commandtest.Cluster
	t       *testing.T
	mu      sync.Mutex
	masters []string

	reversed atomic.Bool // nodes ask the first master last
}

// testNode is one of its nodes.
type testNode struct {
	*Keeper
	cluster *testCluster
	addr    string
	dialer  *wire.Dialer
	keyring atomic.Pointer[[][]byte]
	stop    context.CancelFunc
	done    sync.WaitGroup
}

func newTestCluster(t *testing.T) (*testCluster, *testNode) {
	t.Helper()
	w := &testCluster{Cluster: commandtest.New(), t: t}
	now := time.Now().UTC()
	ca, err := pki.NewCA(rand.Reader, now, pki.NewID())
	if err != nil {
		t.Fatal(err)
	}
	cfg := config.Config{ID: pki.NewID(), Name: "mm1", Role: model.RoleMaster, Advertise: "127.0.0.1", Data: t.TempDir()}
	if err := StoreFounder(cfg, ca, now); err != nil {
		t.Fatal(err)
	}
	trust, err := FounderTrust(cfg, ca, now)
	if err != nil {
		t.Fatal(err)
	}
	w.Must(&command.InitCluster{Cluster: model.Cluster{ID: ca.Cluster, CACert: ca.CertPEM(), Trust: trust}})
	w.Must(&command.RegisterNode{Node: model.Node{ID: cfg.ID, Name: "mm1", Role: cfg.Role, Addr: cfg.Advertise, Status: model.NodeReady}, At: now})
	return w, w.start(cfg, w.Store)
}

func (w *testCluster) list() []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return append([]string(nil), w.masters...)
}

// others returns the masters that a node asks.
func (w *testCluster) others(self string) []string {
	out := slices.DeleteFunc(w.list(), func(a string) bool { return a == self })
	if w.reversed.Load() {
		slices.Reverse(out)
	}
	return out
}

// start starts a node; it has no contact until it can call a master.
func (w *testCluster) start(cfg config.Config, store *state.Store) *testNode {
	w.t.Helper()
	keys, err := cfg.PKI().Keychain(time.Now())
	if err != nil {
		w.t.Fatal(err)
	}
	log := slog.New(slog.DiscardHandler)
	r := &testNode{cluster: w, dialer: wire.NewDialer(keys)}
	k, err := Open(Config{Node: cfg, Keys: keys, Store: store, Proposer: w.Cluster, Client: r.dialer.Client(), Log: log,
		Masters: func() []string { return w.others(r.addr) },
		Fresh:   func() bool { return r.Keeper != nil && r.hello(w.list()[0]) == nil },
		Sync: func(context.Context) error {
			if store != w.Store {
				return errors.New("the state is old")
			}
			return nil
		}, Gossip: func(keys [][]byte) error { r.keyring.Store(&keys); return nil }})
	if err != nil {
		w.t.Fatal(err)
	}
	r.Keeper = k
	srv, mux := wire.NewServer(keys, log), http.NewServeMux()
	mux.HandleFunc("GET /hello", func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "hello") })
	ln := wiretest.Listen(w.t)
	r.addr = ln.Addr().String()
	if cfg.Role == model.RoleMaster {
		k.Mount(mux)
		a := &Admission{ca: k.ca, gossip: k.GossipKeys, store: store, proposer: w.Cluster, sync: k.Sync, masters: w.list, alive: func(string) bool { return true }}
		srv.HandleJoin(a.Handler())
		w.mu.Lock()
		w.masters = append(w.masters, r.addr)
		w.mu.Unlock()
	}
	srv.HandleHTTP(mux)
	var ctx context.Context
	ctx, r.stop = context.WithCancel(w.t.Context())
	r.done.Go(func() { _ = srv.Run(ctx, ln) })
	r.done.Go(func() { _ = k.Run(ctx) })
	r.done.Go(func() {
		_ = keys.Run(ctx, log, k.Renew, k.dir.SaveNode)
	})
	w.t.Cleanup(func() { r.stop(); r.done.Wait(); r.dialer.Close() })
	return r
}

// lead does the leader's work until the test ends, and ends before the node's
// directory is removed.
func (r *testNode) lead() {
	var leader sync.WaitGroup
	leader.Go(func() { r.Lead(r.cluster.t.Context()) })
	r.cluster.t.Cleanup(leader.Wait)
}

// dial opens a new connection.
func (r *testNode) dial(addr string) error {
	ctx, cancel := context.WithTimeout(r.cluster.t.Context(), 5*time.Second)
	defer cancel()
	conn, err := r.dialer.Dial(ctx, addr, wire.HTTP)
	if err != nil {
		return err
	}
	return conn.Close()
}

// hello also waits for an answer: only then does a client learn that its
// certificate was refused.
func (r *testNode) hello(addr string) error {
	ctx, cancel := context.WithTimeout(r.cluster.t.Context(), 5*time.Second)
	defer cancel()
	_, err := r.get(ctx, "https://"+addr+"/hello")
	return err
}

// join admits a machine over the network.
func (w *testCluster) join(name string, role model.Role, token string) (config.Config, error) {
	w.t.Helper()
	cfg := config.Config{Name: name, Role: role, Advertise: "127.0.0.1", Data: w.t.TempDir()}
	tok, err := pki.ParseToken(token)
	if err != nil {
		w.t.Fatal(err)
	}
	req, err := pki.NewRequest(rand.Reader)
	if err != nil {
		w.t.Fatal(err)
	}
	ans, err := askToJoin(w.t.Context(), wire.JoinClient(&tok, nil, nil), w.list()[0], joinRequest{Token: token, CSR: req.CSR, Name: name, Role: role, Addr: cfg.Advertise})
	if err != nil {
		return cfg, err
	}
	if err := saveJoined(cfg, ans, req.Key); err != nil {
		w.t.Fatal(err)
	}
	cfg.ID = ans.ID
	w.Must(&command.UpdateNode{Node: model.Node{ID: cfg.ID, Addr: cfg.Advertise}, At: time.Now()})
	return cfg, nil
}

func (w *testCluster) token(r *testNode, role model.Role) string {
	w.t.Helper()
	tok, err := pki.NewToken(rand.Reader, role, r.Signer())
	if err != nil {
		w.t.Fatal(err)
	}
	w.Must(&command.PutJoinToken{Token: tok.Record(time.Now(), time.Now().Add(time.Hour), false)})
	return tok.String()
}

func (w *testCluster) trust() *model.Trust { return clusterOf(w.Store.Snapshot()).Trust }

func (w *testCluster) until(what string, ok func() bool) {
	w.t.Helper()
	for end := time.Now().Add(30 * time.Second); !ok(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(end) {
			var lacks []string
			for n := range state.Nodes.All(w.Store.Snapshot()) {
				for _, name := range model.RingNames {
					if what, _ := w.trust().Lacking(name, n); what != "" {
						lacks = append(lacks, n.Name+" "+what)
					}
				}
			}
			w.t.Fatalf("%s: never; %v", what, lacks)
		}
	}
}

func (w *testCluster) rotated(name model.RingName, from string) func() bool {
	return func() bool { r := w.trust().Ring(name); return r.Phase == model.PhaseSteady && r.Active != from }
}

func TestRotationOverTheWire(t *testing.T) {
	w, mm1 := newTestCluster(t)
	old := w.token(mm1, model.RoleAgent)
	cfg, err := w.join("mm2", model.RoleMaster, w.token(mm1, model.RoleMaster))
	if err != nil {
		t.Fatal(err)
	}
	mm2 := w.start(cfg, w.Store)
	if cfg, err = w.join("ms1", model.RoleAgent, old); err != nil {
		t.Fatal(err)
	}
	ms1 := w.start(cfg, w.Store)
	if cfg, err = w.join("ms2", model.RoleAgent, old); err != nil {
		t.Fatal(err)
	}
	ms2 := w.start(cfg, w.Store)
	all := []*testNode{mm1, mm2, ms1}

	// ms2 is away during the first two phases.
	ms2.stop()
	ms2.done.Wait()
	w.Must(&command.SetNodeStatus{Node: cfg.ID, Status: model.NodeDown, At: time.Now()})

	// The others open connections to each other all the time.
	stop, failed, connections := make(chan struct{}), make(chan error, 1), atomic.Int64{}
	var dialers sync.WaitGroup
	for _, from := range all {
		for _, to := range all {
			dialers.Go(func() {
				for {
					select {
					case <-stop:
						return
					default:
					}
					if err := from.dial(to.addr); err != nil {
						select {
						case failed <- fmt.Errorf("%s to %s: %w", from.Node.Name, to.Node.Name, err):
						default:
						}
						return
					}
					connections.Add(1)
					time.Sleep(5 * time.Millisecond)
				}
			})
		}
	}
	lead, stopLeading := context.WithCancel(t.Context())
	var leaders sync.WaitGroup
	leaders.Go(func() { mm1.Lead(lead) })
	first := w.trust().CA.Active
	for _, ring := range model.RingNames {
		w.Must(&command.RotateKey{Ring: ring, Step: command.StepBegin, At: time.Now()})
	}
	w.until("every node switches to the new keys", func() bool { return w.trust().CA.Phase == model.PhaseSwitch })
	stopLeading() // the other master takes over
	leaders.Wait()
	mm2.lead()

	// An old token still works, though the masters' own certificates are from
	// the new CA.
	w.until("mm1 has a new certificate", func() bool {
		return mm1.Keys.CA().SerialNumber.Cmp(mm2.Keys.CA().SerialNumber) == 0 && pki.DigestOf(mm1.Keys.CA()).String() != first
	})
	late, err := w.join("ms3", model.RoleAgent, old)
	if err != nil {
		t.Fatalf("with a token of the old CA: %v", err)
	}
	all = append(all, w.start(late, w.Store))

	// ms2 knows only the old CA, and has no state.
	empty := state.New()
	ms2 = w.start(cfg, empty)
	w.until("the returned node trusts the new CA", func() bool { return len(ms2.Keys.CAs()) == 2 })
	ms2.stop()
	ms2.done.Wait()
	ms2 = w.start(cfg, w.Store)
	w.Must(&command.UpdateNode{Node: model.Node{ID: cfg.ID, Addr: cfg.Advertise}, At: time.Now()})

	w.until("the CA is rotated", w.rotated(model.RingCA, first))
	w.until("the gossip and seal keys are rotated", func() bool {
		return w.trust().Gossip.Phase == model.PhaseSteady && w.trust().Seal.Phase == model.PhaseSteady
	})
	w.until("all have only the new keys", func() bool {
		for _, r := range append(all, ms2) {
			if len(r.Keys.CAs()) != 1 || len(r.GossipKeys()) != 1 || !bytes.Equal(r.GossipKeys()[0], mm1.GossipKeys()[0]) {
				return false
			}
		}
		return true
	})
	close(stop)
	dialers.Wait()
	select {
	case err := <-failed:
		t.Error(err)
	default:
	}
	if connections.Load() < 100 {
		t.Errorf("only %d connections, too few for this test", connections.Load())
	}
	if _, err := w.join("ms4", model.RoleAgent, old); model.CodeOf(err) != model.CodeDenied {
		t.Errorf("a token of the dropped CA: %v", err)
	}
	if _, err := w.join("ms4", model.RoleAgent, w.token(mm1, model.RoleAgent)); err != nil {
		t.Errorf("a new token: %v", err)
	}
	w.until("the old CA's key is gone", func() bool {
		ids, err := mm1.dir.KeyIDs()
		return err == nil && !strings.Contains(strings.Join(ids, " "), first)
	})
	for _, r := range []*testNode{ms1, ms2} {
		if left, _ := filepath.Glob(filepath.Join(r.Node.Data, "pki", "keys", "*")); len(left) > 0 {
			t.Errorf("agent %s has private keys: %v", r.Node.Name, left)
		}
	}
}

// A master that is killed after it got its new certificate may start with an
// older state. That must not make it use the old CA again, which the others
// stop trusting meanwhile. If it does use it, it must notice.
func TestMasterKilledDuringARotationRecovers(t *testing.T) {
	for _, fellBack := range []bool{false, true} {
		t.Run(fmt.Sprintf("with the old certificate %v", fellBack), func(t *testing.T) {
			w, mm1 := newTestCluster(t)
			cfg, err := w.join("mm2", model.RoleMaster, w.token(mm1, model.RoleMaster))
			if err != nil {
				t.Fatal(err)
			}
			mm2 := w.start(cfg, w.Store)
			first := w.trust().CA.Active
			reach := func(what string, phase model.Phase) {
				w.until(what, func() bool {
					_ = mm1.step(t.Context(), w.Store.Snapshot(), map[string]time.Time{}, time.Now())
					return w.trust().CA.Phase == phase
				})
			}
			w.Must(&command.RotateKey{Ring: model.RingCA, Step: command.StepBegin, At: time.Now()})
			reach("all nodes get the new CA", model.PhaseSpread)
			var saved bytes.Buffer
			if err := w.Store.Snapshot().Write(&saved); err != nil {
				t.Fatal(err)
			}
			reach("all switch to the new CA", model.PhaseSwitch)
			w.until("mm2 has its new certificate", func() bool {
				n := state.Nodes.Get(w.Store.Snapshot(), cfg.ID)
				return n.Trust.Leaf != first && pki.DigestOf(mm2.Keys.CA()).String() != first
			})
			mm2.stop()
			mm2.done.Wait()
			if fellBack {
				chain, key, err := mm2.ca.own(first, cfg, time.Now().UTC())
				if err == nil {
					err = mm2.dir.SaveNode(chain, key)
				}
				if err != nil {
					t.Fatal(err)
				}
			}
			reach("the old CA is dropped", model.PhaseSteady)
			w.until("mm1 drops it", func() bool { return len(mm1.Keys.CAs()) == 1 })
			old := state.New()
			if err := old.Restore(&saved); err != nil {
				t.Fatal(err)
			}
			if mm2 = w.start(cfg, old); !fellBack {
				time.Sleep(2 * trustEvery) // it reconciles with its state
			}
			w.until("mm2 can call mm1", func() bool {
				return pki.DigestOf(mm2.Keys.CA()).String() == w.trust().CA.Active && mm2.hello(mm1.addr) == nil && mm1.hello(mm2.addr) == nil
			})
			// It has contact now, but is behind. An agent with a certificate of the old CA would be locked out.
			if ca, err := mm2.ca.Issuer(); err != nil || ca.Digest().String() == first {
				t.Errorf("mm2 signs with the dropped CA: %v", err)
			}
		})
	}
}

// Two of five masters may be away while the CA changes. Each is then the first that answers the other.
func TestMastersThatMissedARotationTogetherRecover(t *testing.T) {
	w, mm1 := newTestCluster(t)
	var away []config.Config
	for _, name := range []string{"mm2", "mm3"} {
		cfg, err := w.join(name, model.RoleMaster, w.token(mm1, model.RoleMaster))
		if err != nil {
			t.Fatal(err)
		}
		w.Must(&command.SetNodeStatus{Node: cfg.ID, Status: model.NodeDown, At: time.Now()})
		away = append(away, cfg)
	}
	w.Must(&command.RotateKey{Ring: model.RingCA, Step: command.StepBegin, At: time.Now()})
	w.until("mm1 has a certificate of the new CA", func() bool {
		_ = mm1.step(t.Context(), w.Store.Snapshot(), map[string]time.Time{}, time.Now())
		return pki.DigestOf(mm1.Keys.CA()).String() == w.trust().CA.Next
	})
	w.reversed.Store(true)
	mm2, mm3 := w.start(away[0], state.New()), w.start(away[1], state.New())
	w.until("both can call mm1", func() bool { return mm2.hello(mm1.addr) == nil && mm3.hello(mm1.addr) == nil })
}

func TestOnlyMastersGetKeys(t *testing.T) {
	w, mm1 := newTestCluster(t)
	cfg, err := w.join("ms1", model.RoleAgent, w.token(mm1, model.RoleAgent))
	if err != nil {
		t.Fatal(err)
	}
	ms1 := w.start(cfg, w.Store)
	for _, id := range []string{w.trust().CA.Active, w.trust().Seal.Active, "..%2Fca"} {
		if raw, err := ms1.get(t.Context(), "https://"+mm1.addr+pathKeys+id); err == nil || strings.Contains(string(raw), "PRIVATE") {
			t.Errorf("an agent got %.8s: %q", id, raw)
		}
	}
	if _, err := ms1.get(t.Context(), "https://"+mm1.addr+pathGossip); err != nil {
		t.Errorf("the gossip key: %v", err)
	}
	w.Must(&command.SetNodeStatus{Node: cfg.ID, Status: model.NodeLeft, At: time.Now()})
	if _, err := ms1.get(t.Context(), "https://"+mm1.addr+pathGossip); err == nil {
		t.Error("a node that has left got the gossip key")
	}
}

func TestDamagedFirstKeyKeepsNoLaterOne(t *testing.T) {
	w, mm1 := newTestCluster(t)
	rotate := func() {
		old := w.trust().CA.Active
		w.Must(&command.RotateKey{Ring: model.RingCA, Step: command.StepBegin, At: time.Now()})
		w.until("the old key is gone", func() bool {
			_ = mm1.step(t.Context(), w.Store.Snapshot(), map[string]time.Time{}, time.Now())
			ids, err := mm1.dir.KeyIDs()
			return err == nil && !slices.Contains(ids, old)
		})
	}
	rotate()
	first := filepath.Join(string(mm1.dir), "ca.key")
	w.until("its file is gone", func() bool {
		_, err := os.Stat(first)
		return err != nil
	})
	if err := os.WriteFile(first, []byte("damaged"), 0o600); err != nil {
		t.Fatal(err)
	}
	rotate()
}

func TestLostNextKeyIsReplaced(t *testing.T) {
	w, mm1 := newTestCluster(t)
	first := w.trust().CA.Active
	w.Must(&command.RotateKey{Ring: model.RingCA, Step: command.StepBegin, At: time.Now()})
	lost, err := pki.NewCA(rand.Reader, time.Now(), mm1.Keys.Identity().Cluster)
	if err != nil {
		t.Fatal(err)
	}
	id := lost.Digest().String()
	w.Must(&command.RotateKey{Ring: model.RingCA, Step: command.StepSpread, Key: model.TrustKey{ID: id, Cert: lost.CertPEM()}, At: time.Now()})
	missing := map[string]time.Time{id: time.Now().Add(-keyLostAfter)}
	w.until("another key is created and used", func() bool {
		_ = mm1.step(t.Context(), w.Store.Snapshot(), missing, time.Now())
		return w.rotated(model.RingCA, first)()
	})
	if w.trust().CA.Active == id {
		t.Error("the new CA's private key is lost")
	}
}

func TestSecretsReachOnlyTheirTask(t *testing.T) {
	const plain = "PLAINTEXT of the secret"
	w, mm1 := newTestCluster(t)
	nodes := map[string]*testNode{}
	for _, name := range []string{"ms1", "ms2"} {
		cfg, err := w.join(name, model.RoleAgent, w.token(mm1, model.RoleAgent))
		if err != nil {
			t.Fatal(err)
		}
		nodes[name] = w.start(cfg, w.Store)
	}
	for _, s := range [][2]string{{"", "shared"}, {"test", "db"}, {"", "db"}, {"test", "unused"}} {
		if _, err := mm1.Secrets.PutSecret(t.Context(), w.Cluster, s[0], s[1], []byte(plain+" "+s[0])); err != nil {
			t.Fatal(err)
		}
	}
	now := time.Now()
	deploy := func(id string, names map[string]string) error {
		_, err := command.Do(t.Context(), w.Cluster, &command.CreateRelease{Release: model.Release{App: id, Spec: model.AppSpec{ID: id, Image: "web", Secrets: names}, CreatedAt: now},
			Instances: 1, Deployment: model.Deployment{ID: "d" + pki.NewID(), Kind: "deploy", StartedAt: now}})
		return err
	}
	if err := deploy("/test/web", map[string]string{"A": "shared", "B": "db"}); err != nil {
		t.Fatal(err)
	}
	if err := deploy("/test/odd", map[string]string{"A": "nowhere"}); model.CodeOf(err) != model.CodeNotFound {
		t.Errorf("an app with a secret that is not there: %v", err)
	}
	w.Must(&command.CreateTasks{Tasks: []model.Task{{ID: "test_web.1", App: "/test/web", Release: 1, Env: "test"}}})
	if _, err := nodes["ms1"].Secrets.Fetch(t.Context(), "test_web.1"); model.CodeOf(err) != model.CodeDenied {
		t.Errorf("before the task is placed: %v", err)
	}
	w.Must(&command.Place{Placements: []model.Placement{{Task: "test_web.1", Node: nodes["ms1"].Node.ID}}})
	got, err := nodes["ms1"].Secrets.Fetch(t.Context(), "test_web.1")
	if err != nil || len(got) != 2 || string(got["db"]) != plain+" test" || string(got["shared"]) != plain+" " {
		t.Errorf("%q: %v", got, err)
	}
	if got, err := nodes["ms2"].Secrets.Fetch(t.Context(), "test_web.1"); model.CodeOf(err) != model.CodeDenied {
		t.Errorf("another node got %d: %v", len(got), err)
	}
	if _, err := command.Do(t.Context(), w.Cluster, &command.DeleteSecret{Name: "db", Env: "test"}); model.CodeOf(err) != model.CodeConflict || !strings.Contains(err.Error(), "/test/web") {
		t.Errorf("a secret in use: %v", err)
	}
	if _, err := nodes["ms1"].Secrets.PutSecret(t.Context(), w.Cluster, "", "x", []byte("y")); model.CodeOf(err) != model.CodeDenied {
		t.Errorf("an agent takes a secret: %v", err)
	}

	// Another seal key does not change the values.
	first := w.trust().Seal.Active
	w.Must(&command.RotateKey{Ring: model.RingSeal, Step: command.StepBegin, At: now})
	mm1.lead()
	w.until("the seal key is rotated", w.rotated(model.RingSeal, first))
	if again, err := nodes["ms1"].Secrets.Fetch(t.Context(), "test_web.1"); err != nil || string(again["db"]) != plain+" test" {
		t.Errorf("%q: %v", again, err)
	}
	var snapshot bytes.Buffer
	if err := w.Store.Snapshot().Write(&snapshot); err != nil || bytes.Contains(snapshot.Bytes(), []byte("PLAINTEXT")) || bytes.Contains(snapshot.Bytes(), []byte("UExBSU5URVhU")) {
		t.Errorf("the state has the value in plain: %v", err)
	}
	for _, r := range []*testNode{mm1, nodes["ms1"], nodes["ms2"]} {
		err := filepath.WalkDir(r.Node.Data, func(path string, d os.DirEntry, err error) error {
			if err != nil || d.IsDir() {
				return err
			}
			if raw, _ := os.ReadFile(path); bytes.Contains(raw, []byte("PLAINTEXT")) {
				err = errors.New(path + " has the value in plain")
			}
			return err
		})
		if err != nil {
			t.Error(err)
		}
	}
}

// A snapshot from before a rotation has secrets that the old seal key encrypts:
// masters keep it for that.
func TestSecretsOfASnapshotFromBeforeARotationAreReadable(t *testing.T) {
	w, mm1 := newTestCluster(t)
	cfg, err := w.join("ms1", model.RoleAgent, w.token(mm1, model.RoleAgent))
	if err != nil {
		t.Fatal(err)
	}
	ms1 := w.start(cfg, w.Store)
	for range 2 { // the same value makes no new version
		if secret, err := mm1.Secrets.PutSecret(t.Context(), w.Cluster, "test", "db", []byte("as it was")); err != nil || secret.Version != 1 {
			t.Fatal(secret, err)
		}
	}
	now := time.Now()
	w.Must(&command.CreateRelease{Release: model.Release{App: "/test/web", Spec: model.AppSpec{ID: "/test/web", Image: "web", Secrets: map[string]string{"DB": "db"}}, CreatedAt: now},
		Instances: 1, Deployment: model.Deployment{ID: "d" + pki.NewID(), Kind: "deploy", StartedAt: now}})
	w.Must(&command.CreateTasks{Tasks: []model.Task{{ID: "test_web.1", App: "/test/web", Release: 1, Env: "test"}}})
	w.Must(&command.Place{Placements: []model.Placement{{Task: "test_web.1", Node: cfg.ID}}})
	var file bytes.Buffer
	if err := archive.Write(&file, w.Store.Snapshot(), archive.Header{Time: now}); err != nil {
		t.Fatal(err)
	}
	if _, err := mm1.Secrets.PutSecret(t.Context(), w.Cluster, "test", "db", []byte("as it became")); err != nil {
		t.Fatal(err)
	}
	rotate := func() {
		t.Helper()
		before := w.trust().Seal.Active
		w.Must(&command.RotateKey{Ring: model.RingSeal, Step: command.StepBegin, At: time.Now()})
		w.until("the seal key is rotated", w.rotated(model.RingSeal, before))
	}
	mm1.lead()
	rotate()
	w.Must(&command.StageRestore{ID: "r", Data: file.Bytes()})
	w.Must(&command.EndRestore{ID: "r", Commit: true, At: time.Now()})
	for _, when := range []string{"after the restore", "after another rotation"} {
		got, err := ms1.Secrets.Fetch(t.Context(), "test_web.1")
		if err != nil || string(got["db"]) != "as it was" {
			t.Fatalf("%s: %q: %v", when, got, err)
		}
		if when == "after the restore" {
			rotate()
		}
	}
}

// A secret that is removed and made again has the version of the one that the leader has read.
func TestSecretThatIsMadeAgainDuringARotationStaysReadable(t *testing.T) {
	w, mm1 := newTestCluster(t)
	w.Raise()
	put := func(value string) *state.Snapshot {
		if _, err := mm1.Secrets.PutSecret(t.Context(), w.Cluster, "test", "db", []byte(value)); err != nil {
			t.Fatal(err)
		}
		return w.Store.Snapshot()
	}
	read := put("first")
	next, err := mm1.makeKey(model.RingSeal, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	w.Must(&command.DeleteSecret{Env: "test", Name: "db"})
	for _, by := range []*state.Snapshot{read, put("second")} {
		_, failed := mm1.reseal(t.Context(), by, next.ID)
		stored := state.Secrets.Get(w.Store.Snapshot(), "test/db")
		if got, err := mm1.Secrets.Open(stored); failed != nil || string(got) != "second" || (stored.Key == next.ID) == (by == read) {
			t.Fatalf("%q with key %s: %v, %v", got, stored.Key, failed, err)
		}
	}
}

// A master that restores a backup can be killed before it has encrypted the secrets again, and it may never lead.
func TestKeyOfSecretsThatOneMasterHasReachesTheLeader(t *testing.T) {
	w, mm1 := newTestCluster(t)
	cfg, err := w.join("mm2", model.RoleMaster, w.token(mm1, model.RoleMaster))
	if err != nil {
		t.Fatal(err)
	}
	_, lost := newTestCluster(t)
	secret, err := lost.Secrets.Next("test", "db", []byte("as it was"))
	if err != nil {
		t.Fatal(err)
	}
	key, err := lost.dir.Key(secret.Key)
	if err := errors.Join(err, cfg.PKI().SaveKey(secret.Key, key)); err != nil {
		t.Fatal(err)
	}
	w.Must(&command.PutSecret{Secret: *secret})
	w.start(cfg, w.Store)
	mm1.lead()
	stored := func() *model.Secret { return state.Secrets.Get(w.Store.Snapshot(), secret.ID()) }
	w.until("the secret has the cluster's key", func() bool { return stored().Key == w.trust().Seal.Active })
	if got, err := mm1.Secrets.Open(stored()); err != nil || string(got) != "as it was" {
		t.Errorf("%q: %v", got, err)
	}
}

func TestMasterThatIsAwayDoesNotHideWhyASecretCannotBeRead(t *testing.T) {
	w, mm1 := newTestCluster(t)
	cfg, err := w.join("ms1", model.RoleAgent, w.token(mm1, model.RoleAgent))
	if err != nil {
		t.Fatal(err)
	}
	ms1, now := w.start(cfg, w.Store), time.Now()
	w.Must(&command.PutSecret{Secret: model.Secret{Name: "db", Version: 1, Key: "seal-lost", Wrapped: []byte("key")}})
	w.Must(&command.CreateRelease{Release: model.Release{App: "/test/web", Spec: model.AppSpec{ID: "/test/web", Image: "web", Secrets: map[string]string{"DB": "db"}}, CreatedAt: now},
		Instances: 1, Deployment: model.Deployment{ID: "d" + pki.NewID(), Kind: "deploy", StartedAt: now}})
	w.Must(&command.CreateTasks{Tasks: []model.Task{{ID: "test_web.1", App: "/test/web", Release: 1, Env: "test"}}})
	w.Must(&command.Place{Placements: []model.Placement{{Task: "test_web.1", Node: cfg.ID}}})
	w.mu.Lock()
	w.masters = append(w.masters, "127.0.0.1:1")
	w.mu.Unlock()
	if _, err := ms1.Secrets.Fetch(t.Context(), "test_web.1"); err == nil || !strings.Contains(err.Error(), "seal-lost") {
		t.Error(err)
	}
}

func TestSecretIsUnreadableUntilAMasterHasItsKey(t *testing.T) {
	w, mm1 := newTestCluster(t)
	_, lost := newTestCluster(t)
	own, ownErr := mm1.Secrets.Next("test", "own", []byte("value"))
	foreign, err := lost.Secrets.Next("test", "foreign", []byte("value"))
	if err := errors.Join(ownErr, err); err != nil {
		t.Fatal(err)
	}
	login := *foreign
	login.Env, login.Name = "", model.RegistrySecrets+"example.com" // no instance needs it to start
	w.Must(&command.PutSecret{Secret: *own}, &command.PutSecret{Secret: *foreign}, &command.PutSecret{Secret: login})
	w.until("it is named", func() bool { return slices.Equal(Unreadable(w.Store.Snapshot()), []string{foreign.ID()}) })
	key, err := lost.dir.Key(foreign.Key)
	if err := errors.Join(err, mm1.dir.SaveKey(foreign.Key, key), mm1.reconcile(t.Context(), w.Store.Snapshot())); err != nil {
		t.Fatal(err)
	}
	w.until("none is named", func() bool { return len(Unreadable(w.Store.Snapshot())) == 0 })
}

// A restore ends at the first batch with a secret whose key the backup lacks. The leader encrypts the rest.
func TestUnreadableSecretDoesNotKeepOthersFromTheClustersKey(t *testing.T) {
	w, mm1 := newTestCluster(t)
	cfg, err := w.join("mm2", model.RoleMaster, w.token(mm1, model.RoleMaster))
	if err != nil {
		t.Fatal(err)
	}
	mm2 := w.start(cfg, w.Store)
	_, lost := newTestCluster(t)
	w.Must(&command.PutSecret{Secret: model.Secret{Env: "test", Name: "a", Version: 1, Key: "seal-0", Wrapped: []byte("key")}})
	for i := range resealBatch + 1 {
		secret, err := lost.Secrets.Next("test", fmt.Sprint("db", i), []byte("as it was"))
		if err != nil {
			t.Fatal(err)
		}
		w.Must(&command.PutSecret{Secret: *secret})
	}
	key, err := lost.dir.Key(lost.cluster.trust().Seal.Active)
	if err := errors.Join(err, mm2.Secrets.AddSealKey(lost.cluster.trust().Seal.Active, key)); err != nil {
		t.Fatal(err)
	}
	if err := mm2.Secrets.ResealAll(t.Context()); !errors.Is(err, os.ErrNotExist) {
		t.Error(err)
	}
	foreign := func() (n int) {
		for s := range state.Secrets.All(w.Store.Snapshot()) {
			if s.Key != w.trust().Seal.Active {
				n++
			}
		}
		return n
	}
	mm1.lead()
	w.until("all other secrets have the cluster's key", func() bool { return foreign() == 1 })
}

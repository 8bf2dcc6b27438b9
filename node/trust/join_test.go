package trust

import (
	"context"
	"crypto/rand"
	"errors"
	"testing"
	"time"

	"appliance/node/api"
	"appliance/node/config"
	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
	"appliance/raft/pki"
	"appliance/raft/state"
	"appliance/raft/wire"
)

// gate returns the admission of a cluster with one master, and tokens of all
// kinds.
func gate(t *testing.T) (*Admission, *commandtest.Cluster, map[string]string) {
	t.Helper()
	now := time.Now().UTC()
	ca, err := pki.NewCA(rand.Reader, now, pki.NewID())
	if err != nil {
		t.Fatal(err)
	}
	c := commandtest.New()
	c.Must(&command.InitCluster{Cluster: model.Cluster{ID: ca.Cluster, Name: "house", VIP: "192.0.2.100"}})
	c.Node("mm1", "192.0.2.1", model.RoleMaster)
	tokens := map[string]string{}
	for name, o := range map[string]struct {
		role    model.Role
		ttl     time.Duration
		single  bool
		unknown bool
	}{
		"agent": {role: model.RoleAgent, ttl: time.Hour}, "master": {role: model.RoleMaster, ttl: time.Hour},
		"expired": {role: model.RoleAgent, ttl: -time.Second}, "single": {role: model.RoleAgent, ttl: time.Hour, single: true},
		"revoked": {role: model.RoleAgent, unknown: true},
	} {
		tok, err := pki.NewToken(rand.Reader, o.role, ca.Digest())
		if err != nil {
			t.Fatal(err)
		}
		tokens[name] = tok.String()
		if !o.unknown {
			c.Must(&command.PutJoinToken{Token: tok.Record(now, now.Add(o.ttl), o.single)})
		}
	}
	last := tokens["agent"]
	tokens["guessed"] = last[:len(last)-2] + map[bool]string{true: "ba", false: "aa"}[last[len(last)-2:] == "aa"]
	return &Admission{ca: founder(t, ca), gossip: func() [][]byte { return [][]byte{make([]byte, pki.GossipKeyBytes)} }, store: c.Store, proposer: c, sync: func(context.Context) error { return nil },
		masters: func() []string { return []string{"192.0.2.1:7600"} }, alive: func(string) bool { return true }, onlyOn: (&api.Server{Store: c.Store}).OnlyOn}, c, tokens
}

// founder returns the authority of the first master of ca.
func founder(t *testing.T, ca *pki.CA) *Authority {
	t.Helper()
	cfg := config.Config{ID: pki.NewID(), Name: "mm1", Role: model.RoleMaster, Advertise: "192.0.2.1", Data: t.TempDir()}
	if err := StoreFounder(cfg, ca, time.Now()); err != nil {
		t.Fatal(err)
	}
	keys, err := cfg.PKI().Keychain(time.Now())
	if err != nil {
		t.Fatal(err)
	}
	return Offline(cfg, keys)
}

func asking(t *testing.T, token, name, addr string, role model.Role) joinRequest {
	t.Helper()
	req, err := pki.NewRequest(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	return joinRequest{Token: token, CSR: req.CSR, Name: name, Role: role, Addr: addr}
}

func TestAdmission(t *testing.T) {
	cases := []struct {
		name              string
		token, node, addr string
		role              model.Role
		code              model.Code // "": admitted
	}{
		{"agent", "agent", "ms1", "192.0.2.11", model.RoleAgent, ""},
		{"master", "master", "mm2", "192.0.2.2", model.RoleMaster, ""},
		{"expired", "expired", "ms1", "192.0.2.11", model.RoleAgent, model.CodeDenied},
		{"revoked", "revoked", "ms1", "192.0.2.11", model.RoleAgent, model.CodeDenied},
		{"guessed", "guessed", "ms1", "192.0.2.11", model.RoleAgent, model.CodeDenied},
		{"no token", "", "ms1", "192.0.2.11", model.RoleAgent, model.CodeInvalid},
		{"master with a token for agents", "agent", "mm2", "192.0.2.2", model.RoleMaster, model.CodeDenied},
		{"name of a living node", "master", "mm1", "192.0.2.2", model.RoleMaster, model.CodeConflict},
		{"invalid name", "agent", "ms 1", "192.0.2.11", model.RoleAgent, model.CodeInvalid},
		{"a name that certificates of apps may be for", "agent", "ms1.example.com", "192.0.2.11", model.RoleAgent, model.CodeInvalid},
		{"invalid address", "agent", "ms1", "ms1", model.RoleAgent, model.CodeInvalid},
	}
	for _, tc := range cases {
		t.Run(tc.name, func(t *testing.T) {
			a, c, tokens := gate(t)
			before := c.Store.Index()
			ans, err := a.join(t.Context(), asking(t, tokens[tc.token], tc.node, tc.addr, tc.role))
			if tc.code == "" {
				if err != nil || (len(ans.CAKey) > 0) != (tc.role == model.RoleMaster) || ans.VIP != "192.0.2.100" {
					t.Fatalf("%+v: %v", ans, err)
				}
				if n := state.Nodes.Get(c.Store.Snapshot(), ans.ID); n == nil || n.Name != tc.node || n.Role != tc.role {
					t.Errorf("the state has %+v", n)
				}
				return
			}
			var e *model.Error
			if !errors.As(err, &e) || e.Code != tc.code {
				t.Errorf("got %v, want %s", err, tc.code)
			}
			for n := range state.Nodes.All(c.Store.Snapshot()) {
				if n.Name != "mm1" {
					t.Errorf("node %s was admitted (index %d, before %d)", n.Name, c.Store.Index(), before)
				}
			}
			if len(ans.Chain)+len(ans.CAKey)+len(ans.Gossip) > 0 {
				t.Error("the refused machine was given something")
			}
		})
	}
}

// Nobody may pretend to be another node, or the address of visitors, by saying that it has that address.
func TestCertificatesHaveOwnAddressesOnly(t *testing.T) {
	a, _, tokens := gate(t)
	for addr, own := range map[string]bool{
		"192.0.2.11": true, "192.0.2.1": false, "192.0.2.100": false,
		"::ffff:192.0.2.11": true, "::ffff:192.0.2.1": false, "::FFFF:c000:264": false,
	} {
		ans, err := a.join(t.Context(), asking(t, tokens["agent"], "ms1", addr, model.RoleAgent))
		if err != nil {
			t.Fatal(err)
		}
		renewed, err := a.renew(wire.WithPeer(t.Context(), wire.Peer{ID: ans.ID, Name: "ms1", Role: model.RoleAgent}), joinCSR(t))
		if err != nil {
			t.Fatal(err)
		}
		for _, chain := range [][]byte{ans.Chain, renewed.Chain} {
			leaf, err := pki.ParseCertificate(chain)
			if err != nil {
				t.Fatal(err)
			}
			if has := leaf.VerifyHostname(addr) == nil; has != own {
				t.Errorf("%s is in the certificate: %t", addr, has)
			}
		}
	}
}

func joinCSR(t *testing.T) renewRequest {
	t.Helper()
	req, err := pki.NewRequest(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	return renewRequest{CSR: req.CSR}
}

func TestOnlyTheJoinDecidesOnIngress(t *testing.T) {
	a, c, tokens := gate(t)
	for name, wants := range map[string]*bool{"old": nil, "on": new(bool), "off": new(bool)} {
		if name == "on" {
			*wants = true
		}
		req := asking(t, tokens["agent"], name, "192.0.2.11", model.RoleAgent)
		req.Ingress = wants
		ans, err := a.join(t.Context(), req)
		if err != nil {
			t.Fatal(err)
		}
		if n := state.Nodes.Get(c.Store.Snapshot(), ans.ID); n.Ingress != (name != "off") {
			t.Errorf("%s: ingress %t", name, n.Ingress)
		}
	}
}

func TestAdmissionOfOneMachine(t *testing.T) {
	a, _, tokens := gate(t)
	if _, err := a.join(t.Context(), asking(t, tokens["single"], "ms1", "192.0.2.11", model.RoleAgent)); err != nil {
		t.Fatal(err)
	}
	if _, err := a.join(t.Context(), asking(t, tokens["single"], "ms2", "192.0.2.12", model.RoleAgent)); model.CodeOf(err) != model.CodeDenied {
		t.Errorf("a second machine: %v", err)
	}
}

// The answer to a join may be lost, and a machine may be installed again.
func TestAdmissionAgainUnderTheSameName(t *testing.T) {
	for _, role := range []model.Role{model.RoleAgent, model.RoleMaster} {
		t.Run(string(role), func(t *testing.T) {
			a, c, tokens := gate(t)
			first, err := a.join(t.Context(), asking(t, tokens[string(role)], "rebuilt", "192.0.2.11", role))
			if err != nil {
				t.Fatal(err)
			}
			second, err := a.join(t.Context(), asking(t, tokens[string(role)], "rebuilt", "192.0.2.11", role))
			if err != nil || second.Replaced != first.ID {
				t.Fatalf("replaced %q, not %q: %v", second.Replaced, first.ID, err)
			}
			if state.Nodes.Get(c.Store.Snapshot(), first.ID) != nil {
				t.Error("the former node is still there")
			}
		})
	}
}

// A machine whose disk was wiped joins while its former node still counts as
// ready, which can last minutes, since its kernel answers.
func TestAdmissionOfAWipedMachine(t *testing.T) {
	for _, c := range []struct {
		name, addr string
		alive      bool
		code       model.Code
	}{
		{"wiped", "192.0.2.11", false, ""},
		{"still alive", "192.0.2.11", true, model.CodeConflict},
		{"another machine", "192.0.2.12", false, model.CodeConflict},
	} {
		t.Run(c.name, func(t *testing.T) {
			a, cluster, tokens := gate(t)
			a.alive = func(string) bool { return c.alive }
			cluster.Must(&command.RegisterNode{Node: model.Node{ID: "old", Name: "ms1", Role: model.RoleAgent, Addr: "192.0.2.11", Status: model.NodeReady}})
			if _, err := a.join(t.Context(), asking(t, tokens["agent"], "ms1", c.addr, model.RoleAgent)); (c.code == "") != (err == nil) || err != nil && model.CodeOf(err) != c.code {
				t.Errorf("got %v, want %q", err, c.code)
			}
		})
	}
}

// allAlive is a cluster whose nodes all answer.
type allAlive struct{ api.Cluster }

func (allAlive) Alive(string) bool { return true }

// noCopies are masters of which none could take the volume "data" over. Its primary reports failed.
type noCopies struct {
	api.Volumes
	failed string
}

func (noCopies) HasCopy(context.Context, *model.Volume, string) error { return errors.New("none") }

func (n noCopies) Status(context.Context) map[string]model.VolumeStatus {
	return map[string]model.VolumeStatus{"data": {Failed: n.failed}}
}

// A name that was taken by mistake must not keep a machine from returning with data that no other has.
func TestAdmissionKeepsOnlyCopies(t *testing.T) {
	for _, c := range []struct {
		name, addr string
		inSync     []string // the primary first
		failed     string
		refused    bool
	}{
		{"another machine", "192.0.2.12", []string{"old"}, "", true},
		{"another machine, and another copy", "192.0.2.12", []string{"id-mm1", "old"}, "", false},
		{"another machine, and a damaged primary", "192.0.2.12", []string{"id-mm1", "old"}, "its log is damaged", true},
		{"another machine, and a copy that has not taken over", "192.0.2.12", []string{"old", "id-mm1"}, "", true},
		{"the same machine without its data", "192.0.2.11", []string{"old"}, "", false},
	} {
		t.Run(c.name, func(t *testing.T) {
			a, cluster, tokens := gate(t)
			cluster.Must(&command.RegisterNode{Node: model.Node{ID: "old", Name: "mm2", Role: model.RoleMaster, Addr: "192.0.2.11", Status: model.NodeDown}},
				&command.PutVolume{Volume: model.Volume{Name: "data", Primary: c.inSync[0], InSync: c.inSync}})
			a.onlyOn = (&api.Server{Store: cluster.Store, Cluster: allAlive{}, Volumes: noCopies{failed: c.failed}}).OnlyOn
			_, err := a.join(t.Context(), asking(t, tokens["master"], "mm2", c.addr, model.RoleMaster))
			if kept := state.Nodes.Get(cluster.Store.Snapshot(), "old") != nil; (err != nil) != c.refused || kept != c.refused {
				t.Errorf("the former node is kept: %v; %v", kept, err)
			}
		})
	}
}

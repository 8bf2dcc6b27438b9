package trust

import (
	"context"
	"crypto/rand"
	"errors"
	"net/http"
	"strings"
	"time"

	"appliance/node/config"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/pki"
	"appliance/raft/state"
	"appliance/raft/wire"
)

// joinRequest asks a master to admit a machine.
type joinRequest struct {
	Token      string            `json:"token"`
	CSR        []byte            `json:"csr"`
	Name       string            `json:"name"`
	Role       model.Role        `json:"role"`
	Addr       string            `json:"addr"`
	Attributes map[string]string `json:"attributes,omitempty"`
	Ingress    *bool             `json:"ingress,omitempty"` // nil, from older versions: it may serve visitors
	Level      int               `json:"level,omitempty"`   // highest protocol level that the machine supports
}

// joinAnswer is what a new node needs.
type joinAnswer struct {
	ID       string            `json:"id"`
	Chain    []byte            `json:"chain"`
	CA       []byte            `json:"ca"`               // all trusted CAs, the one in use first
	CAKey    []byte            `json:"caKey,omitempty"`  // masters only: private key of the first
	Gossip   []byte            `json:"gossip"`           // the key for sending
	Others   [][]byte          `json:"others,omitempty"` // further gossip keys during a rotation
	Keys     map[string][]byte `json:"keys,omitempty"`   // masters only: further private keys by id
	Masters  []string          `json:"masters"`
	VIP      string            `json:"vip,omitempty"`
	Replaced string            `json:"replaced,omitempty"`
	// Generation is that of the log; masters only.
	Generation config.Generation `json:"generation,omitzero"`
}

// Joined is the result of Join.
type Joined struct {
	ID       string `json:"id"`
	Name     string `json:"name"`
	Role     string `json:"role"`
	Cluster  string `json:"cluster"`
	Replaced string `json:"replaced,omitempty"` // id of a former node with that name
}

// Join has this machine admitted to the cluster of the master at addr. It
// writes nothing unless the master accepts, and starts nothing.
func Join(ctx context.Context, c config.Config, token, addr string) (Joined, error) {
	var out Joined
	tok, err := pki.ParseToken(token)
	if err != nil {
		return out, model.Errorf(model.CodeInvalid, "%v", err)
	}
	if c.Role == "" {
		c.Role = tok.Role
	}
	if c.Role != tok.Role {
		return out, model.Errorf(model.CodeInvalid, "the token is for a %s, not for a %s", tok.Role, c.Role).Try("use the token for that role")
	}
	if err := c.Validate(); err != nil {
		return out, err
	}
	if err := c.Claim(); err != nil {
		return out, err
	}
	req, err := pki.NewRequest(rand.Reader)
	if err != nil {
		return out, err
	}
	ans, err := askToJoin(ctx, wire.JoinClient(&tok, nil, nil), wire.WithPort(addr), joinRequest{
		Token: token, CSR: req.CSR, Name: c.Name, Role: c.Role, Addr: c.Advertise, Attributes: c.Attributes, Ingress: &c.Ingress, Level: command.Speaks})
	if err != nil {
		return out, err
	}
	if err := saveJoined(c, ans, req.Key); err != nil {
		return out, err
	}
	return Joined{ID: ans.ID, Name: c.Name, Role: string(c.Role), Replaced: ans.Replaced}, nil
}

// saveJoined writes the master's answer; the configuration last.
func saveJoined(c config.Config, ans joinAnswer, key []byte) error {
	if err := c.PKI().SaveCA(ans.CA, ans.CAKey); err != nil {
		return err
	}
	if err := c.PKI().SaveNode(ans.Chain, key); err != nil {
		return err
	}
	for id, key := range ans.Keys {
		if err := c.PKI().SaveKey(id, key); err != nil {
			return err
		}
	}
	if err := c.PKI().SaveGossipKeys(append([][]byte{ans.Gossip}, ans.Others...)); err != nil {
		return err
	}
	if c.Role == model.RoleMaster {
		c.VIP = ans.VIP
	}
	c.ID, c.Masters = ans.ID, ans.Masters
	if ans.Generation.Number > 1 {
		if err := ans.Generation.Save(c); err != nil {
			return err
		}
	}
	return c.Save()
}

func askToJoin(ctx context.Context, client *http.Client, addr string, req joinRequest) (joinAnswer, error) {
	var ans joinAnswer
	err := wire.Post(ctx, client, "https://"+addr+"/join", req, &ans)
	var e *model.Error
	switch {
	case err == nil, errors.As(err, &e):
		return ans, err
	case errors.Is(err, pki.ErrCADigest):
		return ans, model.Errorf(model.CodeDenied, "the machine at %s does not belong to the cluster of this token", addr).
			Because("it has another CA").Try("check the address and the token; if both are right, somebody may intercept the connection")
	}
	return ans, model.Errorf(model.CodeUnavailable, "the master at %s did not answer", addr).Because("%v", err).
		Try("check the address, and that the service runs there: systemctl status appliance; or use another master")
}

// Admission serves the join protocol on a master.
type Admission struct {
	ca       *Authority
	gossip   func() [][]byte
	store    *state.Store
	proposer command.Proposer
	sync     func(context.Context) error
	masters  func() []string
	alive    func(id string) bool
	onlyOn   func(ctx context.Context, id string) []string
	// generation of the log, which new masters save.
	generation config.Generation
}

// Admission returns the handler with which machines join through this master. onlyOn names the volumes whose latest
// data only a node that is down has.
func (k *Keeper) Admission(alive func(id string) bool, onlyOn func(ctx context.Context, id string) []string, g config.Generation) *Admission {
	return &Admission{ca: k.ca, gossip: k.GossipKeys, store: k.Store, proposer: k.Proposer, sync: k.Sync, masters: k.Masters, alive: alive, onlyOn: onlyOn, generation: g}
}

// Handler serves join connections.
func (a *Admission) Handler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("POST /join", wire.Answer(a.join))
	mux.HandleFunc("POST /renew", wire.Answer(a.renew))
	mux.HandleFunc("POST "+pathTrust, wire.Answer(func(context.Context, struct{}) (trustAnswer, error) { return trustAnswer{CAs: a.ca.bundle()}, nil }))
	return mux
}

func (a *Admission) join(ctx context.Context, req joinRequest) (joinAnswer, error) {
	var ans joinAnswer
	now := time.Now().UTC()
	if err := a.sync(ctx); err != nil {
		return ans, err
	}
	tok, err := pki.ParseToken(req.Token)
	if err != nil {
		return ans, model.Errorf(model.CodeInvalid, "%v", err)
	}
	snap := a.store.Snapshot()
	if err := tok.Check(state.JoinTokens.Get(snap, tok.ID), now); err != nil {
		return ans, model.Errorf(model.CodeDenied, "%v", err)
	}
	who := config.Config{Name: req.Name, Role: req.Role, Advertise: req.Addr}
	if err := who.Validate(); err != nil {
		return ans, err
	}
	// A node that has joined and not started counts as down, so that a join
	// whose answer was lost can be repeated.
	n := model.Node{ID: pki.NewID(), Name: req.Name, Role: req.Role, Addr: req.Addr, Attributes: req.Attributes, Level: req.Level,
		Ingress: req.Ingress == nil || *req.Ingress, JoinedAt: now, Status: model.NodeDown, StatusSince: now, StatusWhy: "has joined and not started yet"}
	chain, err := a.ca.Sign(req.CSR, n.ID, n.Name, n.Role, ownAddress(snap, &n))
	if err != nil {
		return ans, model.Errorf(model.CodeInvalid, "the certificate request was refused").Because("%v", err)
	}
	if err := a.replaceFormer(ctx, snap, n, now); err != nil {
		return ans, err
	}
	res, err := command.Do(ctx, a.proposer, &command.RegisterNode{Node: n, Token: tok.ID, At: now})
	if err != nil {
		return ans, err
	}
	var reg command.Registered
	if err := res.Decode(&reg); err != nil {
		return ans, err
	}
	gossip := a.gossip()
	ans = joinAnswer{ID: n.ID, Chain: chain, CA: a.ca.bundle(), Gossip: gossip[0], Others: gossip[1:], Masters: a.masters(), Replaced: reg.Replaced}
	for c := range state.Clusters.All(snap) {
		ans.VIP = c.VIP
	}
	if n.Role == model.RoleMaster {
		ans.Generation = a.generation
		ans.CAKey, ans.Keys, err = a.ca.private(ans.CA)
	}
	return ans, err
}

// replaceFormer declares the former node of a machine that joins again down.
// The join proves that it is gone; otherwise its name would be in use for some
// minutes. Another machine proves nothing, so it cannot replace a node that may
// return with the only copy of a volume.
func (a *Admission) replaceFormer(ctx context.Context, snap *state.Snapshot, n model.Node, now time.Time) error {
	for old := range state.Nodes.By(snap, "name", n.Name) {
		same := model.SameAddr(old.Addr, n.Addr)
		if !same && old.Status == model.NodeDown {
			if only := a.onlyOn(ctx, old.ID); len(only) > 0 {
				return model.Errorf(model.CodeConflict, "only the former node %s at %s has the latest data of volume %s", old.Name, old.Addr, strings.Join(only, ", ")).
					Because("a replaced node cannot come back with its data").
					Try("choose another --name; or, if it is lost for ever, first: appliance nodes rm %s --accept-risk=lose-local-data", old.Name)
			}
		}
		if !same || old.Status != model.NodeReady || a.alive(old.ID) {
			continue
		}
		verdict := &command.SetNodeStatus{Node: old.ID, Status: model.NodeDown, Why: "its machine joins again", At: now}
		if _, err := command.Do(ctx, a.proposer, verdict); err != nil {
			return err
		}
	}
	return nil
}

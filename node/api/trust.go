package api

import (
	"cmp"
	"context"
	"crypto/x509"
	"encoding/pem"
	"net/http"
	"slices"
	"time"

	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/state"
)

// RiskLeaveNodes accepts that nodes which are down when a rotation of the CA
// ends must join again.
const RiskLeaveNodes = "leave-nodes-behind"

// Trust is the answer of GET /trust: the cluster's keys, without private parts.
type Trust struct {
	Rings []RingView `json:"rings"`
}

// RingView is one ring of keys.
type RingView struct {
	Name  model.RingName `json:"name"`
	Phase model.Phase    `json:"phase,omitempty"` // empty: no rotation is in progress
	Since time.Time      `json:"since"`
	Keys  []KeyView      `json:"keys"`
	// Lacks are the nodes that do not have the new keys yet.
	Lacks []model.Lack `json:"lacks,omitempty"`
	// Secrets is the number of secrets encrypted with keys of this ring. Lost
	// are secrets whose key no ring has any more.
	Secrets int      `json:"secrets,omitempty"`
	Lost    []string `json:"lost,omitempty"`
}

// KeyView is a key.
type KeyView struct {
	ID      string    `json:"id"`
	Use     string    `json:"use"` // active, next, old
	Added   time.Time `json:"added"`
	Expires time.Time `json:"expires,omitzero"` // CA only
	Cert    string    `json:"cert,omitempty"`   // CA only, PEM
}

// TrustRequest is the body of POST /trust.
type TrustRequest struct {
	Ring model.RingName `json:"ring"`
	Step string         `json:"step"` // begin, abort or leave
	Risk string         `json:"risk,omitempty"`
}

func (s *Server) trustRoutes() {
	s.get("/trust", s.trust)
	s.operate("/trust", s.rotateKey)
	s.operate("/tokens/join/rotate", s.rotateToken)
}

func (s *Server) trust(_ *http.Request, snap *state.Snapshot) (any, error) {
	return trustView(snap), nil
}

func trustView(snap *state.Snapshot) Trust {
	out := Trust{Rings: []RingView{}}
	for c := range state.Clusters.All(snap) {
		if c.Trust == nil {
			break
		}
		for _, name := range model.RingNames {
			out.Rings = append(out.Rings, ringView(snap, c.Trust, name))
		}
	}
	return out
}

func ringView(snap *state.Snapshot, t *model.Trust, name model.RingName) RingView {
	r := t.Ring(name)
	v := RingView{Name: name, Phase: r.Phase, Since: r.Since, Keys: []KeyView{}}
	for _, k := range r.Keys {
		use := "old"
		switch k.ID {
		case r.Active:
			use = "active"
		case r.Next:
			use = "next"
		}
		v.Keys = append(v.Keys, KeyView{ID: k.ID, Use: use, Added: k.AddedAt, Expires: expiry(k.Cert), Cert: string(k.Cert)})
	}
	for n := range state.Nodes.All(snap) {
		if what, waits := t.Lacking(name, n); what != "" {
			v.Lacks = append(v.Lacks, model.Lack{Node: n.ID, Name: n.Name, Status: n.Status, What: what, Waits: waits})
		}
	}
	slices.SortFunc(v.Lacks, func(a, b model.Lack) int { return cmp.Compare(a.Name, b.Name) })
	if name == model.RingSeal {
		for secret := range state.Secrets.All(snap) {
			v.Secrets++
			if !r.Has(secret.Key) {
				v.Lost = append(v.Lost, secret.ID())
			}
		}
	}
	return v
}

func expiry(cert []byte) time.Time {
	block, _ := pem.Decode(cert)
	if block == nil {
		return time.Time{}
	}
	c, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		return time.Time{}
	}
	return c.NotAfter
}

// rotateKey does the steps that an operator decides; the leader does the
// others.
func (s *Server) rotateKey(ctx context.Context, req *TrustRequest) (any, error) {
	c := &command.RotateKey{Ring: req.Ring, Step: req.Step, At: time.Now().UTC()}
	switch req.Step {
	case command.StepBegin, command.StepAbort:
	case command.StepLeave:
		if err := s.Cluster.Sync(ctx); err != nil {
			return nil, err
		}
		nodes, err := nodesToLeave(s.Store.Snapshot(), req)
		if err != nil {
			return nil, err
		}
		c.Nodes = nodes
	default:
		return nil, model.Errorf(model.CodeInvalid, "%q is not a step of a rotation", req.Step).Try("use begin, abort or leave")
	}
	if _, err := command.Do(ctx, s.Proposer, c); err != nil {
		return nil, err
	}
	return trustView(s.Store.Snapshot()), nil
}

// nodesToLeave returns the nodes that are down and delay the end of the
// rotation.
func nodesToLeave(snap *state.Snapshot, req *TrustRequest) ([]string, error) {
	var ids []string
	names := ""
	for _, r := range trustView(snap).Rings {
		for _, l := range r.Lacks {
			if r.Name == req.Ring && r.Phase == model.PhaseSwitch && l.Waits && l.Status == model.NodeDown {
				ids = append(ids, l.Node)
				names += " " + l.Name
			}
		}
	}
	if len(ids) == 0 {
		return nil, model.Errorf(model.CodeConflict, "the rotation does not wait for a node that is down").Try("see how far it is: appliance ca")
	}
	if req.Risk != RiskLeaveNodes {
		return nil, model.Errorf(model.CodeInvalid, "nodes that are down would have to join the cluster again").
			Because("their certificates are still from the old CA:%s", names).Try("if that is meant: --accept-risk=%s", RiskLeaveNodes)
	}
	return ids, nil
}

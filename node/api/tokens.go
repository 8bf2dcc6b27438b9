package api

import (
	"context"
	"net/http"
	"time"

	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/state"
)

// defaultJoinTTL is how long a join token is valid by default.
const defaultJoinTTL = 24 * time.Hour

// endOf returns when a token created now expires, zero for never. A nil ttl
// means fallback.
func endOf(now time.Time, ttl *model.Duration, fallback time.Duration) (time.Time, error) {
	d := model.Duration(fallback)
	if ttl != nil {
		d = *ttl
	}
	if err := positive(d); err != nil || d == 0 {
		return time.Time{}, err
	}
	return now.Add(d.D()), nil
}

func (s *Server) joinToken(ctx context.Context, req *TokenRequest) (any, error) {
	secret, t, err := s.newJoinToken(req)
	if err != nil {
		return nil, err
	}
	if _, err := command.Do(ctx, s.Proposer, &command.PutJoinToken{Token: t}); err != nil {
		return nil, err
	}
	return Token{ID: t.ID, Token: secret, Expires: t.ExpiresAt}, nil
}

// newJoinToken creates the token that a request wants, but proposes nothing.
func (s *Server) newJoinToken(req *TokenRequest) (secret string, t model.JoinToken, err error) {
	if req.Role != model.RoleMaster && req.Role != model.RoleAgent {
		return "", t, model.Errorf(model.CodeInvalid, "a join token is for a master or an agent, not %q", req.Role).
			Try("choose one: --role master or --role agent")
	}
	now := time.Now().UTC()
	expires, err := endOf(now, req.TTL, defaultJoinTTL)
	if err != nil {
		return "", t, err
	}
	if secret, t, err = s.Cluster.NewJoinToken(req.Role, now); err != nil {
		return "", t, err
	}
	t.SingleUse, t.ExpiresAt = req.SingleUse, expires
	return secret, t, nil
}

func (s *Server) apiToken(ctx context.Context, req *TokenRequest) (any, error) {
	if req.Name == "" {
		return nil, model.Errorf(model.CodeInvalid, "an API token needs a name").Try("name who or what will use it")
	}
	now := time.Now().UTC()
	expires, err := endOf(now, req.TTL, 0)
	if err != nil {
		return nil, err
	}
	secret, t, err := s.Cluster.NewAPIToken(now)
	if err != nil {
		return nil, err
	}
	t.Name, t.Policy, t.ExpiresAt = req.Name, req.Policy, expires
	if _, err := command.Do(ctx, s.Proposer, &command.PutAPIToken{Token: t}); err != nil {
		return nil, err
	}
	return Token{ID: t.ID, Token: secret, Expires: t.ExpiresAt}, nil
}

// TokenView is a token without its secret.
type TokenView struct {
	ID      string    `json:"id"`
	Kind    string    `json:"kind"`
	Name    string    `json:"name,omitempty"`
	Role    string    `json:"role,omitempty"`
	Created time.Time `json:"created"`
	Expires time.Time `json:"expires"`
	UsedBy  string    `json:"usedBy,omitempty"`
}

func (s *Server) tokens(r *http.Request, snap *state.Snapshot) (any, error) {
	if err := s.Authorize(r, Need{Operator: true}); err != nil {
		return nil, err
	}
	out := []TokenView{}
	for t := range state.JoinTokens.All(snap) {
		out = append(out, TokenView{ID: t.ID, Kind: "join", Role: string(t.Role), Created: t.CreatedAt, Expires: t.ExpiresAt, UsedBy: state.NodeName(snap, t.UsedBy)})
	}
	for t := range state.APITokens.All(snap) {
		out = append(out, TokenView{ID: t.ID, Kind: "api", Name: t.Name, Created: t.CreatedAt, Expires: t.ExpiresAt})
	}
	return out, nil
}

func (s *Server) revoke(w http.ResponseWriter, r *http.Request) error {
	id, now := r.PathValue("id"), time.Now().UTC()
	var c command.Command = &command.DeleteAPIToken{ID: id, At: now}
	if state.JoinTokens.Get(s.Store.Snapshot(), id) != nil {
		c = &command.DeleteJoinToken{ID: id, At: now}
	}
	return s.done(w, r, c)
}

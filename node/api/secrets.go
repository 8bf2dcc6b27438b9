package api

import (
	"context"
	"net"
	"net/http"
	"slices"
	"time"

	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/state"
)

// Secrets encrypts values for the log.
type Secrets interface {
	// PutSecret stores the next version of a secret; env "" means all
	// environments.
	PutSecret(ctx context.Context, p command.Proposer, env, name string, value []byte) (*model.Secret, error)
	// SealKeys returns the keys that the secrets of a state need, and why others cannot be read, by id.
	SealKeys(*state.Snapshot) (keys map[string][]byte, failed map[string]error)
}

// SecretView is a secret without its value.
type SecretView struct {
	Name    string    `json:"name"`
	Env     string    `json:"env,omitempty"`
	Version uint64    `json:"version"`
	Created time.Time `json:"created"`
	Updated time.Time `json:"updated"`
	UsedBy  []string  `json:"usedBy"`
}

// SecretRequest is the body of POST /secrets.
type SecretRequest struct {
	Name  string `json:"name"`
	Env   string `json:"env,omitempty"`
	Value []byte `json:"value"` // base64
}

func (s *Server) secretRoutes() {
	s.raw("GET", "/secrets", Need{}, s.current(s.secrets))
	s.onMaster("POST", "/secrets", s.authorized(Need{}, s.putSecret), requireEncrypted) // only masters have the key
	s.onMaster("DELETE", "/secrets/{name}", s.authorized(Need{}, s.removeSecret))
}

// needSecret returns the permission to change or list the secrets of an
// environment: that to deploy there. Secrets for all environments need an
// operator.
func needSecret(env string) Need {
	if env == "" {
		return Need{Write: true, Operator: true}
	}
	return Need{Write: true, Deploy: env}
}

func (s *Server) secrets(w http.ResponseWriter, r *http.Request) error {
	snap := s.Store.Snapshot()
	out := []SecretView{}
	denied := s.Authorize(r, needSecret(""))
	for secret := range state.Secrets.All(snap) {
		if !model.AppSecretName(secret.Name) {
			continue // see registries
		}
		if denied != nil && (secret.Env == "" || s.Authorize(r, needSecret(secret.Env)) != nil) {
			continue
		}
		out = append(out, secretView(snap, secret))
	}
	if denied != nil && len(out) == 0 {
		return denied
	}
	return answer(w, http.StatusOK, out)
}

func secretView(snap *state.Snapshot, secret *model.Secret) SecretView {
	v := SecretView{Name: secret.Name, Env: secret.Env, Version: secret.Version, Created: secret.CreatedAt, Updated: secret.UpdatedAt, UsedBy: []string{}}
	for a := range state.Apps.All(snap) {
		if state.SecretUsers(snap, a)[secret.ID()] {
			v.UsedBy = append(v.UsedBy, a.ID)
		}
	}
	slices.Sort(v.UsedBy)
	return v
}

func (s *Server) putSecret(w http.ResponseWriter, r *http.Request) error {
	var req SecretRequest
	if strict(http.MaxBytesReader(w, r.Body, maxBody), &req) != nil { // the decoder's error could contain the value
		return model.Errorf(model.CodeInvalid, "the request is not valid").Because("it must have a name, an environment and a value in base64")
	}
	if err := s.Authorize(r, needSecret(req.Env)); err != nil {
		return err
	}
	if err := requireEncrypted(r); err != nil {
		return err
	}
	switch {
	case !model.AppSecretName(req.Name):
		return model.Errorf(model.CodeInvalid, "%q cannot be the name of a secret", req.Name).Because("it is also a file name").
			Try("use up to 128 letters, digits, '-', '_' and '.'")
	case len(req.Value) == 0 || len(req.Value) > model.MaxSecret:
		return model.Errorf(model.CodeInvalid, "a secret of %d bytes is not possible", len(req.Value)).Because("it may have 1 to %d", model.MaxSecret)
	}
	ctx, cancel := context.WithTimeout(r.Context(), writeTimeout)
	defer cancel()
	secret, err := s.Secrets.PutSecret(ctx, s.Proposer, req.Env, req.Name, req.Value)
	if err != nil {
		return err
	}
	return answer(w, http.StatusOK, secretView(s.Store.Snapshot(), secret))
}

// requireEncrypted refuses a request that others on the network can read.
func requireEncrypted(r *http.Request) error {
	if !readableByOthers(r) {
		return nil
	}
	return model.Errorf(model.CodeDenied, "a secret must not be sent unencrypted").Because("this connection comes from another machine and has no TLS").
		Try("run it on a master, for example over ssh")
}

// readableByOthers reports whether others on the network can read a request.
func readableByOthers(r *http.Request) bool {
	host, _, err := net.SplitHostPort(r.RemoteAddr)
	if err != nil || r.TLS != nil { // a unix socket has no address
		return false
	}
	ip := net.ParseIP(host)
	return ip == nil || !ip.IsLoopback()
}

func (s *Server) removeSecret(w http.ResponseWriter, r *http.Request) error {
	env, name := r.URL.Query().Get("env"), r.PathValue("name")
	if !model.AppSecretName(name) {
		return model.Errorf(model.CodeNotFound, "there is no secret %s", name).Try("list them: appliance secret list")
	}
	if err := s.Authorize(r, needSecret(env)); err != nil {
		return err
	}
	return s.done(w, r, &command.DeleteSecret{Name: name, Env: env})
}

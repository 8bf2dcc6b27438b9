package trust

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"appliance/node/core"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/pki"
	"appliance/raft/state"
)

const (
	// pathSecrets is where a master returns a task's decrypted secrets to the
	// task's node.
	pathSecrets = "/rpc/secrets"
	// secretCall limits one call to a master.
	secretCall = 5 * time.Second
	// maxSecretBody limits the answer in bytes: all secrets of an app in
	// base64.
	maxSecretBody = 2*model.MaxAppSecrets*model.MaxSecret + 64<<10
	// secretTries is how often a put is tried if others change the same secret.
	secretTries = 3
)

// Secrets encrypts and decrypts values. Only masters have the key. Decrypted
// values are in no file, no log, and no answer but that of pathSecrets.
type Secrets struct{ trust *Keeper }

// PutSecret implements api.Secrets. The value that a secret has makes no new version.
func (s *Secrets) PutSecret(ctx context.Context, p command.Proposer, env, name string, value []byte) (*model.Secret, error) {
	if s.trust.ca == nil {
		return nil, model.Errorf(model.CodeDenied, "an agent cannot store secrets").Because("only masters have the key that encrypts them").
			Try("run it on a master: %s", strings.Join(s.trust.Masters(), " "))
	}
	var err error
	for range secretTries {
		if err = s.trust.Sync(ctx); err != nil {
			return nil, core.Unavailable(err)
		}
		if old := state.Secrets.Get(s.trust.Store.Snapshot(), model.SecretID(env, name)); old != nil {
			if present, err := s.Open(old); err == nil && subtle.ConstantTimeCompare(present, value) == 1 {
				return old, nil
			}
		}
		var next *model.Secret
		if next, err = s.Next(env, name, value); err != nil {
			return nil, err
		}
		_, err = command.Do(ctx, p, &command.PutSecret{Secret: *next})
		if err == nil {
			return next, nil
		}
		if model.CodeOf(err) != model.CodeConflict {
			return nil, err
		}
	}
	return nil, err
}

// Next encrypts the next version of a secret. Only masters can.
func (s *Secrets) Next(env, name string, value []byte) (*model.Secret, error) {
	t := s.trust.current()
	if t == nil || t.Seal.Active == "" {
		return nil, model.Errorf(model.CodeUnavailable, "the cluster has no key for secrets yet").
			Because("the leader creates it when all nodes run this version").Try("finish the upgrade first; see what is missing: appliance upgrade")
	}
	key, err := s.trust.sealKey(t.Seal.Use())
	if err != nil {
		return nil, model.Errorf(model.CodeUnavailable, "this master does not have the key for secrets").Because("%v", err).Try("try again in a moment, or on another master")
	}
	now := time.Now().UTC()
	next := &model.Secret{Name: name, Env: env, Version: 1, Key: key.ID(), CreatedAt: now, UpdatedAt: now}
	if old := state.Secrets.Get(s.trust.Store.Snapshot(), next.ID()); old != nil {
		next.Version = old.Version + 1
	}
	sealed, err := key.Seal(rand.Reader, next.ID(), next.Version, value)
	next.Value, next.Wrapped = sealed.Value, sealed.Wrapped
	return next, err
}

// Open decrypts a secret. Only masters can.
func (s *Secrets) Open(secret *model.Secret) ([]byte, error) {
	key, err := s.trust.sealKey(secret.Key)
	if err != nil {
		return nil, model.Errorf(model.CodeUnavailable, "this master cannot decrypt secret %s", secret.ID()).
			Because("it does not have the key %s", secret.Key).
			Try("store the secret again with appliance secret put, or restore the key from a backup of a master's data directory: pki/keys/%s.key", secret.Key)
	}
	value, err := key.Open(secret.ID(), secret.Version, pki.Sealed{Value: secret.Value, Wrapped: secret.Wrapped})
	if err != nil {
		return nil, model.Errorf(model.CodeInternal, "secret %s is damaged", secret.ID()).Because("%v", err).Try("store it again with appliance secret put")
	}
	return value, nil
}

// Unreadable returns the ids of the apps' secrets whose key no ready master has reported; none before one has reported any.
func Unreadable(snap *state.Snapshot) (ids []string) {
	var held []string
	for n := range state.Masters(snap) {
		if n.Status == model.NodeReady && n.Trust != nil {
			held = append(held, n.Trust.Keys...)
		}
	}
	for s := range state.Secrets.All(snap) {
		if len(held) > 0 && model.AppSecretName(s.Name) && !slices.Contains(held, s.Key) {
			ids = append(ids, s.ID())
		}
	}
	return ids
}

// serve answers a node that is about to start a task: with the secrets that the
// task's release uses, if the task is placed on that node.
func (s *Secrets) serve(w http.ResponseWriter, r *http.Request) {
	values, err := s.ofTask(r, r.URL.Query().Get("task"))
	if err != nil {
		var e *model.Error
		if !errors.As(err, &e) {
			e = model.Errorf(model.CodeDenied, "%v", err)
		}
		w.WriteHeader(http.StatusConflict)
		_ = json.NewEncoder(w).Encode(e) // the caller is gone if this fails
		return
	}
	_ = json.NewEncoder(w).Encode(values)
}

func (s *Secrets) ofTask(r *http.Request, id string) (map[string][]byte, error) {
	ctx, cancel := context.WithTimeout(r.Context(), secretCall)
	defer cancel()
	if err := s.trust.Sync(ctx); err != nil {
		return nil, core.Unavailable(err)
	}
	n, err := s.trust.member(r)
	if err != nil {
		return nil, err
	}
	snap := s.trust.Store.Snapshot()
	t := state.Tasks.Get(snap, id)
	if t == nil || t.Node != n.ID || !t.Live() {
		return nil, model.Errorf(model.CodeDenied, "node %s has no access to the secrets of task %s", n.Name, id).Because("the task is not placed there")
	}
	rel := state.Releases.Get(snap, model.ReleaseKey(t.App, t.Release))
	if rel == nil {
		return nil, model.Errorf(model.CodeNotFound, "the release of task %s is missing", id)
	}
	env, _ := model.SplitAppID(t.App)
	out := map[string][]byte{}
	for _, name := range rel.Spec.SecretNames() {
		secret := state.FindSecret(snap, env, name)
		if secret == nil || !model.AppSecretName(name) {
			return nil, model.Errorf(model.CodeNotFound, "there is no secret %s", name).Try("create it with: appliance secret put %s --env %s", name, env)
		}
		if out[name], err = s.Open(secret); err != nil {
			return nil, err
		}
	}
	return out, nil
}

// Fetch gets the secrets of a task of this node from a master, by name.
func (s *Secrets) Fetch(ctx context.Context, task string) (map[string][]byte, error) {
	failed := error(model.Errorf(model.CodeUnavailable, "no master is known"))
	var refusal *model.Error // says more than that another master is away
	for _, addr := range s.trust.Masters() {
		values, err := s.ask(ctx, addr, task)
		if err == nil {
			return values, nil
		}
		if errors.As(err, &refusal) || refusal == nil {
			failed = err
		}
		if code := model.CodeOf(err); code == model.CodeNotFound || code == model.CodeDenied {
			break // other masters would answer the same
		}
	}
	return nil, failed
}

func (s *Secrets) ask(ctx context.Context, addr, task string) (map[string][]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, secretCall)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+addr+pathSecrets+"?task="+url.QueryEscape(task), nil)
	if err != nil {
		return nil, err
	}
	resp, err := s.trust.Client.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	body := json.NewDecoder(io.LimitReader(resp.Body, maxSecretBody))
	if resp.StatusCode != http.StatusOK {
		e := &model.Error{}
		if body.Decode(e) != nil || e.What == "" {
			return nil, fmt.Errorf("master %s answered %s", addr, resp.Status)
		}
		return nil, e
	}
	var values map[string][]byte
	if err := body.Decode(&values); err != nil {
		return nil, fmt.Errorf("the answer of master %s was truncated", addr) // without the content, which has secrets
	}
	return values, nil
}

// Package trust manages membership and keys: joining, certificates and their
// CAs, the gossip keys, secrets, and the rotation of all keys.
package trust

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"log/slog"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"appliance/node/config"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/pki"
	"appliance/raft/sleep"
	"appliance/raft/state"
	"appliance/raft/wire"
)

const (
	// trustEvery is how often a node compares its keys with the state; a change
	// of the state wakes it earlier.
	trustEvery = time.Second
	// settledEvery is the same while no key is being replaced: then only a lost
	// or damaged file can be found.
	settledEvery = 10 * time.Second
	// trustCall limits one call to a master about keys.
	trustCall = 3 * time.Second
)

// Config is what a Keeper needs.
type Config struct {
	Node     config.Config
	Keys     *pki.Keychain
	Store    *state.Store
	Proposer command.Proposer
	Masters  func() []string             // wire addresses
	Client   *http.Client                // with this node's certificate
	Gossip   func(keys [][]byte) error   // sets the gossip keys, the first for sending
	Fresh    func() bool                 // reports whether the state follows a master
	Sync     func(context.Context) error // waits until the state has all that was acknowledged
	Log      *slog.Logger
}

// Keeper makes a node's keys match the rings in the state: the CAs that it
// trusts, the CA of its certificate, the gossip keys, and on masters the
// private keys. Then it reports them in the log; rotations wait for that.
type Keeper struct {
	Config
	dir     pki.Dir
	ca      *Authority   // masters only
	joining *http.Client // to masters, on join connections
	Secrets *Secrets

	checked atomic.Pointer[model.Trust] // the last rings that isCurrent has confirmed

	mu          sync.Mutex
	made        map[string]bool // keys created here that may not be in the state yet
	ring        [][]byte        // gossip keys in use
	lastContact time.Time
	contactErr  error // why this node may never have contact with the masters again
	lastErr     string
}

// Open reads the node's keys.
func Open(c Config) (*Keeper, error) {
	k := &Keeper{Config: c, dir: c.Node.PKI(), joining: wire.JoinClient(nil, c.Keys, nil)}
	k.Secrets = &Secrets{k}
	if c.Node.Role == model.RoleMaster {
		k.ca = &Authority{dir: k.dir, keys: c.Keys, trust: k.confirmed}
		if _, err := k.ca.Issuer(); err != nil {
			return nil, err
		}
	}
	return k, k.openGossipKeys()
}

// Run reconciles the keys until ctx ends.
func (k *Keeper) Run(ctx context.Context) error {
	k.lastContact = time.Now()
	var seen *model.Cluster
	var due time.Time // when to examine the files again
	for ctx.Err() == nil {
		snap := k.Store.Snapshot()
		err := k.catchUp(ctx)
		if c, now := clusterOf(snap), time.Now(); c != seen || !now.Before(due) {
			seen, due = c, now
			failed := k.reconcile(ctx, snap)
			if failed == nil && k.settled(snap) {
				due = now.Add(settledEvery)
			}
			err = errors.Join(err, failed)
		}
		k.logError(err)
		wait, cancel := context.WithTimeout(ctx, sleep.Next(trustEvery))
		_ = snap.Wait(wait, state.Clusters.Name)
		cancel()
	}
	return nil
}

// settled reports whether no key is being replaced and the state has this node's keys.
func (k *Keeper) settled(snap *state.Snapshot) bool {
	c, n := clusterOf(snap), state.Nodes.Get(snap, k.Node.ID)
	if c == nil || c.Trust == nil || n == nil || n.Trust == nil || !k.Fresh() {
		return false
	}
	t := c.Trust
	return t.CA.Active != "" && t.CA.Phase == model.PhaseSteady && t.Gossip.Phase == model.PhaseSteady && t.Seal.Phase == model.PhaseSteady
}

// logError logs an error, once until it changes.
func (k *Keeper) logError(err error) {
	text := ""
	if err != nil {
		text = err.Error()
	}
	if text != k.lastErr && text != "" {
		k.Log.Warn("this node does not have all keys of the cluster yet", "err", text)
	}
	k.lastErr = text
}

func clusterOf(snap *state.Snapshot) *model.Cluster {
	for c := range state.Clusters.All(snap) {
		return c
	}
	return nil
}

// current returns the rings in the state, nil if there are none.
func (k *Keeper) current() *model.Trust {
	if c := clusterOf(k.Store.Snapshot()); c != nil {
		return c.Trust
	}
	return nil
}

// confirmed is current, but nil until isCurrent has confirmed these rings, and
// without contact to a master: the state may be old. Contact alone proves
// nothing, since a restarted master has it before it has caught up.
func (k *Keeper) confirmed() *model.Trust {
	if t := k.current(); t == k.checked.Load() && k.Fresh() {
		return t
	}
	return nil
}

// Signer returns the CA for new join tokens: the one that remains after a
// rotation.
func (k *Keeper) Signer() pki.Digest {
	digest := pki.DigestOf(k.Keys.CA())
	if t := k.current(); t != nil {
		if raw, err := hex.DecodeString(t.CA.Use()); err == nil && len(raw) == len(digest) {
			copy(digest[:], raw)
		}
	}
	return digest
}

// reconcile adopts the keys of the state and reports what the node has then.
func (k *Keeper) reconcile(ctx context.Context, snap *state.Snapshot) error {
	c := clusterOf(snap)
	if c == nil || c.Trust == nil || c.Trust.CA.Active == "" {
		return nil
	}
	t := c.Trust
	err := errors.Join(k.updateCAs(ctx, t), k.fetchKeys(ctx, snap, t), k.settleGossip(ctx, t))
	if use := t.CA.Use(); use == pki.DigestOf(k.Keys.CA()).String() || k.isCurrent(ctx, t) {
		k.Keys.Want(use) // not from an old state, whose CA the others may not trust any more
	}
	if k.ca != nil {
		err = errors.Join(err, k.ca.offer(k.Node), k.prune(ctx, t))
	}
	return errors.Join(err, k.report(ctx, snap))
}

// isCurrent reports whether t is from the current state. A restarted node
// begins with an old one: from that it may add keys, but not remove any.
func (k *Keeper) isCurrent(ctx context.Context, t *model.Trust) bool {
	if !k.Fresh() {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, trustCall)
	defer cancel()
	if k.Sync(ctx) != nil {
		return false
	}
	c := clusterOf(k.Store.Snapshot())
	if c == nil || c.Trust != t {
		return false
	}
	k.checked.Store(t)
	return true
}

// updateCAs trusts the CAs of the state.
func (k *Keeper) updateCAs(ctx context.Context, t *model.Trust) error {
	bundle := bundleOf(&t.CA)
	if string(bundle) == string(pki.Bundle(k.Keys.CAs())) {
		return nil
	}
	for _, ca := range k.Keys.CAs() {
		if !t.CA.Has(pki.DigestOf(ca).String()) && !k.isCurrent(ctx, t) {
			return nil
		}
	}
	return k.trustCAs(bundle)
}

// trustCAs saves the CAs and trusts them.
func (k *Keeper) trustCAs(bundle []byte) error { return k.Keys.Trust(bundle, k.dir.SaveBundle) }

// fetchKeys copies the private keys that a master should have: those of the rings, and those that restored secrets still
// have. The leader needs these to encrypt them again, and only the master that has restored them may hold them.
func (k *Keeper) fetchKeys(ctx context.Context, snap *state.Snapshot, t *model.Trust) error {
	if k.ca == nil {
		return nil
	}
	have, err := k.dir.KeyIDs()
	if err != nil {
		return err
	}
	want := slices.Concat(t.CA.Keys, t.Seal.Keys)
	for s := range state.Secrets.All(snap) {
		if s.Key != "" && !slices.ContainsFunc(want, func(key model.TrustKey) bool { return key.ID == s.Key }) {
			want = append(want, model.TrustKey{ID: s.Key})
		}
	}
	var failed error
	for _, key := range want {
		if !slices.Contains(have, key.ID) {
			failed = errors.Join(failed, k.fetchKey(ctx, key))
		}
	}
	return failed
}

// prune deletes private keys of CAs that are not trusted any more. Old seal
// keys stay, because older snapshots need them.
func (k *Keeper) prune(ctx context.Context, t *model.Trust) error {
	if t.CA.Phase != model.PhaseSteady || pki.DigestOf(k.Keys.CA()).String() != t.CA.Active {
		return nil
	}
	ids, err := k.dir.KeyIDs()
	if err != nil || !slices.Contains(ids, t.CA.Active) {
		return err
	}
	err = k.dir.RemoveOldCAKey()
	old := slices.DeleteFunc(ids, func(id string) bool { return len(id) != 2*len(pki.Digest{}) || t.CA.Has(id) })
	if len(old) == 0 || !k.isCurrent(ctx, t) {
		return err
	}
	k.ca.forget(t.CA.Has)
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, id := range old {
		err = errors.Join(err, k.dir.RemoveKey(id))
		delete(k.made, id)
	}
	return err
}

// keysHeld returns the ids of the node's keys.
func (k *Keeper) keysHeld() (model.NodeTrust, error) {
	var has model.NodeTrust
	for _, ca := range k.Keys.CAs() {
		has.CAs = append(has.CAs, pki.DigestOf(ca).String())
	}
	slices.Sort(has.CAs)
	has.Leaf = pki.DigestOf(k.Keys.CA()).String()
	for _, key := range k.GossipKeys() {
		has.Gossip = append(has.Gossip, pki.GossipKeyID(key))
	}
	if k.ca == nil {
		return has, nil
	}
	var err error
	has.Keys, err = k.dir.KeyIDs()
	return has, err
}

// report writes the node's keys to the log if the state has others.
func (k *Keeper) report(ctx context.Context, snap *state.Snapshot) error {
	has, err := k.keysHeld()
	n := state.Nodes.Get(snap, k.Node.ID)
	if err != nil || n == nil || n.Trust.Equal(&has) {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, trustCall)
	defer cancel()
	_, err = command.Do(ctx, k.Proposer, &command.ReportTrust{Node: k.Node.ID, Trust: has})
	if err != nil && ctx.Err() == nil {
		k.Log.Debug("cannot report this node's keys yet", "err", err)
	}
	return nil // retried soon; the lack of a leader is reported elsewhere
}

// makeKey creates the next key of a ring and saves it on this master.
func (k *Keeper) makeKey(name model.RingName, now time.Time) (model.TrustKey, error) {
	key := model.TrustKey{AddedAt: now}
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.made == nil {
		k.made = map[string]bool{}
	}
	switch name {
	case model.RingCA:
		ca, err := pki.NewCA(rand.Reader, now, k.Keys.Identity().Cluster)
		if err != nil {
			return key, err
		}
		private, err := ca.KeyPEM()
		if err != nil {
			return key, err
		}
		key.ID, key.Cert = ca.Digest().String(), ca.CertPEM()
		k.made[key.ID] = true
		return key, k.dir.SaveKey(key.ID, private)
	case model.RingGossip:
		fresh, err := pki.NewGossipKey(rand.Reader)
		if err != nil {
			return key, err
		}
		key.ID = pki.GossipKeyID(fresh)
		k.made[key.ID] = true
		return key, k.setGossip(append(slices.Clone(k.ring), fresh))
	}
	seal, err := pki.NewSealKey(rand.Reader)
	if err != nil {
		return key, err
	}
	key.ID = seal.ID()
	k.made[key.ID] = true
	return key, k.dir.SaveKey(key.ID, seal[:])
}

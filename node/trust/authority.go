package trust

import (
	"crypto"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"io/fs"
	"sync"
	"time"

	"appliance/node/config"
	"appliance/raft/model"
	"appliance/raft/pki"
)

// Authority signs certificates on a master, with the CAs whose private keys the
// master has. Safe for concurrent use.
type Authority struct {
	dir   pki.Dir
	keys  *pki.Keychain
	trust func() *model.Trust // nil if the state has none, or may be old

	mu    sync.Mutex
	held  map[string]*pki.CA          // CAs with private keys, by digest
	shown map[string]*tls.Certificate // as passed to Keychain.Offer, by CA name
}

// Offline returns an Authority for a master whose log is closed. It signs with
// the CAs in the master's files.
func Offline(c config.Config, keys *pki.Keychain) *Authority {
	return &Authority{dir: c.PKI(), keys: keys, trust: func() *model.Trust { return nil }}
}

// ca returns a trusted CA with its private key.
func (a *Authority) ca(digest string) (*pki.CA, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if ca := a.held[digest]; ca != nil {
		return ca, nil
	}
	for _, cert := range a.keys.CAs() {
		if pki.DigestOf(cert).String() != digest {
			continue
		}
		ca, err := a.dir.LoadAuthority(cert)
		if err != nil {
			return nil, err
		}
		if a.held == nil {
			a.held = map[string]*pki.CA{}
		}
		a.held[digest] = ca
		return ca, nil
	}
	return nil, errors.New("the cluster does not trust the CA " + digest)
}

// forget drops the CAs for which keep returns false.
func (a *Authority) forget(keep func(digest string) bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for digest := range a.held {
		if !keep(digest) {
			delete(a.held, digest)
		}
	}
}

// Issuer returns the CA in use. A master that does not have its key yet returns
// another trusted one; the node then asks another master.
func (a *Authority) Issuer() (*pki.CA, error) {
	want := pki.DigestOf(a.keys.CA()).String()
	if t := a.trust(); t != nil && t.CA.Active != "" {
		want = t.CA.Use()
	}
	ca, err := a.ca(want)
	if err == nil {
		return ca, nil
	}
	for _, cert := range a.keys.CAs() {
		if other, e := a.ca(pki.DigestOf(cert).String()); e == nil {
			return other, nil
		}
	}
	return nil, model.Errorf(model.CodeUnavailable, "this master cannot sign certificates now").Because("%v", err).Try("ask another master")
}

// Sign issues a certificate with the CA in use.
func (a *Authority) Sign(csr []byte, id, name string, role model.Role, addr string) ([]byte, error) {
	ca, err := a.Issuer()
	if err != nil {
		return nil, err
	}
	return issue(ca, time.Now().UTC(), csr, id, name, role, addr)
}

// SignHost issues a certificate for a host name of an app with the CA in use. issuer is the digest of that.
func (k *Keeper) SignHost(key crypto.PublicKey, host string) (chain []byte, issuer string, err error) {
	ca, err := k.ca.Issuer()
	if err != nil {
		return nil, "", err
	}
	chain, err = ca.IssueHost(rand.Reader, time.Now().UTC(), key, host)
	return chain, ca.Digest().String(), err
}

// bundle returns the CAs that a new node must trust, the one in use first.
func (a *Authority) bundle() []byte {
	certs := a.keys.CAs()
	if t := a.trust(); t != nil && len(t.CA.Keys) > 0 {
		if raw := bundleOf(&t.CA); len(raw) > 0 {
			return raw
		}
	}
	return pki.Bundle(certs)
}

// bundleOf returns the CA certificates of a ring, the one in use first.
func bundleOf(r *model.Ring) []byte {
	var out []byte
	for _, id := range r.IDs() {
		for _, k := range r.Keys {
			if k.ID == id {
				out = append(out, k.Cert...)
			}
		}
	}
	return out
}

// offer creates a certificate of this master with each trusted CA, if there are
// several: machines that join may know only one of them. It includes the CA in
// use, before the master's own certificate changes to it.
func (a *Authority) offer(self config.Config) error {
	now := time.Now().UTC()
	next := map[string]*tls.Certificate{}
	var failed error
	certs := a.keys.CAs()
	if len(certs) == 1 {
		certs = nil
	}
	for _, cert := range certs {
		digest := pki.DigestOf(cert)
		name := pki.CAName(digest.String())
		if old := a.shown[name]; old != nil && now.Before(old.Leaf.NotAfter.Add(-pki.LeafLife/2)) {
			next[name] = old
			continue
		}
		pair, err := a.pair(digest.String(), self, now)
		if errors.Is(err, fs.ErrNotExist) {
			continue // the key will be fetched soon
		}
		if err != nil {
			failed = err
			continue
		}
		next[name] = pair
	}
	a.shown = next
	a.keys.Offer(next)
	return failed
}

func (a *Authority) pair(digest string, self config.Config, now time.Time) (*tls.Certificate, error) {
	chain, key, err := a.own(digest, self, now)
	if err != nil {
		return nil, err
	}
	return a.keys.Pair(chain, key, now)
}

// own issues a certificate for this master with one of the trusted CAs.
func (a *Authority) own(digest string, self config.Config, now time.Time) (chainPEM, keyPEM []byte, err error) {
	ca, err := a.ca(digest)
	if err != nil {
		return nil, nil, err
	}
	req, err := pki.NewRequest(rand.Reader)
	if err != nil {
		return nil, nil, err
	}
	chainPEM, err = issue(ca, now, req.CSR, self.ID, self.Name, self.Role, self.Advertise)
	return chainPEM, req.Key, err
}

// private returns the private keys for a new master: that of the bundle's first
// CA, and all others by id.
func (a *Authority) private(bundle []byte) (first []byte, others map[string][]byte, err error) {
	certs, err := pki.ParseBundle(bundle)
	if err != nil {
		return nil, nil, err
	}
	ids, err := a.dir.KeyIDs()
	if err != nil {
		return nil, nil, err
	}
	others = map[string][]byte{}
	for _, id := range ids {
		key, err := a.dir.Key(id)
		if err != nil {
			return nil, nil, err
		}
		if id == pki.DigestOf(certs[0]).String() {
			first = key
			continue
		}
		others[id] = key
	}
	return first, others, nil
}

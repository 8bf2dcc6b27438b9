package certs

import (
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/pki"
	"appliance/raft/sleep"
	"appliance/raft/state"

	"golang.org/x/crypto/acme"
)

const (
	// levelCertificates is the protocol level from which the state has certificates.
	levelCertificates = 3
	// ordersAtOnce limits the orders in progress, ordersPerHour those of a leader in an
	// hour. Let's Encrypt allows an account 300 in 3 hours.
	ordersAtOnce  = 8
	ordersPerHour = 90
	// orderTime limits one order at one CA, without DNS-01; see hookTime for that.
	orderTime = 90 * time.Second
	// saveTime limits the attempt to store a certificate that a CA has signed.
	saveTime = 15 * time.Second
	// lastTime is how long an order may finish what it has begun when this master does not
	// lead any more. Until then the master cannot lead again.
	lastTime = 2 * time.Second
	// lookEvery is how often the leader looks for certificates that are due.
	lookEvery = time.Minute
	// lookPause is the pause between two such looks, since the state of apps changes often.
	lookPause = 100 * time.Millisecond
	// afterError is the pause after the log did not accept a change.
	afterError = 2 * time.Second
	// putTries is how often a certificate is stored if another change comes between.
	putTries = 3
)

// pauses are those after each failure in a row. Let's Encrypt allows 5 failures per
// host name and hour.
var pauses = []time.Duration{30 * time.Second, 5 * time.Minute, 30 * time.Minute, time.Hour, 3 * time.Hour, 6 * time.Hour, 12 * time.Hour, 24 * time.Hour}

// Seal encrypts and decrypts private keys; see trust.Secrets.
type Seal interface {
	Next(env, name string, value []byte) (*model.Secret, error)
	PutSecret(ctx context.Context, p command.Proposer, env, name string, value []byte) (*model.Secret, error)
	Open(*model.Secret) ([]byte, error)
}

// Orders gets and renews the certificates for all routes, on the leader only: so
// there is one order for each. Its progress is in the log, and the next leader goes on.
type Orders struct {
	Store    *state.Store
	Proposer command.Proposer
	Seal     Seal
	// Sign signs a certificate with the cluster's CA. issuer is the digest of that.
	Sign    func(key crypto.PublicKey, host string) (chain []byte, issuer string, err error)
	Version string // of this binary
	Log     *slog.Logger

	transport http.RoundTripper // for tests: to the CAs

	accounts sync.Mutex
	issuers  map[string]*issuer // by name

	mu      sync.Mutex
	running map[string]bool    // orders in progress, by host name
	begun   []time.Time        // of the orders of the last hour
	wake    context.CancelFunc // ends the present wait of Lead
}

// Lead does so until ctx ends.
func (o *Orders) Lead(ctx context.Context) {
	o.issuers, o.running = map[string]*issuer{}, map[string]bool{}
	var orders sync.WaitGroup
	defer orders.Wait()
	told := ""
	for ctx.Err() == nil {
		awake, wake := context.WithCancel(ctx)
		o.mu.Lock()
		o.wake = wake
		o.mu.Unlock()
		snap, wait := o.Store.Snapshot(), lookEvery
		if command.ClusterLevel(snap) >= levelCertificates && o.known(snap) {
			due, err := o.look(ctx, snap, time.Now(), &orders)
			if wait = min(wait, due); err != nil {
				wait = afterError
				if text := err.Error(); text != told {
					o.Log.Warn("the certificates of apps cannot be updated, trying again", "err", text)
					told = text
				}
			}
		}
		timer, cancel := context.WithTimeout(awake, wait)
		_ = snap.Wait(timer, state.Apps.Name, state.Releases.Name, state.Certificates.Name, state.Clusters.Name)
		cancel()
		wake()
		_ = sleep.For(ctx, lookPause)
	}
}

// known reports whether all nodes know certificates. Builds of one protocol level differ until
// its release, and an older one stops at an entry that it does not know. So the first
// certificate waits until all nodes run this version.
func (o *Orders) known(snap *state.Snapshot) bool {
	if state.Certificates.Count(snap) > 0 {
		return true
	}
	for n := range state.Nodes.All(snap) {
		if n.Status == model.NodeReady && n.Version != o.Version {
			return false
		}
	}
	return true
}

// look makes every certificate that this cluster can sign itself, and starts the orders
// that are due. It returns the time until the next one is.
func (o *Orders) look(ctx context.Context, snap *state.Snapshot, now time.Time, orders *sync.WaitGroup) (next time.Duration, failed error) {
	next = lookEvery
	cluster := clusterOf(snap)
	hosts := hostsOf(snap, cluster)
	all := slices.Collect(state.Certificates.All(snap))
	added := slices.DeleteFunc(slices.Clone(all), func(c *model.Certificate) bool { return c.Source != model.CertAdded })
	covered := func(host string) bool {
		return slices.ContainsFunc(added, func(c *model.Certificate) bool { return covers(c, host) })
	}
	for _, c := range all {
		// Until its end the app may come back. But short-lived apps must not fill the table.
		unused := (now.After(c.To) || len(all) > model.MaxCertificates*3/4) && !slices.Contains(hosts, c.Name)
		if c.Source != model.CertAdded && (unused || covered(c.Name)) {
			if _, err := command.Do(ctx, o.Proposer, &command.DeleteCertificate{Name: c.Name}); err != nil {
				return next, err
			}
		}
	}
	nodes := nodeNames(snap)
	for _, host := range hosts {
		c, issuers := state.Certificates.Get(snap, host), issuersFor(cluster.Issuers, host)
		if covered(host) || nodes[host] {
			continue
		}
		asked := c != nil && c.Order != nil && c.Order.Asked
		if c == nil || c.Source == model.CertACME && len(issuers) == 0 && now.After(c.To) ||
			c.Source == model.CertCluster && (now.After(c.RenewAt()) || c.Issuer != signer(cluster, c) || asked && len(issuers) == 0) {
			if failed != nil && (c == nil || model.CodeOf(failed) != model.CodeExhausted) {
				continue // it would fail for the same reason; but a renewal needs no room
			}
			if err := o.sign(ctx, host, c); err != nil {
				failed = fmt.Errorf("%s: %w", host, err)
			}
			continue // the change of the state wakes Lead again
		}
		if len(issuers) == 0 || c.Source == model.CertACME && now.Before(c.RenewAt()) && !asked {
			continue
		}
		if wait := o.begin(c, now); wait > 0 {
			next = min(next, wait)
			continue
		}
		orders.Go(func() {
			defer o.end(host)
			o.order(ctx, c, issuers)
		})
	}
	return next, failed
}

func clusterOf(snap *state.Snapshot) *model.Cluster {
	for c := range state.Clusters.All(snap) {
		return c
	}
	return &model.Cluster{}
}

// covers reports whether an added certificate is for a host name.
func covers(c *model.Certificate, host string) bool {
	_, domain, _ := strings.Cut(host, ".")
	return slices.ContainsFunc(c.Names, func(name string) bool {
		name = strings.ToLower(name)
		return name == host || name == "*."+domain
	})
}

// nodeNames returns the names and addresses of the nodes. The cluster's CA signs for
// nodes that they are these, and for nobody else. Names of nodes have no dots, so that no
// wildcard is for them.
func nodeNames(snap *state.Snapshot) map[string]bool {
	out := map[string]bool{"localhost": true}
	for n := range state.Nodes.All(snap) {
		out[strings.ToLower(n.Name)], out[n.Addr] = true, true
	}
	return out
}

// signer returns the digest of the CA that signs now. That of c counts if the cluster
// has none in its ring yet.
func signer(cluster *model.Cluster, c *model.Certificate) string {
	if cluster.Trust == nil || cluster.Trust.CA.Active == "" {
		return c.Issuer
	}
	return cluster.Trust.CA.Use()
}

// issuersFor returns the CAs that can sign for a host name.
func issuersFor(all []model.Issuer, host string) []model.Issuer {
	if !public(host) {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(all), func(i model.Issuer) bool { return wildcard(host) && i.DNSHook == "" })
}

// begin reserves an order. It returns how long that has to wait.
func (o *Orders) begin(c *model.Certificate, now time.Time) time.Duration {
	if c.Order != nil && now.Before(c.Order.Next) {
		return c.Order.Next.Sub(now)
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.begun = slices.DeleteFunc(o.begun, func(at time.Time) bool { return now.Sub(at) > time.Hour })
	if o.running[c.Name] || len(o.running) >= ordersAtOnce {
		return lookEvery // the end of an order wakes Lead
	}
	if present := state.Certificates.Get(o.Store.Snapshot(), c.Name); present == nil || present.ModifyIndex != c.ModifyIndex {
		return lookEvery // an order has just ended; the change of the state wakes Lead
	}
	if len(o.begun) >= ordersPerHour {
		return o.begun[0].Add(time.Hour).Sub(now) + time.Second
	}
	o.running[c.Name], o.begun = true, append(o.begun, now)
	return 0
}

func (o *Orders) end(host string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	delete(o.running, host)
	o.wake() // another order may begin
}

// sign stores a certificate of the cluster's CA. old is the present one or nil.
func (o *Orders) sign(ctx context.Context, host string, old *model.Certificate) error {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return err
	}
	chain, issuer, err := o.Sign(key.Public(), host)
	if err != nil {
		return err
	}
	if old != nil && old.Issuer == issuer && time.Now().Before(old.RenewAt()) && (old.Order == nil || !old.Order.Asked) {
		return nil // during a rotation of the CA this master may lack the new key; the next look tries again
	}
	text, err := keyPEM(key)
	if err != nil {
		return err
	}
	next := &model.Certificate{Name: host, Source: model.CertCluster, Issuer: issuer}
	if old != nil && old.Order != nil && !old.Order.Asked {
		next.Order = old.Order
	}
	return o.put(ctx, o.Proposer, next, chain, text)
}

// put stores a certificate with its key. The rest of c is read from the chain.
func (o *Orders) put(ctx context.Context, p command.Proposer, c *model.Certificate, chain, key []byte) error {
	leaf, err := pki.ParseCertificate(chain)
	if err != nil {
		return err
	}
	c.Names = slices.Clone(leaf.DNSNames)
	for _, ip := range leaf.IPAddresses {
		c.Names = append(c.Names, ip.String())
	}
	c.Chain, c.From, c.To = chain, leaf.NotBefore.UTC(), leaf.NotAfter.UTC()
	for range putTries {
		var secret *model.Secret
		if secret, err = o.Seal.Next("", model.CertSecret(c.Name), key); err != nil {
			return err
		}
		c.Version = secret.Version
		if _, err = command.Do(ctx, p, &command.PutCertificate{Certificate: *c, Key: *secret, At: time.Now().UTC()}); model.CodeOf(err) != model.CodeConflict {
			return err
		}
	}
	return err
}

// order asks the CAs in turn for a certificate, and stores it or why there is none.
func (o *Orders) order(ctx context.Context, old *model.Certificate, issuers []model.Issuer) {
	host, attempt := old.Name, 0
	if old.Order != nil {
		attempt = old.Order.Failures
	}
	var causes []string
	wait := pauses[min(attempt, len(pauses)-1)]
	for _, i := range issuers {
		o.Log.Info("a certificate is ordered", "host", host, "issuer", i.Name)
		chain, key, err := o.orderFrom(ctx, i, host, attempt)
		if err == nil {
			save, cancel := outlive(ctx, saveTime)
			err = o.put(save, o.Proposer, &model.Certificate{Name: host, Source: model.CertACME, Issuer: i.Name}, chain, key)
			cancel()
		}
		if err == nil {
			o.Log.Info("a certificate was ordered", "host", host, "issuer", i.Name)
			return
		}
		if ctx.Err() != nil {
			return // the next leader orders it
		}
		if problem := (*acme.Error)(nil); errors.As(err, &problem) { // RateLimit does not unwrap
			limit, _ := acme.RateLimit(problem)
			wait = max(wait, limit)
		}
		causes = append(causes, i.Name+": "+explain(err))
	}
	cause := strings.Join(causes, "; ")
	o.Log.Warn("a certificate cannot be ordered", "host", host, "err", cause, "next attempt in", wait)
	failed := &model.CertOrder{Failures: attempt + 1, Cause: cause, Next: time.Now().UTC().Add(wait)}
	// Without a record the next attempt would begin at once, and CAs lock accounts for that.
	for told := false; ctx.Err() == nil; told = true {
		if c := state.Certificates.Get(o.Store.Snapshot(), host); c == nil || c.Source == model.CertAdded {
			return // nobody waits for it any more
		}
		err := o.note(ctx, host, failed)
		if err == nil {
			return
		}
		if !told {
			o.Log.Warn("the failure of an order cannot be recorded, trying again", "host", host, "err", err)
		}
		_ = sleep.For(ctx, afterError)
	}
}

// outlive returns a context that ends after limit, or lastTime after ctx.
func outlive(ctx context.Context, limit time.Duration) (context.Context, context.CancelFunc) {
	out, cancel := context.WithTimeout(context.WithoutCancel(ctx), limit)
	stop := context.AfterFunc(ctx, func() { time.AfterFunc(lastTime, cancel) })
	return out, func() { stop(); cancel() }
}

func (o *Orders) orderFrom(ctx context.Context, i model.Issuer, host string, attempt int) (chain, key []byte, err error) {
	limit := orderTime
	if i.DNSHook != "" {
		limit += hookTime
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	client, err := o.issuer(ctx, i)
	if err != nil {
		return nil, nil, err
	}
	return o.obtain(ctx, client, host, attempt)
}

// note records the state of an order. What an operator has asked for stays due until it
// succeeds, also if another master leads.
func (o *Orders) note(ctx context.Context, host string, order *model.CertOrder) error {
	if c := state.Certificates.Get(o.Store.Snapshot(), host); c != nil && c.Order != nil {
		order.Asked = c.Order.Asked
	}
	_, err := command.Do(ctx, o.Proposer, &command.SetCertOrder{Name: host, Order: order, At: time.Now().UTC()})
	return err
}

package trust

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"time"

	"appliance/raft/pki"
	"appliance/raft/wire"
)

// staleAfter is how long a node has no contact with the masters before it asks
// whether the CA has changed.
const staleAfter = 3 * time.Second

// catchUp asks the masters for the trusted CAs if this node has no contact: the
// cause may be that it has missed a rotation, as some of them may have. On join
// connections the masters use a certificate of the CA that the node knows, as
// long as that is trusted.
func (k *Keeper) catchUp(ctx context.Context) error {
	if k.Fresh() {
		k.lastContact, k.contactErr = time.Now(), nil
		return nil
	}
	if time.Since(k.lastContact) < staleAfter {
		return k.contactErr
	}
	k.lastContact = time.Now() // ask again after the same time
	var last error
	refused, answered, known := false, false, len(k.Keys.CAs())
	for _, addr := range k.Masters() {
		if addr == k.Node.Addr() {
			continue
		}
		try, cancel := context.WithTimeout(ctx, trustCall)
		var ans trustAnswer
		err := wire.Post(try, k.joining, "https://"+addr+pathTrust, struct{}{}, &ans)
		cancel()
		if err != nil {
			last, refused = err, refused || refusedUs(err)
			continue
		}
		k.contactErr, answered = nil, true
		if err := k.learn(ans.CAs); err != nil || len(k.Keys.CAs()) > known {
			return err
		}
	}
	k.contactErr = nil // no answer at all is reported elsewhere
	if answered {
		return nil
	}
	if errors.Is(last, wire.ErrRefused) {
		k.contactErr = errUnknownCA
	}
	if refused && k.contactErr == nil {
		if k.ca != nil {
			return k.tryNextCA()
		}
		k.contactErr = errRefused
	}
	return k.contactErr
}

// learn adds the CAs that a master has sent to the trusted ones. It removes
// none, since that master's state may be old, too.
func (k *Keeper) learn(bundle []byte) error {
	all, err := pki.ParseBundle(bundle)
	if err != nil {
		return err
	}
	sent := len(all)
	missing := func(ca *x509.Certificate) bool { return !slices.ContainsFunc(all[:sent], ca.Equal) }
	known := k.Keys.CAs()
	for _, ca := range known {
		if missing(ca) {
			all = append(all, ca)
		}
	}
	if len(all) == len(known) {
		return nil
	}
	k.Log.Info("this node now trusts further CAs of the cluster", "trusted", len(all))
	return k.trustCAs(pki.Bundle(all))
}

// refusedUs reports whether a master was reached and closed the connection,
// because it does not trust this node's certificate.
func refusedUs(err error) bool {
	var alert *net.OpError
	return errors.Is(err, io.EOF) || errors.As(err, &alert) && alert.Op == "remote error" // as crypto/tls reports alerts of the peer
}

// tryNextCA replaces the certificate of a master, which the others refuse, by
// one of the next CA that it trusts. The master was stopped during a rotation
// and does not know the result.
func (k *Keeper) tryNextCA() error {
	cas := k.Keys.CAs()
	i := slices.IndexFunc(cas, k.Keys.CA().Equal)
	next := cas[(i+1)%len(cas)]
	if next.Equal(k.Keys.CA()) {
		k.contactErr = errRefused
		return k.contactErr
	}
	chain, key, err := k.ca.own(pki.DigestOf(next).String(), k.Node, time.Now().UTC())
	if err == nil {
		err = k.Keys.Swap(chain, key, time.Now(), k.dir.SaveNode)
	}
	if err != nil {
		return fmt.Errorf("the other masters refuse this master's certificate, and it cannot create one with another trusted CA: %w", err)
	}
	k.Log.Info("the other masters refuse this master's certificate; it now uses one of another trusted CA", "ca", pki.DigestOf(next).String()[:12])
	return nil
}

// errUnknownCA is the error of a node that was away during a whole rotation.
var errUnknownCA = errors.New("the masters have certificates of a CA that this node does not know; if the CA was rotated while it was away, join again: " +
	"appliance leave --accept-risk=lose-local-data, then appliance join with a new token")

// errRefused is the error of a node whose own certificate is from a CA that the
// masters do not trust any more.
var errRefused = errors.New("the masters do not accept the certificate of this node; if the CA was rotated while it was away, join again: " +
	"appliance leave --accept-risk=lose-local-data, then appliance join with a new token")

package certs

import (
	"cmp"
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"strings"
	"time"
	"unicode"

	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/raft/state"

	"golang.org/x/crypto/acme"
)

const (
	// spreadTime is how long all nodes have to learn of a challenge before the CA asks.
	spreadTime = 300 * time.Millisecond
	// issuerCall limits one request to a CA.
	issuerCall = 30 * time.Second
	// issuerTries limits the attempts of one request to a CA that fails or is busy.
	issuerTries = 4
	// maxAnswer limits an answer of a CA, maxCause what is stored of an error, in bytes:
	// some answer with a whole web page.
	maxAnswer = 1 << 20
	maxCause  = 400
)

// The types of challenges.
const (
	challengeHTTP = "http-01"
	challengeALPN = "tls-alpn-01"
	challengeDNS  = "dns-01"
)

// Account is the account at an ACME CA. It is stored as a secret.
type Account struct {
	Key     []byte `json:"key,omitempty"`     // DER of the private key, PKCS #8; created for the first order
	Binding []byte `json:"binding,omitempty"` // key of the external account binding
}

// issuer is an ACME CA with the client for the cluster's account there.
type issuer struct {
	model.Issuer
	account *Account // an issuer that is added again has another
	acme    *acme.Client
}

// issuer returns the client for a CA. The first time it registers the account.
func (o *Orders) issuer(ctx context.Context, i model.Issuer) (*issuer, error) {
	o.accounts.Lock()
	defer o.accounts.Unlock()
	a, err := o.account(i.Name)
	if err != nil {
		return nil, err
	}
	if known := o.issuers[i.Name]; known != nil && reflect.DeepEqual(known.Issuer, i) && reflect.DeepEqual(known.account, a) {
		return known, nil
	}
	if a == nil {
		a = &Account{}
		if err := a.create(); err != nil {
			return nil, err
		}
		if err := o.putAccount(ctx, o.Proposer, i.Name, *a); err != nil { // first, since each new key is a new account
			return nil, err
		}
	}
	client, err := o.register(ctx, i, *a)
	if err != nil {
		return nil, err
	}
	o.issuers[i.Name] = &issuer{Issuer: i, account: a, acme: client}
	return o.issuers[i.Name], nil
}

// account returns the cluster's account at an issuer, nil if it has none yet.
func (o *Orders) account(issuer string) (*Account, error) {
	secret := state.Secrets.Get(o.Store.Snapshot(), model.IssuerSecret(issuer))
	if secret == nil {
		return nil, nil
	}
	raw, err := o.Seal.Open(secret)
	if err != nil {
		return nil, err
	}
	a := &Account{}
	if json.Unmarshal(raw, a) != nil { // the error could contain the key
		return nil, errors.New("its account is damaged: remove the issuer, and add it again")
	}
	return a, nil
}

// create makes the key of a new account.
func (a *Account) create() error {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err == nil {
		a.Key, err = x509.MarshalPKCS8PrivateKey(key)
	}
	return err
}

func (o *Orders) putAccount(ctx context.Context, p command.Proposer, name string, a Account) error {
	raw, err := json.Marshal(a)
	if err == nil {
		_, err = o.Seal.PutSecret(ctx, p, "", model.IssuerSecret(name), raw)
	}
	return err
}

// register returns a client for an account, which is registered unless the CA has it.
func (o *Orders) register(ctx context.Context, i model.Issuer, a Account) (*acme.Client, error) {
	key, err := x509.ParsePKCS8PrivateKey(a.Key)
	if err != nil {
		return nil, errors.New("the key of its account is damaged: remove the issuer, and add it again")
	}
	client, err := o.client(i)
	if err != nil {
		return nil, err
	}
	client.Key = key.(crypto.Signer) // as made by create
	registration := &acme.Account{Contact: contact(i)}
	if i.KeyID != "" {
		registration.ExternalAccountBinding = &acme.ExternalAccountBinding{KID: i.KeyID, Key: a.Binding}
	}
	if _, err := client.Register(ctx, registration, acme.AcceptTOS); err != nil && !errors.Is(err, acme.ErrAccountAlreadyExists) {
		return nil, fmt.Errorf("the account cannot be registered: %w", err)
	}
	return client, nil
}

// contact is where a CA sends its messages.
func contact(i model.Issuer) []string {
	if i.Email == "" {
		return nil
	}
	return []string{"mailto:" + i.Email}
}

// client returns a client without an account. It connects to the host of the directory
// only, whatever the CA answers.
func (o *Orders) client(i model.Issuer) (*acme.Client, error) {
	directory, err := url.Parse(i.Directory)
	if err != nil || directory.Scheme != "https" || directory.Host == "" {
		return nil, model.Errorf(model.CodeInvalid, "the issuer %s has no directory", i.Name).Because("%q is not an https URL", i.Directory)
	}
	t := &http.Transport{Proxy: http.ProxyFromEnvironment, DialContext: (&net.Dialer{Timeout: 10 * time.Second}).DialContext,
		TLSHandshakeTimeout: 10 * time.Second, ResponseHeaderTimeout: issuerCall, IdleConnTimeout: time.Minute, ForceAttemptHTTP2: true,
		TLSClientConfig: &tls.Config{MinVersion: tls.VersionTLS12}}
	if len(i.Roots) > 0 {
		t.TLSClientConfig.RootCAs = x509.NewCertPool()
		if !t.TLSClientConfig.RootCAs.AppendCertsFromPEM(i.Roots) {
			return nil, model.Errorf(model.CodeInvalid, "the CA file of the issuer %s has no certificate", i.Name).Because("it must be in PEM format")
		}
	}
	return &acme.Client{DirectoryURL: i.Directory, UserAgent: "appliance", RetryBackoff: backoff,
		HTTPClient: &http.Client{Timeout: issuerCall, Transport: oneHost{directory.Host, cmp.Or[http.RoundTripper](o.transport, t)}}}, nil
}

// backoff returns the pause before a request to a CA is repeated, 0 to give up. A CA
// that limits us is not asked again: the order waits as long as it says.
func backoff(n int, _ *http.Request, resp *http.Response) time.Duration {
	if n >= issuerTries || resp != nil && resp.StatusCode == http.StatusTooManyRequests {
		return 0
	}
	return time.Duration(n) * 300 * time.Millisecond
}

// oneHost refuses requests to other hosts, and limits the answers.
type oneHost struct {
	host string
	next http.RoundTripper
}

func (t oneHost) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.URL.Scheme != "https" || r.URL.Host != t.host {
		return nil, fmt.Errorf("the CA at %s refers to another host, %s, which is not asked", t.host, r.URL.Host)
	}
	resp, err := t.next.RoundTrip(r)
	if err == nil {
		resp.Body = http.MaxBytesReader(nil, resp.Body, maxAnswer)
	}
	return resp, err
}

// obtain orders a certificate. attempt counts from 0: the types of challenges
// take turns, because often only one port is reachable.
func (o *Orders) obtain(ctx context.Context, i *issuer, host string, attempt int) (chain, key []byte, err error) {
	order, err := i.acme.AuthorizeOrder(ctx, acme.DomainIDs(host))
	if err != nil {
		return nil, nil, err
	}
	for _, at := range order.AuthzURLs {
		if err := o.authorize(ctx, i, host, at, attempt); err != nil {
			return nil, nil, err
		}
	}
	if order, err = i.acme.WaitOrder(ctx, order.URI); err != nil {
		return nil, nil, err
	}
	signer, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, err
	}
	csr, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{DNSNames: []string{host}}, signer)
	if err != nil {
		return nil, nil, err
	}
	certs, _, err := i.acme.CreateCertFromOrder(ctx, order, csr, true)
	if err != nil {
		return nil, nil, err
	}
	for _, der := range certs {
		chain = append(chain, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})...)
	}
	key, err = keyPEM(signer)
	return chain, key, err
}

func keyPEM(key *ecdsa.PrivateKey) ([]byte, error) {
	der, err := x509.MarshalPKCS8PrivateKey(key)
	return pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}), err
}

// authorize proves to the CA that the host name leads to this cluster.
func (o *Orders) authorize(ctx context.Context, i *issuer, host, at string, attempt int) error {
	z, err := i.acme.GetAuthorization(ctx, at)
	if err != nil || z.Status == acme.StatusValid {
		return err
	}
	c := choose(z.Challenges, i.DNSHook != "", attempt)
	if c == nil {
		return errors.New("the CA offers no challenge that this cluster can answer")
	}
	if c.Type == challengeDNS {
		value, err := i.acme.DNS01ChallengeRecord(c.Token)
		if err != nil {
			return err
		}
		record := "_acme-challenge." + strings.TrimPrefix(host, "*.") + "."
		defer cleanUp(ctx, i.DNSHook, record, value, o.Log)
		if err := runHook(ctx, i.DNSHook, "present", record, value); err != nil {
			return err
		}
	} else {
		answer, err := i.acme.HTTP01ChallengeResponse(c.Token) // the key authorization, for both types
		if err != nil {
			return err
		}
		if err := o.note(ctx, host, &model.CertOrder{Token: c.Token, Answer: answer, Failures: attempt}); err != nil {
			return err
		}
		if err := sleep.For(ctx, spreadTime); err != nil {
			return err
		}
	}
	if _, err := i.acme.Accept(ctx, c); err != nil {
		return err
	}
	_, err = i.acme.WaitAuthorization(ctx, z.URI)
	return err
}

func choose(offered []*acme.Challenge, dns bool, attempt int) *acme.Challenge {
	types := []string{challengeHTTP, challengeALPN}
	if attempt%2 == 1 {
		slices.Reverse(types)
	}
	if dns {
		types = []string{challengeDNS}
	}
	for _, t := range types {
		for _, c := range offered {
			if c.Type == t {
				return c
			}
		}
	}
	return nil
}

// explain returns why a CA did not sign, in its own words, as a short line of text.
func explain(err error) string {
	var refused *acme.AuthorizationError
	if errors.As(err, &refused) && len(refused.Errors) > 0 {
		err = refused.Errors[0]
	}
	var order *acme.OrderError
	if errors.As(err, &order) && order.Problem != nil {
		err = order.Problem
	}
	text := err.Error()
	var problem *acme.Error
	if errors.As(err, &problem) && problem.Detail != "" {
		text = problem.Detail
	}
	text = strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return ' '
		}
		return r
	}, text)
	if len(text) > maxCause {
		text = strings.ToValidUTF8(text[:maxCause], "") + "..."
	}
	return text
}

package api

import (
	"context"
	"net/http"
	"slices"
	"time"

	"appliance/lb/certs"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/state"
)

// Certificates changes the certificates of apps. Only masters can.
type Certificates interface {
	// Add stores a certificate and its private key, both PEM.
	Add(ctx context.Context, p command.Proposer, chain, key []byte) (*model.Certificate, error)
	// Renew has the leader replace a certificate now.
	Renew(ctx context.Context, p command.Proposer, name string) error
	// PutIssuer stores an ACME CA; binding is the key of an external account binding.
	PutIssuer(ctx context.Context, p command.Proposer, i model.Issuer, binding []byte) error
}

// CertificateView is a certificate for apps without its key.
type CertificateView struct {
	Name    string           `json:"name"`
	Names   []string         `json:"names"`
	Source  model.CertSource `json:"source"`
	Issuer  string           `json:"issuer,omitempty"` // name of the ACME CA
	Trusted bool             `json:"trusted"`          // by browsers, without preparation
	Version uint64           `json:"version"`
	From    time.Time        `json:"from"`
	To      time.Time        `json:"to"`
	Order   *OrderView       `json:"order,omitempty"`
	// Unordered says why no public CA is asked for a name that one could sign.
	Unordered string `json:"unordered,omitempty"`
}

// OrderView is the order for the next certificate.
type OrderView struct {
	Failures int       `json:"failures"`
	Cause    string    `json:"cause,omitempty"` // of the last failure; empty: it is in progress
	Next     time.Time `json:"next,omitzero"`   // next attempt
}

// CertificateRequest is the body of POST /certificates.
type CertificateRequest struct {
	Chain []byte `json:"chain"` // PEM in base64
	Key   []byte `json:"key"`
}

// RenewRequest is the body of POST /certificates/renew.
type RenewRequest struct {
	Name string `json:"name"`
}

// IssuerRequest is the body of POST /issuers.
type IssuerRequest struct {
	model.Issuer
	Binding []byte `json:"binding,omitempty"` // key of the external account binding
}

func (s *Server) certificateRoutes() {
	s.get("/certificates", s.certificates)
	s.onMaster("POST", "/certificates", s.authorized(operator, s.addCertificate), requireEncrypted)
	s.operateRaw("DELETE", "/certificates/{name}", s.removeCertificate)
	s.operate("/certificates/renew", s.renewCertificate)
	s.get("/issuers", s.issuers)
	s.onMaster("POST", "/issuers", s.authorized(operator, s.putIssuer), requireEncrypted)
	s.operateRaw("DELETE", "/issuers/{name}", func(w http.ResponseWriter, r *http.Request) error {
		return s.done(w, r, &command.DeleteIssuer{Name: r.PathValue("name")})
	})
}

func (s *Server) certificates(_ *http.Request, snap *state.Snapshot) (any, error) {
	out := []CertificateView{}
	var issuers []model.Issuer
	for c := range state.Clusters.All(snap) {
		issuers = c.Issuers
	}
	for c := range state.Certificates.All(snap) {
		v := certificateView(c)
		if why, fix := certs.Unordered(issuers, c.Name); why != "" && c.Source != model.CertAdded {
			v.Unordered = why + "; " + fix
		}
		out = append(out, v)
	}
	return out, nil
}

func certificateView(c *model.Certificate) CertificateView {
	v := CertificateView{Name: c.Name, Names: slices.Clone(c.Names), Source: c.Source, Trusted: c.Trusted(), Version: c.Version, From: c.From, To: c.To}
	if c.Source == model.CertACME {
		v.Issuer = c.Issuer
	}
	if c.Order != nil {
		v.Order = &OrderView{Failures: c.Order.Failures, Cause: c.Order.Cause, Next: c.Order.Next}
	}
	return v
}

func (s *Server) addCertificate(w http.ResponseWriter, r *http.Request) error {
	if err := requireEncrypted(r); err != nil {
		return err
	}
	var req CertificateRequest
	if strict(http.MaxBytesReader(w, r.Body, maxBody), &req) != nil { // the decoder's error could contain the key
		return model.Errorf(model.CodeInvalid, "the request is not valid").Because("it must have a chain and a key, in PEM format and base64")
	}
	ctx, cancel := context.WithTimeout(r.Context(), writeTimeout)
	defer cancel()
	c, err := s.Certificates.Add(ctx, s.Proposer, req.Chain, req.Key)
	if err != nil {
		return err
	}
	return answer(w, http.StatusOK, certificateView(c))
}

// removeCertificate removes one that was added; the others are the cluster's own business.
func (s *Server) removeCertificate(w http.ResponseWriter, r *http.Request) error {
	if err := s.Cluster.Sync(r.Context()); err != nil {
		return err
	}
	name := r.PathValue("name")
	if c := state.Certificates.Get(s.Store.Snapshot(), name); c != nil && c.Source != model.CertAdded {
		return model.Errorf(model.CodeInvalid, "the certificate for %s was not added by an operator", name).
			Because("the cluster makes one for each host name of an app, and removes it some time after the last app with that name").
			Try("for a new one: appliance cert renew %s", name)
	}
	return s.done(w, r, &command.DeleteCertificate{Name: name})
}

func (s *Server) renewCertificate(ctx context.Context, req *RenewRequest) (any, error) {
	if err := s.Cluster.Sync(ctx); err != nil {
		return nil, err
	}
	return struct{}{}, s.Certificates.Renew(ctx, s.Proposer, req.Name)
}

// issuers shows everybody which CAs there are, but not who gets their messages, nor paths
// on the masters.
func (s *Server) issuers(r *http.Request, snap *state.Snapshot) (any, error) {
	private := s.Authorize(r, Need{Private: true}) == nil
	out := []model.Issuer{}
	for c := range state.Clusters.All(snap) {
		for _, i := range c.Issuers {
			if !private {
				i.Email, i.KeyID, i.DNSHook = "", "", ""
			}
			out = append(out, i)
		}
	}
	return out, nil
}

func (s *Server) putIssuer(w http.ResponseWriter, r *http.Request) error {
	if err := requireEncrypted(r); err != nil {
		return err
	}
	var req IssuerRequest
	if strict(http.MaxBytesReader(w, r.Body, maxBody), &req) != nil { // the decoder's error could contain the key
		return model.Errorf(model.CodeInvalid, "the request is not valid").Because("it must have the settings of an ACME CA")
	}
	ctx, cancel := context.WithTimeout(r.Context(), writeTimeout)
	defer cancel()
	if err := s.Certificates.PutIssuer(ctx, s.Proposer, req.Issuer, req.Binding); err != nil {
		return err
	}
	return answer(w, http.StatusOK, req.Issuer)
}

package access

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptrace"
	"net/http/httputil"
	"strings"

	"appliance/node/shell"
	"appliance/raft/model"
)

// maxForwarded limits concurrent requests; many of them wait for changes.
const maxForwarded = 512

// Forwarder sends requests from an agent that holds only a part of the state to a master. There they have the rights of
// their token; what is public needs none.
type Forwarder struct {
	proxy *httputil.ReverseProxy
	slots chan struct{}
}

// NewForwarder returns a forwarder to the first master that accepts a connection. masters returns wire addresses in order
// of preference; client must allow long answers. refuse answers a request that reached no master.
func NewForwarder(masters func() []string, client *http.Client, refuse func(http.ResponseWriter, *http.Request, error), log *slog.Logger) *Forwarder {
	return &Forwarder{slots: make(chan struct{}, maxForwarded), proxy: &httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			for name := range r.Out.Header {
				if strings.HasPrefix(name, "X-Appliance-") { // a master believes them
					r.Out.Header.Del(name)
				}
			}
			r.Out.Header.Set(headerFrom, origin(r.In))
			r.Out.Header.Set(headerPath, forwardedFrom(r.In).path)
			r.Out.Host = r.In.Host
		},
		Transport:     anyMaster{masters, client.Transport},
		FlushInterval: -1, // event streams
		ErrorLog:      slog.NewLogLogger(log.Handler(), slog.LevelDebug),
		ErrorHandler:  func(w http.ResponseWriter, r *http.Request, err error) { refuse(w, forwardedFrom(r).asked, err) },
	}}
}

// forwarded is the value of forwardedKey in the context of a request to a master.
type forwarded struct {
	asked *http.Request // by the user
	path  string        // at the master. It is sent in a header: http.ServeMux would redirect from the key a//b to a/b
}

type forwardedKey struct{}

func forwardedFrom(r *http.Request) forwarded { return r.Context().Value(forwardedKey{}).(forwarded) }

// Serve forwards a request. below is the path prefix at the master, after PathPassed.
func (f *Forwarder) Serve(w http.ResponseWriter, r *http.Request, below string) {
	out := r.Clone(context.WithValue(r.Context(), forwardedKey{}, forwarded{r, below + r.URL.EscapedPath()}))
	out.URL.Path, out.URL.RawPath = PathPassed+"/", ""
	if r.ContentLength < 0 {
		out.Body = io.NopCloser(r.Body) // the proxy's Close would wait for the user's next input, and hold back a failure until then
	}
	select {
	case f.slots <- struct{}{}:
		defer func() { <-f.slots }()
	default:
		f.proxy.ErrorHandler(w, out, model.Errorf(model.CodeExhausted, "this agent already forwards %d requests", maxForwarded).Try("try again in a moment, or on a master"))
		return
	}
	f.proxy.ServeHTTP(w, out)
}

// anyMaster sends a request to the first master that can be reached. It repeats only what reads, or was not sent.
type anyMaster struct {
	masters func() []string
	next    http.RoundTripper
}

func (a anyMaster) RoundTrip(r *http.Request) (*http.Response, error) {
	err := errors.New("no address of a master is known")
	reads := r.Method == http.MethodGet || r.Method == http.MethodHead
	for _, addr := range a.masters() {
		sent := false
		trace := &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { sent = true }}
		out := r.Clone(httptrace.WithClientTrace(r.Context(), trace))
		out.URL.Scheme, out.URL.Host = "https", addr
		switch { // an attempt must not close the body
		case r.ContentLength < 0:
			out.Body = shell.Interruptible(r.Body)
		case r.Body != nil && r.Body != http.NoBody:
			out.Body = io.NopCloser(r.Body)
		}
		var resp *http.Response
		if resp, err = a.next.RoundTrip(out); err == nil {
			return resp, nil
		}
		if r.Context().Err() != nil || sent && (!reads || out.Body != r.Body) {
			break
		}
	}
	return nil, model.Errorf(model.CodeUnavailable, "no master answers").Because("%v; this agent holds only a part of the cluster's state", err).
		Try("try again in a moment")
}

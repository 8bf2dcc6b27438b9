package cli

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"appliance/cmd/cli/ui"
	"appliance/node/api"
	"appliance/node/config"
	"appliance/raft/model"
	"appliance/raft/pki"
	"appliance/raft/sleep"
	"appliance/raft/wire"
)

// DefaultSocket is the unix socket of the local node's API.
const DefaultSocket = "/run/appliance/api.sock"

// Client uses the API of one node, over its unix socket or HTTP.
type Client struct {
	base  string
	token string
	http  *http.Client
	addr  string // as the user wrote it, for messages
	lab   string // name of the lab machine, if it is one, for messages
	// stale, if set, is called for the first response that may be outdated, with its timestamp.
	stale  func(asOf string)
	warned sync.Once
	// pending, if set, is called each time a request has to wait for longer.
	pending func(*model.Error)
}

// requestTimeout limits a request that does not stream.
const requestTimeout = 30 * time.Second

// NewClient connects to unix:///path, https://host:port or http://host:port. With
// a token, a node that is reached by TLS must belong to the token's cluster.
func NewClient(addr, token string) (*Client, error) {
	c := &Client{token: token, addr: addr}
	transport := &http.Transport{ResponseHeaderTimeout: requestTimeout}
	switch {
	case strings.HasPrefix(addr, "unix://"):
		path := strings.TrimPrefix(addr, "unix://")
		c.base = "http://appliance"
		transport.DialContext = func(ctx context.Context, _, _ string) (net.Conn, error) {
			return (&net.Dialer{Timeout: 5 * time.Second}).DialContext(ctx, "unix", path)
		}
	case strings.HasPrefix(addr, "http://"), strings.HasPrefix(addr, "https://"):
		c.base = strings.TrimSuffix(addr, "/")
		transport.Proxy, transport.TLSClientConfig = http.ProxyFromEnvironment, tlsFor(token)
	default:
		return nil, model.Errorf(model.CodeInvalid, "%q is not an address", addr).Try("use https://HOST:%s, http://HOST:PORT or unix:///PATH", registryPort)
	}
	c.http = &http.Client{Transport: transport}
	return c, nil
}

// tlsFor returns the configuration to connect to the cluster of a token. Without
// one, or with one of an older version, the system's CAs count.
func tlsFor(token string) *tls.Config {
	if _, _, ca, ok := pki.ParseAPIToken(token); ok && ca != (pki.Digest{}) {
		return wire.ClientTLS(ca)
	}
	return &tls.Config{MinVersion: tls.VersionTLS12}
}

// Get reads path into out.
func (c *Client) Get(ctx context.Context, path string, out any) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	resp, err := c.do(ctx, http.MethodGet, path, nil)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	return json.NewDecoder(resp.Body).Decode(out)
}

// Post sends in and reads the response into out. While the node answers that
// something takes longer, such as the copy of an image, it repeats the request.
func (c *Client) Post(ctx context.Context, path string, in, out any) error {
	for {
		err := c.post(ctx, path, in, out)
		var e *model.Error
		if !errors.As(err, &e) || e.Code != model.CodePending {
			return err
		}
		if c.pending != nil {
			c.pending(e)
		}
		if err := sleep.For(ctx, time.Second); err != nil {
			return err
		}
	}
}

func (c *Client) post(ctx context.Context, path string, in, out any) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	body, err := json.Marshal(in)
	if err != nil {
		return err
	}
	resp, err := c.do(ctx, http.MethodPost, path, bytes.NewReader(body))
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	return json.NewDecoder(resp.Body).Decode(out)
}

// Steps sends a request that takes long, calls doing for each step, and reads the result into out.
func (c *Client) Steps(ctx context.Context, path string, in any, doing func(string), out any) error {
	body, err := json.Marshal(in)
	if err != nil {
		return err
	}
	resp, err := c.do(ctx, http.MethodPost, path, bytes.NewReader(body))
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	for steps := json.NewDecoder(resp.Body); ; {
		var step api.Step
		if err := steps.Decode(&step); ctx.Err() != nil {
			return ctx.Err()
		} else if err != nil {
			return model.Errorf(model.CodeUnavailable, "the node has stopped before the end").Because("%v", err).Try("run the command again")
		}
		switch {
		case step.Error != nil:
			return step.Error
		case step.Result != nil:
			return json.Unmarshal(step.Result, out)
		case step.Doing != "":
			doing(step.Doing)
		}
	}
}

// Delete removes the resource at path. The response is read into out unless that is nil.
func (c *Client) Delete(ctx context.Context, path string, out any) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	resp, err := c.do(ctx, http.MethodDelete, path, nil)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if out == nil {
		return nil
	}
	return json.NewDecoder(resp.Body).Decode(out)
}

// Stream opens path; the caller closes the body.
func (c *Client) Stream(ctx context.Context, path string) (io.ReadCloser, error) {
	resp, err := c.do(ctx, http.MethodGet, path, nil)
	if err != nil {
		return nil, err
	}
	return failing{resp.Body, resp}, nil
}

// failing is a body that ends with the error in its trailer, if there is one.
type failing struct {
	io.ReadCloser
	resp *http.Response
}

func (b failing) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	var f api.Failure
	if err == io.EOF && json.Unmarshal([]byte(b.resp.Trailer.Get(api.FailureTrailer)), &f) == nil && f.Error != nil {
		err = f.Error
	}
	return n, err
}

func (c *Client) do(ctx context.Context, method, path string, body io.Reader) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, method, c.base+api.Prefix+path, body)
	if err != nil {
		return nil, err
	}
	if c.token != "" {
		req.Header.Set("Authorization", "Bearer "+c.token)
	}
	resp, err := c.http.Do(req)
	if err != nil {
		return nil, noAnswer{c.unreachable(err)}
	}
	if asOf := resp.Header.Get(api.StaleHeader); asOf != "" && c.stale != nil {
		c.warned.Do(func() { c.stale(asOf) })
	}
	if resp.StatusCode < 300 {
		return resp, nil
	}
	defer resp.Body.Close()
	var f api.Failure
	raw, err := io.ReadAll(io.LimitReader(resp.Body, 64<<10))
	if err != nil {
		return nil, noAnswer{c.unreachable(err)}
	}
	if json.Unmarshal(raw, &f) != nil || f.Error == nil {
		code := model.CodeInternal
		if resp.StatusCode == http.StatusNotFound { // an older version
			code = model.CodeNotFound
		}
		return nil, model.Errorf(code, "the node answered %s", resp.Status).Because("%s", bytes.TrimSpace(raw))
	}
	return nil, f.Error
}

// noAnswer is the error of a request for which the node has sent neither a success nor a whole refusal.
type noAnswer struct{ error }

func (e noAnswer) Unwrap() error { return e.error }

func (c *Client) unreachable(err error) error {
	last := c.failed() // read once: a node that starts removes it
	switch {
	case errors.Is(err, context.Canceled):
		return err
	case errors.Is(err, os.ErrPermission):
		return model.Errorf(model.CodeDenied, "only root may use this node's API").Try("run the command with sudo, or use --address with a token")
	case last != nil:
		return model.Errorf(model.CodeUnavailable, "the node on %s does not run", cmp.Or(c.lab, "this machine")).
			Because("it ended %s ago: %s", ui.Since(last.At), last.Error.What+after(": ", last.Error.Why)).Try("%s", last.Error.Fix)
	case c.lab != "" && (errors.Is(err, os.ErrNotExist) || errors.Is(err, syscall.ECONNREFUSED)):
		return model.Errorf(model.CodeUnavailable, "no node runs on %s of the lab", c.lab).Because("%v", err).
			Try("see: appliance lab status; or start the lab with: appliance lab up")
	case errors.Is(err, os.ErrNotExist):
		return model.Errorf(model.CodeUnavailable, "no node runs on this machine").Because("%s is not there", strings.TrimPrefix(c.addr, "unix://")).
			Try("start one with appliance init or join, or name another with --address or APPLIANCE_ADDR; for the lab: --lab")
	}
	return model.Errorf(model.CodeUnavailable, "the node at %s does not answer", c.addr).Because("%v", err).
		Try("check that appliance runs there, or use another node with --address")
}

// failed returns why the local node has stopped, nil if it did not fail.
func (c *Client) failed() *config.LastStop {
	if path, local := strings.CutPrefix(c.addr, "unix://"); local {
		return config.ReadLastStop(filepath.Dir(path))
	}
	return nil
}

func after(prefix, s string) string {
	if s == "" {
		return ""
	}
	return prefix + s
}

// Progress calls fn for every progress message of a deployment until it is done.
// A broken stream is opened again: the node may have failed meanwhile.
func (c *Client) Progress(ctx context.Context, id string, fn func(api.Progress)) (*model.Deployment, error) {
	var last *model.Deployment
	for failures := 0; ; {
		err := c.progressOnce(ctx, id, func(p api.Progress) { last, failures = p.Deployment, 0; fn(p) })
		if last != nil && last.State != model.DeploymentRunning {
			return last, nil
		}
		if ctx.Err() != nil {
			return last, ctx.Err()
		}
		if failures++; failures > 10 {
			return last, fmt.Errorf("lost the connection to deployment %s: %w", id, err)
		}
		time.Sleep(300 * time.Millisecond)
	}
}

func (c *Client) progressOnce(ctx context.Context, id string, fn func(api.Progress)) error {
	body, err := c.Stream(ctx, "/deployments/"+id+"/watch")
	if err != nil {
		return err
	}
	defer body.Close()
	dec := json.NewDecoder(body)
	for {
		var p api.Progress
		if err := dec.Decode(&p); err != nil {
			return err
		}
		fn(p)
	}
}

// dialUnix connects to a unix:// address.
func dialUnix(addr string) (net.Conn, error) {
	return net.DialTimeout("unix", strings.TrimPrefix(addr, "unix://"), time.Second)
}

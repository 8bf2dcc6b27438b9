package chaos

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"time"

	"appliance/node/api"
	"appliance/vagrant/lab"
)

// maxResponse is the largest response that is read, in bytes.
const maxResponse = 64 << 20

// node is a client of one machine's API. It uses the unix socket, which the host
// reaches whatever happens to the machine's network, so it behaves like a client on
// that machine. Safe for concurrent use.
type node struct {
	name string
	http *http.Client
}

func newNode(l *lab.Lab, machine string) *node { return newNodeAt(machine, l.APISocket(machine)) }

// newNodeAt returns a client of any server on a unix socket of the machine.
func newNodeAt(machine, sock string) *node {
	return &node{machine, &http.Client{Transport: &http.Transport{
		MaxIdleConnsPerHost: 8,
		IdleConnTimeout:     30 * time.Second,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return (&net.Dialer{}).DialContext(ctx, "unix", sock)
		},
	}}}
}

// statusError is an answer with a status of 300 or more.
type statusError struct {
	code int
	text string
}

func (e *statusError) Error() string { return fmt.Sprintf("answered %d: %.300s", e.code, e.text) }

// do makes one request and returns the body and the header. A status of 300 or more
// is a statusError.
func (n *node) do(ctx context.Context, method, path, body string) ([]byte, http.Header, error) {
	req, err := http.NewRequestWithContext(ctx, method, "http://appliance"+path, strings.NewReader(body))
	if err != nil {
		return nil, nil, err
	}
	resp, err := n.http.Do(req)
	if err != nil {
		return nil, nil, err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(io.LimitReader(resp.Body, maxResponse))
	if err == nil && resp.StatusCode >= 300 {
		err = fmt.Errorf("%s: %s %s: %w", n.name, method, path, &statusError{resp.StatusCode, string(text)})
	}
	return text, resp.Header, err
}

func (n *node) get[T any](ctx context.Context, path string) (T, error) {
	var v T
	text, _, err := n.do(ctx, http.MethodGet, path, "")
	if err == nil {
		err = json.Unmarshal(text, &v)
	}
	return v, err
}

// status returns the node's own view of the cluster, without asking the leader.
func (n *node) status(ctx context.Context) (api.Status, error) {
	return n.get[api.Status](ctx, api.Prefix+"/status?stale")
}

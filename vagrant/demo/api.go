package demo

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"appliance/node/api"
	"appliance/raft/model"
)

// apiClient calls the API of one machine through its unix socket.
type apiClient struct {
	machine string
	http    *http.Client
}

// maxResponse is the largest response that is read, in bytes.
const maxResponse = 16 << 20

func (s *Demo) api(machine string) *apiClient {
	if c := s.apis[machine]; c != nil {
		return c
	}
	sock := s.socket(machine)
	c := &apiClient{machine, &http.Client{Transport: &http.Transport{
		MaxIdleConnsPerHost: 64, // the benchmark has as many clients
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return (&net.Dialer{}).DialContext(ctx, "unix", sock)
		},
	}}}
	s.apis[machine] = c
	return c
}

func answers(sock string) bool {
	conn, err := net.DialTimeout("unix", sock, time.Second)
	if err == nil {
		conn.Close()
	}
	return err == nil
}

// do makes one request and returns the body. A status of 300 or more is an error.
func (c *apiClient) do(ctx context.Context, method, path string, body string) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, method, "http://appliance"+path, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	resp, err := c.http.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(io.LimitReader(resp.Body, maxResponse))
	if err == nil && resp.StatusCode >= 300 {
		err = fmt.Errorf("%s: %s %s: %s: %.300s", c.machine, method, path, resp.Status, text)
	}
	return text, err
}

// get reads from the machine's own state, without asking the leader.
func (c *apiClient) get[T any](ctx context.Context, path string) (T, error) {
	var v T
	sign := "?"
	if strings.Contains(path, sign) {
		sign = "&"
	}
	text, err := c.do(ctx, http.MethodGet, api.Prefix+path+sign+"stale", "")
	if err == nil {
		err = json.Unmarshal(text, &v)
	}
	return v, err
}

// put writes a key and returns when the write is acknowledged.
func (c *apiClient) put(ctx context.Context, key, value string) error {
	text, err := c.do(ctx, http.MethodPut, "/v1/kv/"+key, value)
	if err == nil && strings.TrimSpace(string(text)) != "true" {
		err = fmt.Errorf("%s: writing %s returned %.100s instead of true", c.machine, key, text)
	}
	return err
}

func (s *Demo) status(ctx context.Context, machine string) (api.Status, error) {
	return s.api(machine).get[api.Status](ctx, "/status")
}

// tasks returns the app's tasks in the environment, except those to be stopped.
func (s *Demo) tasks(ctx context.Context, machine, env string) ([]api.TaskView, error) {
	list, err := s.api(machine).get[[]api.TaskView](ctx, "/tasks?"+url.Values{"app": {model.AppID(env, appName)}}.Encode())
	return slices.DeleteFunc(list, func(t api.TaskView) bool { return t.Stop }), err
}

// last returns the newest deployment of the app in the environment.
func (s *Demo) last(ctx context.Context, env string) (*model.Deployment, error) {
	list, err := s.api(s.master()).get[[]*model.Deployment](ctx, "/deployments?"+url.Values{"app": {model.AppID(env, appName)}}.Encode())
	if err != nil {
		return nil, err
	}
	if len(list) == 0 {
		return nil, fmt.Errorf("no deployment of %s in %s is known", appName, env)
	}
	return slices.MaxFunc(list, func(a, b *model.Deployment) int { return a.StartedAt.Compare(b.StartedAt) }), nil
}

// master returns a master whose API answers, or the first one if none does.
func (s *Demo) master(except ...string) string {
	for _, m := range s.cluster.Masters() {
		if !slices.Contains(except, m.Name) && answers(s.socket(m.Name)) {
			return m.Name
		}
	}
	return s.cluster.Masters()[0].Name
}

// await polls check until it returns nil. After the limit it returns check's last
// error.
func await(ctx context.Context, limit time.Duration, check func(ctx context.Context) error) error {
	return awaitEvery(ctx, limit, pollInterval, check)
}

func awaitEvery(ctx context.Context, limit, pause time.Duration, check func(ctx context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	var last error
	for {
		err := check(ctx)
		if err == nil {
			return nil
		}
		if ctx.Err() == nil || last == nil || !errors.Is(err, context.DeadlineExceeded) {
			last = err
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("after %s still: %w", limit, last)
		case <-time.After(pause):
		}
	}
}

package chaos

import (
	"slices"
	"strings"
	"sync"
	"time"
)

// ClientStats are the results of all clients of one kind.
type ClientStats struct {
	Client     string        `json:"client"`
	Requests   int           `json:"requests"`
	Failed     int           `json:"failed"`
	LongestGap time.Duration `json:"longest_gap_ns"` // between two successful requests
	Slowest    time.Duration `json:"slowest_ns"`     // of the successful ones
	FirstError string        `json:"first_error,omitempty"`
}

func (t *ClientStats) add(o ClientStats) {
	t.Client = o.Client
	t.Requests += o.Requests
	t.Failed += o.Failed
	t.LongestGap = max(t.LongestGap, o.LongestGap)
	t.Slowest = max(t.Slowest, o.Slowest)
	if t.FirstError == "" {
		t.FirstError = o.FirstError
	}
}

// recorder records the results of all clients. Safe for concurrent use.
type recorder struct {
	mu   sync.Mutex
	seen map[string]*ClientStats
	good map[string]time.Time // last successful request
}

func newRecorder() *recorder {
	return &recorder{seen: map[string]*ClientStats{}, good: map[string]time.Time{}}
}

func (c *recorder) count(client string, began time.Time, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	t := c.seen[client]
	if t == nil {
		t = &ClientStats{Client: client}
		c.seen[client] = t
	}
	if c.good[client].IsZero() {
		c.good[client] = began
	}
	t.Requests++
	t.LongestGap = max(t.LongestGap, now.Sub(c.good[client]))
	if err != nil {
		if t.Failed++; t.FirstError == "" {
			t.FirstError = err.Error()
		}
		return
	}
	t.Slowest = max(t.Slowest, now.Sub(began))
	c.good[client] = now
}

// rest says that the time until a client's next request is no outage.
func (c *recorder) rest(client string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.good, client)
}

// since returns the time since the last successful request of the clients whose names start with kind.
func (c *recorder) since(kind string) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	var last time.Time
	for client, at := range c.good {
		if strings.HasPrefix(client, kind) && at.After(last) {
			last = at
		}
	}
	return time.Since(last)
}

// swap returns the results since the last call.
func (c *recorder) swap() (list []ClientStats) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, t := range c.seen {
		list = append(list, *t)
	}
	c.seen = map[string]*ClientStats{}
	slices.SortFunc(list, func(a, b ClientStats) int {
		if a.Client < b.Client {
			return -1
		}
		return 1
	})
	return list
}

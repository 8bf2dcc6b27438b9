package chaos

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"appliance/node/api"
	"appliance/raft/model"
	"appliance/raft/sleep"
)

// sameTime limits the wait for a moment in which all nodes have the same index:
// renewals of leases and sessions continue to increase it.
const sameTime = 30 * time.Second

// compareAnswers compares the answers of all nodes at the same index: all lists and all
// keys.
func (w *monitor) compareAnswers(ctx context.Context) {
	var last error
	for end := time.Now().Add(sameTime); time.Now().Before(end) && ctx.Err() == nil; sleep.For(ctx, 100*time.Millisecond) {
		differ, ok, err := w.compare(ctx)
		if !ok {
			last = err
			continue
		}
		w.results.check(sameRule, 1)
		if differ != "" {
			w.results.violate(sameRule, "%s", differ)
		}
		return
	}
	if ctx.Err() == nil {
		w.results.violate(sameRule, "the nodes never had the same index: %v", last)
	}
}

var lists = []string{"/apps?stale", "/tasks?stale", "/deployments?stale", "/releases?stale", "/services?stale", "/images?stale",
	"/environments?stale", "/tokens?stale", "/audit?stale&limit=1000"}

// compareHashes lets the cluster compare the states of all nodes at the same index.
func (w *monitor) compareHashes(ctx context.Context) {
	w.results.check(hashRule, 1)
	masters := w.cluster.Masters() // agents are not allowed to request it
	tries := 0
	err := retry(ctx, settleTime, func(ctx context.Context) error {
		tries++
		asked := masters[tries%len(masters)].Name
		i := slices.IndexFunc(w.nodes, func(n *node) bool { return n.name == asked })
		text, _, err := w.nodes[i].do(ctx, http.MethodPost, api.Prefix+"/upgrade/check", "{}")
		var got api.StateCheck
		if err == nil {
			err = json.Unmarshal(text, &got)
		}
		switch {
		case err != nil:
			return err
		case len(got.Diverged) > 0:
			w.results.violate(hashRule, "at index %d: %+v", got.Index, got.Diverged)
		case got.Nodes != len(w.nodes):
			return fmt.Errorf("%d of %d nodes reported the hash of their state at index %d", got.Nodes, len(w.nodes), got.Index)
		}
		return nil
	})
	if err != nil && ctx.Err() == nil {
		w.results.violate(hashRule, "the states could not be compared: %v", err)
	}
}

// alarmTail is the number of events read each time: far more than happen between two checks.
const alarmTail = 1000

// checkAlarms checks the events of the cluster: it compares the nodes' states each
// minute and reports a difference as an event.
func (w *monitor) checkAlarms(ctx context.Context) {
	for _, n := range w.nodes {
		ctx, cancel := context.WithTimeout(ctx, 10*lookEach)
		list, err := n.get[[]model.Event](ctx, fmt.Sprintf("%s/events?stale&limit=%d", api.Prefix, alarmTail))
		cancel()
		if err == nil {
			w.alarm(list)
			return
		}
	}
}

// alarm records new events about a different state as violations, each once.
func (w *monitor) alarm(list []model.Event) {
	w.results.check(alarmRule, 1)
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, e := range list {
		if e.Kind != "node" || !strings.Contains(e.Text, "has another state than") || e.Seq <= w.lastAlarm {
			continue
		}
		w.lastAlarm = e.Seq
		w.results.violate(alarmRule, "event: %s %s", e.Subject, e.Text)
	}
}

// compare compares the answers of all nodes. ok says that all had the same index before
// and after, so that the comparison is valid; differ describes the first difference.
func (w *monitor) compare(ctx context.Context) (differ string, ok bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, sameTime)
	defer cancel()
	index, err := w.index(ctx)
	if err != nil {
		return "", false, err
	}
	first := map[string]string{}
	for _, n := range w.nodes {
		for _, path := range append([]string{"/v1/kv/?recurse&stale"}, lists...) {
			if path[:3] != "/v1" {
				path = api.Prefix + path
			}
			text, _, err := n.do(ctx, "GET", path, "")
			if err != nil {
				return "", false, err
			}
			sum := fmt.Sprintf("%x", sha256.Sum256(text))
			if first[path] == "" {
				first[path] = sum
			} else if first[path] != sum && differ == "" {
				differ = fmt.Sprintf("%s and %s return different data for %s at index %d", w.nodes[0].name, n.name, path, index)
			}
		}
	}
	after, err := w.index(ctx)
	if err == nil && after != index {
		err = fmt.Errorf("the index moved from %d to %d", index, after)
	}
	return differ, err == nil, err
}

// index returns the index that all nodes have, or an error if they differ.
func (w *monitor) index(ctx context.Context) (uint64, error) {
	var index uint64
	for _, n := range w.nodes {
		st, err := n.status(ctx)
		if err != nil {
			return 0, err
		}
		if index != 0 && st.Index != index {
			return 0, fmt.Errorf("%s is at index %d, others at %d", n.name, st.Index, index)
		}
		index = st.Index
	}
	return index, nil
}

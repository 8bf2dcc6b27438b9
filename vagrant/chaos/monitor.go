package chaos

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	"appliance/node/api"
	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/vagrant"
	"appliance/vagrant/lab"
)

// The invariants of the cluster; those of the clients' requests are with the clients.
const (
	ownerRule     = "a task never changes its node"
	containerRule = "a task has at most one container"
	commitRule    = "no node is over-committed"
	vipRule       = "only one machine answers at the virtual IP address"
	auditRule     = "the hash chain of the audit log is valid"
	targetRule    = "the cluster recovers within 60 s after the faults"
	sameRule      = "all nodes return the same data at the end"
	hashRule      = "all nodes have the same state at the same index"
	alarmRule     = "the cluster's own checks find no diverged state"
)

// monitor checks the nodes' views of the cluster, containers and addresses.
type monitor struct {
	lab     *lab.Lab
	cluster vagrant.Cluster
	nodes   []*node
	results *results

	mu        sync.Mutex
	owners    map[string]string // task -> node
	lastAlarm uint64            // sequence number of the last event that was an alarm

	overlaps map[string]*overlap // used only by the goroutine that checks the VIP
}

// lookEach is the timeout of one request to one machine: a faulty one may not answer.
const lookEach = time.Second

// run checks until ctx ends.
func (w *monitor) run(ctx context.Context) {
	var group sync.WaitGroup
	every := func(d time.Duration, fn func(ctx context.Context)) {
		group.Go(func() {
			for ctx.Err() == nil {
				fn(ctx)
				sleep.For(ctx, d)
			}
		})
	}
	every(time.Second, w.checkStates)
	every(250*time.Millisecond, w.checkVIP)
	every(2*time.Second, w.checkContainers)
	every(7*time.Second, func(ctx context.Context) { w.checkAudit(ctx, auditTail) })
	every(5*time.Second, w.checkAlarms)
	group.Wait()
}

// checkStates checks every node's view of the cluster. A view may be outdated, but not
// inconsistent.
func (w *monitor) checkStates(ctx context.Context) {
	for _, n := range w.nodes {
		ctx, cancel := context.WithTimeout(ctx, lookEach)
		st, err := n.status(ctx)
		var tasks []api.TaskView
		if err == nil {
			tasks, err = n.get[[]api.TaskView](ctx, api.Prefix+"/tasks?stale")
		}
		cancel()
		if err == nil {
			w.inspect(n.name, st, tasks)
		}
	}
}

func (w *monitor) inspect(at string, st api.Status, tasks []api.TaskView) {
	for _, v := range st.Nodes {
		w.results.check(commitRule, 1)
		if !v.Used.Fits(v.Capacity) && v.Capacity != (model.Resources{}) {
			w.results.violate(commitRule, "%s reports %v used of %v on %s", at, v.Used, v.Capacity, v.Name)
		}
	}
	ports := map[string]string{}
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, t := range tasks {
		if t.Node == "" {
			continue
		}
		w.results.check(ownerRule, 1)
		if old := w.owners[t.ID]; old != "" && old != t.Node {
			w.results.violate(ownerRule, "%s reports task %s on %s; it was on %s", at, t.ID, t.Node, old)
		}
		w.owners[t.ID] = t.Node
		if !t.Live() {
			continue
		}
		for _, p := range t.Ports {
			key := fmt.Sprintf("%s port %d", t.Node, p)
			if other := ports[key]; other != "" && other != t.ID {
				w.results.violate(commitRule, "%s reports %s for both %s and %s", at, key, other, t.ID)
			}
			ports[key] = t.ID
		}
	}
}

// safeName is a task's id as its container's name contains it.
func safeName(id string) string {
	return strings.Map(func(r rune) rune {
		if r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9' {
			return r
		}
		return '-'
	}, id)
}

// checkContainers checks that no task runs in two containers, by the machines' control
// groups.
func (w *monitor) checkContainers(context.Context) {
	w.mu.Lock()
	known := map[string]string{}
	for id := range w.owners {
		known[safeName(id)] = id
	}
	w.mu.Unlock()
	where := map[string]string{}
	for _, m := range w.cluster.Machines {
		list, err := w.lab.Containers(m.Name)
		if err != nil {
			continue
		}
		for name := range list {
			id := known[name[:max(strings.LastIndexByte(name, '-'), 0)]] // a hash follows
			if id == "" {
				continue
			}
			w.results.check(containerRule, 1)
			if other := where[id]; other != "" {
				w.results.violate(containerRule, "task %s runs in two containers, on %s and on %s", id, other, m.Name)
			}
			where[id] = m.Name
		}
	}
}

// auditTail is the number of records that are verified during the run.
const auditTail = 500

// checkAudit verifies the newest records of the audit log; 0 means all.
func (w *monitor) checkAudit(ctx context.Context, newest int) {
	for _, n := range w.nodes {
		ctx, cancel := context.WithTimeout(ctx, 10*lookEach)
		log, err := n.get[api.AuditLog](ctx, fmt.Sprintf("%s/audit?stale&limit=%d", api.Prefix, newest))
		cancel()
		if err != nil {
			continue
		}
		w.results.check(auditRule, len(log.Records))
		if newest > 0 {
			log.Bound = newest // the log was truncated by the limit of the request
		}
		if bad := model.VerifyAudit(log.Records, log.Bound); bad != nil {
			w.results.violate(auditRule, "%s: record %d: %s", n.name, bad.Seq, bad.Why)
		}
		return
	}
}

// settled returns an error unless every node reports the same leader, all nodes ready,
// all apps with their desired number of instances, and all volumes with their copies.
func (w *monitor) settled(ctx context.Context) error {
	leader := ""
	for _, n := range w.nodes {
		st, err := n.status(ctx)
		if err != nil {
			return fmt.Errorf("%s: %w", n.name, err)
		}
		if !st.Fresh || st.Leader == "" || leader != "" && st.Leader != leader {
			return fmt.Errorf("%s: fresh %v, leader %q; others report the leader %q", n.name, st.Fresh, st.Leader, leader)
		}
		leader = st.Leader
		ready := 0
		for _, v := range st.Nodes {
			if v.Status == model.NodeReady && v.Alive && !v.Drain {
				ready++
			}
		}
		if ready != len(w.nodes) || len(st.Nodes) != ready {
			return fmt.Errorf("%s reports %d of %d nodes ready", n.name, ready, len(st.Nodes))
		}
		if err := copied(st.Volumes, len(w.cluster.Masters())); err != nil {
			return fmt.Errorf("%s: %w", n.name, err)
		}
		for _, a := range st.Apps {
			if a.Ready != a.Instances || a.Running != a.Instances || a.Deploying != nil {
				return fmt.Errorf("%s reports %d of %d instances of %s ready, %d running", n.name, a.Ready, a.Instances, a.ID, a.Running)
			}
		}
	}
	return nil
}

// why returns what 'appliance why' says of the app, to follow an error; "" if it is healthy, or there is no answer. The
// lab and its logs are gone when the report is read.
func (w *monitor) why(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, pageTime)
	defer cancel()
	why, err := w.nodes[0].get[api.Why](ctx, api.Prefix+"/why?stale&app="+appID)
	if err != nil || why.Healthy {
		return ""
	}
	return "; " + why.Summary
}

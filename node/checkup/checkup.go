// Package checkup collects the doctor's findings of all nodes, the links between them,
// and the history of errors.
package checkup

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"appliance/discovery/gossip"
	"appliance/lb/certs"
	"appliance/node/api"
	"appliance/node/doctor"
	"appliance/node/health"
	"appliance/node/membership"
	"appliance/node/statecheck"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/pki"
	"appliance/raft/state"
	"appliance/raft/wire"
	"appliance/sched"
)

// PathDoctor is the path of ServeHTTP on every node.
const PathDoctor = "/rpc/doctor"

const (
	// askTimeout limits the request to one node.
	askTimeout = 3 * time.Second
	// maxRequests limits the requests of a checkup at a time.
	maxRequests = 32
	// maxAnswer limits the size of one node's answer.
	maxAnswer = 512 << 10
	// maxWarnings limits the findings in the status; the doctor shows all.
	maxWarnings = 8
)

// Service does that on one node. It implements api.Checkups.
type Service struct {
	ID, Name  string // of this node
	Store     *state.Store
	Proposer  command.Proposer
	Keys      *pki.Keychain
	Gossip    *gossip.Gossip
	Members   *membership.Members
	Watchdogs *health.Watchdogs
	Client    *http.Client // to other nodes

	Cuts Cuts // as of the last Sample

	badLogs  sync.Map    // id of a master whose last report was that it cannot write its log -> badLog
	badDisks sync.Map    // id of a node whose last report was that, or a full disk -> when the first such report was seen
	quorum   atomic.Bool // most voters answer, and are not in badLogs
}

// ServeHTTP answers other nodes with the findings of this one.
func (c *Service) ServeHTTP(w http.ResponseWriter, _ *http.Request) {
	own, _ := c.Watchdogs.Findings()
	_ = json.NewEncoder(w).Encode(own) // the caller is gone if this fails
}

// Checkup asks every node for its findings.
func (c *Service) Checkup(ctx context.Context) doctor.Report {
	snap := c.Store.Snapshot()
	out := doctor.Report{Node: c.Name, Checked: []string{c.Name}, Checks: doctor.Checks, Ports: api.ReachablePorts(snap)}
	out.BackedUp = new(c.Members.Cluster().BackedUp)
	out.Findings = append(out.Findings, statecheck.Findings(snap)...)
	out.Findings = append(out.Findings, certificates(snap)...)
	if out.Findings == nil {
		out.Findings = []doctor.Finding{}
	}
	var mu sync.Mutex
	var wg sync.WaitGroup
	slots := make(chan struct{}, maxRequests)
	signs := map[string]sched.ProbeResult{} // of silent nodes, by name
	for m := range state.Nodes.All(snap) {
		if m.ID == c.ID || m.Status == model.NodeLeft || m.StartedAt.IsZero() {
			continue
		}
		wg.Go(func() {
			slots <- struct{}{}
			defer func() { <-slots }()
			list, err := c.ask(ctx, m)
			sign := sched.NotProbed
			if err != nil && !c.Members.Answers(m.ID) {
				sign = membership.Probe(ctx, m.Addr)
			}
			mu.Lock()
			defer mu.Unlock()
			signs[m.Name] = sign
			if err == nil {
				out.Checked = append(out.Checked, m.Name)
			}
			out.Findings = append(out.Findings, list...)
		})
	}
	wg.Wait()
	own, shared := c.current() // only now: ask relies on those that have appeared while it waited
	out.Findings = slices.Insert(out.Findings, 0, append(shared, own...)...)
	for i, f := range out.Findings {
		out.Findings[i] = f.Explained(signs[f.Subject])
	}
	slices.Sort(out.Checked)
	out.Findings = doctor.Join(doctor.Roots(out.Findings, c.Members.MasterNames()))
	doctor.Sort(out.Findings)
	return out
}

// current returns the findings of the watchdogs, but that of backups from the state as it is now: people ask right after a
// backup, and the board closes a finding only 10 s later.
func (c *Service) current() (own, shared []doctor.Finding) {
	own, shared = c.Watchdogs.Findings()
	var since time.Time
	if i := slices.IndexFunc(shared, func(f doctor.Finding) bool { return f.Code == doctor.OldBackup }); i >= 0 {
		since = shared[i].Since
		shared = slices.Delete(shared, i, i+1)
	}
	for _, f := range c.backup(c.Store.Snapshot()).Findings(time.Now()) {
		f.Since = since
		shared = append(shared, f)
	}
	return own, shared
}

// ask requests a node's own findings. If it does not answer, that is a finding, unless
// there is one already that explains it.
func (c *Service) ask(ctx context.Context, m *model.Node) ([]doctor.Finding, error) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	var list []doctor.Finding
	err := wire.Get(ctx, c.Client, "https://"+wire.WithPort(m.Addr)+PathDoctor, maxAnswer, &list)
	if err == nil {
		for i := range list {
			list[i].Node = m.Name
		}
		return list, nil
	}
	_, shared := c.Watchdogs.Findings()
	known := func(f doctor.Finding) bool {
		return f.Code == doctor.SilentNode && f.Subject == m.Name || f.Code == doctor.MastersAway && m.Role == model.RoleMaster
	}
	if !c.Members.Answers(m.ID) && slices.ContainsFunc(shared, known) {
		return nil, err
	}
	alerts := c.alerts(m.ID, m.Name)
	if slices.ContainsFunc(alerts, isHung) {
		return []doctor.Finding{doctor.HungDisk(m.Name)}, err
	}
	if slices.ContainsFunc(alerts, isOverload) {
		return alerts, err // that explains it
	}
	if c.Keys.Expired(time.Now()) || slices.ContainsFunc(alerts, isExpired) {
		return withoutStale(alerts, shared), err // nodes refuse expired certificates
	}
	return []doctor.Finding{{Code: doctor.NoAnswer, Severity: doctor.Error, Node: m.Name, What: m.Name + " does not send its findings",
		Why: err.Error(), Fix: "find out on that machine what is wrong with it: appliance doctor"}}, err
}

// alerts returns a node's own findings from gossip, which has only their titles.
func (c *Service) alerts(id, name string) (out []doctor.Finding) {
	for _, row := range c.Gossip.Rows() {
		if row.From != id {
			continue
		}
		for _, a := range row.Alerts {
			f := doctor.Finding{Code: doctor.Code(a.Code), Severity: doctor.Warning, Node: name, What: doctor.Code(a.Code).Title()}
			if a.Error {
				f.Severity = doctor.Error
			}
			out = append(out, f)
		}
	}
	return out
}

// Overloaded reports whether a node has the finding that it is overloaded.
func (c *Service) Overloaded(id string) bool {
	return slices.ContainsFunc(c.alerts(id, ""), isOverload)
}

func isHung(f doctor.Finding) bool        { return f.Code == doctor.DiskHangs }
func isOverload(f doctor.Finding) bool    { return f.Code == doctor.Overload }
func isExpired(f doctor.Finding) bool     { return f.Code == doctor.LeafCert && f.Severity == doctor.Error }
func isMastersAway(f doctor.Finding) bool { return f.Code == doctor.MastersAway }
func isStale(f doctor.Finding) bool       { return f.Code == doctor.StaleState }

// withoutStale removes the findings that a state is stale if no master answers: then
// every node has one.
func withoutStale(alerts, shared []doctor.Finding) []doctor.Finding {
	if slices.ContainsFunc(shared, isMastersAway) {
		return slices.DeleteFunc(alerts, isStale)
	}
	return alerts
}

// Findings returns what this node knows without asking: its own findings, those of the
// cluster, and the titles of those of other nodes.
func (c *Service) Findings() []doctor.Finding {
	own, shared := c.current()
	out := append(shared, own...)
	snap := c.Store.Snapshot()
	out = append(out, statecheck.Findings(snap)...)
	out = append(out, certificates(snap)...)
	for m := range state.Nodes.All(snap) {
		if m.ID != c.ID {
			out = append(out, withoutStale(c.alerts(m.ID, m.Name), shared)...)
		}
	}
	out = doctor.Roots(out, c.Members.MasterNames())
	doctor.Sort(out)
	return out
}

// Warnings returns the findings in one line each, the worst first.
func (c *Service) Warnings() []string {
	var out []string
	for _, f := range doctor.Join(c.Findings()) {
		line := fmt.Sprintf("%s (%s)", f.What, f.Code)
		if f.Node != "" {
			line = f.Node + ": " + line
		}
		out = append(out, line)
	}
	if more := len(out) - maxWarnings; more > 0 {
		out = append(out[:maxWarnings], fmt.Sprintf("and %d more; see: appliance doctor", more))
	}
	return out
}

// certificates returns what is wrong with the certificates of apps.
func certificates(snap *state.Snapshot) (out []doctor.Finding) {
	for _, p := range certs.Problems(snap, time.Now()) {
		f := doctor.Finding{Code: doctor.HostCert, Severity: doctor.Warning, Subject: p.Host, What: p.What, Why: p.Why, Fix: p.Fix}
		if p.Expired {
			f.Severity = doctor.Error
		}
		out = append(out, f)
	}
	return out
}

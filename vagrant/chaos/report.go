package chaos

import (
	"fmt"
	"slices"
	"strings"
	"text/tabwriter"
	"time"
)

// Report is the result of a run.
type Report struct {
	Seed         uint64           `json:"seed"`
	Took         time.Duration    `json:"took_ns"`
	Scenarios    []ScenarioReport `json:"scenarios"`
	Clients      []ClientStats    `json:"clients"`             // of all scenarios
	Acknowledged int              `json:"acknowledged_writes"` // keys and notes that were read back; unless these are all, the run is inconclusive
	Lost         int              `json:"lost_writes"`
	VolumeWrites int              `json:"volume_writes"` // with fsync, acknowledged and read back
	VolumeLost   int              `json:"lost_volume_writes"`
	Losses       []Loss           `json:"losses,omitempty"`
	Rules        []Rule           `json:"invariants"`
	Violations   int              `json:"violations"`
	Growth       []Growth         `json:"growth,omitempty"`
	Grown        []string         `json:"grown,omitempty"` // what has grown above its limit, or could not be checked
	Notes        []string         `json:"notes,omitempty"`
	Inconclusive string           `json:"meaningless,omitempty"` // the reason, if the run could not have found violations
}

// Good says whether the run was conclusive and found no violation and no growth.
func (r *Report) Good() bool { return r.Violations == 0 && r.Inconclusive == "" && len(r.Grown) == 0 }

const (
	// The least traffic for a conclusive run, for each scenario.
	minRequests = 100 // of all clients
	minWrites   = 50
	minOps      = 40
)

// finish fills in the totals and decides whether the run is conclusive.
func (r *run) finish() {
	rep := r.report
	rep.Took = time.Since(r.began)
	total := map[string]*ClientStats{}
	requests, faults := 0, 0
	effects := map[string]uint64{}
	var idle []string
	for _, p := range rep.Scenarios {
		for _, t := range p.Clients {
			if total[t.Client] == nil {
				total[t.Client] = &ClientStats{}
			}
			total[t.Client].add(t)
			requests += t.Requests
		}
		faults += p.Faults
		effects[p.Scenario] += min(p.Effect, uint64(p.Faults)<<32) // none without a fault
	}
	for name, n := range effects {
		if n == 0 {
			idle = append(idle, name)
		}
	}
	for _, t := range total {
		rep.Clients = append(rep.Clients, *t)
	}
	slices.SortFunc(rep.Clients, func(a, b ClientStats) int { return strings.Compare(a.Client, b.Client) })
	checkStalls(r.results, rep.Losses)
	if added := r.load.throttle.mean().Round(time.Millisecond); added > 0 {
		r.results.note("the host could not always carry the full load: clients paused %s longer on average", added)
	}
	unchecked, undone := r.unchecked(), r.neverDone()
	rep.Rules, rep.Notes = r.results.list()
	rep.Violations = r.results.violations()
	checked, missed := r.load.kv.counts()
	rep.Acknowledged = checked
	for _, p := range rep.Scenarios {
		rep.Acknowledged += p.Notes
	}
	for _, rule := range rep.Rules {
		if rule.Name == durableRule || rule.Name == noteRule {
			rep.Lost += rule.Violations
		}
		if rule.Name == volumeRule {
			rep.VolumeWrites, rep.VolumeLost = rule.Checks, rule.Violations
		}
	}
	r.growth()
	switch n := len(rep.Scenarios); {
	case n == 0 || faults == 0:
		rep.Inconclusive = "no fault was injected"
	case len(idle) > 0:
		rep.Inconclusive = "no fault had an effect in " + strings.Join(idle, ", ")
	case undone != "":
		rep.Inconclusive = "a step was never carried out: " + undone
	case unchecked != "":
		rep.Inconclusive = "too few checks of the invariant: " + unchecked
	case missed > 0:
		rep.Inconclusive = fmt.Sprintf("%d acknowledged writes could not be read back", missed)
	case requests < n*minRequests:
		rep.Inconclusive = fmt.Sprintf("only %d requests were made", requests)
	case rep.Acknowledged < n*minWrites:
		rep.Inconclusive = fmt.Sprintf("only %d writes were acknowledged", rep.Acknowledged)
	case r.load.lin.count() < n*minOps:
		rep.Inconclusive = fmt.Sprintf("the history for linearizability has only %d operations with a known outcome", r.load.lin.count())
	}
}

// perScenario are the invariants that must be checked at least once for each scenario,
// on average.
var perScenario = []string{durableRule, noteRule, volumeRule, linearRule, leaseRule, ownerRule, containerRule, commitRule, vipRule, auditRule, targetRule, hashRule, alarmRule}

// unchecked returns an invariant that was not checked often enough, or "".
func (r *run) unchecked() string {
	for _, rule := range perScenario {
		if r.results.checks(rule) < len(r.report.Scenarios) {
			return rule
		}
	}
	if r.results.checks(sameRule) == 0 {
		return sameRule
	}
	return ""
}

// Text is the output without --json.
func (r *Report) Text() string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	ms := func(d time.Duration) string { return fmt.Sprintf("%.2f s", d.Seconds()) }
	fmt.Fprintln(w, "SCENARIO\tFAULTS\tEFFECTS\tREQUESTS\tFAILED\tLONGEST OUTAGE (PAGES)\tLONGEST OUTAGE (KEYS)\tLONGEST OUTAGE (VOLUMES)\tRECOVERED AFTER")
	for _, p := range r.Scenarios {
		requests, failed := 0, 0
		gaps := map[string]time.Duration{}
		for _, t := range p.Clients {
			requests += t.Requests
			failed += t.Failed
			gaps[t.Client] = t.LongestGap
		}
		fmt.Fprintf(w, "%s\t%d\t%d\t%d\t%d\t%s\t%s\t%s\t%s\n", p.Scenario, p.Faults, p.Effect, requests, failed, ms(gaps["page"]), ms(gaps["kv write"]), ms(volumeGap(p.Clients)), ms(p.Settled))
	}
	fmt.Fprintln(w, "\nCLIENT\tREQUESTS\tFAILED\tLONGEST OUTAGE\tSLOWEST SUCCESS\tFIRST ERROR")
	for _, t := range r.Clients {
		fmt.Fprintf(w, "%s\t%d\t%d\t%s\t%s\t%.60s\n", t.Client, t.Requests, t.Failed, ms(t.LongestGap), ms(t.Slowest), strings.Join(strings.Fields(t.FirstError), " "))
	}
	fmt.Fprintln(w, "\nINVARIANT\tCHECKS\tVIOLATIONS")
	for _, rule := range r.Rules {
		fmt.Fprintf(w, "%s\t%d\t%d\n", rule.Name, rule.Checks, rule.Violations)
	}
	if len(r.Growth) > 0 {
		fmt.Fprintln(w, "\nPROCESS (FIRST, LAST)\tMEMORY\tGROWTH AT SIMILAR AGE\tMAPPED FILES\tHEAP\tAGE\tGOROUTINES\tOPEN FILES\tRESTARTS")
		for _, g := range r.Growth {
			grown := "-"
			if g.Pairs > 0 {
				grown = fmt.Sprintf("%+.1f %% (%d)", g.Memory, g.Pairs)
			}
			fmt.Fprintf(w, "%s\t%d, %d MiB\t%s\t%d, %d MiB\t%d, %d MiB\t%s, %s\t%d, %d\t%d, %d\t%d\n", g.Of, g.First.Memory>>20, g.Last.Memory>>20, grown,
				g.First.Mapped>>20, g.Last.Mapped>>20, g.First.Heap>>20, g.Last.Heap>>20, g.First.Age.Round(time.Second), g.Last.Age.Round(time.Second),
				g.First.Goroutines, g.Last.Goroutines, g.First.Files, g.Last.Files, g.Restarts)
		}
	}
	w.Flush()
	for _, p := range r.Scenarios {
		if len(p.Gaps) > 0 {
			fmt.Fprintf(&b, "\n%s: after each loss new connections failed for %v (limit %s)", p.Scenario, p.Gaps, maxGap)
		}
		for _, h := range p.Handovers {
			fmt.Fprintf(&b, "\n%s: %s handed over after %s; longest outage of writes through another master %s", p.Scenario, h.From, ms(h.Moved), ms(h.Gap))
		}
	}
	for _, rule := range r.Rules {
		for _, e := range rule.Examples {
			fmt.Fprintf(&b, "\nviolation: %s: %s", rule.Name, e)
		}
	}
	for _, n := range append(r.Notes, r.Grown...) {
		fmt.Fprintf(&b, "\nnote: %s", n)
	}
	if r.Inconclusive != "" {
		fmt.Fprintf(&b, "\nthe run is inconclusive: %s", r.Inconclusive)
	}
	b.WriteString(r.volumesText())
	fmt.Fprintf(&b, "\n%d acknowledged writes of keys and notes read back, %d lost; %d violations; seed %d; took %s", r.Acknowledged, r.Lost, r.Violations, r.Seed, r.Took.Round(time.Second))
	return strings.TrimPrefix(b.String(), "\n")
}

package chaos

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"appliance/raft/sleep"
	"appliance/vagrant/chaos/fault"
	"appliance/vagrant/demo"
)

const (
	movesRule = "no request fails while the virtual IP address moves as planned"
	lossRule  = "each loss of the virtual IP address's holder causes one short gap"

	// prober is the client that measures gaps: it starts a request on a new connection at
	// each proberEvery, whether or not earlier ones have ended.
	prober      = "busy: probe"
	proberEvery = 20 * time.Millisecond
	proberLimit = 2500 * time.Millisecond
	// maxGap limits the time in which probes fail after a loss. It leaves room for a busy host,
	// and is below the 0.7 s that a takeover by the timers of VRRP alone takes.
	maxGap = 500 * time.Millisecond
	// staleTime is how long after a loss a request may get an idle connection to the lost machine.
	staleTime = 2 * time.Second
	// maxFailures limits the failures that are kept. A gap has some dozens.
	maxFailures = 100_000
)

// losses are the steps that take a machine from all its visitors at once.
var losses = []string{fault.Kill, PowerOff, unplug, fault.Loss}

// only says whether all steps do one of some things to the holder of the virtual IP address.
func (sc Scenario) only(do ...string) bool {
	return !slices.ContainsFunc(sc.Steps, func(st Step) bool { return !slices.Contains(do, st.Do) || st.On != "vip" })
}

// span is the time of a step or a request.
type span struct {
	what         string
	began, ended time.Time
	err          error
	kept         bool // the request may have used an older connection
}

// visitors are the mixed load of a scenario that only moves the virtual IP address or takes
// away its holder. They use an app that has no volume and runs on agents, so that nothing
// but the address depends on a master.
type visitors struct {
	stats *recorder
	stop  func() // waits for the end of all requests

	mu       sync.Mutex
	failures []span
}

func (v *visitors) report(client string, kept bool, began time.Time, err error) {
	v.stats.count(client, began, err)
	v.mu.Lock()
	defer v.mu.Unlock()
	if err != nil && len(v.failures) < maxFailures {
		v.failures = append(v.failures, span{client, began, time.Now(), err, kept})
	}
}

// startVisitors deploys the app and starts its visitors. Some keep their connections, others
// open new ones to each holder. With moves, there is a request of each kind that lasts as
// long as the scenario.
func (r *run) startVisitors(ctx context.Context, sc Scenario, length time.Duration) (*visitors, error) {
	d, err := r.demo()
	if err != nil {
		return nil, err
	}
	app, err := d.DeployBusy(ctx)
	if err != nil {
		return nil, fmt.Errorf("deploy the app for the mixed load: %w", err)
	}
	v := &visitors{stats: newRecorder()}
	running, stopAll := context.WithCancel(ctx)
	keeping, stopKeeping := context.WithTimeout(running, length-time.Second) // before the longest requests end
	kept, fresh := demo.Crowd{Each: 1, Transfer: 2 * time.Second}, demo.Crowd{Each: 1, Transfer: 2 * time.Second, Fresh: true}
	if sc.only(move) {
		kept.Transfer, fresh.Transfer = length, 4*time.Second
	}
	var group sync.WaitGroup
	for crowd, stop := range map[demo.Crowd]<-chan struct{}{kept: keeping.Done(), fresh: running.Done()} {
		group.Go(func() {
			app.Visit(ctx, crowd, stop, func(kind string, began time.Time, err error) { v.report("busy: "+kind, !crowd.Fresh, began, err) })
		})
	}
	group.Go(func() {
		for ; running.Err() == nil; sleep.For(running, proberEvery) {
			group.Go(func() {
				began := time.Now()
				ctx, cancel := context.WithTimeout(ctx, proberLimit)
				defer cancel()
				v.report(prober, false, began, app.Probe(ctx))
			})
		}
	})
	v.stop = sync.OnceFunc(func() {
		stopAll()
		stopKeeping()
		group.Wait()
		if err := retry(context.WithoutCancel(ctx), settleTime, app.Remove); err != nil {
			r.results.violate(targetRule, "the app of the mixed load cannot be removed: %v", err)
		}
	})
	return v, nil
}

// check checks what the visitors noticed of a scenario's steps, and adds their results to its
// report. They must have stopped.
func (v *visitors) check(results *results, sc Scenario, steps []span, p *ScenarioReport) {
	rule := lossRule
	if sc.only(move) {
		rule = movesRule
		checkPages(results, p.Clients)
		for _, f := range v.failures {
			results.violate(rule, "%s", f.after(steps))
		}
	} else {
		p.Gaps = checkLosses(results, steps, v.failures)
	}
	if p.Refused > 0 {
		results.violate(rule, "%d of %d steps were not carried out", p.Refused, p.Refused+p.Faults)
	}
	for _, c := range v.stats.swap() {
		p.Clients = append(p.Clients, c)
		results.check(rule, c.Requests)
		if c.Failed == c.Requests {
			results.violate(rule, "no request of client %q succeeded: %s", c.Client, c.FirstError)
		}
	}
}

// checkPages checks that no client of Notejam has noticed the moves.
func checkPages(results *results, clients []ClientStats) {
	for _, c := range clients {
		if !strings.HasPrefix(c.Client, "page") && c.Client != "note" {
			continue
		}
		results.check(movesRule, c.Requests)
		if c.Failed > 0 {
			results.violate(movesRule, "%d of %d requests of client %q: %s", c.Failed, c.Requests, c.Client, c.FirstError)
		}
	}
}

// checkLosses checks that requests have failed only at the losses, and returns the gap of
// each: the time from the start of the first probe that failed to that of the one after the
// last. Requests that are in progress at a loss may be cut, but must not hang.
func checkLosses(results *results, steps, failures []span) (gaps []time.Duration) {
	gaps = make([]time.Duration, len(steps))
	probes := make([][]span, len(steps)) // that failed
	slices.SortFunc(failures, func(a, b span) int { return a.began.Compare(b.began) })
	for _, f := range failures {
		after := maxGap
		if f.kept {
			after = staleTime
		}
		i := slices.IndexFunc(steps, func(st span) bool { return f.ended.After(st.began) && f.began.Before(st.ended.Add(after)) })
		switch {
		case i < 0 || errors.Is(f.err, demo.ErrHung):
			results.violate(lossRule, "%s", f.after(steps))
		case f.what == prober:
			probes[i] = append(probes[i], f)
			gaps[i] = (f.began.Sub(probes[i][0].began) + proberEvery).Round(time.Millisecond)
		}
	}
	for i, gap := range gaps {
		if gap > maxGap {
			failed := probes[i]
			results.violate(lossRule, "step %d (%s): new connections failed for %s, %d in all; first, %s; last, %s",
				i+1, steps[i].what, gap, len(failed), failed[0].after(steps), failed[len(failed)-1].after(steps))
		}
	}
	return gaps
}

// after describes a request that failed, and when.
func (f span) after(steps []span) string {
	when := "before the first step"
	for i, st := range steps {
		if f.ended.After(st.began) {
			when = fmt.Sprintf("%s after step %d (%s)", f.ended.Sub(st.ended).Round(time.Millisecond), i+1, st.what)
		}
	}
	return fmt.Sprintf("%s failed %s, at an age of %s: %v", f.what, when, f.ended.Sub(f.began).Round(time.Millisecond), f.err)
}

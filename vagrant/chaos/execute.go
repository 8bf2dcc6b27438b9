package chaos

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"appliance/raft/sleep"
	"appliance/vagrant/chaos/fault"
)

// ScenarioReport is the result of one scenario.
type ScenarioReport struct {
	Scenario string        `json:"scenario"`
	Faults   int           `json:"faults"`
	Refused  int           `json:"refused,omitempty"` // because the masters would have lost their quorum, or had no leader
	Effect   uint64        `json:"effect"`            // number of effects: processes killed or stopped, frames dropped, disk operations delayed or refused, clocks and addresses changed
	Took     time.Duration `json:"took_ns"`
	Settled  time.Duration `json:"settled_ns"` // from the end of the faults to the recovery of the cluster
	Notes    int           `json:"notes"`      // acknowledged and read back
	Clients  []ClientStats `json:"clients"`
	// Handovers are the reactions of leaders to disk faults.
	Handovers []Handover `json:"handovers,omitempty"`
	// Gaps are the times in which new connections to the virtual IP address failed, one for each loss of its holder.
	Gaps []time.Duration `json:"gaps_ns,omitempty"`
}

// runScenario runs one scenario, ends its faults, waits for the recovery and checks the
// results.
func (r *run) runScenario(ctx context.Context, sc Scenario, length time.Duration) error {
	if sc.Skewed && !r.skewed(ctx) {
		r.results.note("%s was skipped: it needs the test build (make build-skewed)", sc.Name)
		return nil
	}
	r.logf("== %s: %s", sc.Name, sc.What)
	r.results.enter(sc.Name)
	defer r.results.enter("")
	if sc.starves() {
		defer r.watchOverload(ctx)()
		defer r.load.throttle.suspend()()
	}
	r.harm = harm{}
	verifyVolumes := r.watchVolumes(ctx, sc)
	var mixed *visitors
	if sc.only(move) || sc.only(losses...) {
		var err error
		if mixed, err = r.startVisitors(ctx, sc, length); err != nil {
			if ctx.Err() == nil { // the results so far are still worth a report
				r.results.violate(targetRule, "%s was not run: %v", sc.Name, err)
			}
			return ctx.Err()
		}
		defer mixed.stop()
		defer r.load.throttle.suspend()()
	}
	var done []span // steps
	p := ScenarioReport{Scenario: sc.Name}
	before := r.hits()
	began := time.Now()
	ends := began.Add(length)
	if !sc.Long && r.o.For == 0 {
		ends = began // it ends with its last fault
	}
	events := sc.events(length)
	var group sync.WaitGroup
	defer group.Wait()
	handovers := make(chan Handover, len(events))
	old := ""      // the last leader with a disk fault
	start := began // of the timetable
	if len(events) > 0 && mixed == nil {
		start = began.Add(-min(events[0].at, began.Sub(r.checked)))
	}
	for _, e := range events {
		sleep.For(ctx, time.Until(start.Add(e.at)))
		if mixed != nil { // on a slow host all steps are carried out, too, and keep their distance
			_ = retry(ctx, settleTime, func(ctx context.Context) error { _, err := r.spareHolder(ctx); return err }) // or the step is refused
			start = time.Now().Add(-e.at)
			ends = start.Add(length)
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
		leader := ""
		if e.step.Yields {
			leader = r.currentLeader(ctx)
		}
		at := time.Now()
		a, err := r.retryStep(ctx, e.step)
		if ctx.Err() != nil {
			return ctx.Err()
		}
		r.recordStep(sc.Name, e.step, err)
		switch {
		case err == nil:
			p.Faults++
			if a.Until.After(ends) {
				ends = a.Until
			}
			r.logf("   %s", a.Title)
			done = append(done, span{what: a.Title, began: at, ended: time.Now()})
			if e.step.Do == unplug && !e.step.Replaced {
				group.Go(func() { sleep.For(ctx, e.step.For); _ = r.lab.Link(a.Machines[0], true) }) // or heal does it
			}
			if e.step.Yields {
				old = a.Machines[0]
				group.Go(func() { handovers <- r.watchHandover(ctx, a, leader) })
			}
			if e.step.Shown {
				group.Go(func() { r.shown(ctx, e.step.Do, a) })
			}
		default:
			p.Refused++
			r.logf("   refused: %s %s: %v", e.step.Do, e.step.On, err)
		}
		if err == nil && (e.step.Do == PowerOff || slices.Contains(actions, e.step.Do)) {
			p.Effect++
		}
	}
	sleep.For(ctx, time.Until(ends))
	r.awaitEnd(ctx)
	if r.hits() > before { // a power-off resets a machine's count
		p.Effect += r.hits() - before
	}
	healed := time.Now()
	group.Go(func() { r.heal(ctx) }) // usually nothing is left
	r.awaitRecovery(ctx)
	r.awaitRotation(ctx)
	p.Settled, p.Took = time.Since(healed), time.Since(began)
	group.Wait()
	if mixed != nil {
		mixed.stop()
	}
	if ctx.Err() != nil {
		return ctx.Err() // writes that an interrupted run cannot read back are not lost
	}
	close(handovers)
	if old != "" {
		r.checkHandovers(&p, handovers)
		r.checkFollower(ctx, old)
	}
	verifyVolumes()
	group.Go(func() { r.readVolumes(ctx, sc) })
	group.Go(func() { r.monitor.compareHashes(ctx) })
	r.readBack(ctx, &p)
	group.Wait()
	r.checked = time.Now()
	if r.o.For > 0 || !slices.Equal(r.o.Scenarios, []string{"short"}) { // that set ends before growthTime
		r.sizes = append(r.sizes, r.measure(ctx))
	}
	if !sc.calm() {
		r.calm = time.Since(r.began)
	}
	p.Clients = r.load.stats.swap()
	checkVolumeClients(r.results, sc, p)
	if mixed != nil {
		mixed.check(r.results, sc, done, &p)
	}
	r.report.Scenarios = append(r.report.Scenarios, p)
	r.logf("   %d faults; recovered %.1f s after they ended; %d violations so far", p.Faults, p.Settled.Seconds(), r.results.violations())
	return nil
}

// checkHandovers checks the handovers of leaders with disk faults.
func (r *run) checkHandovers(p *ScenarioReport, all <-chan Handover) {
	for h := range all {
		if h.led() {
			h.verify(r.results)
			p.Handovers = append(p.Handovers, h)
		}
	}
	if len(p.Handovers) == 0 {
		r.results.violate(handoverRule, "no disk fault hit the leader")
	}
}

// readBack checks that every acknowledged write can be read.
func (r *run) readBack(ctx context.Context, p *ScenarioReport) {
	if err := retry(ctx, settleTime, func(ctx context.Context) error { return r.load.kv.check(ctx, r.load.randomNode()) }); err != nil && ctx.Err() == nil {
		r.results.violate(targetRule, "the keys cannot be read back: %v", err)
	}
	p.Notes += r.load.checkNotes(ctx)
}

// runStep carries out one step.
func (r *run) runStep(ctx context.Context, st Step) (Active, error) {
	switch st.Do {
	case PowerOff:
		if lying, err := r.lab.Lying(); err == nil && !lying {
			r.results.note("machines without power kept what they had not synced: the lab was started without --lying-disks")
		}
	case rotate:
		return r.rotate(ctx)
	case move:
		return r.moveVIP(ctx)
	}
	if st.Replaced {
		return r.lose(ctx, st)
	}
	if st.Bypassed {
		return r.bypass(ctx, st)
	}
	if st.On == "volume" && st.Do != wipe {
		if _, err := r.gather(ctx, st.On); err != nil {
			return Active{}, err
		}
	}
	gs := groups(st.On)
	for _, g := range gs {
		for i, word := range g {
			g[i] = r.replaceTurn(word)
		}
	}
	spec := st.Spec
	spec.Kind, spec.Groups, spec.For = st.Do, gs, st.For
	a, err := r.inject(ctx, spec)
	if err == nil {
		r.harm.add(r.cluster, spec, a.groups)
	}
	return a, err
}

// inject begins a fault, or does one of the actions that take machines away.
func (r *run) inject(ctx context.Context, spec Spec) (Active, error) {
	if !slices.Contains(actions, spec.Kind) {
		return r.control.Begin(ctx, spec)
	}
	list, err := r.control.resolve(ctx, spec.Groups[:1])
	if err == nil {
		err = r.control.canSpare(ctx, list[0])
	}
	if err != nil {
		return Active{}, err
	}
	for _, m := range list[0] {
		switch spec.Kind {
		case wipe:
			err = errors.Join(err, r.lab.Wipe(ctx, m))
		case unplug: // unlike with a loss of all frames, its kernel knows it
			err = errors.Join(err, r.lab.Link(m, false))
		case restart:
			err = errors.Join(err, r.lab.Stop(ctx, m), r.lab.Start(ctx, m))
		}
	}
	return Active{Title: spec.Kind + " " + strings.Join(list[0], " "), Machines: list[0], groups: list}, err
}

// replaceTurn replaces the selectors next and nextmaster by a machine.
func (r *run) replaceTurn(word string) string {
	switch word {
	case "next":
		r.next++
		return r.cluster.Machines[(r.next-1)%len(r.cluster.Machines)].Name
	case "nextmaster":
		masters := r.cluster.Masters()
		r.nextM++
		return masters[(r.nextM-1)%len(masters)].Name
	}
	return word
}

// awaitEnd waits until the machines have ended their faults. They count the time of one from when they have begun it, which
// is later on a slow host.
func (r *run) awaitEnd(ctx context.Context) {
	_ = retry(ctx, settleTime, func(ctx context.Context) error { // or heal ends them
		list, err := r.control.List(ctx)
		if len(list) > 0 {
			return errors.New("a fault is in force")
		}
		return err
	})
}

func (r *run) heal(ctx context.Context) {
	if err := retry(ctx, settleTime, r.control.Heal); err != nil {
		r.results.violate(targetRule, "the faults cannot be ended: %v", err)
	}
	st, err := r.lab.Status(ctx)
	if err != nil {
		return
	}
	for _, m := range st.Machines { // a failed step may have left one powered off or stopped
		if m.Power == "off" || m.Service != nil && m.Service.State == "stopped" && m.Member {
			if err := r.lab.Start(ctx, m.Name); err != nil {
				r.results.violate(targetRule, "%s cannot be started: %v", m.Name, err)
			}
		}
	}
}

// awaitRecovery waits until the cluster has recovered; too late is a violation.
func (r *run) awaitRecovery(ctx context.Context) {
	r.results.check(targetRule, 1)
	if err := retry(ctx, settleTime, r.monitor.settled); err != nil && ctx.Err() == nil {
		r.results.violate(targetRule, "%v%s", err, r.monitor.why(ctx))
		// Later scenarios should not start with this one's problems.
		if err := retry(ctx, 2*settleTime, r.monitor.settled); err != nil {
			r.logf("   still not recovered: %v", err)
		}
	}
}

// hits is the sum of the effects that the machines have counted.
func (r *run) hits() (n uint64) {
	for _, m := range r.cluster.Machines {
		list, _ := r.lab.Ended(m.Name)
		for _, e := range list {
			n += e.Hits
		}
	}
	return n
}

// skewed says whether the lab's binary is the test build.
func (r *run) skewed(ctx context.Context) bool {
	out, err := r.lab.Output(ctx, r.cluster.Machines[0].Name, "appliance", "--version")
	return err == nil && strings.Contains(string(out), fault.SkewedMark)
}

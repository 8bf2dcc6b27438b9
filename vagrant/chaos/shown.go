package chaos

import (
	"context"
	"math"
	"slices"
	"sync"
	"time"

	"appliance/node/api"
	"appliance/node/doctor"
	"appliance/raft/sleep"
)

const shownRule = "'appliance net' and 'appliance doctor' show one-way links and wrong clocks"

const (
	// shownTime limits the time from a fault to the doctor's finding. Calls must fail
	// for some seconds until a link counts as broken, and it must stay broken for
	// five; the rest allows for a busy machine.
	shownTime = 12 * time.Second
	// showEvery is the pause between two requests to a node, and doctorTime the
	// timeout of one.
	showEvery  = time.Second
	doctorTime = 10 * time.Second
)

// shown checks that one of the nodes that can detect the fault shows it in time.
func (r *run) shown(ctx context.Context, kind string, a Active) {
	r.results.check(shownRule, 1)
	began := time.Now()
	ends := began.Add(shownTime)
	if a.Until.Before(ends) {
		ends = a.Until
	}
	searchCtx, found := context.WithCancel(ctx)
	defer found()
	var mu sync.Mutex
	by, after := "", time.Duration(0)
	var group sync.WaitGroup
	for _, n := range r.load.nodes {
		if !canDetect(kind, a, n.name) {
			continue
		}
		group.Go(func() {
			for asked := time.Now(); searchCtx.Err() == nil && asked.Before(ends); asked = time.Now() {
				if n.shows(searchCtx, kind, a) {
					mu.Lock()
					if by == "" {
						by, after = n.name, asked.Sub(began)
					}
					mu.Unlock()
					found()
				}
				sleep.For(searchCtx, showEvery)
			}
		})
	}
	group.Wait()
	switch {
	case by != "":
		r.logf("   %s: shown by %s after %.1f s", a.Title, by, after.Seconds())
	case ctx.Err() == nil:
		r.results.violate(shownRule, "no node has shown %s within %s", a.Title, ends.Sub(began).Round(time.Millisecond))
	}
}

// canDetect says whether a machine can detect the fault: a one-way link is detected by
// the side that still receives, a wrong clock by every other machine.
func canDetect(kind string, a Active, machine string) bool {
	if kind == OneWay {
		return slices.Contains(a.groups[0], machine)
	}
	return !slices.Contains(a.Machines, machine)
}

// shows says whether net and doctor of a node show the fault. The doctor, which queries
// all nodes, is called only after net shows it.
func (n *node) shows(ctx context.Context, kind string, a Active) bool {
	ctx, cancel := context.WithTimeout(ctx, doctorTime)
	defer cancel()
	matrix, err := n.get[api.Net](ctx, api.Prefix+"/net")
	if err != nil || !inNet(matrix, kind, a) {
		return false
	}
	report, err := n.get[doctor.Report](ctx, api.Prefix+"/doctor")
	return err == nil && inReport(report, matrix, kind, a)
}

// inNet says whether the network matrix shows the fault: one of the one-way links, or
// the clocks of all machines with about the right offset.
func inNet(matrix api.Net, kind string, a Active) bool {
	if kind == OneWay {
		return slices.ContainsFunc(matrix.Faults, a.oneWay)
	}
	for _, m := range a.Machines {
		if !slices.ContainsFunc(matrix.Nodes, func(v api.NetNode) bool {
			return v.Name == m && v.ClockMS != nil && math.Abs(*v.ClockMS/float64(a.offset.Milliseconds())-1) < 0.5
		}) {
			return false
		}
	}
	return len(a.Machines) > 0
}

// oneWay says whether a broken link is one of the fault's.
func (a Active) oneWay(f api.NetFault) bool {
	return f.Kind == "one-way" && slices.Contains(a.groups[0], f.From) && slices.Contains(a.groups[1], f.To)
}

// inReport says whether the doctor has found the fault: such a link with the text of
// the matrix, or the clocks of all machines.
func inReport(report doctor.Report, matrix api.Net, kind string, a Active) bool {
	if kind == OneWay {
		return slices.ContainsFunc(matrix.Faults, func(l api.NetFault) bool {
			return a.oneWay(l) && slices.ContainsFunc(report.Findings, func(f doctor.Finding) bool { return f.Code == doctor.BrokenLink && f.What == l.What })
		})
	}
	for _, m := range a.Machines {
		if !slices.ContainsFunc(report.Findings, func(f doctor.Finding) bool { return f.Code == doctor.ClockOffset && f.Node == m }) {
			return false
		}
	}
	return len(a.Machines) > 0
}

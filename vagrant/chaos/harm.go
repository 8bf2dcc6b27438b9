package chaos

import (
	"slices"

	"appliance/vagrant"
	"appliance/vagrant/chaos/fault"
)

const unnoticedRule = "faults of other machines cause no I/O error and no restart of an app"

// harm is what the steps of a scenario have done to machines. Those with Replaced do not count: see lose.
type harm struct {
	ended  []string // lost their processes
	absent []string // were down for a while, or cut off from most masters
	master bool     // one of them is a master, so volumes may have moved
}

// add records a fault or an action. groups has the names of its targets.
func (h *harm) add(cluster vagrant.Cluster, spec Spec, groups [][]string) {
	isMaster := func(name string) bool { m, _ := cluster.Machine(name); return m.Master() }
	for i, group := range groups {
		for _, name := range group {
			switch {
			case spec.Kind == PowerOff, spec.Kind == wipe:
				h.ended = append(h.ended, name)
			case spec.Kind == unplug, spec.Kind == restart && isMaster(name),
				(spec.Kind == Partition || spec.Kind == OneWay) && cutOff(cluster, groups, i),
				disables(fault.Fault{Kind: spec.Kind, Percent: spec.Percent, Rate: spec.Rate, Delay: spec.Delay, Offset: spec.Offset}):
				h.absent = append(h.absent, name)
			default:
				continue
			}
			h.master = h.master || isMaster(name)
		}
	}
}

// cutOff reports whether group i of a partition is separated from most masters. A single group is from all other machines.
func cutOff(cluster vagrant.Cluster, groups [][]string, i int) bool {
	n := 0
	for _, m := range cluster.Masters() {
		if !slices.Contains(groups[i], m.Name) && (len(groups) == 1 || slices.Contains(slices.Concat(groups...), m.Name)) {
			n++
		}
	}
	return n > len(cluster.Masters())/2
}

// excuses reports whether an app of that machine may have been restarted, or had I/O errors. A host that is absent
// while its volume moves loses the files that others lock meanwhile (nfs/DESIGN.md, "The grace period").
func (h harm) excuses(machine string) bool {
	return slices.Contains(h.ended, machine) || h.master && slices.Contains(h.absent, machine)
}

// checkNoticed checks the errors and restarts of writers since the last call. when begins the messages.
func (l *load) checkNoticed(when string, h harm) {
	for _, w := range l.writers {
		n := w.swapNoticed()
		if h.excuses(w.app.name) {
			continue
		}
		l.results.check(unnoticedRule, 1)
		if n.errors > 0 {
			l.results.violate(unnoticedRule, "%s: %d errors of client %q: %s", when, n.errors, w.client, n.first)
		}
		if n.restarts > 0 {
			l.results.violate(unnoticedRule, "%s: the app of client %q was restarted", when, w.client)
		}
	}
}

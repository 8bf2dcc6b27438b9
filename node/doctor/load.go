package doctor

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

const (
	// lateWarn is a delay that users notice. After lateError other nodes take
	// this one for silent.
	lateWarn, lateError = time.Second, 3 * time.Second
	// highPressure is the share of time from which a resource is named as the cause.
	highPressure = 0.3
	// saturated is the pressure of the processors from which writes seem to hang on any disk.
	saturated = 0.9
	// lateFor is how long a delay stays in Load.Late, with a margin.
	lateFor = 12 * time.Second
)

func checkLoad(s *Sample, previous Previous) []Finding {
	sev := (Level{lateWarn.Seconds(), lateError.Seconds()}).Severity(s.Load.Late.Seconds(), previous(Overload))
	if sev == Fine {
		return nil
	}
	f := Finding{Code: Overload, Severity: sev, What: "the processors are overloaded: answers take " + short(s.Load.Late.Round(100*time.Millisecond)),
		Why: fmt.Sprintf("processes wait for a processor %.0f %% of the time, so apps here answer late, too; they are not moved to other nodes for that", 100*s.Load.CPU),
		Fix: "see which processes use them: top; limit or scale down the apps of this node: appliance ps --node " + s.Node}
	switch {
	case s.Now.Before(s.Load.HungAt.Add(s.Load.Late+lateFor)) && s.Load.CPU < saturated:
		f.What = strings.Replace(f.What, "the processors are overloaded", "the node has waited for its disk", 1)
		f.Why, f.Fix = "a write did not return for seconds", fixHung
	case s.Load.IO >= highPressure && s.Load.IO > s.Load.CPU:
		f.What = strings.Replace(f.What, "processors are", "disk is", 1)
		f.Why = fmt.Sprintf("processes wait for the disk %.0f %% of the time, so apps here answer late, too; they are not moved to other nodes for that", 100*s.Load.IO)
		f.Fix = "see which processes use it: iostat -x 1; iotop"
	case s.Load.CPU < highPressure:
		f.What = strings.Replace(f.What, "the processors are overloaded", "the machine pauses at times", 1)
		f.Why = "no process waits for a processor, and yet timers are late"
		f.Fix = "if it is a virtual machine, its host may be overloaded: see steal time (st) in top here, and top on the host"
	}
	return []Finding{f}
}

// consequences are the codes that an overloaded machine can cause, on itself or
// on nodes that depend on it.
var consequences = []Code{DiskWrites, ClockOffset, ClockStep, Tolerance, MastersAway, StaleState, PartDown, BrokenLink, SilentNode, NoAnswer}

// Roots leaves out findings that an overload explains: nodes that get no
// processor time are silent, miss others, and look like broken links. masters
// are the names of the voters.
func Roots(list []Finding, masters []string) []Finding {
	loaded := func(name string) bool {
		return slices.ContainsFunc(list, func(f Finding) bool { return f.Code == Overload && f.Node == name && name != "" })
	}
	out := []Finding{}
	for _, f := range list {
		if !slices.Contains(consequences, f.Code) || !concerns(f, loaded, masters) {
			out = append(out, f)
		}
	}
	if left := len(list) - len(out); left > 0 {
		out[slices.IndexFunc(out, func(f Finding) bool { return f.Code == Overload })].Hidden = left
	}
	return out
}

// concerns reports whether a finding is about an overloaded node: the node
// itself, an end of a link, or a master that does not answer.
func concerns(f Finding, loaded func(string) bool, masters []string) bool {
	switch from, to, link := strings.Cut(f.Subject, linkArrow); {
	case f.What == noLeader:
		return slices.ContainsFunc(masters, loaded)
	case f.Code == Tolerance || f.Code == MastersAway: // Why has their names, see noAnswer
		away := strings.FieldsFunc(f.Why, func(r rune) bool { return strings.ContainsRune(",; ", r) })
		return slices.ContainsFunc(masters, func(m string) bool { return loaded(m) && slices.Contains(away, m) })
	case link:
		return loaded(from) || loaded(to)
	}
	return loaded(f.Node) || loaded(f.Subject)
}

// Join merges the overload findings of several machines into one.
func Join(list []Finding) []Finding {
	var loads, rest []Finding
	for _, f := range list {
		if f.Code == Overload {
			loads = append(loads, f)
		} else {
			rest = append(rest, f)
		}
	}
	if len(loads) < 2 {
		return list
	}
	Sort(loads)
	one := loads[0]
	var names, why []string
	hidden := 0
	for _, f := range loads {
		names, why, hidden = append(names, f.Node), append(why, f.Node+": "+f.What), hidden+f.Hidden
	}
	slices.Sort(names)
	one.Node, one.Subject, one.Why, one.Hidden = "", strings.Join(names, ", "), strings.Join(why, "; "), hidden
	one.What = fmt.Sprintf("%d machines are overloaded: %s", len(names), one.Subject)
	rest = append(rest, one)
	Sort(rest)
	return rest
}

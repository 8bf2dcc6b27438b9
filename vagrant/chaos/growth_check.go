package chaos

import (
	"fmt"
	"slices"
	"time"

	"appliance/vagrant"
)

// Growth compares sizes after the warm-up with those at the end, for the processes
// of one machine or of all masters or agents.
type Growth struct {
	Of       string  `json:"of"`
	First    Size    `json:"first"` // medians of the first and the last third
	Last     Size    `json:"last"`
	Restarts int     `json:"restarts"`
	Memory   float64 `json:"memory_growth_percent"` // at similar age
	Pairs    int     `json:"pairs"`                 // number of comparisons for it
}

const (
	// growthTime is the shortest run whose growth is checked.
	growthTime = 15 * time.Minute
	// calmFrom is the shortest run whose last third is calm: then that third is long
	// enough for a check of its own.
	calmFrom = 4 * growthTime
	// warmTime is the least warm-up, in which buffers and caches are filled.
	warmTime = 5 * time.Minute
	// settledAge is the age from which the size of a process counts.
	settledAge = 20 * time.Second
	// similarAge is the ratio up to which two ages are similar. Ages matter because a
	// process that has just loaded its state needs less memory than later.
	similarAge = 2
	minPairs   = 5 // fewer comparisons have no result
	maxGrowth  = 5 // percent of the memory
	// slack and slackPercent are the accepted growth of goroutines and files, for
	// connections that come and go.
	slack, slackPercent = 10, 5
)

// allowed is the limit for goroutines or files at the end, given the number at first.
func allowed(first int) int { return first + slack + first*slackPercent/100 }

// windows returns filters for the sizes to compare: those of the first and of the
// last third of the time after the warm-up.
func windows(from, to time.Duration) (first, last func(Size) bool) {
	took := to - from
	warm := max(warmTime, took/10)
	if took < growthTime {
		warm = took / 5
	}
	third := (took - warm) / 3
	first = func(s Size) bool {
		return s.Age >= settledAge && s.At >= from+warm && s.At < from+warm+third
	}
	last = func(s Size) bool { return s.Age >= settledAge && s.At >= to-third && s.At <= to }
	return first, last
}

// growth compares each late size with the median of the early sizes of the same
// process or of similar age. It returns the median growth in percent.
func growth(early, late []Size) (percent float64, pairs int) {
	var ratios []float64
	for _, s := range late {
		var like []Size
		for _, e := range early {
			if e.Pid == s.Pid && e.Of == s.Of || e.Age <= similarAge*s.Age && s.Age <= similarAge*e.Age {
				like = append(like, e)
			}
		}
		if len(like) > 0 {
			ratios = append(ratios, float64(s.Memory)/float64(median(like).Memory))
		}
	}
	if len(ratios) == 0 {
		return 0, 0
	}
	return 100 * (medianOf(ratios) - 1), len(ratios)
}

// growth adds the growth to the report. Memory is checked for each role as a whole,
// because the leader needs more and changes; the rows of single machines are for
// information.
func (r *run) growth() {
	if len(r.sizes) < 2 { // they are measured between scenarios, however long those take
		return
	}
	for _, role := range []string{vagrant.RoleMaster, vagrant.RoleAgent} {
		var machines []string
		for _, m := range r.cluster.Machines {
			if m.Role == role {
				machines = append(machines, m.Name)
			}
		}
		if len(machines) > 0 {
			r.report.compareBySimilarAge("all "+role+"s", machines, r.sizes, r.calm)
			r.report.compareLongLived("the same "+role+"s", machines, r.sizes, r.calm)
		}
	}
}

// compareBySimilarAge adds the rows of one role and reports what exceeds its limit. It
// leaves out a long calm end, in which there are no young processes: compareLongLived
// checks that.
func (r *Report) compareBySimilarAge(role string, machines []string, sizes []map[string]Size, calm time.Duration) {
	var all []Size
	total := 0
	for _, m := range machines {
		var own []Size
		for _, at := range sizes {
			if s, ok := at[m]; ok {
				own = append(own, s)
			}
		}
		all = append(all, own...)
		total += restarts(own)
	}
	to := r.Took
	if calm >= growthTime {
		to = calm
	}
	first, last := windows(0, to)
	early, late := filter(all, first), filter(all, last)
	row := func(name string, is func(Size) bool, restarts int) Growth {
		g := Growth{Of: name, First: median(filter(early, is)), Last: median(filter(late, is)), Restarts: restarts}
		g.Memory, g.Pairs = growth(early, filter(late, is))
		r.Growth = append(r.Growth, g)
		return g
	}
	for _, m := range machines {
		is := func(s Size) bool { return s.Of == m }
		if g := row(m, is, restarts(filter(all, is))); r.Took >= growthTime {
			r.checkCounts(g)
		}
	}
	if g := row(role, func(Size) bool { return true }, total); r.Took >= growthTime {
		r.checkMemory(g)
	}
}

// compareLongLived adds the row of a role's processes that have run since the last
// scenario that killed some. Each is compared with itself, by all its resident
// memory: a leak that grows with a process's age does not show at similar age.
func (r *Report) compareLongLived(role string, machines []string, sizes []map[string]Size, calm time.Duration) {
	if r.Took-calm < growthTime {
		return
	}
	first, last := windows(calm, r.Took)
	var early, late []Size // of each process
	for _, m := range machines {
		pid := sizes[len(sizes)-1][m].Pid
		var own []Size
		for _, at := range sizes {
			if s := at[m]; s.Pid == pid && pid != 0 {
				own = append(own, s)
			}
		}
		if e, l := filter(own, first), filter(own, last); len(e) > 0 && len(l) > 0 {
			early, late = append(early, median(e)), append(late, median(l))
		}
	}
	g := Growth{Of: role, First: median(early), Last: median(late), Restarts: len(machines) - len(early), Pairs: len(early)}
	if 2*g.Pairs <= len(machines) {
		r.Growth = append(r.Growth, g)
		r.Grown = append(r.Grown, fmt.Sprintf("the growth of the memory of %s cannot be checked: only %d of %d processes ran long enough", g.Of, g.Pairs, len(machines)))
		return
	}
	// The sum, because the leader may change.
	if g.Memory = 100 * (float64(resident(late))/float64(resident(early)) - 1); g.Memory > maxGrowth {
		r.Grown = append(r.Grown, fmt.Sprintf("the memory of %s grew by %.1f %%", g.Of, g.Memory))
	}
	r.Growth = append(r.Growth, g)
	r.checkCounts(g)
}

func resident(list []Size) (sum int64) {
	for _, s := range list {
		sum += s.Memory + s.Mapped
	}
	return sum
}

func filter(list []Size, ok func(Size) bool) (out []Size) {
	for _, s := range list {
		if ok(s) {
			out = append(out, s)
		}
	}
	return out
}

// checkMemory reports the memory of a role if it has grown above the limit.
func (r *Report) checkMemory(g Growth) {
	if g.Pairs < minPairs {
		r.Grown = append(r.Grown, fmt.Sprintf("the growth of the memory of %s cannot be checked: only %d sizes are comparable", g.Of, g.Pairs))
	} else if g.Memory > maxGrowth {
		r.Grown = append(r.Grown, fmt.Sprintf("the memory of %s grew by %.1f %%", g.Of, g.Memory))
	}
}

// checkCounts reports goroutines and files that have grown above their limit.
func (r *Report) checkCounts(g Growth) {
	if g.First.Goroutines > 0 && (g.Last.Goroutines > allowed(g.First.Goroutines) || g.Last.Files > allowed(g.First.Files)) {
		r.Grown = append(r.Grown, fmt.Sprintf("%s went from %d goroutines and %d files to %d and %d", g.Of,
			g.First.Goroutines, g.First.Files, g.Last.Goroutines, g.Last.Files))
	}
}

// restarts counts how often the process changes in a list of sizes.
func restarts(list []Size) (n int) {
	for i := 1; i < len(list); i++ {
		if list[i].Pid != list[i-1].Pid {
			n++
		}
	}
	return n
}

// median is the median of each field; the median of no sizes is zero.
func median(list []Size) Size {
	field := func(get func(Size) int64) int64 {
		var values []int64
		for _, s := range list {
			values = append(values, get(s))
		}
		return medianOf(values)
	}
	return Size{
		Memory: field(func(s Size) int64 { return s.Memory }), Mapped: field(func(s Size) int64 { return s.Mapped }),
		Heap: field(func(s Size) int64 { return s.Heap }), Age: time.Duration(field(func(s Size) int64 { return int64(s.Age) })),
		Goroutines: int(field(func(s Size) int64 { return int64(s.Goroutines) })), Files: int(field(func(s Size) int64 { return int64(s.Files) })),
	}
}

func medianOf[T int64 | float64](list []T) T {
	if len(list) == 0 {
		return 0
	}
	slices.Sort(list)
	return list[len(list)/2]
}

package client

// habit predicts the fsyncs of a file. Programs such as databases write the same number of times before each one, or
// before the first, the second and so on of a file that they create again and again. The last write before an fsync is made
// durable at once. So the fsync finds that begun.
type habit struct {
	writes int // since the last fsync
	before int // that one; 0: there was none
	steps  steps
}

// steps are how many writes came after so many before, the latest first.
type steps [4]struct{ before, writes, times int }

const (
	habitTimes = 3   // in a row that something has to happen
	maxHabits  = 256 // names of files
)

// wrote reports whether an fsync will follow.
func (h *habit) wrote() bool {
	h.writes++
	for _, s := range h.steps {
		if s.before == h.before && s.times >= habitTimes {
			return h.writes == s.writes
		}
	}
	return false
}

func (h *habit) synced() {
	if h.writes == 0 {
		return
	}
	at := 0 // of the step, or of the one that has not happened for longest
	for at < len(h.steps)-1 && h.steps[at].before != h.before {
		at++
	}
	s := h.steps[at]
	if s.before != h.before || s.writes != h.writes {
		s.before, s.writes, s.times = h.before, h.writes, 0
	}
	s.times++
	copy(h.steps[1:], h.steps[:at])
	h.steps[0] = s
	h.before, h.writes = h.writes, 0
}

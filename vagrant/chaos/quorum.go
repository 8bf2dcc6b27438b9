package chaos

import (
	"slices"
	"time"

	"appliance/node/api"
	"appliance/raft/model"
	"appliance/vagrant/chaos/fault"
)

// view is what is known about which masters work and reach each other.
type view struct {
	masters []string           // the voters
	down    map[string]bool    // do not work
	cut     map[[2]string]bool // frames from the first do not reach the second
}

func newView(masters []string) *view {
	return &view{masters, map[string]bool{}, map[[2]string]bool{}}
}

const (
	// unreachableLoss is the loss in percent from which a machine counts as down.
	unreachableLoss = 50
	// failedDiskDelay is the delay of an fsync from which a machine counts as down:
	// an election times out earlier.
	failedDiskDelay = 400 * time.Millisecond
	// minLinkRate is the rate in bytes per second below which a machine counts as
	// down: heartbeats wait behind log entries and gossip longer than the election timeout.
	minLinkRate = 20_000
	// maxClockOffset is the offset from which a machine counts as down: new
	// certificates are backdated by this much (raft/pki).
	maxClockOffset = 10 * time.Minute
)

// disables says whether a machine with that fault counts as down.
func disables(f fault.Fault) bool {
	switch f.Kind {
	case fault.Kill, fault.Pause, PowerOff, fault.HungDisk, fault.FullDisk, fault.BadDisk,
		fault.Address: // its node restarts, and the others must find it again
		return true
	case fault.SlowDisk:
		return f.Delay >= failedDiskDelay
	case fault.Loss:
		return f.Percent >= unreachableLoss
	case fault.SlowLink:
		return f.Rate < minLinkRate
	case fault.Clock:
		return f.Offset.Abs() >= maxClockOffset
	}
	return false
}

// apply adds a fault of the machine. owner returns the machine with a hardware
// address.
func (v *view) apply(machine string, f fault.Fault, owner func(mac string) string) {
	switch {
	case disables(f):
		v.down[machine] = true
	case f.Kind == fault.Cut:
		for _, mac := range f.In {
			v.cut[[2]string{owner(mac), machine}] = true
		}
		for _, mac := range f.Out {
			v.cut[[2]string{machine, owner(mac)}] = true
		}
	}
}

// connected is the size of the largest set of masters that work and reach each
// other.
func (v *view) connected() int {
	best := 0
	var grow func(set []string, rest []string)
	grow = func(set, rest []string) {
		best = max(best, len(set))
		for i, m := range rest {
			if v.down[m] || slices.ContainsFunc(set, func(o string) bool { return v.cut[[2]string{m, o}] || v.cut[[2]string{o, m}] }) {
				continue
			}
			grow(append(slices.Clone(set), m), rest[i+1:])
		}
	}
	grow(nil, v.masters)
	return best
}

// checkPlan adds the faults of a plan to the view. It returns an error if then no
// majority of the masters is connected, unless the plan does not reduce their number.
func (v *view) checkPlan(plan map[string]fault.Fault, owner func(mac string) string) error {
	before := v.connected()
	for m, f := range plan {
		v.apply(m, f, owner)
	}
	if v.quorum() || v.connected() == before {
		return nil
	}
	return model.Errorf(model.CodeConflict, "with this fault only %d of %d masters would work and reach each other, which is no majority", v.connected(), len(v.masters)).
		Because("now there are %d; the cluster would accept no changes until the fault ends", before).
		Try("choose another target, or accept the risk: --accept-risk=%s", RiskQuorum)
}

// quorum says whether a majority of the masters is connected.
func (v *view) quorum() bool { return v.connected() > len(v.masters)/2 }

// useStatuses takes the voters from the leader's status. A voter counts as down unless
// the leader reports it as alive and it reports the same leader: the process of a
// master with a damaged log, in a crash loop or during a resynchronization runs, but
// does not vote. answers has the masters' own statuses by machine; without that of a
// leader the view stays unchanged.
func (v *view) useStatuses(answers map[string]api.Status) {
	var leader *api.Status
	for name, st := range answers {
		if st.Leader == name && (leader == nil || st.Index > leader.Index) { // an old leader may not know that it was replaced
			leader = &st
		}
	}
	if leader == nil {
		return
	}
	var voters []string
	for _, n := range leader.Nodes {
		if n.Vote != api.VoteVoter {
			continue
		}
		voters = append(voters, n.Name)
		if !n.Alive || answers[n.Name].Leader != leader.Leader {
			v.down[n.Name] = true
		}
	}
	if len(voters) > 0 {
		v.masters = voters
	}
}

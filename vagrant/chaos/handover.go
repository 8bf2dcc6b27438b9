package chaos

import (
	"context"
	"fmt"
	"net/http"
	"sync"
	"time"

	"appliance/node/api"
	"appliance/raft/sleep"
	"appliance/vagrant"
)

const (
	// handoverTime limits the time from a disk fault to another leader, and the time without writes.
	handoverTime = 5 * time.Second
	// probeTime is the timeout of one probe, and probeEvery the pause between two.
	probeTime  = time.Second
	probeEvery = 50 * time.Millisecond
)

const handoverRule = "a leader with a faulty disk hands over within 5 s and becomes a follower"

// Handover is the observed reaction of a leader to a disk fault.
type Handover struct {
	From  string        `json:"from"`     // machine
	Moved time.Duration `json:"moved_ns"` // from the fault to another leader; 0: there was none
	Gap   time.Duration `json:"gap_ns"`   // the longest time between two acknowledged writes through one of the other masters

	leader string // the master that said of itself that it leads, just before the fault
}

// observe writes through each of the other masters and polls them for a new leader, until ctx ends.
func (h *Handover) observe(ctx context.Context, others []*node) {
	began := time.Now()
	var mu sync.Mutex
	var group sync.WaitGroup
	for _, n := range others {
		group.Go(func() {
			good := began
			for alive := true; alive; sleep.For(ctx, probeEvery) {
				alive = ctx.Err() == nil
				try, cancel := context.WithTimeout(context.WithoutCancel(ctx), probeTime)
				_, _, err := n.do(try, http.MethodPut, "/v1/kv/chaos/handover/"+n.name, time.Now().String())
				cancel()
				now := time.Now()
				mu.Lock()
				h.Gap = max(h.Gap, now.Sub(good))
				mu.Unlock()
				if err == nil {
					good = now
				}
			}
		})
		group.Go(func() {
			for ctx.Err() == nil {
				try, cancel := context.WithTimeout(ctx, probeTime)
				st, err := n.status(try)
				cancel()
				if err == nil && st.Leader == n.name { // what others report may be outdated
					mu.Lock()
					if h.Moved == 0 {
						h.Moved = max(time.Since(began), 1)
					}
					mu.Unlock()
					return
				}
				sleep.For(ctx, probeEvery)
			}
		})
	}
	group.Wait()
}

// led says whether the machine was the leader when its disk fault began: the leader
// may have changed just before. A successor at the first probe does not prove that, since
// an election takes no longer.
func (h *Handover) led() bool { return h.leader == h.From || h.Moved == 0 || h.Moved > probeEvery }

func (h *Handover) verify(results *results) {
	results.check(handoverRule, 1)
	switch {
	case h.Moved == 0:
		results.violate(handoverRule, "%s remained the leader until the end of its disk fault", h.From)
	case h.Moved > handoverTime:
		results.violate(handoverRule, "%s remained the leader with a faulty disk for %s", h.From, h.Moved.Round(time.Millisecond))
	}
	if h.Gap > handoverTime {
		results.violate(handoverRule, "while %s had a faulty disk, no write through another master was acknowledged for %s", h.From, h.Gap.Round(time.Millisecond))
	}
}

// watchHandover observes the handover of a leader with a faulty disk, until the fault
// ends. leader is the result of currentLeader just before the fault.
func (r *run) watchHandover(ctx context.Context, a Active, leader string) Handover {
	h := Handover{From: a.Machines[0], leader: leader}
	var others []*node
	for _, n := range r.load.nodes {
		m, _ := r.cluster.Machine(n.name)
		if m.Role == vagrant.RoleMaster && n.name != h.From {
			others = append(others, n)
		}
	}
	ctx, cancel := context.WithDeadline(ctx, a.Until)
	defer cancel()
	h.observe(ctx, others)
	return h
}

// checkFollower checks that an old leader is a follower with the whole log.
func (r *run) checkFollower(ctx context.Context, old string) {
	r.results.check(handoverRule, 1)
	var want api.Status
	err := retry(ctx, settleTime, func(ctx context.Context) (err error) {
		if want.Index == 0 {
			want, err = r.control.Status(ctx)
		}
		for _, n := range r.load.nodes {
			if err == nil && n.name == old {
				err = n.checkFollower(ctx, want)
			}
		}
		return err
	})
	if err != nil && ctx.Err() == nil {
		r.results.violate(handoverRule, "%v", err)
	}
}

// checkFollower returns an error unless the node is a follower whose index is at least
// that of want.
func (n *node) checkFollower(ctx context.Context, want api.Status) error {
	st, err := n.status(ctx)
	if err == nil && (!st.Fresh || st.Leader == "" || st.Leader == n.name || st.Index < want.Index) {
		err = fmt.Errorf("%s is not an up-to-date follower after its disk fault: fresh %v, index %d of %d, leader %q", n.name, st.Fresh, st.Index, want.Index, st.Leader)
	}
	return err
}

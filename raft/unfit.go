package raft

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	hraft "github.com/hashicorp/raft"

	"appliance/raft/sleep"
)

const (
	// unfitDelay is how long an unfit node waits for others to stand for election before it does itself.
	unfitDelay = 3 * time.Second
	// successorTimeout bounds the search for a successor.
	successorTimeout = time.Second
	// electedTimeout is how long a successor has to win its election, and electTries how many are asked.
	electedTimeout = 700 * time.Millisecond
	electTries     = 3
	// minPause and maxPause bound the pause between two attempts to hand leadership over.
	minPause = time.Second
	maxPause = 30 * time.Second
)

// fitness holds the reasons why this node should not lead. Safe for concurrent use.
type fitness struct {
	mu      sync.Mutex
	reasons map[string]time.Time // since when
}

// set adds or removes a reason and reports whether that changed anything.
func (f *fitness) set(reason string, bad bool, now time.Time) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if _, had := f.reasons[reason]; had == bad {
		return false
	}
	if bad {
		if f.reasons == nil {
			f.reasons = map[string]time.Time{}
		}
		f.reasons[reason] = now
	} else {
		delete(f.reasons, reason)
	}
	return true
}

func (f *fitness) list() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Sorted(maps.Keys(f.reasons))
}

// Unfit adds a reason why this node should not lead, or, with bad false, removes it. While there are reasons, the node
// hands leadership to a healthy master as soon as there is one, and lets others stand for election first; if no other
// can lead, it does. The reason is a text for people ("its clock is 3 s off") and must be the same when it is removed.
// Unfit returns at once, may be repeated, and is safe for concurrent use.
func (n *Node) Unfit(reason string, bad bool) {
	if n.fitness.set(reason, bad, time.Now()) {
		n.log.Info("fitness to lead the cluster", "reason", reason, "bad", bad)
	}
}

// watchFitness updates the reasons that come from the disk, and hands leadership over while there are reasons.
func (n *Node) watchFitness(ctx context.Context) {
	var slow, next, leaderless time.Time
	pause := minPause
	for ctx.Err() == nil {
		sleep.For(ctx, sleep.Next(watchEvery))
		now := time.Now()
		n.evaluateDisk(now, &slow)
		if _, addr := n.Leader(); addr != "" && n.contact.overdue() < 0 { // with slow disks raft remembers a lost one for long
			leaderless = time.Time{}
		} else if leaderless.IsZero() {
			leaderless = now
		}
		reasons := n.fitness.list()
		n.trans.deferElection.Store(len(reasons) > 0 && (leaderless.IsZero() || now.Sub(leaderless) < unfitDelay))
		if !leaderless.IsZero() {
			n.renewPace(ctx)
		}
		switch {
		case len(reasons) == 0:
			pause, next = minPause, now
		case n.IsLeader() && !now.Before(next):
			n.stepDown(ctx, strings.Join(reasons, ", "))
			pause, next = min(2*pause, maxPause), time.Now().Add(pause)
		}
	}
}

// stepDown asks other voters to lead, one after the other: the first may lack entries by the time it stands for election,
// and without another one the cluster would wait for an election timeout.
func (n *Node) stepDown(ctx context.Context, why string) {
	if n.disk.watch.busy(time.Now()) > stepDownStuck && !n.othersCanLead(ctx) {
		return // no other node can win without this one's vote, which it cannot store
	}
	var err error
	for range electTries {
		// Disks often become slow together, and the leader may notice it first. An election would then take long, for nothing.
		var to Server
		if to, err = n.successor(ctx, why == unfitSlow); err == nil {
			err = n.requestElection(ctx, to)
		}
		if errors.Is(err, errDeposed) {
			return
		}
		if err == nil {
			n.log.Info("leadership handed over", "to", to.ID, "why", why)
			return
		}
		sleep.For(ctx, watchEvery)
	}
	n.log.Warn("this node should not lead, but no other voter can", "why", why, "err", err)
}

// errDeposed says that another node is the leader already.
var errDeposed = errors.New("another node leads")

// Successor returns the voter with the longest log that is fit to lead in this node's place. It asks all voters, for at
// most a second.
func (n *Node) Successor(ctx context.Context) (Server, error) { return n.successor(ctx, false) }

// successor is Successor. With fast it takes no voter whose latest write was slow.
func (n *Node) successor(ctx context.Context, fast bool) (Server, error) {
	servers, err := n.Servers()
	if err != nil {
		return Server{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, successorTimeout)
	defer cancel()
	term, last := n.raft.CurrentTerm(), n.raft.LastIndex()
	answers := make([]statusReply, len(servers))
	var wg sync.WaitGroup
	for i, s := range servers {
		if s.Voter && s.ID != n.conf.ID {
			wg.Go(func() { answers[i], _ = n.rpc.status(ctx, n.locate(s.ID, s.Addr)) }) // no answer: not fit
		}
	}
	wg.Wait()
	best := -1
	for i, st := range answers {
		if st.Term >= term && st.State == hraft.Leader.String() { // also in the same term: a deposed leader adopts the new one
			return Server{}, errDeposed
		}
		fit := st.ID == servers[i].ID && st.State == hraft.Follower.String() && len(st.Unfit) == 0 && st.Last+catchUpSlack >= last
		if fit && !(fast && st.SlowWrite) && (best < 0 || st.Last > answers[best].Last) {
			best = i
		}
	}
	if best < 0 {
		return Server{}, errors.New("no other voter answers, is healthy and has the whole log")
	}
	return servers[best], nil
}

// requestElection asks a voter to stand for election now, and waits until it leads. Unlike a transfer of leadership it
// does not need this node's raft, which may hang in a write, and cannot leave it refusing proposals (hashicorp/raft issue
// 696). The price is that pending proposals are retried at the new leader.
func (n *Node) requestElection(ctx context.Context, to Server) error {
	req := &hraft.TimeoutNowRequest{ProtocolVersion: hraft.ProtocolVersionMax, ID: []byte(n.conf.ID), Addr: []byte(n.conf.Addr)}
	var resp hraft.TimeoutNowResponse
	n.renewPace(ctx)
	ctx, cancel := context.WithTimeout(ctx, n.contact.pace.get()*electedTimeout)
	defer cancel()
	if err := n.trans.TimeoutNow(hraft.ServerID(to.ID), hraft.ServerAddress(to.Addr), req, &resp); err != nil {
		return err
	}
	for ctx.Err() == nil {
		if st, err := n.rpc.status(ctx, n.locate(to.ID, to.Addr)); err == nil && st.State == hraft.Leader.String() {
			return nil
		}
		if id, addr := n.Leader(); addr != "" && id != n.conf.ID {
			return nil
		}
		sleep.For(ctx, 20*time.Millisecond)
	}
	return fmt.Errorf("%s was asked to lead and does not", to.ID)
}

package raft

import (
	"context"
	"slices"
	"sync"
	"time"
)

const (
	// For a vote raft stores voteValues values, one by one. Each takes valueWrites durable writes: two in bbolt, one in its copy.
	voteValues  = 3
	valueWrites = 3
	// writeWindow is the time whose writes tell how fast a disk is. An idle one has a few probes in it.
	writeWindow = 6 * time.Second
	// paceMemory is how long a pace counts. It is renewed while there is no leader.
	paceMemory = 5 * time.Second
	// maxPace gives a vote enough time if a write takes 1.4 s.
	maxPace = 64
)

// pace is the factor by which elections take longer because of slow disks. A change needs one write on each master, an
// election up to 18 in a row. So without it, masters that work with a leader never elect the next one. Safe for
// concurrent use.
type pace struct {
	mu     sync.Mutex
	factor time.Duration
	until  time.Time
}

// get returns the factor, at least 1.
func (p *pace) get() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	if time.Now().After(p.until) {
		return 1
	}
	return p.factor
}

// set chooses the factor so that the slowest voter that a majority needs can vote within the turn of a candidate.
// votes has the vote time of each voter that answered, at least one, and is sorted here; voters counts all of them.
func (p *pace) set(votes []time.Duration, voters int) {
	slices.Sort(votes)
	factor := min(1+votes[min(voters/2, len(votes)-1)]/candidateDelay, maxPace)
	if was := p.get(); factor < was && factor > was/2 { // each time that a timeout is lowered, raft's candidate waits anew
		factor = was
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.factor, p.until = factor, time.Now().Add(paceMemory)
}

// setPace sets the pace from the status of the other voters that answer.
func (n *Node) setPace(others []statusReply, voters int) {
	votes := []time.Duration{n.disk.voteTime()}
	for _, st := range others {
		votes = append(votes, st.VoteTime)
	}
	n.contact.pace.set(votes, voters)
	n.setTimeouts(n.IsLeader()) // now: a candidate keeps the timeout with which it began
}

// renewPace asks the other voters how fast their disks are.
func (n *Node) renewPace(ctx context.Context) {
	if voters, _ := n.voters(); voters != nil { // an error shows when this node stands for election
		n.setPace(n.survey(ctx, voters, ""), len(voters))
	}
}

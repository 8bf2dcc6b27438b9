package raft

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"syscall"
	"time"

	hraft "github.com/hashicorp/raft"

	"appliance/raft/sleep"
)

const (
	// portTimeout bounds a connection attempt to the leader's port. A machine that does not answer is silent, not gone:
	// see contactTimeout.
	portTimeout = 200 * time.Millisecond
	portRetry   = 20 * time.Millisecond // between two attempts: a dying process closes its ports one by one
	portTries   = 5
	// candidateDelay is how much longer each further master waits than the one before it, so that they do not stand for
	// election at the same time. It covers a vote, and is longer with slow disks: see pace.
	candidateDelay = 200 * time.Millisecond
	// contactTimeout is how long a follower is without contact with its leader before it asks the others whether they have
	// any; it is longer if messages have been late (see contact). With raft's election timeouts alone, masters that give up
	// on the leader at about the same time split the vote, and need another election.
	contactTimeout = leaseTimeout
	// surveyTimeout bounds that question, surveyRest the time after the answers of a majority; both are longer if messages
	// are late.
	surveyTimeout = 150 * time.Millisecond
	surveyRest    = 30 * time.Millisecond
	contactCheck  = 25 * time.Millisecond // how often contact is checked while there is none
)

// replaceLeader replaces a leader that has ended without waiting for a timeout: its connections break at once, and its
// machine refuses new ones, or it says that it has stepped down. A silent leader is replaced when most voters have no
// contact with it.
func (n *Node) replaceLeader(ctx context.Context) {
	for ctx.Err() == nil {
		select {
		case <-n.leaderSilent:
			if err := n.replaceSilentLeader(ctx); err != nil {
				n.log.Debug("election after the leader fell silent", "err", err)
			}
		case <-n.trans.broken:
			if err := n.replaceEndedLeader(ctx); err != nil {
				n.log.Debug("election after the loss of the leader", "err", err)
			}
		case <-ctx.Done():
		}
	}
}

// replaceEndedLeader stands for election, in its turn, when the leader is known to lead no longer.
func (n *Node) replaceEndedLeader(ctx context.Context) error {
	term := n.raft.CurrentTerm()
	id, addr := n.Leader()
	ended := func() bool { return n.gone(ctx, addr) || n.resigned(ctx, id, addr, term) }
	if addr == "" || id == n.conf.ID || !ended() {
		return nil
	}
	voters, err := n.voters()
	if err != nil || voters == nil {
		return err
	}
	others := n.survey(ctx, voters, id)
	if slices.ContainsFunc(others, func(o statusReply) bool { return o.Term >= term && o.State == hraft.Leader.String() }) {
		return nil
	}
	n.contact.endTerm(term)
	n.setPace(others, len(voters))
	delay, stands := n.electionDelay(others, len(voters))
	paced := func() time.Duration { return n.contact.pace.get() * delay }
	if !stands || latestTerm(others) > term || !n.awaitTurn(ctx, paced, others, voters, id, term) {
		return nil
	}
	if now, _ := n.Leader(); now != id || delay > 0 && !ended() {
		return nil
	}
	n.log.Info("the leader has stepped down, or its process is gone: this node stands for election", "leader", id)
	return n.trans.campaign(hraft.ServerID(n.conf.ID), hraft.ServerAddress(n.conf.Addr))
}

// resigned reports whether the leader of a term says that it has stepped down without a successor, as raft does when it
// cannot write its log. A late heartbeat can make this node take the previous leader for that of the term: that one
// has not stood in it.
func (n *Node) resigned(ctx context.Context, id, addr string, term uint64) bool {
	ctx, cancel := context.WithTimeout(ctx, n.contact.slowdown()*surveyTimeout)
	defer cancel()
	st, err := n.rpc.status(ctx, n.locate(id, addr))
	return err == nil && st.ID == id && st.Term == term && st.Stood == term && st.State != hraft.Leader.String()
}

// replaceSilentLeader stands for election, in its turn, when most voters have no contact with the leader. A node that is
// partitioned itself gets no answers, and so does not stand.
func (n *Node) replaceSilentLeader(ctx context.Context) error {
	id, _ := n.Leader()
	last, term := n.raft.LastContact(), n.raft.CurrentTerm()
	// A heartbeat beside raft's main loop can give a candidate a leader. It would then refuse all pre-votes, for ever.
	state := n.raft.State()
	follows := state == hraft.Follower || state == hraft.Candidate && id != ""
	if !follows || last.IsZero() || n.contact.overdue() < 0 {
		return nil
	}
	// Another node is a candidate: it may win, perhaps with the vote of this node, which is just being stored. If it lacks
	// entries and is refused, it is the next one's turn.
	if id == "" && n.contact.termAge(time.Now()) < n.contact.patience()*candidateDelay {
		return nil
	}
	voters, err := n.voters()
	if err != nil || voters == nil {
		return err
	}
	others := n.survey(ctx, voters, id)
	n.setPace(others, len(voters))
	silent := 1
	for _, st := range others {
		// Candidates count, too: whoever has contact with the leader refuses them.
		if st.State != hraft.Leader.String() && st.LeaderSilent {
			silent++
		}
	}
	delay, stands := n.electionDelay(others, len(voters))
	if silent <= len(voters)/2 || !stands && state == hraft.Follower {
		return nil
	}
	// The turns count from now, not from this node's timeout: that of the first candidate may be seconds longer.
	paced := func() time.Duration { return n.contact.patience() * delay }
	if !n.awaitTurn(ctx, paced, others, voters, id, max(term, latestTerm(others))) {
		return nil
	}
	if now, _ := n.Leader(); now != id && now != "" || n.raft.LastContact() != last || n.raft.CurrentTerm() != term {
		return nil
	}
	n.log.Info("no contact with the leader: this node stands for election", "leader", id, "for", time.Since(last).Round(time.Millisecond))
	return n.trans.campaign(hraft.ServerID(n.conf.ID), hraft.ServerAddress(n.conf.Addr))
}

// voters returns the voters, this node included; nil if it is a non-voter.
func (n *Node) voters() ([]Server, error) {
	servers, err := n.Servers()
	if err != nil {
		return nil, err
	}
	servers = slices.DeleteFunc(servers, func(s Server) bool { return !s.Voter })
	if !slices.ContainsFunc(servers, func(s Server) bool { return s.ID == n.conf.ID }) {
		return nil, nil
	}
	return servers, nil
}

// survey asks all voters but this node and the lost leader for their status. When a majority has answered, it waits for
// the others for surveyRest only: another dead master must not delay the election.
func (n *Node) survey(ctx context.Context, voters []Server, leader string) (answers []statusReply) {
	slowdown := n.contact.slowdown()
	ctx, cancel := context.WithTimeout(ctx, slowdown*surveyTimeout)
	defer cancel()
	results := make(chan statusReply, len(voters))
	asked := 0
	for _, s := range voters {
		if s.ID == n.conf.ID || s.ID == leader {
			continue
		}
		asked++
		go func() {
			st, err := n.rpc.status(ctx, n.locate(s.ID, s.Addr))
			if err != nil || st.ID != s.ID {
				st = statusReply{}
			}
			results <- st
		}()
	}
	var enough <-chan time.Time
	for range asked {
		select {
		case st := <-results:
			if st.ID != "" {
				answers = append(answers, st)
			}
		case <-enough:
			return answers
		}
		if enough == nil && 1+len(answers) > len(voters)/2 {
			enough = time.After(slowdown * surveyRest)
		}
	}
	return answers
}

// awaitTurn waits for delay, which may change meanwhile, and reports whether nobody has begun an election after term. It asks
// the others again after a delay: the term of this node rises only when it is stored. A candidate that is still storing
// its term or vote counts, unless it is much slower than those that a majority needs.
func (n *Node) awaitTurn(ctx context.Context, delay func() time.Duration, others []statusReply, voters []Server, leader string, term uint64) bool {
	if delay() > 0 {
		for began := time.Now(); time.Since(began) < delay(); {
			if sleep.For(ctx, min(delay()-time.Since(began), candidateDelay)) != nil || n.raft.CurrentTerm() > term {
				return false
			}
		}
		others = n.survey(ctx, voters, leader)
		n.setPace(others, len(voters))
	}
	stands := func(s statusReply) bool {
		return s.Voting && s.State == hraft.Candidate.String() && s.VoteTime < 2*n.contact.patience()*candidateDelay
	}
	return latestTerm(others) <= term && !n.disk.value.runs() && !slices.ContainsFunc(others, stands)
}

func latestTerm(nodes []statusReply) (term uint64) {
	for _, s := range nodes {
		term = max(term, s.Term)
	}
	return term
}

// electionDelay is how long this node waits for others to stand for election first; stands is false if it leaves the
// election to them.
func (n *Node) electionDelay(others []statusReply, voters int) (delay time.Duration, stands bool) {
	all := append(slices.Clone(others), statusReply{n.conf.ID, n.Stats()})
	order := candidates(all, voters)
	stands = !n.trans.deferElection.Load()
	if len(order) == 0 { // too few have answered to tell who can win: one of the rest may stand first
		order, delay = candidates(all, 0), candidateDelay
	} else if len(order[0].Unfit) > 0 { // there is no better one to wait for
		stands = true
	}
	turn := slices.IndexFunc(order, func(s statusReply) bool { return s.ID == n.conf.ID })
	if turn < 0 {
		// This node cannot win. But those that ask for pre-votes already do nothing else, and get none from a node that
		// knows a leader: the next term makes them followers, which stand in their turn.
		turn = len(order)
		stands = stands && !slices.ContainsFunc(order, func(s statusReply) bool { return s.State == hraft.Follower.String() })
	}
	return delay + time.Duration(turn)*candidateDelay, stands
}

// candidates returns those of the nodes that can get a majority of so many voters from these nodes, in the order in which
// they stand for election: those that are fit to lead first, then by the length of their logs, then by id. Any other would
// be refused for its short log, and in its term it has no vote left for one that can win.
func candidates(nodes []statusReply, voters int) (order []statusReply) {
	for _, s := range nodes {
		votes := 0
		for _, o := range nodes {
			if o.compareLog(s) <= 0 {
				votes++
			}
		}
		if votes > voters/2 {
			order = append(order, s)
		}
	}
	slices.SortFunc(order, func(a, b statusReply) int {
		return cmp.Or(cmp.Compare(min(len(a.Unfit), 1), min(len(b.Unfit), 1)), b.compareLog(a), cmp.Compare(a.ID, b.ID))
	})
	return order
}

// compareLog is positive if the log of s is more up to date than that of o (Raft paper, section 5.4.1). Nodes of older
// versions do not send the term of their last entry: their logs count as equal to any.
func (s statusReply) compareLog(o statusReply) int {
	if s.LastTerm == 0 || o.LastTerm == 0 {
		return 0
	}
	return cmp.Or(cmp.Compare(s.LastTerm, o.LastTerm), cmp.Compare(s.Last, o.Last))
}

// gone reports whether no process listens at addr any more.
func (n *Node) gone(ctx context.Context, addr string) bool {
	for range portTries {
		dial, cancel := context.WithTimeout(ctx, portTimeout)
		conn, err := n.conf.Dial(dial, addr)
		cancel()
		switch {
		case err == nil:
			conn.Close()
			return false
		case errors.Is(err, syscall.ECONNREFUSED):
			return true
		case errors.Is(err, context.DeadlineExceeded):
			return false
		}
		sleep.For(ctx, portRetry)
	}
	return false
}

// campaign makes this node a candidate at once. As after a transfer of leadership, the others vote although they still
// know a leader. A candidate that lacks entries is refused as always.
func (t *transport) campaign(id hraft.ServerID, addr hraft.ServerAddress) error {
	req := &hraft.TimeoutNowRequest{ProtocolVersion: hraft.ProtocolVersionMax, ID: []byte(id), Addr: t.EncodePeer(id, addr)}
	return t.TimeoutNow(id, addr, req, &hraft.TimeoutNowResponse{})
}

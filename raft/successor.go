package raft

import (
	"cmp"
	"context"
	"errors"
	"net"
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
	// election at the same time. It covers an election with a slow disk.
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

// incoming is a connection opened by another master. It signals when it breaks.
type incoming struct {
	net.Conn
	broken chan<- struct{} // buffered
}

func (c incoming) Read(b []byte) (int, error) {
	k, err := c.Conn.Read(b)
	if err != nil {
		select {
		case c.broken <- struct{}{}:
		default:
		}
	}
	return k, err
}

// Accept implements net.Listener.
func (s stream) Accept() (net.Conn, error) {
	conn, err := s.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return incoming{conn, s.broken}, nil
}

// replaceLeader replaces a leader whose process is gone without waiting for an election timeout: its connections break
// at once, and its machine refuses new ones. A silent leader is replaced when most voters have no contact with it.
func (n *Node) replaceLeader(ctx context.Context) {
	for ctx.Err() == nil {
		select {
		case <-n.leaderSilent:
			if err := n.replaceSilentLeader(ctx); err != nil {
				n.log.Debug("election after the leader fell silent", "err", err)
			}
		case <-n.trans.broken:
			if err := n.replaceDeadLeader(ctx); err != nil {
				n.log.Debug("election after the loss of the leader", "err", err)
			}
		case <-ctx.Done():
		}
	}
}

func (n *Node) replaceDeadLeader(ctx context.Context) error {
	id, addr := n.Leader()
	if addr == "" || id == n.conf.ID || n.trans.deferElection.Load() || !n.gone(ctx, addr) {
		return nil
	}
	voters, err := n.voters()
	if err != nil || voters == nil {
		return err
	}
	delay := n.electionDelay(n.survey(ctx, voters, id))
	sleep.For(ctx, delay)
	if now, _ := n.Leader(); now != id || delay > 0 && !n.gone(ctx, addr) {
		return nil
	}
	n.log.Info("the leader's process is gone: this node stands for election", "leader", id)
	return n.trans.campaign(hraft.ServerID(n.conf.ID), hraft.ServerAddress(n.conf.Addr))
}

// replaceSilentLeader stands for election, in its turn, when most voters have no contact with the leader. A node that is
// partitioned itself gets no answers, and so does not stand.
func (n *Node) replaceSilentLeader(ctx context.Context) error {
	id, _ := n.Leader()
	last := n.raft.LastContact()
	// A heartbeat beside raft's main loop can give a candidate a leader. It would then refuse all pre-votes, for ever.
	state := n.raft.State()
	follows := state == hraft.Follower || state == hraft.Candidate && id != ""
	if !follows || last.IsZero() || n.contact.overdue() < 0 || n.trans.deferElection.Load() {
		return nil
	}
	// Another node is a candidate: it may win, perhaps with the vote of this node, which is just being stored. If it lacks
	// entries and is refused, it is the next one's turn.
	slowdown := n.contact.slowdown()
	if id == "" && n.contact.termAge(time.Now()) < slowdown*candidateDelay {
		return nil
	}
	voters, err := n.voters()
	if err != nil || voters == nil {
		return err
	}
	others := n.survey(ctx, voters, id)
	silent := 1
	for _, st := range others {
		// Candidates count, too: whoever has contact with the leader refuses them.
		if st.State != hraft.Leader.String() && st.LeaderSilent {
			silent++
		}
	}
	if silent <= len(voters)/2 || n.contact.overdue() < slowdown*n.electionDelay(others) {
		return nil
	}
	if now, _ := n.Leader(); now != id || n.raft.LastContact() != last {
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

// electionDelay is how long this node waits for others to stand for election first: those with a longer log, since they
// would refuse it their vote, and, with equal logs, those with a lower id.
func (n *Node) electionDelay(others []statusReply) time.Duration {
	own, before := n.Stats(), 0
	for _, o := range others {
		if o.before(statusReply{n.conf.ID, own}) {
			before++
		}
	}
	return time.Duration(before) * candidateDelay
}

// before reports whether s stands for election before o. Nodes of older versions do not send the term of their last
// entry, and go by the ids alone.
func (s statusReply) before(o statusReply) bool {
	byID := cmp.Compare(s.ID, o.ID)
	if s.LastTerm == 0 || o.LastTerm == 0 {
		return byID < 0
	}
	return cmp.Or(cmp.Compare(o.LastTerm, s.LastTerm), cmp.Compare(o.Last, s.Last), byID) < 0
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
	return t.TimeoutNow(id, addr, &hraft.TimeoutNowRequest{RPCHeader: hraft.RPCHeader{
		ProtocolVersion: hraft.ProtocolVersionMax, ID: []byte(id), Addr: t.EncodePeer(id, addr),
	}}, &hraft.TimeoutNowResponse{})
}

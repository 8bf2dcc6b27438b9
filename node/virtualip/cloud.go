package virtualip

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"slices"
	"sync"
	"time"

	"appliance/lb/vip"
	"appliance/raft/command"
	"appliance/raft/hook"
	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/raft/state"
)

// Clouds deliver packets by their own tables: they have no multicast, and take no notice of
// ARP. If a node has the program hookFile, it sends its adverts to the other candidates by
// unicast, too, and runs the program while it is the holder:
//
//	/etc/appliance/vip-hook take ADDRESS INTERFACE
//
// The program has the cloud deliver packets for ADDRESS to INTERFACE of this machine. It
// takes the place of announcements by ARP, and is repeated like them.
var (
	hookFile  = "/etc/appliance/vip-hook"
	hookEvery = time.Minute // a second holder may end before this node hears of it
)

const (
	hookTime  = time.Minute           // for one run
	hookRetry = 2 * time.Second       // the least pause between two runs of one holder
	hookPoll  = 50 * time.Millisecond // how soon it notices a change of the holder
	hookPart  = "hook of the virtual address"
	// maxStandbys limits the agents that are candidates in a cloud: each gets a packet of its
	// own for every advert.
	maxStandbys = 8
	// levelAgentHooks is the protocol level from which masters send adverts to agents. Below it
	// an agent would never step back, so it ignores its hook.
	levelAgentHooks = 6
)

func hasHook() bool {
	_, err := os.Stat(hookFile)
	return !errors.Is(err, fs.ErrNotExist)
}

// candidates returns the nodes that may hold the VIP in a cloud.
func (c *Candidate) candidates() (out []*model.Node) {
	agents := 0
	for n := range state.Nodes.All(c.Store.Snapshot()) {
		switch {
		case !n.Ingress || n.Status == model.NodeLeft:
		case n.Role == model.RoleMaster:
			out = append(out, n)
		case agents < maxStandbys: // also one that counts as down: it may not know that
			out, agents = append(out, n), agents+1
		}
	}
	return out
}

// peers returns the addresses of the other candidates.
func (c *Candidate) peers() (out []netip.Addr) {
	for _, n := range c.candidates() {
		if addr, err := netip.ParseAddr(n.Addr); err == nil && n.ID != c.Node.ID {
			out = append(out, addr)
		}
	}
	return out
}

// checkHook returns an error if this node has a hook that cannot move an address.
func checkHook(address string) *model.Error {
	if addr, _ := netip.ParseAddr(address); !addr.Is6() || !hasHook() {
		return nil
	}
	return model.Errorf(model.CodeInvalid, "the virtual address %s cannot be moved by the hook %s", address, hookFile).
		Because("for an IPv6 address the masters need multicast; without it each would hold the address").
		Try("choose an IPv4 address with --vip, or remove the hook if the network has multicast")
}

// reportHook tells the doctor whether the hook is ignored for an address.
func (c *Candidate) reportHook(address string) {
	why := ""
	if checkHook(address) != nil {
		why = fmt.Sprintf("it is not run for %s: an IPv6 address needs multicast", address)
	}
	c.Report(hookPart, why, "choose an IPv4 address with appliance set --vip, or remove "+hookFile+" if the network has multicast")
}

// useHook has r send unicast adverts and run the hook, if this node has one that it may use. It
// returns an error if this node would get no adverts without multicast.
func (c *Candidate) useHook(r *router, p priorities) error {
	switch {
	case !hasHook() || r.addr.Is6():
	case p == standbys && command.ClusterLevel(c.Store.Snapshot()) < levelAgentHooks:
	case p == standbys && !slices.ContainsFunc(c.candidates(), func(n *model.Node) bool { return n.ID == c.Node.ID }):
		return fmt.Errorf("it is not among the %d agents that get adverts", maxStandbys)
	default:
		r.Peers, r.Late = c.peers, hookTime // until then the provider may deliver to the previous holder
	}
	return nil
}

// run takes part in the election like r.Run, and runs the hook while this node is the holder.
func (c *Candidate) run(ctx context.Context, r *router) error {
	var hooks sync.WaitGroup
	defer hooks.Wait()
	running, end := context.WithCancel(ctx)
	defer end()
	if r.Peers != nil {
		hooks.Go(func() {
			for ; running.Err() == nil; sleep.For(running, hookPoll) {
				if st := r.Status(); st.Phase == vip.Active {
					c.hold(running, r, st.Since)
				}
			}
		})
	}
	return r.Run(ctx)
}

// hold repeats the hook until the phase ends that began at since. Then it kills a run that
// has not ended, which could undo that of the next holder.
func (c *Candidate) hold(ctx context.Context, r *router, since time.Time) {
	var runs sync.WaitGroup
	defer runs.Wait()
	ctx, lost := context.WithCancel(ctx)
	defer lost()
	runs.Go(func() { c.repeatHook(ctx, r) })
	for ctx.Err() == nil && r.Status().Since.Equal(since) {
		sleep.For(ctx, hookPoll)
	}
}

// repeatHook runs the hook at once, after a failure, after another node has held the VIP,
// too, and every hookEvery, until ctx ends. The last needs a majority of the masters: else both
// sides of a partition would take the address in turn.
func (c *Candidate) repeatHook(ctx context.Context, r *router) {
	defer c.Report(hookPart, "", "")
	for ctx.Err() == nil {
		contests := r.Status().Contests
		try, cancel := context.WithTimeout(ctx, hookTime)
		err := hook.Run(try, hookFile, "take", r.addr.String(), r.Interface)
		cancel()
		why, next := "", time.Now().Add(hookEvery)
		if err != nil && ctx.Err() == nil {
			why = err.Error()
		}
		c.Report(hookPart, why, "run it by hand to see why; visitors may not reach the address until it succeeds")
		sleep.For(ctx, hookRetry)
		for err == nil && ctx.Err() == nil && r.Status().Contests == contests && (time.Now().Before(next) || !c.Members.HasMajority()) {
			sleep.For(ctx, hookPoll)
		}
		sleep.For(ctx, 2*hookPoll) // a second holder kills its run meanwhile
	}
}

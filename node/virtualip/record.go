package virtualip

import (
	"context"
	"time"

	"appliance/raft/command"
	"appliance/raft/sleep"
)

const (
	// rivalAfter is how many times a holder records itself before it believes in another one whose adverts it does not
	// get. Once more than the first is usual after a false takeover.
	rivalAfter = 3
	// rivalPause is the time between two records from then on: each is an event.
	rivalPause = time.Minute
)

// records are those that a holder has made since it became that, or last heard of another one.
type records struct {
	since    time.Time // of vip.Status, like contests
	contests int
	count    int
	last     time.Time
	index    uint64 // of the last one in the log
}

// record writes to the state that this node holds the VIP, if the state names another. It
// retries as long as this node holds it.
func (c *Candidate) record(ctx context.Context) {
	var made records
	for ; ctx.Err() == nil; sleep.For(ctx, sleep.Next(settledAfter)) {
		c.reportOutdated()
		c.reportRival(made.count >= rivalAfter)
		r := c.own.Load()
		if r == nil || !c.Holds(settledAfter) {
			made = records{}
			continue
		}
		if st := r.Status(); !st.Since.Equal(made.since) || st.Contests != made.contests || time.Since(made.last) > 3*rivalPause {
			made = records{since: st.Since, contests: st.Contests, index: made.index}
		}
		if c.Store.Snapshot().Index() < made.index || c.Members.Cluster().VIPHolder == c.Node.ID || made.count >= rivalAfter && time.Since(made.last) < rivalPause {
			continue
		}
		try, cancel := context.WithTimeout(ctx, 5*time.Second)
		res, err := command.Do(try, c.Proposer, &command.SetVIPHolder{Node: c.Node.ID, At: time.Now().UTC()})
		cancel()
		if err != nil {
			c.Log.Debug("the holder of the VIP cannot be recorded yet", "err", err)
			continue
		}
		made.count, made.last, made.index = made.count+1, time.Now(), res.Index
	}
}

// Rivaled reports whether another master holds the VIP, too, and goes on doing so.
func (c *Candidate) Rivaled() bool { return c.rivaled.Load() }

func (c *Candidate) reportRival(rivaled bool) {
	why := ""
	if c.rivaled.Store(rivaled); rivaled {
		why = "another master holds the address, too, and this one gets none of its adverts: visitors reach the one or the other"
	}
	c.Report("VRRP", why, "repair broken links between the masters, if appliance net shows any; else have the firewalls admit IP protocol 112 between them; where there is no multicast, as in clouds, install "+hookFile)
}

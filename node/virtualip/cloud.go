package virtualip

import (
	"context"
	"errors"
	"io/fs"
	"net/netip"
	"os"
	"time"

	"appliance/lb/vip"
	"appliance/raft/hook"
	"appliance/raft/sleep"
	"appliance/raft/state"
)

// Clouds deliver packets by their own tables: they have no multicast, and take no notice of
// ARP. If a master has the program hookFile, it sends its adverts to the other masters by
// unicast, too, and runs the program when it becomes the holder:
//
//	/etc/appliance/vip-hook take ADDRESS INTERFACE
//
// The program has the cloud deliver packets for ADDRESS to INTERFACE of this machine. With
// an exit code other than 0 it is run again after hookRetry, as long as this node is the
// holder.
const (
	hookFile  = "/etc/appliance/vip-hook"
	hookTime  = time.Minute // for one run
	hookRetry = 2 * time.Second
	hookPoll  = 50 * time.Millisecond // how soon it notices that this node is the holder
)

func hasHook() bool {
	_, err := os.Stat(hookFile)
	return !errors.Is(err, fs.ErrNotExist)
}

// peers returns the addresses of the other masters that may hold the VIP.
func (c *Candidate) peers() (out []netip.Addr) {
	for n := range state.Masters(c.Store.Snapshot()) {
		if n.ID == c.Node.ID || !n.Ingress {
			continue
		}
		if addr, err := netip.ParseAddr(n.Addr); err == nil {
			out = append(out, addr)
		}
	}
	return out
}

// runHook runs the hook each time that this node becomes the holder, until ctx ends.
func (c *Candidate) runHook(ctx context.Context, r *router) {
	const part = "hook of the virtual address"
	for done := (time.Time{}); ctx.Err() == nil; sleep.For(ctx, hookPoll) {
		st := r.Status()
		if st.Phase != vip.Active || st.Since.Equal(done) {
			continue
		}
		try, cancel := context.WithTimeout(ctx, hookTime)
		err := hook.Run(try, hookFile, "take", r.addr.String(), r.Interface)
		cancel()
		if err == nil {
			done = st.Since
			c.Report(part, "", "")
			continue
		}
		c.Report(part, err.Error(), "run it by hand to see why; visitors may not reach the address until it succeeds")
		sleep.For(ctx, hookRetry)
	}
}

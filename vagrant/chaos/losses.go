package chaos

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"appliance/node/api"
	"appliance/raft/model"
)

const stallRule = "the loss of a volume's master stalls writes for 3 s in the median, 10 s at worst"

const (
	medianStall = 3 * time.Second
	worstStall  = 10 * time.Second
	// minLosses is the number of losses from which their median is checked: that of a few depends on chance.
	minLosses = 20
	// lostTime limits a fault if no other master takes the volumes.
	lostTime = 3 * worstStall
)

// Loss is one loss of the master that served the volumes.
type Loss struct {
	Fault string        `json:"fault"`    // kind
	Stall time.Duration `json:"stall_ns"` // the longest time that one of the writers had no acknowledgement
}

// lose carries out a step whose fault lasts until the writers of all other machines are served by other masters.
func (r *run) lose(ctx context.Context, st Step) (Active, error) {
	r.awaitRecovery(ctx) // from the previous loss
	victim, err := r.gather(ctx, st.On)
	if err != nil {
		if ctx.Err() == nil { // otherwise the run would pass with fewer losses
			r.results.violate(targetRule, "the volumes are not ready for the next loss: %v", err)
		}
		return Active{}, err
	}
	lost, others := r.load.writers.split(victim)
	others.swapStall()
	r.load.checkNoticed("before "+st.Do+" "+victim, r.harm) // what the victim's app has noticed is dropped below
	a, err := r.inject(ctx, Spec{Kind: st.Do, Groups: [][]string{{victim}}, For: lostTime})
	if err != nil {
		return Active{}, err
	}
	err = retry(ctx, lostTime, func(ctx context.Context) error { return r.servedWithout(ctx, victim) })
	if err == nil {
		err = others.awaitWrites(ctx)
	}
	if ctx.Err() != nil {
		return Active{}, ctx.Err()
	}
	if err != nil {
		r.results.violate(stallRule, "%s: %v", a.Title, err)
	}
	loss := Loss{st.Do, others.swapStall()}
	r.report.Losses = append(r.report.Losses, loss)
	a.Title += fmt.Sprintf(": writes stalled for %.2f s", loss.Stall.Seconds())
	r.heal(ctx)
	if err := lost.awaitWrites(ctx); err != nil && ctx.Err() == nil {
		r.results.violate(targetRule, "after %s: %v", a.Title, err)
	}
	for _, w := range lost {
		w.swapNoticed() // an app of the lost master itself may lose its lock, or its life
	}
	a.Until = time.Now()
	return a, nil
}

const (
	bypassRule = "one broken link stalls writes to volumes for 20 s at worst"
	worstCut   = 20 * time.Second
)

// bypass carries out a step whose fault of links lasts until all writers are served in spite of it.
func (r *run) bypass(ctx context.Context, st Step) (Active, error) {
	r.awaitRecovery(ctx) // from the previous step
	ends, err := r.control.resolve(ctx, groups(st.On))
	if err == nil {
		_, err = r.gather(ctx, ends[0][0])
	}
	if err != nil {
		return Active{}, err
	}
	if at := slices.IndexFunc(groups(st.On), func(g []string) bool { return g[0] == "leader" }); at >= 0 && ends[at][0] != r.currentLeader(ctx) {
		return Active{}, model.Errorf(model.CodeUnavailable, "%s does not lead any more", ends[at][0])
	}
	r.load.writers.swapStall()
	a, err := r.control.Begin(ctx, Spec{Kind: st.Do, Groups: ends, For: lostTime})
	if err != nil {
		return Active{}, err
	}
	err = r.load.writers.awaitWrites(ctx)
	if ctx.Err() != nil {
		return Active{}, ctx.Err()
	}
	stall := r.load.writers.swapStall()
	a.Title += fmt.Sprintf(": writes stalled for %.2f s", stall.Seconds())
	if r.results.check(bypassRule, 1); err != nil || stall > worstCut {
		r.results.violate(bypassRule, "%s", a.Title)
	}
	r.heal(ctx)
	a.Until = time.Now()
	return a, nil
}

// servedWithout returns an error while a master serves a volume, as another one sees it.
func (r *run) servedWithout(ctx context.Context, master string) error {
	masters := r.cluster.Masters()
	other := masters[0].Name
	if other == master {
		other = masters[len(masters)-1].Name
	}
	n := r.load.nodes[slices.IndexFunc(r.load.nodes, func(n *node) bool { return n.name == other })]
	volumes, err := n.get[[]api.VolumeView](ctx, api.Prefix+"/volumes?stale")
	for _, v := range volumes {
		if v.PrimaryName == master && !v.Local {
			return fmt.Errorf("%s still serves volume %s", master, v.Name)
		}
	}
	return err
}

// swapStall returns the longest stall of a writer since the last call.
func (ws writers) swapStall() (longest time.Duration) {
	for _, w := range ws {
		longest = max(longest, w.swapStall())
	}
	return longest
}

// stalls returns the number of losses by a kind of fault ("": by any), and the median and the worst of their stalls.
func stalls(losses []Loss, kind string) (n int, median, worst time.Duration) {
	var list []time.Duration
	for _, l := range losses {
		if kind == "" || l.Fault == kind {
			list = append(list, l.Stall)
		}
	}
	if len(list) == 0 {
		return 0, 0, 0
	}
	slices.Sort(list)
	return len(list), list[len(list)/2], list[len(list)-1]
}

// checkStalls checks the stalls of all losses of a run.
func checkStalls(results *results, losses []Loss) {
	for i, l := range losses {
		results.check(stallRule, 1)
		if l.Stall > worstStall {
			results.violate(stallRule, "loss %d (%s): %s", i+1, l.Fault, l.Stall.Round(time.Millisecond))
		}
	}
	if n, median, _ := stalls(losses, ""); n >= minLosses && median > medianStall {
		results.violate(stallRule, "the median of %d losses is %s", n, median.Round(time.Millisecond))
	}
}

// volumesText is the part of Text about volumes.
func (r *Report) volumesText() string {
	var b strings.Builder
	for _, kind := range append(slices.Clone(kinds), unplug, "") {
		if n, median, worst := stalls(r.Losses, kind); n > 0 {
			fmt.Fprintf(&b, "\nlosses of the volumes' master, %s: %d; writes stalled for %.2f s in the median, %.2f s at worst", cmp.Or(kind, "all"), n, median.Seconds(), worst.Seconds())
		}
	}
	fmt.Fprintf(&b, "\n%d acknowledged writes with fsync to volumes read back, %d lost", r.VolumeWrites, r.VolumeLost)
	return b.String()
}

// checkVolumeClients checks that a scenario had all its losses, and its longest stall. That includes the time in
// which a lost master returns.
func checkVolumeClients(results *results, sc Scenario, p ScenarioReport) {
	if p.Refused > 0 && slices.ContainsFunc(sc.Steps, func(st Step) bool { return st.Replaced || st.Bypassed }) {
		results.violate(stallRule, "%s: %d of %d steps were not carried out", sc.Name, p.Refused, p.Refused+p.Faults)
	}
	if gap := volumeGap(p.Clients); sc.limitsStalls() && gap > worstStall {
		results.violate(stallRule, "%s: writes stalled for %s", sc.Name, gap.Round(time.Millisecond))
	}
}

// limitsStalls reports whether each step hits a single master.
func (sc Scenario) limitsStalls() bool {
	return !slices.ContainsFunc(sc.Steps, func(st Step) bool { return !slices.Contains(singleMasters, st.On) })
}

// volumeGap returns the longest outage of the clients that write to volumes from agents.
func volumeGap(clients []ClientStats) (longest time.Duration) {
	for _, c := range clients {
		if strings.HasPrefix(c.Client, volumeClient) {
			longest = max(longest, c.LongestGap)
		}
	}
	return longest
}

package chaos

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"time"

	"appliance/raft/model"
	"appliance/raft/pki"
	"appliance/vagrant"
	"appliance/vagrant/chaos/fault"
	"appliance/vagrant/lab"
)

// The kinds of faults that package fault does not have: Control combines them from
// its kinds, or injects them from outside the machine.
const (
	Partition = "partition" // groups of machines are separated from each other
	OneWay    = "oneway"    // what the first group sends to the second is dropped
	PowerOff  = "poweroff"  // the machine ends at once, with all its processes
)

// kinds are all single faults.
var kinds = []string{fault.Kill, fault.Pause, PowerOff, Partition, OneWay, fault.Loss, fault.SlowLink, fault.FullDisk, fault.SlowDisk, fault.HungDisk, fault.BadDisk, fault.Clock, fault.Address, fault.Busy}

// RiskQuorum is the name of the risk that the masters lose their quorum.
const RiskQuorum = "lose-quorum"

// Spec describes a fault to start.
type Spec struct {
	Kind    string
	Groups  [][]string // of machines or selectors; only partition and oneway take several
	For     time.Duration
	Percent float64       // loss
	Rate    uint64        // slowlink, bytes per second
	Delay   time.Duration // slowdisk
	Offset  time.Duration // clock
	To      string        // readdress of a single machine: its new address; "": a free one
	Risk    bool          // the masters may lose their quorum
}

// Active is a fault in force.
type Active struct {
	ID       string    `json:"id"`
	Title    string    `json:"title"`
	Machines []string  `json:"machines"`
	Until    time.Time `json:"until"`

	groups [][]string    // of machines
	offset time.Duration // of a clock
}

// Control starts and ends faults in one lab. Several processes may use it at once,
// but each checks the quorum without the faults that another is just starting.
type Control struct {
	lab     *lab.Lab
	cluster vagrant.Cluster
	rand    *rand.Rand // for the selectors; used by one goroutine
}

// NewControl returns the control of a running lab.
func NewControl(l *lab.Lab, seed uint64) (*Control, error) {
	c, err := l.Cluster()
	return &Control{lab: l, cluster: c, rand: rand.New(rand.NewPCG(seed, 1))}, err
}

// Begin starts a fault. If it returns an error, no machine has the fault.
func (c *Control) Begin(ctx context.Context, s Spec) (Active, error) {
	groups, err := c.resolve(ctx, s.Groups)
	if err != nil {
		return Active{}, err
	}
	s.Groups = groups
	lying, err := c.lab.Lying()
	if err != nil {
		return Active{}, err
	}
	if err := s.check(lying); err != nil {
		return Active{}, err
	}
	var moves map[string]fault.Move
	if s.Kind == fault.Address {
		if moves, s.To, err = c.planMoves(s.Groups[0], s.To); err != nil {
			return Active{}, err
		}
	}
	plan, err := c.plan(s, moves)
	if err != nil {
		return Active{}, err
	}
	if !s.Risk {
		if err := c.checkQuorum(ctx, plan); err != nil {
			return Active{}, err
		}
	}
	return c.apply(ctx, s, plan)
}

// check validates a spec whose groups are resolved.
func (s Spec) check(lying bool) error {
	bad := func(format string, args ...any) *model.Error {
		return model.Errorf(model.CodeInvalid, format, args...)
	}
	several := s.Kind == Partition || s.Kind == OneWay
	switch {
	case !slices.Contains(kinds, s.Kind):
		return bad("there is no fault %q", s.Kind).Try("the faults are %s", strings.Join(kinds, ", "))
	case len(s.Groups) == 0 || len(s.Groups[0]) == 0:
		return bad("%s needs a target", s.Kind).Try("name a machine, or leader, vip, masters, agents, all")
	case s.Kind == OneWay && len(s.Groups) != 2:
		return bad("oneway needs two groups of machines").Try("appliance chaos oneway mm1 / mm2 mm3")
	case !several && len(s.Groups) > 1:
		return bad("%s takes no groups of machines", s.Kind).Try("leave out the slash")
	case s.For <= 0 || s.For > fault.MaxTime:
		return bad("a fault cannot last %s", s.For).Try("--for takes more than 0 and at most %s", fault.MaxTime)
	}
	seen := map[string]bool{}
	for _, g := range s.Groups {
		for _, m := range g {
			if seen[m] {
				return bad("%s is named twice", m)
			}
			seen[m] = true
			if m == hostName && !several {
				return bad("the host can only be partitioned")
			}
		}
	}
	switch {
	case s.Kind == fault.Loss && (s.Percent <= 0 || s.Percent > 100):
		return bad("a loss of %g %% is not possible", s.Percent).Try("--percent takes more than 0 and at most 100")
	case s.Kind == fault.SlowDisk && (s.Delay <= 0 || s.Delay > time.Minute):
		return bad("a disk delay of %s is not possible", s.Delay).Try("--delay takes more than 0 and at most 1m")
	case s.Kind == fault.SlowLink && (s.Rate < 1000 || s.Rate > 1<<30):
		return bad("a link rate of %d bytes per second is not possible", s.Rate).Try("--rate takes from 1000 to %d", 1<<30)
	case s.Kind == fault.Clock && s.Offset == 0:
		return bad("a clock offset of 0 is no fault").Try("set the offset, for example --offset=-30s")
	case s.To != "" && len(s.Groups[0]) != 1:
		return bad("%d machines cannot all have the address %s", len(s.Groups[0]), s.To).Try("leave out --to: each gets a free one")
	}
	if !lying && slices.Contains([]string{fault.FullDisk, fault.SlowDisk, fault.HungDisk, fault.BadDisk}, s.Kind) {
		return bad("disk faults are not possible in this lab").Because("it was started without --lying-disks").
			Try("appliance lab down, then appliance lab up --lying-disks")
	}
	return nil
}

// hostName stands for the host in a group.
const hostName = "host"

// plan returns the fault of each machine. moves are the new addresses for readdress.
func (c *Control) plan(s Spec, moves map[string]fault.Move) (map[string]fault.Fault, error) {
	now := time.Now()
	group := pki.ShortID()
	base := fault.Fault{Kind: s.Kind, Length: s.For, Until: now.Add(s.For), Group: group, Title: s.title(), Percent: s.Percent, Rate: s.Rate, Delay: s.Delay, Offset: s.Offset}
	if s.Kind == fault.Busy {
		base.Count = busyPerMachine(runtime.NumCPU(), len(c.cluster.Machines))
	}
	plan := map[string]fault.Fault{}
	if s.Kind != Partition && s.Kind != OneWay {
		for _, m := range s.Groups[0] {
			f := base
			f.ID = pki.ShortID()
			if mv, ok := moves[m]; ok {
				f.Move = &mv
			}
			plan[m] = f
		}
		return plan, nil
	}
	groups := s.Groups
	if len(groups) == 1 { // separated from every other machine
		var rest []string
		for _, m := range c.cluster.Machines {
			if !slices.Contains(groups[0], m.Name) {
				rest = append(rest, m.Name)
			}
		}
		groups = [][]string{groups[0], rest}
	}
	base.Kind = fault.Cut
	drop := func(from, to string) error { // drops the frames from one machine to another
		at, other := to, from
		if to == hostName {
			at, other = from, to
		}
		mac, err := c.lab.HardwareAddr(other)
		if err != nil {
			return err
		}
		f, ok := plan[at]
		if !ok {
			f = base
			f.ID = pki.ShortID()
		}
		if to == hostName {
			f.Out = append(f.Out, mac)
		} else {
			f.In = append(f.In, mac)
		}
		plan[at] = f
		return nil
	}
	for i, g := range groups {
		for k, other := range groups {
			if k == i || s.Kind == OneWay && k < i {
				continue
			}
			for _, a := range g {
				for _, b := range other {
					if err := drop(a, b); err != nil {
						return nil, err
					}
				}
			}
		}
	}
	return plan, nil
}

// busyPerProcessor is the number of busy processes for each processor.
const busyPerProcessor = 50

// busyPerMachine is the number of busy processes on each machine: the machines of a lab share the host's processors.
func busyPerMachine(processors, machines int) int {
	return (busyPerProcessor*processors + machines - 1) / machines
}

func (s Spec) title() string {
	var groups []string
	for _, g := range s.Groups {
		groups = append(groups, strings.Join(g, " "))
	}
	text := s.Kind + " " + strings.Join(groups, " / ")
	switch s.Kind {
	case fault.Loss:
		text += fmt.Sprintf(" (%g %%)", s.Percent)
	case fault.SlowLink:
		text += fmt.Sprintf(" (%d bytes/s)", s.Rate)
	case fault.SlowDisk:
		text += fmt.Sprintf(" (%s)", s.Delay)
	case fault.Clock:
		text += fmt.Sprintf(" (%s)", s.Offset)
	case fault.Address:
		text += fmt.Sprintf(" (%s)", s.To)
	}
	return text
}

// checkQuorum returns an error if the plan would leave the masters without a quorum.
func (c *Control) checkQuorum(ctx context.Context, plan map[string]fault.Fault) error {
	v := newView(nil)
	owners := map[string]string{}
	for _, m := range c.cluster.Masters() {
		v.masters = append(v.masters, m.Name)
		mac, err := c.lab.HardwareAddr(m.Name)
		if err != nil {
			return err
		}
		owners[mac] = m.Name
	}
	owner := func(mac string) string { return owners[mac] }
	st, err := c.lab.Status(ctx)
	if err != nil {
		return err
	}
	for _, m := range st.Machines {
		if m.Power != "on" || m.Link != "up" || m.Loss >= unreachableLoss || m.Service == nil || m.Service.State == "stopped" {
			v.down[m.Name] = true
		}
		list, err := c.lab.Faults(m.Name)
		if err != nil {
			return err
		}
		for _, f := range list {
			v.apply(m.Name, f, owner)
		}
	}
	for _, cut := range st.Cuts {
		v.cut[[2]string{cut.From, cut.To}] = true
	}
	v.useStatuses(c.masterStatuses(ctx))
	return v.checkPlan(plan, owner)
}

// canSpare returns an error if the masters would have no quorum without the machines.
func (c *Control) canSpare(ctx context.Context, machines []string) error {
	return c.checkQuorum(ctx, powerOffPlan(machines))
}

// powerOffPlan is a plan that powers machines off.
func powerOffPlan(machines []string) map[string]fault.Fault {
	plan := map[string]fault.Fault{}
	for _, m := range machines {
		plan[m] = fault.Fault{Kind: PowerOff}
	}
	return plan
}

// apply starts the faults of a plan on all machines concurrently. If one fails, it
// ends the others.
func (c *Control) apply(ctx context.Context, s Spec, plan map[string]fault.Fault) (Active, error) {
	a := Active{Title: s.title(), Machines: slices.Sorted(maps.Keys(plan)), groups: s.Groups, offset: s.Offset}
	type made struct {
		machine string
		err     error
	}
	done := make(chan made)
	for m, f := range plan {
		a.ID, a.Until = f.Group, f.Until
		go func() { done <- made{m, c.begin(ctx, m, f)} }()
	}
	var good []string
	var errs []error
	for range plan {
		if d := <-done; d.err != nil {
			errs = append(errs, d.err)
		} else {
			good = append(good, d.machine)
		}
	}
	if len(errs) == 0 {
		return a, nil
	}
	for _, m := range good {
		errs = append(errs, c.end(context.WithoutCancel(ctx), m, plan[m]))
	}
	return Active{}, errors.Join(errs...)
}

func (c *Control) begin(ctx context.Context, machine string, f fault.Fault) error {
	if f.Kind == PowerOff {
		return c.lab.PowerOffFor(ctx, machine, f.Until)
	}
	return c.lab.Begin(ctx, machine, f)
}

func (c *Control) end(ctx context.Context, machine string, f fault.Fault) error {
	if f.Kind == PowerOff {
		return c.lab.Start(ctx, machine)
	}
	return c.lab.EndFault(ctx, machine, f.ID)
}

// Heal ends every fault on every machine, removes remains without a record, and ends
// the network faults of 'appliance lab'.
func (c *Control) Heal(ctx context.Context) error {
	done := make(chan error)
	for _, m := range c.cluster.Machines {
		go func() { done <- c.lab.EndFaults(ctx, m.Name) }()
	}
	var errs []error
	for range c.cluster.Machines {
		errs = append(errs, <-done)
	}
	return errors.Join(append(errs, c.lab.Heal())...)
}

// List returns the faults in force.
func (c *Control) List(ctx context.Context) ([]Active, error) {
	byID := map[string]*Active{}
	list := []Active{}
	st, err := c.lab.Status(ctx)
	if err != nil {
		return nil, err
	}
	for _, m := range st.Machines {
		if !m.OffUntil.IsZero() {
			list = append(list, Active{ID: "-", Title: PowerOff + " " + m.Name, Machines: []string{m.Name}, Until: m.OffUntil})
		}
		faults, err := c.lab.Faults(m.Name)
		if err != nil {
			return nil, err
		}
		for _, f := range faults {
			if a := byID[f.Group]; a != nil {
				a.Machines = append(a.Machines, m.Name)
				continue
			}
			byID[f.Group] = &Active{ID: f.Group, Title: f.Title, Machines: []string{m.Name}, Until: f.Until}
		}
	}
	for _, a := range byID {
		list = append(list, *a)
	}
	slices.SortFunc(list, func(a, b Active) int { return a.Until.Compare(b.Until) })
	return list, nil
}

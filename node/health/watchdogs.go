// Package health examines this node and its links to others all the time.
// Watchdogs passes samples to the doctor and keeps its findings; Links measures
// who can be reached.
package health

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"appliance/discovery/gossip"
	"appliance/node/doctor"
	"appliance/raft/sleep"
)

const (
	// examineEvery is how often the node examines itself. What is written to a
	// disk in between is less than the reserve.
	examineEvery = time.Second
	// examineAllEvery is how often it also reads figures that cost more and
	// change slowly.
	examineAllEvery = 10 * time.Second
)

// Watchdogs examine the node and keep the findings. Safe for concurrent use.
type Watchdogs struct {
	Read      func(s *doctor.Sample, all bool) // reads the figures of the machine and the node
	Unfit     func(reason string, bad bool)
	Leads     func() bool
	DiskHangs func() bool // must not block
	log       *slog.Logger

	// Used only by step:
	sample    doctor.Sample
	readAll   time.Time // when all figures were read last
	noReserve bool      // the reserve file was deleted and is not back

	mu      sync.Mutex // not held while figures are read, since a disk may hang
	board   *doctor.Board
	parts   []doctor.Part // only those that do not work
	node    string        // name, from the last sample
	started time.Time     // when the examination in progress began; zero: none is
}

// hangAfter is the limit for one examination. Reading the figures of a disk
// that works takes microseconds, and under the highest load no seconds.
const hangAfter = 10 * time.Second

// Reasons why a node should not lead, see raft.Node.Unfit.
var unfitFor = map[doctor.Code]string{
	doctor.ClockOffset: "its clock is off",
	doctor.OpenFiles:   "it is short of file descriptors",
	doctor.OwnMemory:   "it is short of memory",
}

const unfitReserve = "its disk was full and its reserve file is used up"

// NewWatchdogs returns Watchdogs; Read, Unfit and Leads must be set before Run.
func NewWatchdogs(log *slog.Logger) *Watchdogs {
	return &Watchdogs{board: doctor.NewBoard(), log: log, DiskHangs: func() bool { return false }}
}

// Run examines the node until ctx ends.
func (w *Watchdogs) Run(ctx context.Context) error {
	for ctx.Err() == nil {
		w.step(time.Now())
		sleep.For(ctx, sleep.Next(examineEvery))
	}
	return nil
}

func (w *Watchdogs) step(now time.Time) {
	w.begin(time.Now())
	defer w.begin(time.Time{})
	s := &w.sample
	if step := gossip.Step(s.Now, now); !s.Now.IsZero() && step.Abs() >= time.Second {
		s.Clock.Step, s.Clock.SteppedAt = step, now
	}
	s.Now = now
	all := now.Sub(w.readAll) >= examineAllEvery
	if all {
		w.readAll = now
	}
	if w.DiskHangs() {
		s.Load.HungAt = now
	}
	w.Read(s, all)
	if doctor.MaintainReserve(&s.Disk) {
		w.noReserve = true
	}
	if s.Disk.Reserve > 0 {
		w.noReserve = false
	}
	w.evaluate(s)
	w.Unfit(unfitReserve, w.noReserve)
}

// begin records when an examination begins; zero: it has ended.
func (w *Watchdogs) begin(at time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.started = at
}

// evaluate puts the findings of a sample on the board and logs what has changed.
func (w *Watchdogs) evaluate(s *doctor.Sample) {
	s.Parts = w.Broken()
	w.mu.Lock()
	defer w.mu.Unlock()
	w.node = s.Node
	for _, c := range w.board.Update(s.Now, doctor.Examine(s, w.board.Severity)) {
		w.logChange(c)
	}
	for code, reason := range unfitFor {
		w.Unfit(reason, w.board.Severity(code) == doctor.Error)
	}
}

// logChange logs a change. Findings of the cluster are logged by the leader
// only, except for the one that the masters do not answer.
func (w *Watchdogs) logChange(c doctor.Change) {
	if c.Node == "" && c.Code != doctor.MastersAway && !w.Leads() {
		return
	}
	args := []any{"code", c.Code.String(), "what", c.What, "severity", c.Severity}
	if c.Subject != "" {
		args = append(args, "subject", c.Subject)
	}
	switch {
	case c.Closed:
		w.log.Info("the doctor closed a finding", args...)
	default:
		w.log.Warn("the doctor found", append(args, "why", c.Why, "fix", c.Fix)...)
	}
}

// Down records that a part of the node does not work; an empty why, that it
// works.
func (w *Watchdogs) Down(name, why, fix string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.parts = slices.DeleteFunc(w.parts, func(p doctor.Part) bool { return p.Name == name })
	if why != "" {
		w.parts = append(w.parts, doctor.Part{Name: name, Why: why, Fix: fix})
	}
}

// Broken returns the parts that do not work.
func (w *Watchdogs) Broken() []doctor.Part {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.parts)
}

// Findings returns those of this node, and those of the cluster as this node
// sees it. It does not wait for an examination that hangs, but reports it.
func (w *Watchdogs) Findings() (own, shared []doctor.Finding) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.DiskHangs() { // not by the board: the examination may hang, too, and the others must learn it before this master stops
		own = append(own, doctor.HungDisk(w.node))
	}
	if since := time.Since(w.started); !w.started.IsZero() && since >= hangAfter {
		own = append(own, doctor.Hanging(w.node, w.started, since))
	}
	for _, f := range w.board.Open() {
		if f.Node == "" {
			shared = append(shared, f)
		} else {
			own = append(own, f)
		}
	}
	return own, shared
}

// Alerts returns the node's own findings in the short form for gossip, the
// worst first.
func (w *Watchdogs) Alerts() []gossip.Alert {
	own, _ := w.Findings()
	var out []gossip.Alert
	for _, f := range own {
		a := gossip.Alert{Code: uint16(f.Code), Error: f.Severity == doctor.Error}
		if !slices.Contains(out, a) {
			out = append(out, a)
		}
	}
	return out
}

// FaultText describes a broken link.
func FaultText(f gossip.Fault, from, to string) string {
	switch f.Kind {
	case gossip.FaultOneWay:
		return "what " + from + " sends to " + to + " is lost; the other direction works"
	case gossip.FaultCut:
		return min(from, to) + " and " + max(from, to) + " cannot reach each other"
	case gossip.FaultPort:
		return from + " cannot call " + to + " (" + f.State.String() + "), though datagrams arrive"
	case gossip.FaultDatagrams:
		return "datagrams of " + from + " do not reach " + to + ", though calls work"
	}
	return from + " cannot reach " + to + " (" + f.State.String() + ")"
}

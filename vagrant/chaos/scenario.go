package chaos

import (
	"slices"
	"strings"
	"time"

	"appliance/vagrant/chaos/fault"
)

// Scenario is a sequence of faults.
type Scenario struct {
	Name   string        `json:"name"`
	What   string        `json:"what"`
	Length time.Duration `json:"length_ns"` // without the recovery; one of the short set ends earlier, with its last fault
	Steps  []Step        `json:"-"`
	Skewed bool          `json:"test_build,omitempty"` // needs the test build, whose clock can be set wrong
	Long   bool          `json:"long,omitempty"`       // not in the short set
}

// Step is one fault, once or repeated.
type Step struct {
	At    time.Duration // since the start of the scenario; the time before the first step is for writes, and includes preparations
	Every time.Duration // interval of repetitions; 0: once
	Do    string        // kind of fault, or one of actions
	On    string        // targets as on the command line; also "next", which is each machine in turn, and "nextmaster", each master
	For   time.Duration
	Spec  Spec // percent, rate, delay, offset, risk
	// Yields says that the target is the leader and must hand over to another master.
	Yields bool
	// Shown says that 'appliance net' and 'appliance doctor' must show the fault while it lasts (oneway, clock).
	Shown bool
	// Replaced says that the fault lasts until another master serves the volumes. For is only an estimate then; later
	// steps wait.
	Replaced bool
	// Bypassed is Replaced for a fault of links: the volumes are on the first target, and it lasts until they are written again.
	Bypassed bool
}

// What a step can do besides faults.
const (
	restart = "restart" // the service is stopped gracefully and started
	wipe    = "wipe"    // the machine's disk is lost; it joins again with a token
	rotate  = "rotate"  // all keys of the cluster are replaced
	move    = "move"    // the holder of the virtual IP address is drained until another machine has it
	unplug  = "unplug"  // the machine's network link is disconnected
)

var actions = []string{restart, wipe, rotate, move, unplug}

const s = time.Second

var risk = Spec{Risk: true}

// Scenarios are all scenarios.
var Scenarios = []Scenario{
	{"leader-kill-every-10s", "the leader is killed every 10 s", 24 * s, []Step{
		{At: 2 * s, Every: 10 * s, Do: fault.Kill, On: "leader", For: s}}, false, false},
	{"rolling-pause", "the service of each machine in turn is frozen for 2.5 s, as in a long garbage collection or a live migration", 26 * s, []Step{
		{At: 1 * s, Every: 3500 * time.Millisecond, Do: fault.Pause, On: "next", For: 2500 * time.Millisecond}}, false, false},
	{"majority-partition", "the leader and half of the agents are partitioned from the rest, then all masters from each other", 26 * s, []Step{
		{At: 2 * s, Do: Partition, On: "leader ms1 ms3 / followers ms2 ms4", For: 10 * s},
		{At: 16 * s, Do: Partition, On: "mm1 / mm2 / mm3", For: 6 * s, Spec: risk}}, false, false},
	{"vip-isolated", "the holder of the virtual IP address is partitioned from all other machines, but not from clients", 18 * s, []Step{
		{At: 2 * s, Every: 9 * s, Do: Partition, On: "vip", For: 6 * s}}, false, false},
	{"vip-moves", "the virtual IP address moves ten times under mixed load, as before maintenance of its holder", 30 * s, []Step{
		{At: 1 * s, Every: 3 * s, Do: move, On: "vip"}}, false, true},
	{"agent-flapping", "an agent is partitioned for 2 s every 4 s", 18 * s, []Step{
		{At: 1 * s, Every: 4 * s, Do: Partition, On: "ms1", For: 2 * s}}, false, false},
	{"all-masters-down", "all masters are down at once for 10 s", 16 * s, []Step{
		{At: 2 * s, Do: fault.Kill, On: "masters", For: 10 * s, Spec: risk}}, false, false},
	{"power-loss-of-everything", "all machines lose power at the same time", 10 * s, []Step{
		{At: 2 * s, Do: PowerOff, On: "all", For: 4 * s, Spec: risk}}, false, false},
	{"slow-disk-leader", "the leader's disk becomes slow", 20 * s, []Step{
		{At: 2 * s, Every: 9 * s, Do: fault.SlowDisk, On: "leader", Yields: true, For: 8 * s, Spec: Spec{Delay: 300 * time.Millisecond}}}, false, false},
	{"full-disk-leader", "the leader's disk is full", 20 * s, []Step{
		{At: 2 * s, Every: 9 * s, Do: fault.FullDisk, On: "leader", Yields: true, For: 8 * s}}, false, false},
	{"hung-disk-leader", "the leader's disk hangs", 20 * s, []Step{
		{At: 2 * s, Every: 9 * s, Do: fault.HungDisk, On: "leader", Yields: true, For: 8 * s}}, false, false},
	{"one-way-leader", "the others receive nothing from the leader, then the leader receives nothing from them", 36 * s, []Step{
		{At: 2 * s, Do: OneWay, On: "leader / followers agents", Shown: true, For: 15 * s},
		{At: 19 * s, Do: OneWay, On: "followers agents / leader", Shown: true, For: 15 * s}}, false, false},
	{"lossy-network", "a tenth of all frames is lost on every machine", 18 * s, []Step{
		{At: 2 * s, Do: fault.Loss, On: "all", For: 14 * s, Spec: Spec{Percent: 10}}}, false, false},
	{"starved", "all machines are overloaded: 50 busy processes compete for each processor", 45 * s, []Step{
		{At: 2 * s, Every: 40 * s, Do: fault.Busy, On: "all", For: 40 * s}}, false, false},
	{"node-wiped", "an agent and the master that serves the app's volume lose their disks and join again", 12 * s, []Step{
		{At: 2 * s, Do: wipe, On: "ms2"},
		{At: 4 * s, Do: wipe, On: "volume"}}, false, false},
	{"volume-lost", "the master that serves the volumes is killed, frozen, partitioned, unplugged, and loses power, each time until another one serves them", 20 * s, []Step{
		{At: 1 * s, Every: 20 * s, Do: fault.Kill, On: "volume", Replaced: true, For: 3 * s},
		{At: 5 * s, Every: 20 * s, Do: fault.Pause, On: "volume", Replaced: true, For: 3 * s},
		{At: 9 * s, Every: 20 * s, Do: Partition, On: "volume", Replaced: true, For: 3 * s},
		{At: 13 * s, Every: 20 * s, Do: unplug, On: "volume", Replaced: true, For: 3 * s},
		{At: 17 * s, Every: 20 * s, Do: PowerOff, On: "volume", Replaced: true, For: 3 * s}}, false, false},
	{"masters-lose-power", "all masters lose power while apps write to volumes, so that only synced data is left", 30 * s, []Step{
		{At: 2 * s, Every: 15 * s, Do: PowerOff, On: "masters", For: 2 * s, Spec: risk}}, false, true},
	{"volume-disk", "the disk of the master that serves the volumes becomes slow, is full, hangs, and fails", 64 * s, []Step{
		{At: 2 * s, Do: fault.SlowDisk, On: "volume", For: 12 * s, Spec: Spec{Delay: 300 * time.Millisecond}},
		{At: 18 * s, Do: fault.FullDisk, On: "volume", Replaced: true, For: 12 * s},
		{At: 34 * s, Do: fault.HungDisk, On: "volume", Replaced: true, For: 12 * s},
		{At: 50 * s, Do: fault.BadDisk, On: "volume", Replaced: true, For: 12 * s}}, false, true},
	{"volume-links", "the master that serves the volumes is cut off from the leader, from a follower, and from a writer, while all others reach it", 32 * s, []Step{
		{At: 1 * s, Every: 32 * s, Do: Partition, On: "follower / leader", Bypassed: true, For: 12 * s},
		{At: 14 * s, Every: 32 * s, Do: Partition, On: "leader / follower", Bypassed: true, For: 3 * s},
		{At: 19 * s, Every: 32 * s, Do: Partition, On: "master / ms1", Bypassed: true, For: 12 * s}}, false, true},
	{"restart-all", "the services are restarted gracefully, one after the other, as in an upgrade", 26 * s, []Step{
		{At: 1 * s, Every: 3500 * time.Millisecond, Do: restart, On: "next"}}, false, false},
	{"slow-links", "a master and an agent have slow network links", 28 * s, []Step{
		{At: 2 * s, Do: fault.SlowLink, On: "follower ms2", For: 20 * s, Spec: Spec{Rate: 100_000}}}, false, true},
	{"keys-rotate", "the CA and the keys for gossip and secrets are rotated while leaders and agents are killed", 34 * s, []Step{
		{At: 2 * s, Do: rotate},
		{At: 2500 * time.Millisecond, Every: 7 * s, Do: fault.Kill, On: "leader", For: s},
		{At: 4 * s, Every: 9 * s, Do: fault.Kill, On: "agent", For: 3 * s}}, false, true},
	{"vip-lost", "the holder of the virtual IP address is lost ten times under mixed load: killed, without power, unplugged, or losing all frames", 61 * s, []Step{
		{At: 2 * s, Every: 24 * s, Do: fault.Kill, On: "vip", For: 2 * s},
		{At: 8 * s, Every: 24 * s, Do: PowerOff, On: "vip", For: 2 * s},
		{At: 14 * s, Every: 24 * s, Do: unplug, On: "vip", For: 2 * s},
		{At: 20 * s, Every: 24 * s, Do: fault.Loss, On: "vip", For: 2 * s, Spec: Spec{Percent: 100}}}, false, true},
	{"agents-lose-power", "one agent after the other loses power", 40 * s, []Step{
		{At: 2 * s, Every: 12 * s, Do: PowerOff, On: "agent", For: 6 * s}}, false, true},
	{"storm", "random machines are killed, paused and partitioned and lose frames, several at once", 50 * s, []Step{
		{At: 1 * s, Every: 7 * s, Do: fault.Kill, On: "machine", For: 2 * s},
		{At: 3 * s, Every: 9 * s, Do: fault.Pause, On: "machine", For: 4 * s},
		{At: 5 * s, Every: 11 * s, Do: Partition, On: "machine", For: 5 * s},
		{At: 6 * s, Every: 13 * s, Do: OneWay, On: "machine / machine", For: 6 * s},
		{At: 2 * s, Every: 17 * s, Do: fault.Loss, On: "machine", For: 8 * s, Spec: Spec{Percent: 20}}}, false, true},
	{"address-change", "a master and an agent change their addresses and get the old ones back; then another pair", 58 * s, []Step{
		{At: 2 * s, Every: 28 * s, Do: fault.Address, On: "nextmaster", For: 12 * s},
		{At: 5 * s, Every: 28 * s, Do: fault.Address, On: "agent", For: 12 * s}}, false, true},
	{"clock-skew", "the clocks of the leader and of an agent are wrong by minutes", 34 * s, []Step{
		{At: 2 * s, Do: fault.Clock, On: "leader", Shown: true, For: 14 * s, Spec: Spec{Offset: 2 * time.Minute}},
		{At: 18 * s, Do: fault.Clock, On: "leader", Shown: true, For: 14 * s, Spec: Spec{Offset: -2 * time.Minute}},
		{At: 5 * s, Do: fault.Clock, On: "ms1", Shown: true, For: 20 * s, Spec: Spec{Offset: -time.Minute}}}, true, true},
}

// Find returns the scenario of that name.
func Find(name string) (Scenario, bool) {
	i := slices.IndexFunc(Scenarios, func(sc Scenario) bool { return sc.Name == name })
	if i < 0 {
		return Scenario{}, false
	}
	return Scenarios[i], true
}

// Short returns the names of the scenarios that 'make chaos' runs.
func Short() (names []string) {
	for _, sc := range Scenarios {
		if !sc.Long && !sc.Skewed {
			names = append(names, sc.Name)
		}
	}
	return names
}

// Calm returns the names of the scenarios in which no process is killed.
func Calm() (names []string) {
	for _, sc := range Scenarios {
		if sc.calm() {
			names = append(names, sc.Name)
		}
	}
	return names
}

func (sc Scenario) calm() bool {
	calm := []string{fault.Pause, Partition, OneWay, fault.Loss, fault.SlowLink, fault.Busy}
	return !slices.ContainsFunc(sc.Steps, func(st Step) bool { return !slices.Contains(calm, st.Do) })
}

// starves says whether the only fault is overload.
func (sc Scenario) starves() bool {
	return !slices.ContainsFunc(sc.Steps, func(st Step) bool { return st.Do != fault.Busy })
}

// event is one execution of a step.
type event struct {
	at   time.Duration
	step Step
}

// events returns the executions of all steps in a scenario of that length, in their
// order. Those that would not end within it are left out.
func (sc Scenario) events(length time.Duration) (list []event) {
	for _, st := range sc.Steps {
		for at := st.At; at+st.For <= length; at += st.Every {
			list = append(list, event{at, st})
			if st.Every == 0 {
				break
			}
		}
	}
	slices.SortStableFunc(list, func(a, b event) int { return int(a.at - b.at) })
	return list
}

// groups parses a step's targets.
func groups(on string) (list [][]string) {
	for g := range strings.SplitSeq(on, "/") {
		list = append(list, strings.Fields(g))
	}
	return list
}

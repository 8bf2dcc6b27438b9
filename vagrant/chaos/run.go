package chaos

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"appliance/node/api"
	"appliance/raft/model"
	"appliance/vagrant"
	"appliance/vagrant/demo"
	"appliance/vagrant/lab"
)

// Options configure a run.
type Options struct {
	Dir         string        // of the lab; default lab.DefaultDir
	Name        string        // of a lab that has to be started; default lab.DefaultName
	ClusterFile string        // of a lab that has to be started
	Binary      string        // the command line; default this executable
	App         string        // directory of the app that is put under load
	Scenarios   []string      // names, or "short", "calm" or "all" for these sets
	For         time.Duration // length of a single scenario; with several, how long rounds of all in random order are repeated (0: each runs once)
	Seed        uint64
	Keep        bool      // do not remove a lab that was started for the run
	Out         io.Writer // progress
}

// run is the state of one run.
type run struct {
	o         Options
	lab       *lab.Lab
	cluster   vagrant.Cluster
	control   *Control
	results   *results
	monitor   *monitor
	load      *load
	rand      *rand.Rand
	began     time.Time
	checked   time.Time  // the end of the last read-back: later writes are at risk in the next fault
	harm      harm       // of the running scenario
	next      int        // machine of "next"
	nextM     int        // master of "nextmaster"
	round     []Scenario // the remaining scenarios of this round
	report    *Report
	sizes     []map[string]Size
	calm      time.Duration // end of the last scenario that was not calm
	oldKeys   []string      // replaced by a rotation in progress
	steps     map[stepKey]*stepResult
	stepOrder []stepKey // the keys of steps in their first order of execution
}

func (r *run) logf(format string, args ...any) {
	fmt.Fprintf(r.o.Out, "%7.1fs  %s\n", time.Since(r.began).Seconds(), fmt.Sprintf(format, args...))
}

// Run runs scenarios. If no lab is up at the directory, it starts one and removes it
// afterwards. Violations are not errors: they are in the report.
func Run(ctx context.Context, o Options) (*Report, error) {
	if o.Dir == "" {
		o.Dir = lab.DefaultDir
	}
	if o.Out == nil {
		o.Out = io.Discard
	}
	list, err := choose(o.Scenarios)
	if err != nil {
		return nil, err
	}
	if o.For < 0 || o.For > 24*time.Hour || o.For > 0 && o.For < 5*time.Second {
		return nil, model.Errorf(model.CodeInvalid, "a run of %s is not possible", o.For).Try("--for takes from 5s to 24h")
	}
	claimed, err := claim(o.Dir)
	if err != nil {
		return nil, err
	}
	defer claimed.Close()
	r := &run{o: o, rand: rand.New(rand.NewPCG(o.Seed, 2)), began: time.Now(), report: &Report{Seed: o.Seed}}
	r.results = newResults(r.logf)
	remove, err := r.openLab(ctx)
	defer remove()
	if err != nil {
		return nil, err
	}
	return r.runScenarios(ctx, list)
}

// claim keeps other runs out of a lab until it is closed or the process ends. They would write and delete the same keys,
// which looks like lost writes.
func claim(dir string) (io.Closer, error) {
	abs, err := filepath.Abs(dir)
	if err != nil {
		return nil, err
	}
	l, err := net.Listen("unix", fmt.Sprintf("@appliance-chaos-%x", sha256.Sum256([]byte(abs)))) // leaves no file behind
	if errors.Is(err, syscall.EADDRINUSE) {
		return nil, model.Errorf(model.CodeConflict, "the lab in %s cannot be used", dir).Because("another run of chaos uses it").Try("wait for its end, or name another lab with --dir and --name")
	}
	return l, err
}

func choose(names []string) (list []Scenario, err error) {
	for _, name := range names {
		switch name {
		case "short", "calm":
			set := Short()
			if name == "calm" {
				set = Calm()
			}
			for _, n := range set {
				sc, _ := Find(n)
				list = append(list, sc)
			}
		case "all":
			list = append(list, Scenarios...)
		default:
			sc, ok := Find(name)
			if !ok {
				return nil, model.Errorf(model.CodeInvalid, "there is no scenario %q", name).Try("appliance chaos scenarios")
			}
			list = append(list, sc)
		}
	}
	if len(list) == 0 {
		return nil, model.Errorf(model.CodeInvalid, "no scenario is named").Try("appliance chaos scenarios")
	}
	return list, nil
}

// openLab opens the lab, or starts one. remove is never nil.
func (r *run) openLab(ctx context.Context) (remove func(), err error) {
	remove = func() {}
	r.lab, err = lab.Open(r.o.Dir, slog.New(slog.DiscardHandler))
	if errors.Is(err, lab.ErrDown) {
		if r.o.Binary == "" {
			if r.o.Binary, err = os.Executable(); err != nil {
				return remove, err
			}
		}
		cluster, err := vagrant.LoadFile(r.o.ClusterFile)
		if err != nil {
			return remove, err
		}
		o := lab.Options{Dir: r.o.Dir, Name: r.o.Name, Binary: r.o.Binary, Lying: true}
		r.logf("starting a lab of %d machines", len(cluster.Machines))
		if r.lab, err = lab.Up(ctx, cluster, o); err != nil {
			return remove, err
		}
		if !r.o.Keep {
			remove = func() {
				if err := lab.Down(context.WithoutCancel(ctx), o); err != nil {
					r.logf("the lab could not be removed: %v", err)
				}
			}
		}
		if err := r.lab.Bootstrap(ctx, nil); err != nil {
			return remove, err
		}
	} else if err != nil {
		return remove, err
	}
	if r.control, err = NewControl(r.lab, r.o.Seed); err != nil {
		return remove, err
	}
	r.cluster = r.control.cluster
	if err := r.deployApp(ctx); err != nil {
		return remove, err
	}
	return remove, r.deployWriters(ctx)
}

// deployApp deploys the app for the load, unless it is deployed.
func (r *run) deployApp(ctx context.Context) error {
	var nodes []*node
	for _, m := range r.cluster.Machines {
		nodes = append(nodes, newNode(r.lab, m.Name))
	}
	r.monitor = &monitor{lab: r.lab, cluster: r.cluster, nodes: nodes, results: r.results, owners: map[string]string{}}
	r.load = &load{cluster: r.cluster, nodes: nodes, stats: newRecorder(), results: r.results,
		kv: newDurable(nodes, r.results), lin: newLinear(nodes, r.results), leases: &leases{nodes: nodes, results: r.results}}
	if err := r.control.Heal(ctx); err != nil {
		return err
	}
	st, err := r.control.Status(ctx)
	if err == nil && slices.ContainsFunc(st.Apps, func(a api.AppView) bool { return a.ID == appID }) {
		return nil
	}
	r.logf("building and deploying %s", appName)
	s, err := r.demo()
	if err != nil {
		return err
	}
	return s.Prepare(ctx)
}

// demo returns what deploys apps in the lab.
func (r *run) demo() (*demo.Demo, error) {
	return demo.New(demo.Options{Dir: r.o.Dir, Name: r.o.Name, ClusterFile: r.o.ClusterFile, Binary: r.o.Binary, App: r.o.App, Out: io.Discard})
}

// runScenarios runs the scenarios under load and does the final checks.
func (r *run) runScenarios(ctx context.Context, list []Scenario) (*Report, error) {
	if err := retry(ctx, settleTime, r.monitor.settled); err != nil {
		return nil, fmt.Errorf("the cluster is not healthy before the first fault: %w", err)
	}
	// The checks of this run must not see keys of earlier ones.
	if _, _, err := r.load.nodes[0].do(ctx, http.MethodDelete, "/v1/kv/chaos?recurse", ""); err != nil {
		return nil, fmt.Errorf("remove the keys of an earlier run: %w", err)
	}
	if err := r.fill(ctx); err != nil {
		return nil, err
	}
	monitorCtx, stopMonitor := context.WithCancel(ctx)
	defer stopMonitor()
	monitorDone := make(chan struct{})
	go func() { r.monitor.run(monitorCtx); close(monitorDone) }()
	stopLoad := r.load.start(ctx)
	defer func() { stopLoad() }()
	r.checked = time.Now()
	refilled := false
	for i := 0; ctx.Err() == nil; i++ {
		if r.calmNow() && !refilled {
			// A process that has just loaded its state needs less memory than one that has replaced all of it since.
			refilled = true
			if err := r.fill(ctx); err != nil {
				return nil, err
			}
		}
		sc, length, ok := r.nextScenario(list, i)
		if !ok {
			break
		}
		if err := r.runScenario(ctx, sc, length); err != nil {
			r.heal(context.WithoutCancel(ctx))
			return nil, err
		}
	}
	if err := ctx.Err(); err != nil {
		r.heal(context.WithoutCancel(ctx))
		return nil, err
	}
	stopLoad()
	stopMonitor()
	<-monitorDone
	if err := r.load.resetScale(ctx); err != nil {
		r.results.violate(targetRule, "%v", err)
	}
	r.awaitRecovery(ctx)
	if n := len(r.report.Scenarios); n > 0 {
		r.readBack(ctx, &r.report.Scenarios[n-1]) // writes after its own check
	}
	for _, v := range r.load.volumes {
		r.readVolume(ctx, v, r.readCopies)
	}
	r.load.checkNoticed("the last read of the volumes", r.harm)
	r.monitor.checkAudit(ctx, 0)
	r.monitor.compareAnswers(ctx)
	r.monitor.checkAlarms(ctx)
	r.finish()
	return r.report, nil
}

// nextScenario returns the i-th scenario and its length: each once, or rounds of all in
// random order until the time is over. The last third of a long run has only calm
// scenarios, so that leaks of long-lived processes are found.
func (r *run) nextScenario(list []Scenario, i int) (Scenario, time.Duration, bool) {
	switch {
	case len(list) == 1:
		length := list[0].Length
		if r.o.For > 0 {
			length = r.o.For
		}
		return list[0], length, i == 0
	case r.o.For == 0:
		if i >= len(list) {
			return Scenario{}, 0, false
		}
		return list[i], list[i].Length, true
	}
	if time.Since(r.began) > r.o.For-time.Minute {
		return Scenario{}, 0, false
	}
	if r.calmNow() {
		deadly := func(sc Scenario) bool { return !sc.calm() }
		if calm := slices.DeleteFunc(slices.Clone(list), deadly); len(calm) > 0 {
			list, r.round = calm, slices.DeleteFunc(r.round, deadly)
		}
	}
	if len(r.round) == 0 {
		r.round = slices.Clone(list)
		r.rand.Shuffle(len(list), func(i, j int) { r.round[i], r.round[j] = r.round[j], r.round[i] })
	}
	sc := r.round[0]
	r.round = r.round[1:]
	return sc, sc.Length, true
}

// calmNow says whether a long run is in its last third.
func (r *run) calmNow() bool {
	return r.o.For >= calmFrom && time.Since(r.began) > r.o.For*2/3
}

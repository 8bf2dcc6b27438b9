package demo

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"
	"time"
)

// Row is one measurement of the benchmark with the values to reach.
type Row struct {
	What     string  `json:"what"`
	Measured float64 `json:"measured"`
	Floor    float64 `json:"floor,omitempty"` // a worse value fails the benchmark
	Goal     float64 `json:"goal,omitempty"`
	Unit     string  `json:"unit"`           // s, /s, MB, %, x (a ratio) or requests
	More     bool    `json:"more,omitempty"` // more is better; otherwise less is
	Bounded  bool    `json:"bounded"`        // there are a floor and a goal; 0 is a valid value
	Verdict  string  `json:"verdict"`        // goal, floor, missed; "-" without a floor
	Note     string  `json:"note,omitempty"`
}

// setVerdict fills in the verdict.
func (r *Row) setVerdict() {
	better := func(bound float64) bool {
		if r.More {
			return r.Measured >= bound
		}
		return r.Measured <= bound
	}
	switch {
	case !r.Bounded:
		r.Verdict = "-"
	case better(r.Goal):
		r.Verdict = "goal"
	case better(r.Floor):
		r.Verdict = "floor"
	default:
		r.Verdict = "missed"
	}
}

// Bench is one run of the benchmark.
type Bench struct {
	Conditions Conditions `json:"conditions"`
	Rows       []Row      `json:"rows"`
	Sizes      []Size     `json:"sizes,omitempty"`
	s          *Demo
	progress   io.Writer
	started    time.Time // when the present lab was ready
}

// ErrFloor says that a measurement is worse than its floor.
var ErrFloor = errors.New("a measurement is worse than its floor: see the rows with the verdict 'missed'")

// How often each event is measured: a compromise between the quality of the high
// quantiles and the duration of the benchmark.
const (
	benchDeploys = 20
	benchLeaders = 10
	benchVIPs    = 3
	benchAgents  = 3
	benchChanges = 100
)

// Names of the groups of rows that can be measured alone.
const (
	rowSize    = "size"
	rowMemory  = "memory"
	rowRestore = "restore"
	rowKV      = "kv"
	rowWatch   = "watch"
	rowDNS     = "dns"
	rowRest    = "rest"
	rowCatalog = "catalog"
	rowNames   = "names"
	rowVolume  = "volume"
	rowCopies  = "copies"
	rowDeploy  = "deploy"
	rowLeader  = "leader"
	rowVIP     = "vip"
	rowAgents  = "agents"
	rowGrowth  = "growth"
)

// Rows are the groups of rows that RunBench can measure alone.
var Rows = []string{rowSize, rowMemory, rowRestore, rowKV, rowWatch, rowDNS, rowRest, rowCatalog, rowNames, rowVolume, rowCopies, rowDeploy, rowLeader, rowVIP, rowAgents, rowGrowth}

type measurement struct {
	row  string
	what string
	app  bool // it needs Notejam
	run  func(context.Context) error
}

func (b *Bench) measurements() []measurement {
	return []measurement{
		{rowSize, "binary size", false, b.binary},
		{rowMemory, "memory of idle nodes", false, b.memory},
		{rowRest, "processor time of idle nodes", false, b.rest},
		{rowRestore, "restore of a large state", false, b.restore},
		{rowKV, "durable writes", false, b.writes},
		{rowDNS, "DNS answers", false, b.dns},
		{rowCatalog, "catalog changes", false, b.catalog},
		{rowNames, "connections by name", true, b.names},
		{rowVolume, "a volume", true, b.volume}, // before the takeovers, which are hardest after its load
		{rowDeploy, "rolling deployments under load", true, b.deployments},
		{rowLeader, "leader losses", true, b.leaders},
		{rowVIP, "VIP handovers", true, b.vips},
		{rowAgents, "agent losses", true, b.agents},
	}
}

// RunBench starts labs, measures the given groups of rows, or all if there are none, and removes the labs. It writes a
// line for each measurement to progress. The rows beside Consul need its program: see consulProgram.
func RunBench(ctx context.Context, o Options, rows []string, progress io.Writer) (*Bench, error) {
	for _, r := range rows {
		if !slices.Contains(Rows, r) {
			return nil, fmt.Errorf("there are no rows %q: use %s", r, strings.Join(Rows, ", "))
		}
	}
	wanted := func(row string) bool { return len(rows) == 0 || slices.Contains(rows, row) }
	o.Out, o.Terminal = io.Discard, false
	b := &Bench{progress: progress, Conditions: conditions(o.Dir)}
	if list := slices.DeleteFunc(b.measurements(), func(m measurement) bool { return !wanted(m.row) }); len(list) > 0 {
		if err := b.inLab(ctx, o, shape{masters: every, agents: every}, func() error { return b.measure(ctx, list) }); err != nil {
			return b, err
		}
	}
	if compared := slices.ContainsFunc(comparisons, func(c comparison) bool { return wanted(c.row) }); compared {
		if program := consulProgram(); program == "" {
			fmt.Fprintln(progress, "no comparison with Consul: it is not installed, and the variable CONSUL does not name its program")
		} else if err := b.inLab(ctx, o, shape{masters: every}, func() error { return b.consul(ctx, program, wanted) }); err != nil {
			return b, fmt.Errorf("comparison with Consul: %w", err)
		}
	}
	if wanted(rowCopies) {
		if err := b.copies(ctx, o); err != nil {
			return b, fmt.Errorf("copies of a volume: %w", err)
		}
	}
	if wanted(rowGrowth) {
		if err := b.inLab(ctx, o, shape{masters: every, agents: 1}, func() error { return b.growth(ctx) }); err != nil {
			return b, fmt.Errorf("growth: %w", err)
		}
	}
	for _, r := range b.Rows {
		if r.Verdict == "missed" {
			return b, ErrFloor
		}
	}
	return b, nil
}

func (b *Bench) measure(ctx context.Context, list []measurement) error {
	deployed := false
	for _, m := range list {
		if m.app && !deployed {
			fmt.Fprintln(b.progress, "building and deploying the app")
			if err := errors.Join(b.s.image(ctx), b.s.deploy(ctx)); err != nil {
				return err
			}
			deployed = true
		}
		fmt.Fprintf(b.progress, "measuring: %s\n", m.what)
		if err := m.run(ctx); err != nil {
			return fmt.Errorf("%s: %w", m.what, err)
		}
	}
	return nil
}

func (b *Bench) add(r Row) {
	r.setVerdict()
	b.Rows = append(b.Rows, r)
	fmt.Fprintf(b.progress, "  %s: %s\n", r.What, r.value(r.Measured))
}

// less adds a row for which less is better.
func (b *Bench) less(what, unit string, measured, floor, goal float64, note string) {
	b.add(Row{What: what, Unit: unit, Measured: measured, Floor: floor, Goal: goal, Bounded: true, Note: note})
}

// more adds a row for which more is better.
func (b *Bench) more(what, unit string, measured, floor, goal float64, note string) {
	b.add(Row{What: what, Unit: unit, Measured: measured, Floor: floor, Goal: goal, Bounded: true, More: true, Note: note})
}

// info adds a row without a floor and a goal.
func (b *Bench) info(what, unit string, measured float64, note string) {
	b.add(Row{What: what, Unit: unit, Measured: measured, Note: note})
}

// quantile is the smallest value in seconds that the share q of the list does not
// exceed. With few values a high quantile is the largest one.
func quantile(list []time.Duration, q float64) float64 {
	if len(list) == 0 {
		return math.NaN()
	}
	sorted := slices.Sorted(slices.Values(list))
	i := int(math.Ceil(q*float64(len(sorted)))) - 1
	return sorted[max(0, i)].Seconds()
}

package demo

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"time"

	"appliance/vagrant"
	"appliance/vagrant/lab"
)

// Options configure the demo. The zero value uses the default lab.
type Options struct {
	Dir         string // of the lab; default lab.DefaultDir
	Name        string // of the lab; default lab.DefaultName
	ClusterFile string // default: the built-in description of the seven machines
	Binary      string // the executable of the command line; default this one
	App         string // directory with Notejam's appliance.yaml; default "cmd/notejam"
	Out         io.Writer
	Terminal    bool // Out is a terminal: headings may stand out
}

// Demo is one run of the demo. Its steps must run in order, in one goroutine.
type Demo struct {
	o            Options
	cluster      vagrant.Cluster
	lab          *lab.Lab // after the step "machines"
	out          *printer
	apis         map[string]*apiClient
	digest       string // of Notejam, after the step "image"
	user         *visitor
	note         string // the name of the user's note
	measurements []Measurement
}

// Measurement is one measured time and its limit.
type Measurement struct {
	What  string        `json:"what"`
	Took  time.Duration `json:"took_ns"`
	Limit time.Duration `json:"limit_ns,omitempty"` // 0: none
	Note  string        `json:"note,omitempty"`
}

// Step is one step of the demo.
type Step struct {
	Name  string // short, for tests
	Title string
	Run   func(ctx context.Context) error
}

const (
	appName      = "notejam"
	envTest      = "test"
	envProd      = "production"
	stepTime     = 60 * time.Second // limits every wait; a healthy lab needs a fraction
	pollInterval = 20 * time.Millisecond
	firstUsers   = 3 // instances that the app file asks for
)

// New returns a demo that has not started.
func New(o Options) (*Demo, error) {
	if o.Dir == "" {
		o.Dir = lab.DefaultDir
	}
	if o.Name == "" {
		o.Name = lab.DefaultName
	}
	if o.App == "" {
		o.App = "cmd/notejam"
	}
	var err error
	if o.Binary == "" {
		if o.Binary, err = os.Executable(); err != nil {
			return nil, err
		}
	}
	if o.App, err = filepath.Abs(o.App); err != nil {
		return nil, err
	}
	if _, err := os.Stat(filepath.Join(o.App, "appliance.yaml")); err != nil {
		return nil, fmt.Errorf("the demo's app is missing: %w: run this in the project's directory, or name the app's directory with --app", err)
	}
	s := &Demo{o: o, out: &printer{w: o.Out, bold: o.Terminal}, apis: map[string]*apiClient{}}
	s.cluster, err = vagrant.LoadFile(o.ClusterFile)
	return s, err
}

// Steps returns the steps in their order.
func (s *Demo) Steps() []Step {
	return []Step{
		{"machines", "Seven machines become one cluster", s.machines},
		{"image", "Build an image without Docker and push it to the cluster's registry", s.image},
		{"deploy", "Deploy the app to the test environment", s.deploy},
		{"session", "Log in: all instances share one database", s.session},
		{"promote", "Promote the same image to production", s.promote},
		{"https", "An app with a public host name gets a certificate", s.https},
		{"scale", "Scale up and down under load", s.scale},
		{"vip", "The machine that holds the virtual IP address fails", s.loseVIP},
		{"leader", "The leader is killed", s.loseLeader},
		{"agent", "A machine with instances loses power", s.loseAgent},
		{"volume", "The master that serves the app's data is lost for good, with its disk", s.loseVolume},
	}
}

// Run runs all steps and prints what can be tried next.
func (s *Demo) Run(ctx context.Context) error {
	began := time.Now()
	s.out.line("You can repeat every command below yourself; 'appliance' is %s.", s.o.Binary)
	for i, step := range s.Steps() {
		s.out.heading("%d. %s", i+1, step.Title)
		if err := step.Run(ctx); err != nil {
			if errors.Is(err, context.Canceled) {
				return err
			}
			s.out.line("")
			return fmt.Errorf("step %d (%s) failed: %w (the lab stays up: see 'appliance status' and 'appliance lab logs MACHINE'; remove it with 'make demo-down')", i+1, step.Name, err)
		}
	}
	s.out.heading("Measured")
	s.printMeasurements()
	s.out.line("the demo took %s", short(time.Since(began)))
	s.printHints()
	return nil
}

// Lab is the running lab, nil before the first step.
func (s *Demo) Lab() *lab.Lab { return s.lab }

// measured records a time and fails if it is above the limit.
func (s *Demo) measured(what string, took, limit time.Duration, note string) error {
	s.measurements = append(s.measurements, Measurement{what, took, limit, note})
	if limit > 0 && took > limit {
		return fmt.Errorf("%s: took %s, the limit is %s", what, short(took), short(limit))
	}
	allowed := ""
	if limit > 0 {
		allowed = " (limit " + short(limit) + ")"
	}
	s.out.ok("%s: %s%s", what, short(took), allowed)
	return nil
}

// open opens the running lab.
func (s *Demo) open() error {
	l, err := lab.Open(s.o.Dir, slog.New(slog.DiscardHandler))
	s.lab = l
	return err
}

// vip is the address at which the apps are served.
func (s *Demo) vip() string { return net.JoinHostPort(s.cluster.VIP.String(), "80") }

// addr is a machine's address.
func (s *Demo) addr(machine string) string {
	for _, m := range s.cluster.Machines {
		if m.Name == machine {
			return m.Address.String()
		}
	}
	return ""
}

func short(d time.Duration) string {
	switch {
	case d < time.Millisecond:
		return d.Round(time.Microsecond).String()
	case d < time.Second:
		return d.Round(time.Millisecond).String()
	}
	return d.Round(10 * time.Millisecond).String()
}

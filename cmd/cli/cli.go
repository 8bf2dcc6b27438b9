// Package cli is the command line, one verb per file. Results go to standard
// output, everything else to standard error. --json prints the API's response
// unchanged.
package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"syscall"
	"time"

	"appliance/cmd/cli/ui"
	"appliance/raft/model"

	"github.com/spf13/cobra"
)

// Exit codes. They are part of the interface.
const (
	exitDone        = 0
	exitFailed      = 1
	exitUnplaceable = 2
	exitReverted    = 3
)

// exitError ends the command with the given code. err may be nil if everything
// has been printed already.
type exitError struct {
	code int
	err  error
}

func (e *exitError) Error() string {
	if e.err == nil {
		return ""
	}
	return e.err.Error()
}

func (e *exitError) Unwrap() error { return e.err }

// app holds what all verbs share.
type app struct {
	address string
	token   string
	lab     string // name of a lab machine to connect to
	json    bool
	out     io.Writer
	errOut  io.Writer
	version string
	node    Node
}

// Node runs and removes the node of this machine. The program passes it in, so that tests of the command line need not
// link the node with its container engines.
type Node struct {
	Start func(ctx context.Context, data, run, version, logLevel string) error
	Leave func(data, run string) error
}

// Main runs the command line and returns the exit code.
func Main(version string, node Node, args []string) int {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	a := &app{out: os.Stdout, errOut: os.Stderr, version: version, node: node}
	root := a.root()
	root.SetArgs(args)
	err := root.ExecuteContext(ctx)
	return a.exit(err)
}

// environment reads variables for flags that are not set. They are not flag
// defaults, because help prints those and one is a secret.
func (a *app) environment(cmd *cobra.Command, _ []string) error {
	set := cmd.Root().PersistentFlags().Changed
	for name, v := range map[string]*string{"address": &a.address, "token": &a.token, "lab": &a.lab} {
		if !set(name) && (name != "lab" || !set("address")) { // a lab would replace that address
			*v = os.Getenv(variables[name])
		}
	}
	return nil
}

var variables = map[string]string{"address": "APPLIANCE_ADDR", "token": "APPLIANCE_TOKEN", "lab": "APPLIANCE_LAB"}

// usage converts an error of the flag library.
func usage(cmd *cobra.Command, err error) error {
	return model.Errorf(model.CodeInvalid, "%v", err).Try("see: %s --help", cmd.CommandPath())
}

// unknown rejects arguments where only a subcommand is allowed.
func unknown(cmd *cobra.Command, args []string) error {
	if len(args) == 0 {
		return nil
	}
	e := model.Errorf(model.CodeInvalid, "unknown command %q for %q", args[0], cmd.CommandPath()).Try("see: %s --help", cmd.CommandPath())
	if like := similar(cmd, args[0]); like != "" {
		e = e.Try("did you mean: %s %s", cmd.CommandPath(), like)
	}
	return e
}

// similar returns the subcommand that does what name does elsewhere, or is spelled like it.
func similar(cmd *cobra.Command, name string) string {
	for _, c := range cmd.Commands() {
		if slices.Contains(c.SuggestFor, name) {
			return c.Name()
		}
	}
	if like := cmd.SuggestionsFor(name); len(like) > 0 {
		return like[0]
	}
	return ""
}

// finish adds the handling of arguments that all verbs share to cmd and its
// subcommands.
func finish(cmd *cobra.Command) {
	if cmd.HasSubCommands() && cmd.RunE == nil && cmd.Run == nil {
		cmd.DisableFlagsInUseLine = true
		cmd.Args, cmd.RunE = unknown, func(cmd *cobra.Command, _ []string) error { return cmd.Help() }
	} else if check := cmd.Args; check != nil {
		cmd.Args = func(cmd *cobra.Command, args []string) error {
			if err := check(cmd, args); err != nil {
				return usage(cmd, fmt.Errorf("%s: %w", cmd.UseLine(), err))
			}
			return nil
		}
	}
	for _, c := range cmd.Commands() {
		finish(c)
	}
}

func (a *app) exit(err error) int {
	if err == nil {
		return exitDone
	}
	code := exitFailed
	if ee, ok := errors.AsType[*exitError](err); ok { // the verb has decided
		code = ee.code
	} else if model.CodeOf(err) == model.CodeUnplaceable {
		code = exitUnplaceable
	} else if errors.Is(err, context.Canceled) && !errors.As(err, new(*model.Error)) {
		err = model.Errorf(model.CodeUnavailable, "the command was interrupted").Try("repeat it if you need the rest; what it has done so far is not undone")
	}
	if err.Error() != "" {
		a.printError(err)
	}
	return code
}

// printError prints what happened, why and what to do, each on its own line.
func (a *app) printError(err error) {
	var e *model.Error
	if a.json {
		if !errors.As(err, &e) {
			e = model.Errorf(model.CodeInternal, "%v", err)
		}
		_ = json.NewEncoder(a.errOut).Encode(map[string]any{"error": e})
		return
	}
	if !errors.As(err, &e) {
		fmt.Fprintln(a.errOut, "error:", ui.Escape(err.Error()))
		return
	}
	fmt.Fprintln(a.errOut, "error:", ui.Escape(e.What))
	if e.Why != "" {
		fmt.Fprintln(a.errOut, "  why:", ui.Escape(e.Why))
	}
	if e.Fix != "" {
		fmt.Fprintln(a.errOut, "  fix:", ui.Escape(e.Fix))
	}
}

func (a *app) root() *cobra.Command {
	root := &cobra.Command{
		Use:   "appliance",
		Short: "Turns a few Linux machines into a production cluster for containers",
		Long: `appliance turns a few Linux machines into a production cluster for containers:
consensus, scheduling, service discovery, load balancing, a registry and shared
volumes in one program. The first machine runs "appliance init", the others
"appliance join" with the tokens it prints.`,
		Version:           a.version,
		SilenceUsage:      true,
		SilenceErrors:     true,
		PersistentPreRunE: a.environment,
	}
	root.SuggestionsMinimumDistance = 2
	root.SetFlagErrorFunc(usage)
	flags := root.PersistentFlags()
	flags.StringVar(&a.address, "address", "", "API of a node: https://HOST:5000, http://HOST:PORT or unix:///PATH (APPLIANCE_ADDR)")
	flags.StringVar(&a.token, "token", "", "API token, for another machine's API and for operator commands on an agent (APPLIANCE_TOKEN)")
	flags.StringVar(&a.lab, "lab", "", "machine of a lab to connect to: mm1, or LAB/mm1 (APPLIANCE_LAB)")
	flags.BoolVar(&a.json, "json", false, "print JSON")
	root.AddGroup(&cobra.Group{ID: "cluster", Title: "Cluster:"}, &cobra.Group{ID: "apps", Title: "Apps:"},
		&cobra.Group{ID: "inspect", Title: "Inspect:"}, &cobra.Group{ID: "images", Title: "Images and access:"})
	a.group(root, "cluster", a.initCmd(), a.joinCmd(), a.runCmd(), a.leaveCmd(), a.setCmd(), a.drainCmd(), a.autopilotCmd(), a.portsCmd(), a.backupCmd(), a.snapshotCmd(), a.recoverCmd(), a.upgradeCmd(), a.auditCmd(), a.labCmd(), a.chaosCmd())
	a.group(root, "apps", a.deployCmd(), a.planCmd(), a.promoteCmd(), a.scaleCmd(), a.rollbackCmd(), a.restartCmd(), a.stopCmd(), a.routeCmd(), a.whyCmd())
	a.group(root, "inspect", a.statusCmd(), a.doctorCmd(), a.netCmd(), a.psCmd(), a.nodesCmd(), a.appsCmd(), a.servicesCmd(), a.routesCmd(), a.imagesCmd(),
		a.volumesCmd(), a.eventsCmd(), a.logsCmd(), a.execCmd(), a.cpCmd(), a.forwardCmd(), a.statsCmd())
	a.group(root, "images", a.buildCmd(), a.pushCmd(), a.registryCmd(), a.tokenCmd(), a.secretCmd(), a.certCmd(), a.caCmd(), a.gossipCmd(), a.envCmd(), a.kvCmd())
	root.AddCommand(a.licensesCmd())
	finish(root)
	return root
}

func (a *app) group(root *cobra.Command, id string, cmds ...*cobra.Command) {
	for _, c := range cmds {
		c.GroupID = id
		root.AddCommand(c)
	}
}

// client connects to the node that the flags name: the local one by default,
// a lab machine if the lab is up and there is no local node.
func (a *app) client() (*Client, error) {
	addr := a.address
	if a.lab != "" {
		var err error
		if addr, err = labSocket(a.lab); err != nil {
			return nil, err
		}
	}
	if addr == "" {
		addr = "unix://" + DefaultSocket
		if _, err := os.Stat(DefaultSocket); os.IsNotExist(err) {
			if first := anyLabSocket(); first != "" {
				addr = first
			}
		}
	}
	c, err := NewClient(addr, a.token)
	if err == nil {
		c.lab, c.stale, c.pending = a.lab, a.warnStale, a.showPending
	}
	return c, err
}

// onlyHere is for commands that change the machine on which they run. It fails if the user has named a node, and so
// means another one. Afterwards client connects to no lab.
func (a *app) onlyHere(cmd *cobra.Command) error {
	const own = "unix://" + DefaultSocket
	if named := cmp.Or(a.lab, a.address); named != "" && named != own {
		return model.Errorf(model.CodeInvalid, "%s works only on the machine where it runs", cmd.CommandPath()).Because("you have named the node %s", named).
			Try("run it on that machine, without --address, --lab and their variables (APPLIANCE_ADDR, APPLIANCE_LAB)")
	}
	a.address = own
	return nil
}

// warnStale says how old a response is that no leader has confirmed.
func (a *app) warnStale(asOf string) {
	since := "before it started"
	if at, err := time.Parse(time.RFC3339, asOf); err == nil {
		since = fmt.Sprintf("%s ago (%s)", ui.Since(at), at.Local().Format(time.DateTime))
	}
	fmt.Fprintf(a.errOut, "note: no leader can confirm that this is current; it is what the node knew %s\n", since)
}

// showPending says what a request waits for.
func (a *app) showPending(e *model.Error) {
	if !a.json {
		fmt.Fprintf(a.errOut, "%s: %s\n", e.What, e.Why)
	}
}

// show prints v as JSON, or with fn if --json is not set.
func (a *app) show(v any, fn func(p *ui.Printer)) error {
	if a.json {
		return ui.JSON(a.out, v)
	}
	p := ui.NewPrinter(a.out)
	fn(p)
	return p.Flush()
}

var noArgs = cobra.NoArgs

package cli

import (
	"context"
	"errors"
	"flag"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"appliance/cmd/cli/ui"
	"appliance/node/api"
	"appliance/raft/model"
	"appliance/vagrant/lab"

	"github.com/spf13/cobra"
)

// labCmd converts the verbs of package lab, which does not depend on cobra.
func (a *app) labCmd() *cobra.Command {
	cmd := &cobra.Command{Use: "lab", Short: "Run a test cluster of seven machines on this host"}
	for _, v := range lab.Verbs("") {
		cmd.AddCommand(a.labVerb(v))
	}
	cmd.AddCommand(a.demoCmd(), a.benchCmd())
	return cmd
}

func (a *app) labVerb(v lab.Verb) *cobra.Command {
	use := v.Name
	if v.Args != "" {
		use += " " + v.Args
	}
	c := &cobra.Command{Use: use, Short: v.Short, Long: v.Long, Example: indent(v.Example), Args: cobra.RangeArgs(v.Min, v.Max)}
	if v.Max < 0 {
		c.Args = cobra.MinimumNArgs(v.Min)
	}
	c.RunE = func(cmd *cobra.Command, args []string) error {
		if name, _, named := strings.Cut(a.lab, "/"); named && name != "" && v.Name != "up" && !cmd.Flags().Changed("name") && !cmd.Flags().Changed("dir") {
			if err := cmd.Flags().Set("name", name); err != nil { // or a fault would hit another lab than the other commands use
				return model.Errorf(model.CodeNotFound, "the lab of %s is not found", a.lab).Because("%v", err).Try("name its directory with --dir")
			}
		}
		log := slog.New(slog.NewTextHandler(a.errOut, &slog.HandlerOptions{Level: slog.LevelWarn}))
		res, err := v.Run(cmd.Context(), lab.Streams{In: os.Stdin, Out: os.Stdout, Err: os.Stderr, Log: log}, args)
		if exit, ok := errors.AsType[*lab.ExitError](err); ok {
			return &exitError{code: exit.ExitCode()}
		}
		if err != nil || res == nil {
			return err
		}
		if v.Name == "up" || v.Name == "start" {
			awaitLab(cmd.Context(), cmd.Flag("dir").Value.String(), args)
		}
		return a.show(res, func(p *ui.Printer) {
			if t, ok := res.(interface{ Text() string }); ok {
				p.Line("%s", t.Text())
				return
			}
			p.Line("%v", res)
		})
	}
	if v.Flags != nil {
		set := flag.NewFlagSet(v.Name, flag.ContinueOnError)
		v.Flags(set)
		c.Flags().AddGoFlagSet(set)
	}
	if v.Raw {
		c.Flags().SetInterspersed(false)
	}
	return c
}

// indent formats an example like those of the other verbs.
func indent(text string) string {
	if text == "" {
		return ""
	}
	return "  " + strings.ReplaceAll(strings.TrimSpace(text), "\n", "\n  ")
}

// readyTime is how long awaitLab waits at most.
const readyTime = 10 * time.Second

// awaitLab waits until each of the machines, or of all if none is given, answers and
// reports all of them as ready, so that the next command finds them so, whichever node
// it asks. Machines without a cluster do not count. It gives up silently after readyTime.
func awaitLab(ctx context.Context, dir string, machines []string) {
	ctx, cancel := context.WithTimeout(ctx, readyTime)
	defer cancel()
	l, err := lab.Open(dir, slog.New(slog.DiscardHandler))
	if err != nil {
		return
	}
	status, err := l.Status(ctx)
	if err != nil {
		return
	}
	var members []string
	for _, m := range status.Machines {
		if m.Member && (len(machines) == 0 || slices.Contains(machines, m.Name)) {
			members = append(members, m.Name)
		}
	}
	for _, m := range members {
		for !labReady(ctx, l.APISocket(m), members) {
			select {
			case <-ctx.Done():
				return
			case <-time.After(50 * time.Millisecond):
			}
		}
	}
}

// labReady reports whether the node at the socket has all machines as ready.
func labReady(ctx context.Context, socket string, machines []string) bool {
	c, err := NewClient("unix://"+socket, "")
	if err != nil {
		return false
	}
	var nodes []api.NodeView
	if c.Get(ctx, "/nodes?stale", &nodes) != nil {
		return false
	}
	ready := 0
	for _, n := range nodes {
		if n.Status == model.NodeReady && n.AwayAt.IsZero() && slices.Contains(machines, n.Name) {
			ready++
		}
	}
	return ready == len(machines)
}

// labSocket returns the address of a lab machine's API. The machine is given as mm1, or as
// LAB/mm1 if several labs have one.
func labSocket(machine string) (string, error) {
	labs := lab.Running()
	if name, rest, named := strings.Cut(machine, "/"); named {
		machine = rest
		maps.DeleteFunc(labs, func(other, _ string) bool { return other != name })
	}
	socket := func(dir string) string { return filepath.Join(dir, filepath.Base(machine), "run", "api.sock") }
	maps.DeleteFunc(labs, func(_, dir string) bool { _, err := os.Stat(filepath.Dir(socket(dir))); return err != nil })
	names := slices.Sorted(maps.Keys(labs))
	switch len(names) {
	case 0:
		return "unix://" + socket(lab.DefaultDir), nil // the client says what is wrong
	case 1:
		return "unix://" + socket(labs[names[0]]), nil
	}
	return "", model.Errorf(model.CodeInvalid, "several labs have a machine %s", machine).Try("name the lab, too: --lab %s/%s", names[0], machine)
}

// labMachine returns the machine of a running lab whose API is at addr, nil if
// there is none.
func labMachine(addr string) (l *lab.Lab, machine string) {
	dir, found := strings.CutSuffix(strings.TrimPrefix(addr, "unix://"), "/run/api.sock")
	if !found {
		return nil, ""
	}
	l, err := lab.Open(filepath.Dir(dir), slog.New(slog.DiscardHandler))
	if err != nil {
		return nil, ""
	}
	return l, filepath.Base(dir)
}

// anyLabSocket is the address of the first lab machine whose node runs, "" if there is
// none, or if several labs run and none is in the default directory.
func anyLabSocket() string {
	dir := lab.DefaultDir
	if _, err := os.Stat(dir); err != nil {
		labs := slices.Collect(maps.Values(lab.Running()))
		if len(labs) != 1 {
			return ""
		}
		dir = labs[0]
	}
	sockets, _ := filepath.Glob(filepath.Join(dir, "*", "run", "api.sock")) // sorted: masters first
	for _, s := range sockets {
		if conn, err := dialUnix("unix://" + s); err == nil {
			conn.Close()
			return "unix://" + s
		}
	}
	return ""
}

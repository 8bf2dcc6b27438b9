package cli

import (
	"log/slog"
	"strings"
	"time"

	"appliance/cmd/cli/ui"
	"appliance/raft/model"
	"appliance/vagrant/chaos"
	"appliance/vagrant/chaos/fault"
	"appliance/vagrant/lab"

	"github.com/spf13/cobra"
)

// chaosCmd injects faults into a lab.
func (a *app) chaosCmd() *cobra.Command {
	cmd := &cobra.Command{Use: "chaos", Short: "Inject faults into the machines of a lab",
		Long: `Inject faults into the machines of a lab. Every fault ends by itself after --for:
a process on the machine removes it, even if this command was killed.

A target is the name of a machine, or one of:

  leader, followers, masters, agents, all   as they are when the fault begins
  vip                                       the holder of the virtual address
  volume                                    the master that serves the app's volume
  follower, master, agent, machine          one at random

A fault that would leave the voting masters without a majority is refused unless
--accept-risk=lose-quorum is given. For this a machine counts as down, too, if its
link is slower than 20 kB/s or its clock is wrong by 10 minutes.`}
	for _, v := range chaosVerbs {
		cmd.AddCommand(a.faultCmd(v))
	}
	cmd.AddCommand(a.chaosHealCmd(), a.chaosListCmd(), a.chaosScenariosCmd(), a.chaosRunCmd())
	return cmd
}

type chaosVerb struct {
	kind, args, short, example string
	flags                      func(cmd *cobra.Command, s *chaos.Spec)
}

var chaosVerbs = []chaosVerb{
	{fault.Kill, "TARGET...", "Kill the service (SIGKILL), again and again until the fault ends", "kill leader --for 5s", nil},
	{fault.Pause, "TARGET...", "Freeze the service's process (SIGSTOP); its containers keep running", "pause mm1 --for 10s", nil},
	{chaos.PowerOff, "TARGET...", "Cut the power of machines, and start them again when the fault ends", "poweroff ms2", nil},
	{chaos.Partition, "TARGET... [/ TARGET...]...", "Cut the network between groups of machines, or between one group and all others", "partition leader / followers", nil},
	{chaos.OneWay, "TARGET... / TARGET...", "Drop only the packets that the first group sends to the second", "oneway leader / followers", nil},
	{fault.Loss, "TARGET...", "Drop packets at random, in both directions", "loss ms1 --percent 20", func(cmd *cobra.Command, s *chaos.Spec) {
		cmd.Flags().Float64Var(&s.Percent, "percent", 10, "percentage of the packets")
	}},
	{fault.SlowLink, "TARGET...", "Limit the rate of a machine's link: outgoing packets queue, excess incoming ones are dropped", "slowlink ms1 --rate 50000",
		func(cmd *cobra.Command, s *chaos.Spec) {
			cmd.Flags().Uint64Var(&s.Rate, "rate", 100_000, "bytes a second")
		}},
	{fault.FullDisk, "TARGET...", "Fill the disk of the data directory (lab up --lying-disks)", "fulldisk leader", nil},
	{fault.SlowDisk, "TARGET...", "Make fsync slow (lab up --lying-disks)", "slowdisk leader --delay 300ms", func(cmd *cobra.Command, s *chaos.Spec) {
		cmd.Flags().DurationVar(&s.Delay, "delay", 300*time.Millisecond, "added to each fsync; a tenth of it to each write")
	}},
	{fault.HungDisk, "TARGET...", "Make the disk of the data directory hang (lab up --lying-disks)", "hungdisk mm2 --for 10s", nil},
	{fault.BadDisk, "TARGET...", "Make reads, writes and syncs of the data directory fail (lab up --lying-disks)", "baddisk volume --for 10s", nil},
	{fault.Clock, "TARGET...", "Set the service's clock wrong (needs the test build: make build-skewed)", "clock mm1 --offset=-2m", func(cmd *cobra.Command, s *chaos.Spec) {
		cmd.Flags().DurationVar(&s.Offset, "offset", 0, "how far the clock is ahead; negative: behind")
	}},
	{fault.Address, "TARGET...", "Change the addresses of machines, as a DHCP server may; the old ones return when the fault ends", "readdress ms1 --to 192.168.56.77", func(cmd *cobra.Command, s *chaos.Spec) {
		cmd.Flags().StringVar(&s.To, "to", "", "the new address of a single machine (default: a free one)")
	}},
	{fault.Busy, "TARGET...", "Overload the processors: run 50 busy processes for each, at normal priority", "busy all --for 5m", nil},
}

func (a *app) faultCmd(v chaosVerb) *cobra.Command {
	var dir, risk string
	s := chaos.Spec{Kind: v.kind}
	cmd := &cobra.Command{Use: v.kind + " " + v.args, Short: v.short, Example: "  appliance chaos " + v.example, Args: cobra.MinimumNArgs(1)}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if risk != "" && risk != chaos.RiskQuorum {
			return model.Errorf(model.CodeInvalid, "unknown risk %q", risk).Try("--accept-risk=%s", chaos.RiskQuorum)
		}
		s.Groups, s.Risk = lab.ParseGroups(args), risk == chaos.RiskQuorum
		c, err := a.chaosControl(dir)
		if err != nil {
			return err
		}
		act, err := c.Begin(cmd.Context(), s)
		if err != nil {
			return err
		}
		return a.show(act, func(p *ui.Printer) {
			p.Line("%s until %s; to end it earlier: appliance chaos heal", act.Title, act.Until.Format(time.TimeOnly))
		})
	}
	length := 30 * time.Second
	if v.kind == fault.Kill {
		length = time.Second
	}
	f := cmd.Flags()
	f.DurationVar(&s.For, "for", length, "how long the fault lasts")
	f.StringVar(&risk, "accept-risk", "", "'lose-quorum' allows a fault that leaves the masters without a majority")
	f.StringVar(&dir, "dir", lab.DefaultDir, "directory of the lab")
	if v.flags != nil {
		v.flags(cmd, &s)
	}
	return cmd
}

func (a *app) chaosControl(dir string) (*chaos.Control, error) {
	l, err := lab.Open(dir, slog.New(slog.DiscardHandler))
	if err != nil {
		return nil, err
	}
	return chaos.NewControl(l, uint64(time.Now().UnixNano()))
}

func (a *app) chaosHealCmd() *cobra.Command {
	var dir string
	cmd := &cobra.Command{Use: "heal", Short: "End every fault on every machine now", Args: noArgs,
		Long: `End every fault on every machine now, and clean up what a crash may have left:
packet filter rules, traffic shaping, frozen processes, disk faults.`}
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		c, err := a.chaosControl(dir)
		if err != nil {
			return err
		}
		if err := c.Heal(cmd.Context()); err != nil {
			return err
		}
		return a.show(map[string]bool{"healed": true}, func(p *ui.Printer) { p.Line("all faults are removed") })
	}
	cmd.Flags().StringVar(&dir, "dir", lab.DefaultDir, "directory of the lab")
	return cmd
}

func (a *app) chaosListCmd() *cobra.Command {
	var dir string
	cmd := &cobra.Command{Use: "list", Short: "List the active faults and when they end", Args: noArgs}
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		c, err := a.chaosControl(dir)
		if err != nil {
			return err
		}
		list, err := c.List(cmd.Context())
		if err != nil {
			return err
		}
		return a.show(list, func(p *ui.Printer) {
			if len(list) == 0 {
				p.Line("no faults are active")
				return
			}
			p.Row("FAULT", "MACHINES", "ENDS IN")
			for _, f := range list {
				p.Row(f.Title, strings.Join(f.Machines, " "), time.Until(f.Until).Round(time.Second))
			}
		})
	}
	cmd.Flags().StringVar(&dir, "dir", lab.DefaultDir, "directory of the lab")
	return cmd
}

func (a *app) chaosScenariosCmd() *cobra.Command {
	cmd := &cobra.Command{Use: "scenarios", Short: "List the scenarios", Args: noArgs}
	cmd.RunE = func(*cobra.Command, []string) error {
		return a.show(chaos.Scenarios, func(p *ui.Printer) {
			p.Row("SCENARIO", "DURATION", "DESCRIPTION")
			for _, sc := range chaos.Scenarios {
				what := sc.What
				if sc.Skewed {
					what += " (test build: make build-skewed)"
				}
				p.Row(sc.Name, sc.Length, what)
			}
		})
	}
	return cmd
}

func (a *app) chaosRunCmd() *cobra.Command {
	o := chaos.Options{Out: a.errOut}
	cmd := &cobra.Command{Use: "run SCENARIO...", Short: "Run scenarios under load, and verify the cluster's guarantees", Args: cobra.MinimumNArgs(1),
		Long: `Run scenarios under load, and verify the cluster's guarantees during and after them:

  - no acknowledged write is lost, and the key-value store is linearizable
  - apps that write to volumes get no I/O error, and are not restarted, when masters
    are killed, paused, cut off or have a faulty disk
  - the loss of a volume's master stalls writes for 3 s in the median, 10 s at worst
  - a task has one owner, and no container runs twice
  - no node is over-committed
  - a lease and the virtual address have at most one holder
  - the audit log verifies
  - a leader with a faulty disk hands over within 5 s
  - net and doctor report one-way links and wrong clocks
  - within 60 s of the end the actual state is the desired one, and all nodes agree

Besides single scenarios there are sets: 'short' (what 'make chaos' runs), 'all',
and 'calm' (no process dies). If no lab is up, one is started and removed again.

The exit code is 1 if a guarantee was violated; if memory, goroutines or open
files grew; or if the run proves nothing, because there was too little load, a
fault had no effect, or a step was refused each time.`,
		Example: "  appliance chaos run leader-kill-every-10s --for 2m\n  appliance chaos run all --for 1h --seed 7"}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		o.Scenarios = args
		rep, err := chaos.Run(cmd.Context(), o)
		if err != nil {
			return err
		}
		if err := a.show(rep, func(p *ui.Printer) { p.Line("%s", rep.Text()) }); err != nil {
			return err
		}
		if !rep.Good() {
			return &exitError{code: exitFailed}
		}
		return nil
	}
	f := cmd.Flags()
	f.DurationVar(&o.For, "for", 0, "duration of a single scenario; several are repeated in random order for this time (default: each runs once)")
	f.Uint64Var(&o.Seed, "seed", 1, "seed for random choices")
	f.StringVar(&o.Dir, "dir", lab.DefaultDir, "directory of the lab")
	f.StringVar(&o.Name, "name", lab.DefaultName, "name of the lab, if one is started")
	f.StringVar(&o.ClusterFile, "cluster", "", "file that describes the machines of the lab, if one is started (default: the built-in one)")
	f.StringVar(&o.App, "app", "cmd/notejam", "directory of the app that is deployed and put under load")
	f.BoolVar(&o.Keep, "keep", false, "keep the lab, if one was started")
	return cmd
}

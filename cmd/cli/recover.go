package cli

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"time"

	"appliance/cmd/cli/ui"
	"appliance/node/config"
	"appliance/node/recovery"
	"appliance/raft/model"

	"github.com/spf13/cobra"
)

// riskLoseWrites must be accepted for a recovery.
const riskLoseWrites = "lose-writes"

// recoverTime is the timeout for the node to carry out an order.
const recoverTime = 90 * time.Second

type recoverOptions struct {
	resync, plan, undo bool
	risk               string
	from               []string
	data               string
}

func (a *app) recoverCmd() *cobra.Command {
	var o recoverOptions
	cmd := &cobra.Command{
		Use:   "recover",
		Short: "Recover from the loss of most masters, or repair a damaged one",
		Long: `Recover from the loss of most masters, or repair a damaged one. Run it as root on
a master; its node may be running or stopped.

Without flags: use it when most masters are permanently lost, and the cluster
accepts no more changes. It asks the masters that answer whether one has a newer
log, and shows what may be lost. After you confirm, this master continues as the
only one; then join new masters. A lost master that comes back is refused until
it is resynced.

With --resync: use it when this master's log is damaged or outdated. The node
fetches the whole state from the other masters, which need a majority without it;
otherwise nothing is changed. It has no vote until they have readmitted it; until
then --undo restores its old log. On an agent, --resync fetches the state that it
holds in memory again.

Nothing is deleted: the old log is kept in the directory "damaged" of the data
directory. After a recovery, a copy of a volume that another master serves is kept
in its directory "volumes", as .before-recovery-TIME-VOLUME.`,
		Example: `  appliance recover --plan
  appliance recover --accept-risk=lose-writes
  appliance recover --resync
  appliance recover --undo`,
		Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := cmp.Or(a.onlyHere(cmd), config.NeedRoot()); err != nil {
				return err
			}
			switch {
			case o.resync:
				return a.resync(cmd.Context(), o)
			case o.undo:
				return a.undoResync(cmd.Context(), o)
			}
			return a.recover(cmd.Context(), o)
		},
	}
	f := cmd.Flags()
	f.BoolVar(&o.resync, "resync", false, "fetch the whole state from the other masters")
	f.BoolVar(&o.plan, "plan", false, "only show what would be kept and lost")
	f.BoolVar(&o.undo, "undo", false, "cancel a --resync that still waits for the other masters, and restore the old log")
	f.StringVar(&o.risk, "accept-risk", "", `"lose-writes" accepts the loss of changes that only the lost masters had; with --resync, "lose-quorum" accepts that the other masters may have no majority yet`)
	f.StringSliceVar(&o.from, "from", nil, "addresses of masters to resync from (default: those in the log)")
	f.StringVar(&o.data, "data", config.DefaultData, "data directory")
	_ = f.MarkHidden("data")
	cmd.MarkFlagsMutuallyExclusive("resync", "plan", "undo")
	return cmd
}

// recovered is the result of a recovery or a resync.
type recovered struct {
	Plan *recovery.Plan      `json:"plan,omitempty"`
	Done *recovery.OrderDone `json:"done,omitempty"`
}

func (a *app) recover(ctx context.Context, o recoverOptions) error {
	p, err := recovery.Prepare(ctx, o.data, config.DefaultRun)
	if err != nil {
		return err
	}
	if !a.json {
		out := ui.NewPrinter(a.out)
		printPlan(out, p)
		if err := out.Flush(); err != nil {
			return err
		}
	}
	switch {
	case o.plan && a.json:
		return a.show(recovered{Plan: p}, nil)
	case o.plan:
		return nil // it is printed
	case p.Refused != nil:
		return p.Refused
	}
	if err := a.confirm(o.risk, p.Node); err != nil {
		return err
	}
	at, err := p.Order()
	if err != nil {
		return err
	}
	done, err := a.awaitOrder(ctx, o.data, at)
	if err != nil {
		return err
	}
	return a.show(recovered{p, done}, func(out *ui.Printer) {
		out.Line("the cluster continues from %s as generation %d", p.Node, p.Generation)
		out.Line("the old log is kept in %s", done.Kept)
		out.Line("now join two masters; create a token with: appliance token create --role master")
		out.Line("if a lost master comes back, run there: appliance recover --resync")
	})
}

func printPlan(out *ui.Printer, p *recovery.Plan) {
	out.Row("MASTER", "LOG ENDS AT", "TERM", "")
	for _, m := range p.Masters {
		if m.Answers {
			out.Row(m.Name, m.Last, m.Term, ui.Or(m.Why))
		} else {
			out.Row(m.Name, "-", "-", "does not answer: "+m.Why)
		}
	}
	out.Line("")
	out.Line("this master has the log up to index %d; it is known to be committed up to %d", p.Last, p.Commit)
	if p.Commit < p.Last {
		out.Line("entries %d to %d are kept as well, although they may never have been acknowledged", p.Commit+1, p.Last)
	}
	if p.Seen > p.Last {
		out.Line("LOST: entries %d to %d, which %s has seen", p.Last+1, p.Seen, p.SeenBy)
	}
	out.Line("may be lost: changes after index %d that only the masters had which do not answer", max(p.Last, p.Seen))
	out.Line("may be lost: the last writes to volumes, if this master was away; lost masters that return keep their copies aside")
	if p.Refused != nil {
		out.Line("a recovery is not possible: %v", p.Refused)
	} else {
		out.Line("%s would continue alone, as generation %d of the cluster", p.Node, p.Generation)
	}
}

// confirm requires that the user accepts the risk: by flag, or on a terminal by
// typing the node's name.
func (a *app) confirm(risk, name string) error {
	if risk == riskLoseWrites {
		return nil
	}
	fix := "if the others are permanently lost: --accept-risk=" + riskLoseWrites
	denied := model.Errorf(model.CodeDenied, "a recovery may lose acknowledged changes").Because("it gives up the other masters").Try("%s", fix)
	if risk != "" || a.json || !ui.IsTerminal(os.Stdin) {
		return denied
	}
	fmt.Fprintf(a.errOut, "this gives up the other masters permanently. Type the name of this master (%s) to confirm: ", name)
	line, err := bufio.NewReader(os.Stdin).ReadString('\n')
	if err != nil || strings.TrimSpace(line) != name {
		return denied
	}
	return nil
}

func (a *app) resync(ctx context.Context, o recoverOptions) error {
	if o.risk != "" && o.risk != recovery.RiskLoseQuorum {
		return model.Errorf(model.CodeInvalid, "unknown risk %q", o.risk).Try("--accept-risk=%s, if this master may wait for the others without a log", recovery.RiskLoseQuorum)
	}
	at, err := recovery.OrderResync(ctx, o.data, config.DefaultRun, o.from, o.risk == recovery.RiskLoseQuorum)
	if err != nil {
		return err
	}
	done, err := a.awaitOrder(ctx, o.data, at)
	if err != nil {
		return err
	}
	return a.show(recovered{Done: done}, func(out *ui.Printer) {
		if done.Kind == "resync" {
			out.Line("the other masters have readmitted this one; it votes as soon as it has caught up")
		} else {
			out.Line("this agent fetches the state from the masters again")
		}
		if done.Kept != "" {
			out.Line("the old log is kept in %s", done.Kept)
		}
	})
}

func (a *app) undoResync(ctx context.Context, o recoverOptions) error {
	at, err := recovery.OrderUndo(o.data, config.DefaultRun)
	if err != nil {
		return err
	}
	done, err := a.awaitDone(ctx, o.data, at)
	if err != nil {
		return err
	}
	return a.show(recovered{Done: done}, func(out *ui.Printer) { out.Line("this master uses its old log again") })
}

// awaitOrder waits until the node has carried out the order of time at, and has
// contact with the masters again.
func (a *app) awaitOrder(ctx context.Context, data string, at time.Time) (*recovery.OrderDone, error) {
	done, err := a.awaitDone(ctx, data, at)
	if err != nil {
		return nil, err
	}
	return done, a.awaitNode(ctx)
}

// awaitDone starts the node if systemd runs here, and waits until it has carried
// out the order of time at.
func (a *app) awaitDone(ctx context.Context, data string, at time.Time) (*recovery.OrderDone, error) {
	if hasSystemd() {
		if out, err := exec.CommandContext(ctx, "systemctl", "start", "appliance").CombinedOutput(); err != nil {
			return nil, fmt.Errorf("systemctl start appliance: %w: %s", err, out)
		}
	}
	fmt.Fprintln(a.errOut, "waiting for the node to restart")
	ctx, cancel := context.WithTimeout(ctx, recoverTime)
	defer cancel()
	for {
		done, err := recovery.Ordered(data, at)
		if err != nil {
			return nil, err
		}
		if done != nil {
			return done, nil
		}
		select {
		case <-time.After(200 * time.Millisecond):
		case <-ctx.Done():
			return nil, model.Errorf(model.CodeUnavailable, "the node is not done yet").
				Because("it waits for the other masters, or it was not started").
				Try("see its log (journalctl -u appliance); without systemd: appliance run. It continues in the background")
		}
	}
}

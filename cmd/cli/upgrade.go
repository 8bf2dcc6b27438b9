package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"net/http"
	"os"
	"strings"
	"time"

	"appliance/cmd/cli/ui"
	"appliance/node/api"
	"appliance/raft/model"

	"github.com/spf13/cobra"
)

func (a *app) upgradeCmd() *cobra.Command {
	cmd := a.get("upgrade", "Show the version of every node, and what an upgrade still needs", at("/upgrade"), func(p *ui.Printer, st api.UpgradeStatus) {
		p.Row("NODE", "ROLE", "VERSION", "LEVEL", "STATUS")
		for _, n := range st.Nodes {
			status := n.Status
			if !n.Answers && n.Status == "ready" {
				status += ", does not answer"
			}
			p.Row(n.Name, n.Role, ui.Or(n.Version), n.Speaks, status)
		}
		p.Line("")
		p.Line("the cluster has protocol level %d", st.Level)
		for _, m := range st.Missing {
			p.Line("missing: %s", m)
		}
		switch {
		case st.Possible <= st.Level:
		case !st.Held.IsZero():
			p.Line("all nodes support level %d; it is not raised until %s (appliance upgrade resume, or finish)", st.Possible, st.Held.Local().Format(time.DateTime))
		default:
			p.Line("all nodes support level %d: it is raised after ten minutes, or now by: appliance upgrade finish", st.Possible)
		}
	})
	cmd.Long = `Show the version of every node, and what an upgrade still needs.

To upgrade, run "upgrade install" with the new binary on one machine after another,
in any order. Old and new versions work together, and you can downgrade any node
until the cluster's protocol level is raised. The leader raises it when all nodes
have supported the new level for ten minutes. Then older versions are refused.`
	cmd.Example = "  sudo ./appliance upgrade install\n  appliance upgrade\n  appliance upgrade hold --for 72h\n  appliance upgrade finish"
	cmd.AddCommand(a.upgradeInstallCmd(), a.upgradeFinishCmd(), a.upgradeHoldCmd(), a.upgradeResumeCmd(), a.upgradeCheckCmd())
	return cmd
}

func (a *app) upgradeInstallCmd() *cobra.Command {
	return &cobra.Command{Use: "install", Short: "Make this binary that of this machine's node, without cutting a connection", Args: noArgs,
		Long: `Make this binary that of this machine's node: copy it to the place of the present
one, and have its process take over. No connection of a visitor is cut; those that
are open may continue for 5 minutes. If the new process fails, the previous binary
runs again, and the command says why.

"systemctl reload appliance" does the same with the binary that is in place.`,
		Example: "  sudo ./appliance upgrade install",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := a.onlyHere(cmd); err != nil {
				return err
			}
			self, err := os.Executable()
			if err != nil {
				return err
			}
			c, err := NewClient(a.address, "")
			if err != nil {
				return err
			}
			out, err := c.install(cmd.Context(), self)
			if model.CodeOf(err) == model.CodeNotFound {
				return model.Errorf(model.CodeConflict, "the node on this machine cannot hand over to another process").
					Because("its version is too old for that").
					Try("this once, replace its binary by hand and run: systemctl restart appliance")
			}
			if err != nil {
				return err
			}
			return a.show(out, func(p *ui.Printer) { p.Line("the node on this machine runs %s", out.Version) })
		}}
}

// install has the node continue in another binary.
func (c *Client) install(ctx context.Context, binary string) (out api.Installed, err error) {
	body, err := json.Marshal(api.InstallRequest{Binary: binary})
	if err != nil {
		return out, err
	}
	resp, err := c.do(ctx, http.MethodPost, "/upgrade/install", bytes.NewReader(body))
	if err != nil {
		return out, err
	}
	defer resp.Body.Close()
	if err := json.NewDecoder(resp.Body).Decode(&out); err != nil {
		return out, model.Errorf(model.CodeUnavailable, "the node has not answered whether the new binary runs").Because("%v", err).
			Try("see: appliance status; its log: journalctl -u appliance")
	}
	if out.Error != nil {
		return out, out.Error
	}
	return out, nil
}

func (a *app) upgradeFinishCmd() *cobra.Command {
	return &cobra.Command{Use: "finish", Short: "Finish the upgrade now: older versions are refused from then on", Args: noArgs,
		Example: "  appliance upgrade finish",
		RunE: func(cmd *cobra.Command, _ []string) error {
			var out api.UpgradeStatus
			return a.postShow(cmd, "/upgrade/finish", struct{}{}, &out, func(p *ui.Printer) { p.Line("the cluster has protocol level %d", out.Level) })
		}}
}

func (a *app) upgradeHoldCmd() *cobra.Command {
	var d time.Duration
	cmd := &cobra.Command{Use: "hold", Short: "Delay the end of the upgrade, so that nodes can be downgraded for longer", Args: noArgs,
		Example: "  appliance upgrade hold --for 72h",
		RunE: func(cmd *cobra.Command, _ []string) error {
			var out api.UpgradeStatus
			return a.postShow(cmd, "/upgrade/hold", api.HoldRequest{For: d}, &out, func(p *ui.Printer) {
				p.Line("the protocol level is not raised automatically until %s", out.Held.Local().Format(time.DateTime))
			})
		}}
	cmd.Flags().DurationVar(&d, "for", 7*24*time.Hour, "how long")
	return cmd
}

func (a *app) upgradeResumeCmd() *cobra.Command {
	return &cobra.Command{Use: "resume", Short: "Cancel 'upgrade hold'", Args: noArgs, Example: "  appliance upgrade resume",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.postShow(cmd, "/upgrade/resume", struct{}{}, &struct{}{}, func(p *ui.Printer) { p.Line("the protocol level is raised automatically again") })
		}}
}

func (a *app) upgradeCheckCmd() *cobra.Command {
	return &cobra.Command{Use: "check", Short: "Compare the state of all nodes now, as the leader does every minute", Args: noArgs,
		Long: `Compare the state of all nodes now, as the leader does every minute: each hashes its
state at the same index of the log. A difference is reported in the leader's log, in
the events and by appliance status, and the exit code is 1.`,
		Example: "  appliance upgrade check",
		RunE: func(cmd *cobra.Command, _ []string) error {
			var out api.StateCheck
			err := a.postShow(cmd, "/upgrade/check", struct{}{}, &out, func(p *ui.Printer) {
				if len(out.Diverged) == 0 {
					p.Line("%d nodes have the same state at index %d", out.Nodes, out.Index)
				}
				for _, d := range out.Diverged {
					p.Line("%s differs from the other masters at index %d in: %s", d.Name, out.Index, strings.Join(d.Tables, ", "))
				}
			})
			if err == nil && len(out.Diverged) > 0 {
				return &exitError{code: exitFailed}
			}
			return err
		}}
}

// postShow sends in and shows the response.
func (a *app) postShow(cmd *cobra.Command, path string, in, out any, show func(p *ui.Printer)) error {
	c, err := a.client()
	if err != nil {
		return err
	}
	if err := c.Post(cmd.Context(), path, in, out); err != nil {
		return err
	}
	return a.show(out, show)
}

package cli

import (
	"context"
	"fmt"
	"strings"
	"time"

	"appliance/cmd/cli/ui"
	"appliance/node/api"
	"appliance/raft/command"
	"appliance/raft/model"

	"github.com/spf13/cobra"
)

func (a *app) caCmd() *cobra.Command {
	cmd := a.get("ca", "Show and rotate the certificate authority of the cluster", at("/trust"), func(p *ui.Printer, t api.Trust) { printRings(p, t, model.RingCA) })
	cmd.Long = `Show and rotate the certificate authority (CA) by which nodes authenticate each
other. Node certificates are valid for 24 hours and renewed automatically; the CA
is valid for 20 years. Rotate it if its key may have leaked, or by policy.`
	cmd.Example = "  appliance ca\n  appliance ca rotate"
	cmd.AddCommand(a.caCertCmd(), a.rotateCmd(model.RingCA, "rotate", `Replace the CA without downtime. No node restarts and no connection is cut: every
node first trusts both CAs, then gets a certificate of the new one, then the old
one is removed. The rotation waits for nodes that are down, as their certificates
would no longer be accepted. With --accept-risk=`+api.RiskLeaveNodes+` it does not
wait, and they have to join again.

Existing join tokens contain the old CA: they work until the rotation is done and
are then removed. Create new ones: appliance token rotate --role agent
API tokens contain it, too: afterwards clients refuse HTTPS with them. Create new ones
with appliance token create --name NAME.`), a.abortCmd(model.RingCA))
	return cmd
}

func (a *app) caCertCmd() *cobra.Command {
	cmd := a.get("cert", "Print the certificates that clients of the registry and the API must trust", at("/trust"), func(p *ui.Printer, t api.Trust) {
		for _, ring := range t.Rings {
			for _, key := range ring.Keys {
				if key.Cert != "" {
					p.Line("%s", strings.TrimSpace(key.Cert))
				}
			}
		}
	})
	cmd.Example = "  appliance ca cert > /etc/docker/certs.d/NODE:5000/ca.crt"
	return cmd
}

func (a *app) gossipCmd() *cobra.Command {
	cmd := a.get("gossip", "Show and rotate the keys that gossip is encrypted with", at("/trust"), func(p *ui.Printer, t api.Trust) { printRings(p, t, model.RingGossip) })
	cmd.Example = "  appliance gossip\n  appliance gossip rotate"
	cmd.AddCommand(a.rotateCmd(model.RingGossip, "rotate", `Replace the gossip key without downtime: the new key is installed everywhere,
then used, then the old one is removed. A node that is down meanwhile fetches the
key from a master when it returns.`), a.abortCmd(model.RingGossip))
	return cmd
}

func (a *app) abortCmd(ring model.RingName) *cobra.Command {
	return &cobra.Command{Use: "abort", Short: "Cancel a rotation, as long as no node uses the new key", Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			_, err := a.turn(cmd.Context(), api.TrustRequest{Ring: ring, Step: command.StepAbort})
			return err
		}}
}

func (a *app) turn(ctx context.Context, req api.TrustRequest) (api.Trust, error) {
	var out api.Trust
	c, err := a.client()
	if err != nil {
		return out, err
	}
	return out, c.Post(ctx, "/trust", req, &out)
}

func (a *app) rotateCmd(ring model.RingName, use, long string) *cobra.Command {
	var risk string
	var detach bool
	short := map[model.RingName]string{model.RingCA: "Replace the CA", model.RingGossip: "Replace the gossip key", model.RingSeal: "Encrypt all secrets with a new key"}[ring]
	cmd := &cobra.Command{Use: use, Short: short, Long: long, Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			req := api.TrustRequest{Ring: ring, Step: command.StepBegin, Risk: risk}
			if risk != "" {
				req.Step = command.StepLeave
			}
			t, err := a.turn(cmd.Context(), req)
			if err != nil {
				return err
			}
			if !detach {
				if t, err = a.awaitRing(cmd.Context(), ring); err != nil {
					return err
				}
			}
			return a.show(t, func(p *ui.Printer) { printRings(p, t, ring) })
		}}
	if ring == model.RingCA {
		cmd.Example = "  appliance ca rotate\n  appliance ca rotate --accept-risk=" + api.RiskLeaveNodes
		cmd.Flags().StringVar(&risk, "accept-risk", "", `finish a running rotation: "`+api.RiskLeaveNodes+`" accepts that nodes which are down may have to join again`)
	}
	cmd.Flags().BoolVarP(&detach, "detach", "d", false, "do not wait until it is done")
	return cmd
}

const (
	rotationPoll = 200 * time.Millisecond
	// downTimeout is how long the command waits for nodes that are down. The
	// rotation itself has no time limit.
	downTimeout = 20 * time.Second
)

// awaitRing waits for the end of a rotation. It fails if only nodes that are down
// hold it up.
func (a *app) awaitRing(ctx context.Context, ring model.RingName) (api.Trust, error) {
	c, err := a.client()
	if err != nil {
		return api.Trust{}, err
	}
	told, moved := "", time.Now()
	for failures := 0; ; {
		var t api.Trust
		err := c.Get(ctx, "/trust", &t)
		if err != nil {
			if failures++; failures > 50 || ctx.Err() != nil {
				return t, err
			}
		} else {
			failures = 0
			r := ringOf(t, ring)
			if r.Phase == model.PhaseSteady {
				return t, nil
			}
			line := progressOf(r)
			if line != told {
				told, moved = line, time.Now()
				fmt.Fprintln(a.errOut, line)
			}
			if down := onlyDown(r); down != "" && time.Since(moved) > downTimeout {
				return t, stuck(down)
			}
		}
		select {
		case <-ctx.Done():
			return t, model.Errorf(model.CodeUnavailable, "the rotation continues in the background").Try("see its progress: appliance ca")
		case <-time.After(rotationPoll):
		}
	}
}

func stuck(down string) error {
	e := model.Errorf(model.CodeUnavailable, "the rotation waits for nodes that are down:%s", down).
		Because("their certificates of the old CA would not be accepted after it")
	return e.Try("start them, and it continues; or let them join again later: appliance ca rotate --accept-risk=%s", api.RiskLeaveNodes)
}

// onlyDown names the nodes that a rotation waits for, if all of them are down.
func onlyDown(r api.RingView) string {
	names := ""
	for _, l := range r.Lacks {
		if !l.Waits {
			continue
		}
		if l.Status != model.NodeDown {
			return ""
		}
		names += " " + l.Name
	}
	return names
}

func ringOf(t api.Trust, name model.RingName) api.RingView {
	for _, r := range t.Rings {
		if r.Name == name {
			return r
		}
	}
	return api.RingView{Name: name}
}

var phaseWords = map[model.Phase]string{
	model.PhaseKey:    "the leader creates the new key",
	model.PhaseSpread: "every node gets the new key",
	model.PhaseSwitch: "every node switches to the new key",
}

func progressOf(r api.RingView) string {
	line := phaseWords[r.Phase]
	var waits []string
	for _, l := range r.Lacks {
		if l.Waits {
			waits = append(waits, l.Name)
		}
	}
	if len(waits) > 8 {
		waits = append(waits[:8], fmt.Sprintf("and %d more", len(waits)-8))
	}
	if len(waits) > 0 {
		line += "; waiting for " + strings.Join(waits, ", ")
	}
	return line
}

func printRings(p *ui.Printer, t api.Trust, name model.RingName) {
	r := ringOf(t, name)
	p.Row("KEY", "USE", "ADDED", "EXPIRES")
	for _, k := range r.Keys {
		id, expires := k.ID, "never"
		if name == model.RingCA {
			id, expires = "sha256:"+k.ID, k.Expires.Local().Format(time.DateOnly)
		}
		p.Row(id, k.Use, ui.Since(k.Added), expires)
	}
	if r.Phase != model.PhaseSteady {
		p.Line("")
		p.Line("rotation: %s, since %s", phaseWords[r.Phase], ui.Since(r.Since))
	}
	if len(r.Lacks) > 0 {
		p.Row("NODE", "STATUS", "LACKS", "WAITED FOR")
		for _, l := range r.Lacks {
			p.Row(l.Name, l.Status, l.What, map[bool]string{true: "yes", false: "no"}[l.Waits])
		}
	}
	if name == model.RingSeal {
		p.Line("%s", ui.Count(r.Secrets, "secret")+" encrypted")
	}
	if len(r.Lost) > 0 {
		p.Line("encrypted with another key: %s", strings.Join(r.Lost, ", "))
	}
}

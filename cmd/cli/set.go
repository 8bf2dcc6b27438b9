package cli

import (
	"cmp"
	"context"
	"slices"
	"time"

	"appliance/cmd/cli/ui"
	"appliance/node/api"
	"appliance/node/config"
	"appliance/raft/model"

	"github.com/spf13/cobra"
)

func (a *app) setCmd() *cobra.Command {
	var ch config.Changes
	var data, vip string
	var https bool
	cmd := &cobra.Command{Use: "set", Short: "Change this node's address, role or ports, or the address that the masters share", Args: noArgs,
		Long: `Change this node's address, role or ports, or the masters it contacts first. A
running node restarts with the new settings; a stopped one uses them when it is
started.

--role master,agent lets a master run apps, too. With --role master its apps move
to other nodes; instances with a local volume stop.

--https=false leaves port 443 of this machine to another program. To leave it both
80 and 443: appliance nodes set NAME --ingress=false

If the machine has one address, and init or join detected it, the node follows a
change by itself. If all masters change their addresses at once, they find each
other through the agents; if there are none, set some of the new addresses on
every master with --masters.

--vip is for the whole cluster, and no node restarts: one of the masters holds this
address, and another takes it over when that one fails. It must be free, and of the
masters' network. With --vip none they share no address any more.`,
		Example: "  appliance set --advertise 192.168.56.31\n  appliance set --role master,agent\n  appliance set --vip 192.168.56.100",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if cmd.Flags().Changed("https") {
				ch.HTTPS = &https
			}
			own := ch.Advertise != "" || ch.Role != "" || ch.HTTPS != nil || len(ch.Masters) > 0
			switch {
			case vip != "" && own:
				return model.Errorf(model.CodeInvalid, "--vip cannot be set together with others").Because("it is for the whole cluster, they are for this node").
					Try("run two commands")
			case vip != "":
				return a.setVIP(cmd.Context(), vip)
			case !own:
				return model.Errorf(model.CodeInvalid, "nothing to set").Try("name --advertise, --role, --https, --masters or --vip")
			}
			if err := cmp.Or(a.onlyHere(cmd), config.NeedRoot()); err != nil {
				return err
			}
			var local []api.VolumeView
			if ch.Role == string(model.RoleMaster) {
				local = a.localVolumes(cmd.Context()) // while the node answers
			}
			c, runs, err := config.Set(data, config.DefaultRun, ch)
			if err != nil {
				return err
			}
			out := struct {
				Name      string   `json:"name"`
				Advertise string   `json:"advertise"`
				Masters   []string `json:"masters"`
				Restarts  bool     `json:"restarts"`
			}{c.Name, c.Advertise, c.Masters, runs}
			return a.show(out, func(p *ui.Printer) {
				p.Line("%s is at %s", c.Name, c.Advertise)
				for _, v := range local {
					if v.Primary == c.ID {
						p.Line("instances that mount %s cannot move, since it is on this disk: they wait until: appliance set --role %s", v.Name, config.MasterAndAgent)
					}
				}
				if runs {
					p.Line("the node restarts with the new settings; see: appliance status")
				} else {
					p.Line("the node uses the new settings when it is started")
				}
			})
		}}
	cmd.Flags().StringVar(&ch.Advertise, "advertise", "", "IP address at which other nodes reach this one")
	cmd.Flags().StringVar(&ch.Role, "role", "", "of a master: master, or "+config.MasterAndAgent)
	cmd.Flags().BoolVar(&https, "https", true, "serve HTTPS on port 443")
	cmd.Flags().StringSliceVar(&ch.Masters, "masters", nil, "addresses of masters to contact first")
	cmd.Flags().StringVar(&vip, "vip", "", "virtual IP address that the masters share, or none")
	cmd.Flags().StringVar(&data, "data", config.DefaultData, "data directory")
	_ = cmd.Flags().MarkHidden("data")
	return cmd
}

// localVolumes returns those of all nodes, or none if this one does not answer.
func (a *app) localVolumes(ctx context.Context) (list []api.VolumeView) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	if c, err := a.client(); err != nil || c.Get(ctx, "/volumes?stale", &list) != nil {
		return nil
	}
	return slices.DeleteFunc(list, func(v api.VolumeView) bool { return !v.Local })
}

// vipTime is how long a master may take to hold a new virtual address. It needs a second.
const vipTime = 15 * time.Second

// setVIP sets the virtual address of the cluster, and waits until a master holds it.
func (a *app) setVIP(ctx context.Context, address string) error {
	if address == "none" {
		address = ""
	}
	c, err := a.client()
	if err != nil {
		return err
	}
	var st api.Status
	if err := c.Post(ctx, "/vip", api.VIPRequest{VIP: address}, &api.VIPRequest{}); err != nil {
		return err
	}
	for until := time.Now().Add(vipTime); address != "" && st.VIPNode == ""; time.Sleep(200 * time.Millisecond) {
		if err := c.Get(ctx, "/status", &st); err != nil {
			return err
		}
		if st.VIPNode == "" && time.Now().After(until) {
			return model.Errorf(model.CodeUnavailable, "no master holds the address %s yet", address).
				Because("they may not be in its network, or run without ingress").Try("see their logs: journalctl -u appliance; or remove the address: appliance set --vip none")
		}
	}
	return a.show(api.VIPRequest{VIP: address}, func(p *ui.Printer) {
		if address == "" {
			p.Line("the masters share no address any more")
			return
		}
		p.Line("%s holds the address %s; when it fails, another master takes it over", st.VIPNode, address)
	})
}

package cli

import (
	"strings"

	"appliance/cmd/cli/ui"
	"appliance/node/api"
	"appliance/raft/model"

	"github.com/spf13/cobra"
)

func (a *app) portsCmd() *cobra.Command {
	show := a.get("show", "Show which ports must be reachable from where", at("/ports"), printPorts)
	show.Example = "  appliance ports show"
	cmd := &cobra.Command{Use: "ports", Short: "Show which ports must be reachable from where; open those of containers; trust proxies",
		Long: `Show which ports must be reachable from where, to configure firewalls. Open the
host ports of containers to other networks, and name the proxies in front of the
cluster.

The host ports of containers accept connections from the cluster's nodes and
containers only. So do all ports that an app with "network: host" opens. Visitors
reach an app through the proxies: by its "routes", or by "public: PORT" at one of its
ports. If an external load balancer connects to the
containers directly, open them to its network with "appliance ports set --open-to".

If a load balancer or CDN stands in front of the cluster, apps see its address as
that of all visitors, until "appliance ports set --trust-proxies" names its network.
Then its headers X-Forwarded-For, X-Forwarded-Proto and X-Forwarded-Host count, and
it may use the PROXY protocol, version 1 or 2, on all ports for visitors.`}
	cmd.AddCommand(show, a.portsSetCmd())
	return cmd
}

func printPorts(p *ui.Printer, v api.Ports) {
	p.Row("PORT", "PROTOCOL", "ON", "REACHABLE FROM", "FOR")
	for _, n := range v.Ports {
		p.Row(n.Ports(), n.Protocol, n.On, n.From, n.Use)
	}
	p.Line("")
	printOpenTo(p, v)
}

func printOpenTo(p *ui.Printer, v api.Ports) {
	if len(v.OpenTo) == 0 {
		p.Line("host ports of containers are open to the cluster's nodes only")
	} else {
		p.Line("host ports of containers are open to the cluster's nodes and to %s", strings.Join(v.OpenTo, " "))
	}
	if len(v.TrustedProxies) > 0 {
		p.Line("proxies in %s say who visitors are", strings.Join(v.TrustedProxies, " "))
	}
}

func (a *app) portsSetCmd() *cobra.Command {
	var to, proxies []string
	cmd := &cobra.Command{Use: "set", Short: "Set the networks that may connect to host ports, and those of trusted proxies", Args: noArgs,
		Example: "  appliance ports set --open-to 10.1.0.0/16,192.0.2.7/32\n  appliance ports set --trust-proxies 10.1.0.5/32\n  appliance ports set --open-to none",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if !cmd.Flags().Changed("open-to") && !cmd.Flags().Changed("trust-proxies") {
				return model.Errorf(model.CodeInvalid, "nothing to set").Try("name --open-to or --trust-proxies; see: appliance ports show")
			}
			c, err := a.client()
			if err != nil {
				return err
			}
			var set api.Ports
			if cmd.Flags().Changed("open-to") {
				err = c.Post(cmd.Context(), "/ports", api.PortsRequest{OpenTo: orNone(to)}, &set)
			}
			if err == nil && cmd.Flags().Changed("trust-proxies") {
				err = c.Post(cmd.Context(), "/proxies", api.ProxiesRequest{Trusted: orNone(proxies)}, &set)
			}
			if err != nil {
				return err
			}
			return a.show(set, func(p *ui.Printer) { printOpenTo(p, set) })
		}}
	cmd.Flags().StringSliceVar(&to, "open-to", nil, "complete list of networks, such as 10.1.0.0/16, or none; the cluster's nodes are always allowed")
	cmd.Flags().StringSliceVar(&proxies, "trust-proxies", nil, "complete list of the networks of proxies in front of the cluster, or none")
	return cmd
}

// orNone returns the list of a flag, which is empty if it says "none".
func orNone(list []string) []string {
	if len(list) == 1 && list[0] == "none" {
		return nil
	}
	return list
}

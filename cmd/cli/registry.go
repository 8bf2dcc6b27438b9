package cli

import (
	"bufio"
	"fmt"
	"net/url"
	"os"
	"strings"

	"appliance/cmd/cli/ui"
	"appliance/node/api"
	"appliance/raft/model"
	"appliance/registry/mirror"

	"github.com/spf13/cobra"
)

func (a *app) registryCmd() *cobra.Command {
	cmd := &cobra.Command{Use: "registry", Short: "Log the cluster in to other image registries"}
	cmd.AddCommand(a.registryLoginCmd(), a.registryLogoutCmd(), a.get("list", "List the registries with a login or own settings, never the passwords", at("/registries"), func(p *ui.Printer, list []api.RegistryView) {
		p.Row("REGISTRY", "USER", "CONNECTION", "MIRRORS")
		for _, r := range list {
			connection := "TLS"
			switch {
			case r.PlainHTTP:
				connection = "plain HTTP"
			case r.OwnCA:
				connection = "TLS with its own CA"
			}
			p.Row(r.Host, ui.Or(r.User), connection, ui.Or(strings.Join(r.Mirrors, " ")))
		}
	}))
	return cmd
}

func (a *app) registryLoginCmd() *cobra.Command {
	var host mirror.Host
	var ca string
	var anonymous bool
	cmd := &cobra.Command{
		Use: "login HOST", Short: "Store how the cluster connects to a registry, with user and password", Args: cobra.ExactArgs(1),
		Long: `Store how the cluster connects to a registry, with user and password.

Apps may then use its images: "image: ghcr.io/team/web:2". The masters fetch an
image when it is deployed and keep it while a release uses it. The password comes
from standard input or a prompt, and is encrypted as secrets are. A token of the
registry that may only read is enough.

Each login replaces all that was stored for the host. The registry of images
without a host, such as postgres:17, is docker.io.`,
		Example: `  appliance registry login ghcr.io --username octocat
  cat password | appliance registry login registry.example.org:5000 --username ci --ca ca.pem
  appliance registry login docker.io --anonymous --mirror mirror.example.org/dockerhub
  appliance registry login 10.1.0.9:5000 --anonymous --plain-http`,
		RunE: func(cmd *cobra.Command, args []string) error {
			host.Name = args[0]
			if ca != "" {
				pem, err := readLimited(ca)
				if err != nil {
					return err
				}
				host.CA = string(pem)
			}
			if err := host.Check(); err != nil {
				return err
			}
			if !anonymous {
				if err := a.askLogin(&host); err != nil {
					return err
				}
			}
			c, err := a.client()
			if err != nil {
				return err
			}
			var out api.RegistryView
			if err := c.Post(cmd.Context(), "/registries", &host, &out); err != nil {
				return err
			}
			return a.show(out, func(p *ui.Printer) {
				if out.User == "" {
					p.Line("the cluster connects to %s without a login", out.Host)
				} else {
					p.Line("the cluster is logged in to %s as %s", out.Host, out.User)
				}
			})
		},
	}
	f := cmd.Flags()
	f.StringVarP(&host.User, "username", "u", "", "user name at the registry")
	f.BoolVar(&anonymous, "anonymous", false, "without user and password: store only the other settings")
	f.StringVar(&ca, "ca", "", "file with the certificate of the CA that the registry uses (PEM)")
	f.BoolVar(&host.PlainHTTP, "plain-http", false, "connect without TLS: others on the network can read the password")
	f.StringSliceVar(&host.Mirrors, "mirror", nil, "HOST[/PATH] to try first; it may have a login of its own")
	return cmd
}

// askLogin gets the user name, if it is missing, and the password.
func (a *app) askLogin(host *mirror.Host) error {
	terminal := ui.IsTerminal(os.Stdin)
	if host.User == "" {
		if !terminal {
			return model.Errorf(model.CodeInvalid, "a login needs a user name").Try("add --username NAME, or --anonymous if the registry needs none")
		}
		fmt.Fprint(a.errOut, "username: ")
		name, err := bufio.NewReader(os.Stdin).ReadString('\n')
		if err != nil {
			return err
		}
		host.User = strings.TrimSpace(name)
	}
	if !terminal {
		raw, err := limited(os.Stdin)
		host.Password = string(trimLine(raw))
		return err
	}
	raw, err := a.askHidden("password (not shown): ")
	host.Password = string(raw)
	return err
}

func (a *app) registryLogoutCmd() *cobra.Command {
	return &cobra.Command{Use: "logout HOST", Short: "Forget the login and all settings of a registry", Args: cobra.ExactArgs(1),
		Long: `Forget the login and all settings of a registry. Images that are in use stay in
the cluster.`,
		Example: "  appliance registry logout ghcr.io",
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := a.client()
			if err != nil {
				return err
			}
			return c.Delete(cmd.Context(), "/registries/"+url.PathEscape(args[0]), nil)
		}}
}

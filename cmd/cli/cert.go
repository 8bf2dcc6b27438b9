package cli

import (
	"cmp"
	"context"
	"encoding/base64"
	"fmt"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"

	"appliance/cmd/cli/ui"
	"appliance/node/api"
	"appliance/raft/model"
	"appliance/raft/sleep"

	"github.com/spf13/cobra"
)

func (a *app) certCmd() *cobra.Command {
	cmd := &cobra.Command{Use: "cert", Short: "Show, add and renew the TLS certificates of apps",
		Long: `Show, add and renew the TLS certificates of apps.

Each host name in the routes of an app has a certificate. For a public name the
cluster orders it from an ACME CA such as Let's Encrypt, and renews it after two
thirds of its lifetime: the name must lead to the cluster, and the CA must reach
port 80 or 443. Other names, and public ones until then, have a certificate of the
cluster's own CA. Browsers accept it when that is installed: appliance ca cert`}
	cmd.AddCommand(a.certListCmd(), a.certAddCmd(), a.certRemoveCmd(), a.certRenewCmd(), a.issuerCmd())
	return cmd
}

func (a *app) certListCmd() *cobra.Command {
	cmd := a.get("list", "List the certificates, and why an order fails", at("/certificates"), printCertificates)
	cmd.Aliases = []string{"ls"}
	return cmd
}

func printCertificates(p *ui.Printer, list []api.CertificateView) {
	own := false
	p.Row("HOST", "FROM", "EXPIRES", "NEXT")
	for _, c := range list {
		from := cmp.Or(c.Issuer, map[model.CertSource]string{model.CertAdded: "an operator", model.CertCluster: "the cluster's CA"}[c.Source])
		next := "-"
		if o := c.Order; o != nil && o.Cause != "" {
			next = "failed, again at " + o.Next.Local().Format(time.DateTime)
		} else if o != nil {
			next = "is ordered now"
		}
		own = own || !c.Trusted
		p.Row(strings.Join(c.Names, " "), from, c.To.Local().Format(time.DateOnly), next)
	}
	for _, c := range list {
		if c.Unordered != "" {
			p.Line("%s: %s", c.Name, c.Unordered)
		} else if c.Order != nil && c.Order.Cause != "" {
			p.Line("%s: %s", c.Name, c.Order.Cause)
		}
	}
	if own {
		p.Line("")
		p.Line("Browsers trust certificates of the cluster's CA when it is installed there: appliance ca cert > ca.crt")
	}
}

func (a *app) certAddCmd() *cobra.Command {
	var chain, key string
	cmd := &cobra.Command{
		Use: "add --cert FILE --key FILE", Short: "Add a certificate that you have, or its successor", Args: noArgs,
		Long: `Add a certificate that you have, with its private key, both in PEM format. It is
used for all names in it, in place of those that the cluster orders. The key is
encrypted as secrets are. The cluster does not renew it: "appliance doctor" warns
14 days before its end.`,
		Example: "  appliance cert add --cert fullchain.pem --key privkey.pem",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if chain == "" || key == "" {
				return usage(cmd, fmt.Errorf("both --cert and --key are needed"))
			}
			var req api.CertificateRequest
			for _, f := range []struct {
				name string
				to   *[]byte
			}{{chain, &req.Chain}, {key, &req.Key}} {
				var err error
				if *f.to, err = a.secretValue(f.name); err != nil {
					return err
				}
			}
			c, err := a.client()
			if err != nil {
				return err
			}
			var out api.CertificateView
			if err := c.Post(cmd.Context(), "/certificates", &req, &out); err != nil {
				return err
			}
			return a.show(out, func(p *ui.Printer) {
				p.Line("the certificate for %s is valid until %s", strings.Join(out.Names, ", "), out.To.Local().Format(time.DateOnly))
			})
		},
	}
	cmd.Flags().StringVar(&chain, "cert", "", "file with the certificate and those of its CAs")
	cmd.Flags().StringVar(&key, "key", "", "file with the private key")
	return cmd
}

func (a *app) certRemoveCmd() *cobra.Command {
	return &cobra.Command{Use: "rm HOST", Short: "Remove a certificate that was added; the cluster then orders one", Args: cobra.ExactArgs(1),
		Example: "  appliance cert rm shop.example.com",
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := a.client()
			if err != nil {
				return err
			}
			if err := c.Delete(cmd.Context(), "/certificates/"+url.PathEscape(args[0]), nil); err != nil {
				return err
			}
			return a.show(map[string]string{"removed": args[0]}, func(p *ui.Printer) {
				p.Line("removed the certificate for %s; an app with that name gets one of the cluster", args[0])
			})
		}}
}

func (a *app) certRenewCmd() *cobra.Command {
	return &cobra.Command{Use: "renew HOST", Short: "Get a new certificate now, also if the last attempt failed", Args: cobra.ExactArgs(1),
		Long: `Get a new certificate now, also if the last attempt failed: then the cluster
waits longer and longer, because CAs limit the failures in an hour. No connection
is cut.`,
		Example: "  appliance cert renew shop.example.com",
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := a.client()
			if err != nil {
				return err
			}
			old, err := certificate(cmd.Context(), c, args[0])
			if err != nil {
				return err
			}
			if err := c.Post(cmd.Context(), "/certificates/renew", api.RenewRequest{Name: args[0]}, &struct{}{}); err != nil {
				return err
			}
			next, err := awaitRenewal(cmd.Context(), c, old)
			if err != nil {
				return err
			}
			return a.show(next, func(p *ui.Printer) {
				p.Line("%s has a new certificate, which is valid until %s", next.Name, next.To.Local().Format(time.DateOnly))
			})
		}}
}

// certificate reads the certificate of a name.
func certificate(ctx context.Context, c *Client, name string) (api.CertificateView, error) {
	var list []api.CertificateView
	if err := c.Get(ctx, "/certificates", &list); err != nil {
		return api.CertificateView{}, err
	}
	i := slices.IndexFunc(list, func(c api.CertificateView) bool { return c.Name == name })
	if i < 0 {
		return api.CertificateView{}, model.Errorf(model.CodeNotFound, "there is no certificate called %s", name).Try("list them: appliance cert list")
	}
	return list[i], nil
}

// awaitRenewal waits until a certificate has a successor, or its order has failed. The
// node may still show an earlier failure.
func awaitRenewal(ctx context.Context, c *Client, old api.CertificateView) (api.CertificateView, error) {
	for {
		now, err := certificate(ctx, c, old.Name)
		switch {
		case err != nil:
			return now, err
		case now.Version != old.Version:
			return now, nil
		case now.Order != nil && now.Order.Cause != "" && (old.Order == nil || !now.Order.Next.Equal(old.Order.Next)):
			return now, model.Errorf(model.CodeUnavailable, "no CA signs a certificate for %s", now.Name).Because("%s", now.Order.Cause).
				Try("let the name lead to this cluster, at ports 80 and 443; the next attempt is at %s", now.Order.Next.Local().Format(time.DateTime))
		}
		if err := sleep.For(ctx, 300*time.Millisecond); err != nil {
			return now, err
		}
	}
}

func (a *app) issuerCmd() *cobra.Command {
	cmd := &cobra.Command{Use: "issuer", Short: "Choose the CAs for public host names",
		Long: `Choose the CAs for public host names. They are asked in this order, until one signs.
A new cluster uses Let's Encrypt. Without an issuer nothing is ordered.`}
	list := a.get("list", "List the CAs in the order in which they are asked", at("/issuers"), func(p *ui.Printer, list []model.Issuer) {
		p.Row("ISSUER", "DIRECTORY", "EMAIL", "CHALLENGE")
		for _, i := range list {
			p.Row(i.Name, i.Directory, ui.Or(i.Email), cmp.Or(i.DNSHook, "port 80 or 443"))
		}
	})
	list.Aliases = []string{"ls"}
	remove := &cobra.Command{Use: "rm NAME", Short: "Order nothing from a CA any more; its certificates stay", Args: cobra.ExactArgs(1),
		Example: "  appliance cert issuer rm letsencrypt",
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := a.client()
			if err != nil {
				return err
			}
			if err := c.Delete(cmd.Context(), "/issuers/"+url.PathEscape(args[0]), nil); err != nil {
				return err
			}
			return a.show(map[string]string{"removed": args[0]}, func(p *ui.Printer) {
				p.Line("removed %s; its certificates stay until they end", args[0])
			})
		}}
	cmd.AddCommand(list, a.issuerAddCmd(), remove)
	return cmd
}

func (a *app) issuerAddCmd() *cobra.Command {
	var req api.IssuerRequest
	var ca, key string
	cmd := &cobra.Command{
		Use: "add NAME", Short: "Add an ACME CA after the others, or change one", Args: cobra.ExactArgs(1),
		Long: `Add an ACME CA after the others, or change one: then settings that are not given
stay. The cluster registers an account there and so agrees to the CA's terms of
service.

--dns-hook proves the control of a name by a DNS record (DNS-01). Ports 80 and 443
need not be reachable then, and names such as *.example.com are possible. It is a
program that every master has at this path, owned by root. The cluster runs it as

  PROGRAM present _acme-challenge.example.com. VALUE
  PROGRAM cleanup _acme-challenge.example.com. VALUE

to set and to remove a TXT record. It ends with 0 when all name servers of the
domain have the record, within 5 minutes. Programs for lego's provider "exec" work.`,
		Example: `  appliance cert issuer add letsencrypt --email ops@example.com
  appliance cert issuer add zerossl --directory https://acme.zerossl.com/v2/DV90 --eab-id ID --eab-key FILE
  appliance cert issuer add letsencrypt --dns-hook /usr/local/bin/set-dns`,
		RunE: func(cmd *cobra.Command, args []string) error {
			req.Name = args[0]
			c, err := a.client()
			if err != nil {
				return err
			}
			if err := keepSettings(cmd, c, &req.Issuer); err != nil {
				return err
			}
			if known := model.LetsEncrypt(); req.Directory == "" && req.Name == known.Name {
				req.Directory = known.Directory
			}
			if req.Directory == "" {
				return usage(cmd, fmt.Errorf("--directory is missing: the URL of the CA's ACME directory"))
			}
			if ca != "" {
				if req.Roots, err = os.ReadFile(ca); err != nil {
					return model.Errorf(model.CodeNotFound, "%s cannot be read", ca).Because("%v", err)
				}
			}
			if cmd.Flags().Changed("eab-id") {
				if req.Binding, err = a.bindingKey(key); err != nil {
					return err
				}
			}
			var out model.Issuer
			if err := c.Post(cmd.Context(), "/issuers", &req, &out); err != nil {
				return err
			}
			return a.show(out, func(p *ui.Printer) { p.Line("%s signs for public host names from now on", out.Name) })
		},
	}
	f := cmd.Flags()
	f.StringVar(&req.Directory, "directory", "", "URL of its ACME directory (default for letsencrypt: the one of Let's Encrypt)")
	f.StringVar(&req.Email, "email", "", "address for messages of the CA")
	f.StringVar(&req.KeyID, "eab-id", "", "id of the external account binding, if the CA wants one")
	f.StringVar(&key, "eab-key", "", "file with the key of the binding (default: standard input or a prompt)")
	f.StringVar(&ca, "ca", "", "file with the CA of the directory's own certificate, if browsers do not know it")
	f.StringVar(&req.DNSHook, "dns-hook", "", "program that sets DNS records")
	return cmd
}

// keepSettings fills in the present settings of an issuer for all flags that are not given.
func keepSettings(cmd *cobra.Command, c *Client, i *model.Issuer) error {
	var list []model.Issuer
	if err := c.Get(cmd.Context(), "/issuers", &list); err != nil {
		return err
	}
	for _, old := range list {
		if old.Name != i.Name || i.Directory != "" && i.Directory != old.Directory {
			continue // another CA has the name from now on
		}
		for flag, set := range map[string]func(){
			"directory": func() { i.Directory = old.Directory }, "email": func() { i.Email = old.Email }, "eab-id": func() { i.KeyID = old.KeyID },
			"ca": func() { i.Roots = old.Roots }, "dns-hook": func() { i.DNSHook = old.DNSHook },
		} {
			if !cmd.Flags().Changed(flag) {
				set()
			}
		}
	}
	return nil
}

// bindingKey reads the key of an external account binding, which CAs print in base64.
func (a *app) bindingKey(file string) ([]byte, error) {
	text, err := a.secretValue(file)
	if err != nil {
		return nil, err
	}
	key, err := base64.RawURLEncoding.DecodeString(strings.TrimRight(strings.TrimSpace(string(text)), "="))
	if err != nil {
		return nil, model.Errorf(model.CodeInvalid, "the key of the binding cannot be read").Because("it is not in base64url, as CAs print it")
	}
	return key, nil
}

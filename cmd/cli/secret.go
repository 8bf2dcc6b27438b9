package cli

import (
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"strings"

	"appliance/cmd/cli/ui"
	"appliance/node/api"
	"appliance/raft/model"

	"github.com/spf13/cobra"
)

func (a *app) secretCmd() *cobra.Command {
	cmd := &cobra.Command{Use: "secret", Short: "Store passwords and keys for apps, encrypted",
		Long: `Store passwords and keys for apps. In the log, in snapshots and on disk they are
encrypted, with a key that only masters have. A node gets the plain values of the
secrets that its tasks need, when it starts them. Refer to them in the app file:

  app:
    secrets: {DB_PASSWORD: db-password}

The app finds the value in the environment variable DB_PASSWORD and in the file
/run/secrets/db-password, which is never on disk. A secret of the app's environment
takes precedence over one of the same name for all environments.`}
	cmd.AddCommand(a.secretPutCmd(), a.secretListCmd(), a.secretRemoveCmd(),
		a.rotateCmd(model.RingSeal, "rotate-key", `Create a new key, copy it to all masters, and encrypt all secrets with it. Values
and versions do not change, and apps are not affected. The masters keep the old
key, so that older snapshots can be restored; those that join later do not get it.`))
	return cmd
}

func (a *app) secretPutCmd() *cobra.Command {
	var req api.SecretRequest
	var file string
	cmd := &cobra.Command{
		Use: "put NAME", Short: "Set a secret; the value comes from standard input, a file or a prompt", Args: cobra.ExactArgs(1),
		Long: `Set a secret, or a new version of it. The value cannot be an argument, because other
users could see it in the process list. A newline at its end is removed, except
with --file. Running instances keep the old value until they are restarted.`,
		Example: "  appliance secret put db-password --env production\n  pwgen 32 1 | appliance secret put db-password --env test\n  appliance secret put tls-key --file key.pem",
		RunE: func(cmd *cobra.Command, args []string) error {
			value, err := a.secretValue(file)
			if err != nil {
				return err
			}
			req.Name, req.Value = args[0], value
			c, err := a.client()
			if err != nil {
				return err
			}
			var out api.SecretView
			if err := c.Post(cmd.Context(), "/secrets", &req, &out); err != nil {
				return err
			}
			return a.show(out, func(p *ui.Printer) {
				p.Line("%s has version %d", model.SecretID(out.Env, out.Name), out.Version)
				for _, id := range out.UsedBy {
					env, name := model.SplitAppID(id)
					p.Line("%s uses the old value until you run: appliance restart %s --env %s", id, name, env)
				}
			})
		},
	}
	cmd.Flags().StringVar(&req.Env, "env", "", "set it only for the apps of this environment")
	cmd.Flags().StringVar(&file, "file", "", "read the value from a file, unchanged")
	return cmd
}

// secretValue reads the value from a file, standard input or a prompt without echo.
func (a *app) secretValue(file string) ([]byte, error) {
	if file != "" {
		f, err := os.Open(file)
		if err != nil {
			return nil, model.Errorf(model.CodeNotFound, "%s cannot be read", file).Because("%v", err)
		}
		defer f.Close()
		return limited(f)
	}
	if !ui.IsTerminal(os.Stdin) {
		value, err := limited(os.Stdin)
		return trimLine(value), err
	}
	value, err := a.askHidden("value (not shown): ")
	if err != nil {
		return nil, err
	}
	again, err := a.askHidden("again: ")
	if err == nil && string(again) != string(value) {
		err = model.Errorf(model.CodeInvalid, "the two values differ").Try("try again; nothing was changed")
	}
	return value, err
}

// askHidden reads a line from the terminal without showing it.
func (a *app) askHidden(prompt string) ([]byte, error) {
	fmt.Fprint(a.errOut, prompt)
	defer fmt.Fprintln(a.errOut)
	return ui.ReadHidden(os.Stdin)
}

func limited(r io.Reader) ([]byte, error) {
	value, err := io.ReadAll(io.LimitReader(r, model.MaxSecret+2))
	if err == nil && len(trimLine(value)) > model.MaxSecret {
		err = model.Errorf(model.CodeInvalid, "the value is too long").Because("a secret may have at most %d bytes", model.MaxSecret)
	}
	if err == nil && len(value) == 0 {
		err = errors.New("the value is empty")
	}
	return value, err
}

func trimLine(b []byte) []byte {
	return []byte(strings.TrimSuffix(strings.TrimSuffix(string(b), "\n"), "\r"))
}

func (a *app) secretListCmd() *cobra.Command {
	return a.get("list", "List the secrets and who uses them, never their values", at("/secrets"), func(p *ui.Printer, list []api.SecretView) {
		p.Row("SECRET", "ENVIRONMENT", "VERSION", "CHANGED", "USED BY")
		for _, s := range list {
			env := s.Env
			if env == "" {
				env = "all"
			}
			p.Row(s.Name, env, s.Version, ui.Since(s.Updated), ui.Or(strings.Join(s.UsedBy, " ")))
		}
	})
}

func (a *app) secretRemoveCmd() *cobra.Command {
	var env string
	cmd := &cobra.Command{Use: "rm NAME", Short: "Remove a secret that no app uses", Args: cobra.ExactArgs(1),
		Example: "  appliance secret rm db-password --env test",
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := a.client()
			if err != nil {
				return err
			}
			return c.Delete(cmd.Context(), "/secrets/"+url.PathEscape(args[0])+"?env="+url.QueryEscape(env), nil)
		}}
	cmd.Flags().StringVar(&env, "env", "", "remove the one that was set for this environment")
	return cmd
}

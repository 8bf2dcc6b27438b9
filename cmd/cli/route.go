package cli

import (
	"strings"
	"time"

	"appliance/cmd/cli/ui"
	"appliance/node/api"
	"appliance/raft/model"

	"github.com/spf13/cobra"
)

func (a *app) routeCmd() *cobra.Command {
	cmd := &cobra.Command{Use: "route", Short: "Pause an app for its visitors, and resume it"}
	cmd.AddCommand(a.routePauseCmd(), a.routeResumeCmd())
	return cmd
}

func (a *app) routePauseCmd() *cobra.Command {
	var req api.PauseRequest
	var limit time.Duration
	cmd := &cobra.Command{
		Use:   "pause NAME [--env ENV] [--for TIME | --page TEXT]",
		Short: "Let the requests of visitors wait, or show them a page",
		Long: `Let new requests of visitors wait until "appliance route resume", or for a minute at
most. They notice nothing but the delay: time enough to switch a database. With --page
they see a text instead, until the app is resumed.

The command returns when all proxies have stopped, and the requests in progress have
ended. If that takes more than ten seconds, it fails, and the pause stays.

Its instances go on running, and other apps still reach them. So do open WebSockets,
and connections to public ports.`,
		Example: "  appliance route pause shop --for 30s\n  appliance route pause shop --page \"Back at ten.\"\n  appliance route resume shop",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			req.For = model.Duration(limit)
			return a.pause(cmd, args[0], &req)
		},
	}
	cmd.Flags().StringVarP(&req.Env, "env", "e", "", "environment (default: the only one that has the app)")
	cmd.Flags().DurationVar(&limit, "for", 0, "after this time the app is resumed by itself, such as 30s; without a page at most 10m")
	cmd.Flags().StringVar(&req.Page, "page", "", "text that visitors see instead of waiting")
	return cmd
}

func (a *app) routeResumeCmd() *cobra.Command {
	req := api.PauseRequest{Resume: true}
	cmd := &cobra.Command{
		Use:     "resume NAME [--env ENV]",
		Short:   "Let visitors reach an app again",
		Example: "  appliance route resume shop",
		Args:    cobra.ExactArgs(1),
		RunE:    func(cmd *cobra.Command, args []string) error { return a.pause(cmd, args[0], &req) },
	}
	cmd.Flags().StringVarP(&req.Env, "env", "e", "", "environment (default: the only one that has the app)")
	return cmd
}

func (a *app) pause(cmd *cobra.Command, name string, req *api.PauseRequest) error {
	req.App = name
	if err := a.chooseEnv(cmd.Context(), req.App, &req.Env); err != nil {
		return err
	}
	c, err := a.client()
	if err != nil {
		return err
	}
	var p api.PauseResponse
	if err := c.Post(cmd.Context(), "/pause", req, &p); err != nil {
		return err
	}
	err = a.show(p, func(w *ui.Printer) {
		id, until := fullID(req.App, req.Env), "until: appliance route resume "+fullID(req.App, req.Env)
		if !p.Until.IsZero() {
			until = "until " + p.Until.Local().Format(time.TimeOnly) + ", or " + until
		}
		switch {
		case req.Resume:
			w.Line("visitors reach %s again", id)
		case p.Page != "":
			w.Line("visitors of %s see the page %s", id, until)
		default:
			w.Line("visitors of %s wait %s", id, until)
		}
	})
	switch {
	case err != nil:
		return err
	case len(p.Unconfirmed) > 0:
		return model.Errorf(model.CodeUnavailable, "requests may still reach the app").
			Because("the pause is set, but %s did not confirm it", strings.Join(p.Unconfirmed, ", ")).Try("appliance doctor")
	case p.InProgress > 0:
		return model.Errorf(model.CodeUnavailable, "the app still has requests in progress").
			Because("new ones are stopped, but %d have not ended, such as downloads or streams of events", p.InProgress).
			Try("repeat the command to wait for them")
	}
	return nil
}

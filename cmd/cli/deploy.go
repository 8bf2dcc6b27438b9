package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"appliance/cmd/cli/ui"
	"appliance/cmd/rollout"
	"appliance/node/api"
	"appliance/raft/model"

	"github.com/spf13/cobra"
)

func (a *app) deployCmd() *cobra.Command {
	var req api.DeployRequest
	var f composeFlags
	var instances int
	var detach bool
	cmd := &cobra.Command{
		Use:        "deploy NAME [--env ENV]",
		SuggestFor: []string{"up", "apply"},
		Short:      "Deploy an app to an environment and wait until it is ready",
		Long: `Deploy an app to an environment and wait until it is ready.

A Compose file (-f compose.yaml) is deployed as a whole: its services become the
apps PROJECT/SERVICE, in the order of depends_on. If one fails, all are undone.
Services that do not change are left alone. "appliance plan" shows the changes
before.

The app's settings come from -f FILE, else from the image ("appliance build" puts
them there), else from the current release.

Exit codes: 0 the app is ready, 2 no node has room for it, 3 the new release
failed and was rolled back, 1 any other error.`,
		Example: `  appliance deploy notejam --env test
  appliance deploy web --image web:2 --instances 4
  appliance deploy -f web.yaml --env test
  appliance deploy -f compose.yaml`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			name := strings.Join(args, "")
			if f.compose() {
				if cmd.Flags().Changed("instances") || req.Image != "" || detach {
					return model.Errorf(model.CodeInvalid, "--instances, --image and --detach are for a single app").
						Because("%s is a Compose file", f.files[0]).Try("write deploy: {replicas: N}, or image, in the file")
				}
				return a.deployProject(cmd.Context(), name, req.Env, f)
			}
			if len(f.files) > 0 {
				file, err := fileRequest(f.files[0])
				if err != nil {
					return err
				}
				req.Spec, req.App, req.Image = file.Spec, file.App, cmp.Or(req.Image, file.Image)
			}
			req.App = cmp.Or(name, req.App)
			if cmd.Flags().Changed("instances") {
				req.Instances = &instances
			}
			if err := a.firstEnv(cmd.Context(), req.App, &req.Env); err != nil {
				return err
			}
			return a.change(cmd.Context(), "/deploy", &req, detach)
		},
	}
	cmd.Flags().StringVarP(&req.Env, "env", "e", "", "environment (default: the cluster's first one)")
	cmd.Flags().StringVar(&req.Image, "image", "", "image reference (default: the app's name in the cluster's registry)")
	f.add(cmd)
	cmd.Flags().IntVarP(&instances, "instances", "n", 0, "number of instances (default: unchanged, or that of the app file)")
	cmd.Flags().BoolVarP(&detach, "detach", "d", false, "do not wait for the result")
	return cmd
}

// fileRequest returns the request to deploy what an app file says.
func fileRequest(path string) (*api.DeployRequest, error) {
	f, err := loadAppFile(path)
	if err != nil {
		return nil, err
	}
	req := &api.DeployRequest{App: f.Name, Spec: f.App}
	if spec, _ := model.ParseSpec(f.App, model.DecodeStrict); spec.Image == "" {
		req.Image = f.Name
	}
	return req, nil
}

func (a *app) promoteCmd() *cobra.Command {
	var req api.PromoteRequest
	var instances int
	var detach bool
	cmd := &cobra.Command{
		Use:   "promote NAME --from ENV --to ENV",
		Short: "Deploy the release of one environment to another",
		Long: `Deploy the release of one environment to another. Of a project, all apps are
promoted one after the other, first those that were deployed first.`,
		Example: "  appliance promote notejam --from test --to production",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			req.App = args[0]
			if cmd.Flags().Changed("instances") {
				req.Instances = &instances
			}
			p, err := a.findProject(cmd, fullID(req.App, req.From), "detach", "instances")
			if err != nil {
				return err
			}
			if p != nil {
				return a.promoteProject(cmd.Context(), p, req.From, req.To)
			}
			return a.change(cmd.Context(), "/promote", &req, detach)
		},
	}
	cmd.Flags().StringVar(&req.From, "from", "", "environment to take the release from")
	cmd.Flags().StringVar(&req.To, "to", "", "environment to deploy it to")
	cmd.Flags().IntVarP(&instances, "instances", "n", 0, "number of instances (default: unchanged, or as in the source)")
	cmd.Flags().BoolVarP(&detach, "detach", "d", false, "do not wait for the result")
	return cmd
}

func (a *app) promoteProject(ctx context.Context, p *running, from, to string) error {
	c, err := a.client()
	if err == nil {
		err = rollout.CheckPromotion(ctx, c, p.id, to)
	}
	if err != nil {
		return err
	}
	return a.changeProject(ctx, p, "/promote", func(app api.AppView) any {
		return &api.PromoteRequest{App: app.Name, From: from, To: to, RolloutAt: p.now}
	})
}

func (a *app) scaleCmd() *cobra.Command {
	var req api.ScaleRequest
	var detach bool
	cmd := &cobra.Command{
		Use:     "scale NAME [--env ENV] COUNT",
		Short:   "Change the number of instances",
		Example: "  appliance scale notejam --env test 6",
		Args:    cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			req.App = args[0]
			var err error
			if req.Instances, err = strconv.Atoi(args[1]); err != nil {
				return model.Errorf(model.CodeInvalid, "%q is not a number of instances", args[1]).Try("for example: appliance scale %s --env test 6", args[0])
			}
			if err := a.chooseEnv(cmd.Context(), req.App, &req.Env); err != nil {
				return err
			}
			return a.change(cmd.Context(), "/scale", &req, detach)
		},
	}
	cmd.Flags().StringVarP(&req.Env, "env", "e", "", "environment (default: the only one that has the app)")
	cmd.Flags().BoolVarP(&detach, "detach", "d", false, "do not wait for the result")
	return cmd
}

func (a *app) rollbackCmd() *cobra.Command {
	var req api.RollbackRequest
	var detach bool
	cmd := &cobra.Command{
		Use:   "rollback NAME [--env ENV]",
		Short: "Return to the previous good release, or to a given one",
		Long: `Return to the previous good release, or to a given one. Of a project, the apps that
its last deployment has changed return to what ran before. What jobs have done is
not undone, and neither are volumes and secrets.`,
		Example: "  appliance rollback notejam --env production\n  appliance rollback notejam --env production --release 4",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if cmd.Flags().Changed("release") && req.Release == 0 {
				return model.Errorf(model.CodeInvalid, "there is no release 0").Because("the first one is 1").Try("leave out --release for the last good one; to list them: appliance apps %s", args[0])
			}
			req.App = args[0]
			if err := a.chooseEnv(cmd.Context(), req.App, &req.Env); err != nil {
				return err
			}
			p, err := a.findProject(cmd, fullID(req.App, req.Env), "detach", "release")
			if err != nil {
				return err
			}
			if p != nil {
				return a.changeProject(cmd.Context(), p.lastRollout(), "/rollback", func(app api.AppView) any { return &api.RollbackRequest{App: app.ID} })
			}
			return a.change(cmd.Context(), "/rollback", &req, detach)
		},
	}
	cmd.Flags().StringVarP(&req.Env, "env", "e", "", "environment (default: the only one that has the app)")
	cmd.Flags().Uint64Var(&req.Release, "release", 0, "release number (default: the good one that ran before)")
	cmd.Flags().BoolVarP(&detach, "detach", "d", false, "do not wait for the result")
	return cmd
}

func (a *app) restartCmd() *cobra.Command {
	var req api.RollbackRequest
	var detach bool
	cmd := &cobra.Command{
		Use:   "restart NAME [--env ENV]",
		Short: "Replace every instance, a few at a time",
		Long: `Replace every instance, a few at a time. Of a project, all apps are restarted one
after the other, except jobs.`,
		Example: "  appliance restart notejam --env test",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			req.App = args[0]
			if err := a.chooseEnv(cmd.Context(), req.App, &req.Env); err != nil {
				return err
			}
			p, err := a.findProject(cmd, fullID(req.App, req.Env), "detach")
			if err != nil {
				return err
			}
			if p != nil {
				return a.changeProject(cmd.Context(), p.services(), "/restart", func(app api.AppView) any { return &api.RollbackRequest{App: app.ID} })
			}
			return a.change(cmd.Context(), "/restart", &req, detach)
		},
	}
	cmd.Flags().StringVarP(&req.Env, "env", "e", "", "environment (default: the only one that has the app)")
	cmd.Flags().BoolVarP(&detach, "detach", "d", false, "do not wait for the result")
	return cmd
}

func (a *app) stopCmd() *cobra.Command {
	var req api.StopRequest
	cmd := &cobra.Command{
		Use:        "stop NAME [--env ENV]",
		SuggestFor: []string{"down", "rm", "remove", "delete"},
		Short:      "Stop and remove an app or a project; images and volumes are kept",
		Example:    "  appliance stop notejam --env test",
		Args:       cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := a.client()
			if err != nil {
				return err
			}
			req.App = args[0]
			if err := a.chooseEnv(cmd.Context(), req.App, &req.Env); err != nil {
				return err
			}
			var out api.Accepted
			if err := c.Post(cmd.Context(), "/stop", &req, &out); err != nil {
				return err
			}
			return a.show(out, func(p *ui.Printer) {
				p.Line("%s is stopping and will be removed; its images and volumes stay. To run it again: appliance deploy", out.App)
			})
		},
	}
	cmd.Flags().StringVarP(&req.Env, "env", "e", "", "environment (default: the only one that has the app)")
	return cmd
}

// change starts a deployment and shows its progress until it ends.
func (a *app) change(ctx context.Context, path string, req any, detach bool) error {
	c, err := a.client()
	if err != nil {
		return err
	}
	if detach {
		var acc api.Accepted
		if err := c.Post(ctx, path, req, &acc); err != nil {
			return err
		}
		return a.show(acc, func(p *ui.Printer) { p.Line("deployment %s of %s, release %d", acc.Deployment, acc.App, acc.Release) })
	}
	d, why, err := a.await(ctx, c, path, req)
	if err != nil {
		return err
	}
	if err := a.show(d, func(p *ui.Printer) { printReceipt(p, d, why) }); err != nil {
		return err
	}
	return outcome(d, why)
}

// await starts a deployment, shows its progress and returns it when it has ended; why explains a failure.
func (a *app) await(ctx context.Context, c *Client, path string, req any) (d *model.Deployment, why *api.Why, err error) {
	var acc api.Accepted
	if err := c.Post(ctx, path, req, &acc); err != nil {
		return nil, nil, err
	}
	if !a.json {
		fmt.Fprintf(a.errOut, "%s release %d %s\n", acc.App, acc.Release, ui.Short(acc.Digest))
	}
	view := ui.NewProgress(a.errOut)
	d, err = c.Progress(ctx, acc.Deployment, func(p api.Progress) {
		why = p.Why
		if !a.json {
			view.Update(progressItems(p))
		}
	})
	if errors.Is(err, context.Canceled) {
		err = &exitError{code: exitFailed, err: fmt.Errorf("stopped waiting; deployment %s continues (appliance status)", acc.Deployment)}
	}
	return d, why, err
}

func progressItems(p api.Progress) []ui.Item {
	var items []ui.Item
	for _, t := range p.Tasks {
		items = append(items, ui.Item{Key: t.ID, Text: fmt.Sprintf("  %-32s %-6s %s", t.ID, ui.Or(t.NodeName), taskText(t, p.Deployment))})
	}
	// Up to a second without a node is normal: a volume is being created, or an
	// old instance is stopping.
	if w := p.Waiting; w != nil && p.Why != nil && time.Since(w.Since) > time.Second {
		items = append(items, ui.Item{Key: "waiting", Text: "  " + p.Why.Summary + after("; to fix it: ", p.Why.Fix)})
	}
	return items
}

func taskText(t api.TaskView, d *model.Deployment) string {
	st := t.Status
	switch {
	case st.State.Terminal() && st.State == model.TaskFailed:
		return "failed: " + st.Message
	case st.State.Terminal():
		return "ended"
	case t.Stop:
		return "stopping"
	case st.State == model.TaskRunning && t.Ready && d != nil && t.Release == d.To:
		return "ready"
	case st.State == model.TaskRunning && t.Ready:
		return fmt.Sprintf("ready (release %d)", t.Release)
	case st.State == model.TaskRunning:
		return "running, waiting for its health check" + after(": ", st.Message)
	case st.State == model.TaskStarting:
		return "pulling and starting"
	case t.Node != "":
		return "assigned to a node"
	}
	return "waiting for a node"
}

// printReceipt shows the result of a deployment; why explains a failure.
func printReceipt(p *ui.Printer, d *model.Deployment, why *api.Why) {
	took := ui.Age(d.EndedAt.Sub(d.StartedAt))
	switch d.State {
	case model.DeploymentSucceeded:
		p.Line("done: %s release %d with %d instance%s in %s", d.App, d.To, d.Instances, map[bool]string{true: "", false: "s"}[d.Instances == 1], took)
	default:
		p.Line("%s: %s release %d after %s: %s", d.State, d.App, d.To, took, ui.Or(d.Why))
	}
	printOutput(p, d.Task, d.Output)
	switch {
	case d.State == model.DeploymentReverted:
		p.Line("the previous release takes over again; for details: appliance why %s", d.App)
	case d.State == model.DeploymentFailed && !noPlace(why):
		p.Line("for details: appliance why %s", d.App)
	}
	r := d.Receipt
	if r == nil {
		return
	}
	p.Line("receipt")
	p.Row("  digest", ui.Or(r.Digest))
	p.Row("  requests", fmt.Sprintf("%d served, %d failed", r.Requests-min(r.Requests, r.Failed), r.Failed))
	if r.Requests > 0 {
		p.Row("  latency", fmt.Sprintf("p50 %s, p99 %s", ui.Age(r.P50.D()), ui.Age(r.P99.D())))
	}
	if d.From != d.To { // scaling has no first request of its own
		p.Row("  first healthy", ageOr(r.FirstHealthy, "-"))
		p.Row("  first traffic", ageOr(r.FirstTraffic, map[bool]string{true: "none yet", false: "no request yet"}[r.Requests > 0]))
	}
}

func ageOr(d model.Duration, none string) string {
	if d <= 0 {
		return none
	}
	return ui.Age(d.D())
}

// noPlace reports whether instances wait for a node with room.
func noPlace(why *api.Why) bool {
	return why != nil && why.Waiting != nil && !api.Failing(why.Waiting)
}

// outcome returns the error, with its exit code, for the result of a deployment.
func outcome(d *model.Deployment, why *api.Why) error {
	switch {
	case d.State == model.DeploymentSucceeded:
		return nil
	case d.State == model.DeploymentReverted:
		return &exitError{code: exitReverted}
	case d.State == model.DeploymentFailed && noPlace(why):
		return model.Errorf(model.CodeUnplaceable, "%s: %s", d.App, api.NoPlace(why.Waiting.Tasks)).
			Because("%s", why.Summary).Try("%s; for details: appliance why %s", why.Fix, d.App)
	case d.State == model.DeploymentFailed:
		return &exitError{code: exitFailed}
	}
	return &exitError{code: exitFailed, err: model.Errorf(model.CodeConflict, "deployment %s is %s", d.ID, d.State).Because("%s", d.Why)}
}

func fullID(name, env string) string {
	if env == "" || strings.HasPrefix(name, "/") {
		return name
	}
	return model.AppID(env, name)
}

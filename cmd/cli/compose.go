package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"appliance/cmd/cli/ui"
	"appliance/cmd/compose"
	"appliance/cmd/rollout"
	"appliance/node/api"
	"appliance/raft/model"

	"github.com/spf13/cobra"
	"go.yaml.in/yaml/v4"
)

// composeFlags are the flags that Compose files need.
type composeFlags struct {
	files    []string
	profiles []string
	envFiles []string
}

func (f *composeFlags) add(cmd *cobra.Command) {
	cmd.Flags().StringArrayVarP(&f.files, "file", "f", nil, "app file or Compose file; several Compose files are merged")
	cmd.Flags().StringArrayVar(&f.profiles, "profile", nil, "also the services of this profile of a Compose file")
	cmd.Flags().StringArrayVar(&f.envFiles, "env-file", nil, "variables for a Compose file (default: .env beside it)")
}

// compose reports whether the first file is a Compose file. It has services, or includes files
// that have; an app file has neither.
func (f *composeFlags) compose() bool {
	if len(f.files) == 0 {
		return false
	}
	if f.files[0] == "-" || len(f.files) > 1 {
		return true
	}
	raw, err := readLimited(f.files[0])
	var top map[string]yaml.Node
	if err != nil || yaml.Unmarshal(raw, &top) != nil {
		return false // loading it as an app file says why
	}
	_, services := top["services"]
	_, include := top["include"]
	return services || include
}

// loadProject reads the files of a project for an environment.
func (a *app) loadProject(ctx context.Context, name, env string, f composeFlags) (*rollout.Project, error) {
	if err := a.firstEnv(ctx, name, &env); err != nil {
		return nil, err
	}
	c, err := a.client()
	if err != nil {
		return nil, err
	}
	files, err := compose.Load(ctx, compose.Options{Files: f.files, Project: name, EnvFiles: f.envFiles, Profiles: f.profiles})
	if err != nil {
		return nil, err
	}
	return rollout.New(ctx, files, rollout.Target{API: c, Local: strings.HasPrefix(c.addr, "unix://"), Env: env,
		Note: func(text string) { fmt.Fprintln(a.errOut, "note:", text) }})
}

// deployProject deploys a project. If a service fails, all return to what ran before.
func (a *app) deployProject(ctx context.Context, name, env string, f composeFlags) error {
	started := time.Now()
	p, err := a.loadProject(ctx, name, env, f)
	if err != nil {
		return err
	}
	if _, err := a.buildImages(ctx, p.Services, true); err != nil {
		return err
	}
	if err := p.Prepare(ctx); err != nil {
		return err
	}
	view := &projectView{a: a, p: p, progress: ui.NewProgress(a.errOut), items: map[string][]ui.Item{}}
	results, err := p.Deploy(ctx, view.show)
	if ctx.Err() != nil {
		changed := "nothing has changed yet"
		if len(p.Changed) > 0 {
			changed = "changed so far: " + strings.Join(p.Changed, ", ")
		}
		return &exitError{code: exitFailed, err: model.Errorf(model.CodeConflict, "the deployment of %s was interrupted", p.Name).
			Because("%s", changed).Try("run the same command again: it continues with the rest")}
	}
	if err != nil {
		return a.undoProject(ctx, p, view, err)
	}
	var certs []api.CertificateView
	_ = p.API.Get(ctx, "/certificates", &certs) // an older node has none: then all addresses are http
	return a.show(results, func(w *ui.Printer) {
		w.Line("done: %s with %s in %s, %d changed", p.ID(), ui.Count(len(p.Services), "service"), ui.Age(time.Since(started)), len(p.Changed))
		for _, s := range p.Services {
			for _, where := range p.Addresses(&s, certs) {
				w.Row("  "+s.Name, strings.TrimSpace(where.URL+"  "+where.Note))
			}
		}
		printOthers(w, p)
	})
}

// undoProject returns all services to what ran before, and the error that says so, after cause.
func (a *app) undoProject(ctx context.Context, p *rollout.Project, view *projectView, cause error) error {
	var failed *rollout.Failure
	if errors.As(cause, &failed) && !a.json {
		w := ui.NewPrinter(a.errOut)
		w.Line("%s: %s", failed.Deployment.App, ui.Or(failed.Deployment.Why))
		printOutput(w, failed.Deployment.Task, failed.Deployment.Output)
		_ = w.Flush()
	}
	restored, err := p.Undo(ctx, view.show)
	code := exitFailed
	if restored {
		code = exitReverted
	}
	if failed != nil && noPlace(failed.Why) {
		code = exitUnplaceable
	}
	if len(p.Replaced) > 0 {
		cause = fmt.Errorf("%w; these secrets keep their new values, which instances get when they start: %s", cause, strings.Join(p.Replaced, ", "))
	}
	if err != nil {
		return &exitError{code: code, err: model.Errorf(model.CodeConflict, "%s was not deployed, and not everything could be undone", p.Name).
			Because("%v; %v", cause, err).Try("see: appliance apps")}
	}
	if len(p.Replaced) > 0 {
		return &exitError{code: code, err: model.Errorf(model.CodeConflict, "%s was not deployed, and all but its secrets is as it was before", p.Name).
			Because("%v", cause).Try("to get the previous values back, deploy the previous files")}
	}
	return &exitError{code: code, err: model.Errorf(model.CodeConflict, "%s was not deployed, and everything is as it was before", p.Name).Because("%v", cause)}
}

// projectView shows the progress of all services, in their order.
type projectView struct {
	a *app
	p *rollout.Project

	mu       sync.Mutex
	progress *ui.Progress
	items    map[string][]ui.Item // by service
}

// show is the rollout.Show.
func (v *projectView) show(s *compose.Service, p *api.Progress) {
	if v.a.json {
		return
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if p == nil {
		v.items[s.Name] = []ui.Item{{Key: s.Name, Text: "  " + v.p.AppID(s) + " does not change"}}
	} else {
		v.items[s.Name] = progressItems(*p)
	}
	var all []ui.Item
	for _, s := range v.p.Services {
		all = append(all, v.items[s.Name]...)
	}
	v.progress.Update(all)
}

func (a *app) planCmd() *cobra.Command {
	var f composeFlags
	var env string
	cmd := &cobra.Command{
		Use:   "plan -f FILE [NAME] [--env ENV]",
		Short: "Show what a deployment would change, and change nothing",
		Long: `Show what "appliance deploy" with the same arguments would change in what runs
now, and change nothing. A file that would be refused is refused here, too.`,
		Example: "  appliance plan -f compose.yaml --env test",
		Args:    cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			name := strings.Join(args, "")
			if len(f.files) == 0 {
				return model.Errorf(model.CodeInvalid, "there is nothing to compare").Try("name a file: appliance plan -f compose.yaml --env test")
			}
			if !f.compose() {
				return a.planApp(cmd.Context(), name, env, f.files[0])
			}
			p, err := a.loadProject(cmd.Context(), name, env, f)
			if err != nil {
				return err
			}
			digests, err := a.buildImages(cmd.Context(), p.Services, false)
			if err != nil {
				return err
			}
			if err := p.Plan(cmd.Context(), digests); err != nil {
				return err
			}
			var out []*api.Planned
			for _, s := range p.Services {
				out = append(out, p.Plans[s.Name])
			}
			return a.show(out, func(w *ui.Printer) {
				printChanges(w, out)
				printSecrets(w, p)
				printOthers(w, p)
			})
		},
	}
	f.add(cmd)
	cmd.Flags().StringVarP(&env, "env", "e", "", "environment (default: the cluster's first one)")
	return cmd
}

// planApp compares one app file with what runs.
func (a *app) planApp(ctx context.Context, name, env, file string) error {
	req, err := fileRequest(file)
	if err != nil {
		return err
	}
	req.App, req.Env, req.Plan = cmp.Or(name, req.App), env, true
	if err := a.firstEnv(ctx, req.App, &req.Env); err != nil {
		return err
	}
	c, err := a.client()
	if err != nil {
		return err
	}
	var out api.Planned
	if err := c.Post(ctx, "/deploy", req, &out); err != nil {
		return err
	}
	return a.show(out, func(w *ui.Printer) { printChanges(w, []*api.Planned{&out}) })
}

func printChanges(w *ui.Printer, plans []*api.Planned) {
	for _, p := range plans {
		switch {
		case p.Release == 0:
			w.Line("%s is new", p.App)
		case len(p.Changes) == 0:
			w.Line("%s does not change", p.App)
		default:
			w.Line("%s changes", p.App)
			for _, c := range p.Changes {
				w.Row("  "+c.Field, shown(c.Field, c.From), "->", shown(c.Field, c.To))
			}
		}
	}
}

// shown returns a value of a plan for display, without passwords.
func shown(field string, value []byte) string {
	text := strings.Trim(string(value), `"`)
	switch kind, name, _ := strings.Cut(field, "."); kind {
	case "env", "labels":
		text = model.Masked(name, text)
	case "secrets", "image", "digest": // names
	default:
		text = model.MaskedText(text)
	}
	const longest = 60
	if len(text) > longest {
		text = text[:longest] + "..."
	}
	return ui.Or(text)
}

// printSecrets says what a plan does not show: only masters can read the values of secrets.
func printSecrets(w *ui.Printer, p *rollout.Project) {
	for _, s := range p.Secrets {
		if p.Versions[s.Name] == 0 {
			w.Line("the secret %s is new: the services that use it change", s.Name)
		} else {
			w.Line("the secret %s is not compared: the services that use it change if its value does", s.Name)
		}
	}
}

func printOthers(w *ui.Printer, p *rollout.Project) {
	for _, id := range p.Others() {
		w.Line("%s is not in the file and continues; to remove it: appliance stop %s", id, id)
	}
}

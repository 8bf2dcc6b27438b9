package cli

import (
	"cmp"
	"fmt"
	"net"
	"net/url"
	"slices"
	"sort"
	"strconv"
	"strings"
	"time"

	"appliance/cmd/cli/ui"
	"appliance/discovery"
	"appliance/node/api"
	"appliance/node/config"
	"appliance/raft/model"

	"github.com/spf13/cobra"
)

// get makes a verb that reads path from the API and shows the response.
func (a *app) get[T any](use, short string, path func() string, show func(p *ui.Printer, v T)) *cobra.Command {
	return &cobra.Command{Use: use, Short: short, Args: noArgs, RunE: func(cmd *cobra.Command, _ []string) error {
		c, err := a.client()
		if err != nil {
			return err
		}
		var v T
		if err := c.Get(cmd.Context(), path(), &v); err != nil {
			return err
		}
		return a.show(v, func(p *ui.Printer) { show(p, v) })
	}}
}

func at(path string) func() string { return func() string { return path } }

func (a *app) statusCmd() *cobra.Command {
	return a.get("status", "Show a summary of the cluster", at("/status"), func(p *ui.Printer, st api.Status) {
		if st.Cluster == "" {
			p.Line("this master waits for a majority of the masters; it does not have the cluster's state yet")
			printFindings(p, st)
			return
		}
		vip := ""
		if st.VIP != "" {
			vip = fmt.Sprintf(", VIP %s on %s", st.VIP, ui.Or(st.VIPNode))
		}
		p.Line("cluster %s, leader %s%s", st.Cluster, ui.Or(st.Leader), vip)
		if !st.Fresh {
			p.Line("warning: %s has no contact with the masters; this is the last state that it knew", st.Node)
		}
		printFindings(p, st)
		p.Line("")
		printNodes(p, st.Nodes)
		p.Line("")
		printApps(p, st.Apps)
	})
}

func (a *app) nodesCmd() *cobra.Command {
	cmd := a.get("nodes", "List the nodes", at("/nodes"), printNodes)
	cmd.AddCommand(a.nodesSetCmd(), a.nodesRemoveCmd())
	return cmd
}

func printNodes(p *ui.Printer, nodes []api.NodeView) {
	p.Row("NODE", "ROLE", "ADDRESS", "STATUS", "ATTRIBUTES", "CPUS", "MEM", "TASKS", "RUNTIME")
	for _, n := range nodes {
		status := n.State()
		if n.Drain {
			status += ",draining"
		}
		if !n.Ingress {
			status += ",no-ingress"
		}
		role := string(n.Role)
		if n.Apps {
			role = config.MasterAndAgent
		}
		switch {
		case n.Leader:
			role += ",leader"
		case n.Vote != "":
			role += "," + n.Vote
		}
		if n.VIP {
			role += ",vip"
		}
		cpus, mem, tasks := "-", "-", "-"
		if n.RunsApps() {
			cpus, tasks = fmt.Sprintf("%.1f/%.1f", n.Used.CPUs, n.Capacity.CPUs), fmt.Sprint(n.Tasks)
			mem = fmt.Sprintf("%.0f/%.0fM", n.Used.Memory, n.Capacity.Memory)
		}
		p.Row(n.Name, role, n.Addr, status, attributes(n.Attributes), cpus, mem, tasks, ui.Or(n.Runtime))
	}
}

func attributes(m map[string]string) string {
	var out []string
	for k, v := range m {
		out = append(out, k+"="+v)
	}
	sort.Strings(out)
	return ui.Or(strings.Join(out, ","))
}

func (a *app) appsCmd() *cobra.Command {
	var env string
	list := a.get("apps", "", at("/apps"), printApps)
	cmd := &cobra.Command{Use: "apps [APP]", Short: "List the apps, or the releases and variables of one", Args: cobra.MaximumNArgs(1),
		Long: `List the apps, or the releases of one app and its current environment variables.

Values that look like passwords are masked; --json shows them. To list releases
from another machine you need a token.`,
		Example: "  appliance apps\n  appliance apps notejam --env test",
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				return list.RunE(cmd, args)
			}
			c, err := a.client()
			if err != nil {
				return err
			}
			id, err := findApp(cmd.Context(), c, args[0], env)
			if err != nil {
				return err
			}
			if id == "" {
				id = args[0]
			}
			var releases []model.Release
			if err := c.Get(cmd.Context(), "/releases?"+url.Values{"app": {id}}.Encode(), &releases); err != nil {
				return err
			}
			if len(releases) == 0 {
				return model.Errorf(model.CodeNotFound, "there is no app %s", id).Try("list them with: appliance apps")
			}
			return a.show(releases, func(p *ui.Printer) { printReleases(p, releases) })
		}}
	cmd.Flags().StringVarP(&env, "env", "e", "", "environment of the app")
	return cmd
}

func printReleases(p *ui.Printer, releases []model.Release) {
	p.Row("RELEASE", "CREATED", "IMAGE", "DIGEST", "FROM")
	for _, r := range releases {
		p.Row(r.Version, ui.Since(r.CreatedAt), r.Spec.Image, ui.Short(r.Digest), ui.Or(r.From))
	}
	last := releases[len(releases)-1]
	var reached []string
	for _, port := range last.Spec.Ports {
		if n := port.ClusterPort(); n != 0 {
			reached = append(reached, net.JoinHostPort(model.AppDomain(last.App), strconv.Itoa(n)))
		}
	}
	if len(reached) > 0 {
		p.Line("")
		p.Line("containers reach it at %s", strings.Join(slices.Compact(reached), ", "))
	}
	if vars := model.MaskedEnv(last.Spec.Env); len(vars) > 0 {
		p.Line("")
		p.Line("variables of release %d:", last.Version)
		for _, v := range vars {
			p.Line("  %s", v)
		}
	}
}

func printApps(p *ui.Printer, apps []api.AppView) {
	if len(apps) == 0 {
		p.Line("no apps yet; deploy one with: appliance deploy NAME --env ENV")
		return
	}
	p.Row("APP", "RELEASE", "READY", "IMAGE", "DIGEST", "HOSTS", "STATE")
	for _, v := range apps {
		p.Row(v.ID, v.Release, fmt.Sprintf("%d/%d", v.Ready, v.Instances), v.Image, ui.Short(v.Digest), ui.Or(strings.Join(v.Hosts, ",")), appState(v))
	}
}

func appState(v api.AppView) string {
	switch {
	case v.Waiting != nil && !api.Failing(v.Waiting):
		return fmt.Sprintf("%d waiting for a node (appliance why %s)", v.Waiting.Tasks, v.ID)
	case v.Deploying != nil:
		return v.Deploying.Kind + " since " + ui.Since(v.Deploying.StartedAt)
	case v.LastReason != "":
		cause, _, _ := strings.Cut(v.LastReason, "; ")
		return fmt.Sprintf("failing: %s (appliance why %s)", cause, v.ID)
	case v.Ready+v.Completed < v.Instances:
		return "recovering"
	case v.Completed > 0:
		return "completed"
	}
	return "steady"
}

func (a *app) psCmd() *cobra.Command {
	var app, env, node string
	var all bool
	cmd := a.get("ps", "List the instances", func() string {
		q := url.Values{}
		for k, v := range map[string]string{"env": env, "node": node} {
			if v != "" {
				q.Set(k, v)
			}
		}
		if app != "" {
			q.Set("app", fullID(app, env))
		}
		if all {
			q.Set("all", "1")
		}
		return "/tasks?" + q.Encode()
	}, func(p *ui.Printer, tasks []api.TaskView) {
		p.Row("TASK", "APP", "RELEASE", "NODE", "PORTS", "STATE", "AGE", "MESSAGE")
		for _, t := range tasks {
			p.Row(t.ID, t.App, t.Release, ui.Or(t.NodeName), ports(t.Ports), taskState(t), ui.Since(t.CreatedAt), t.Status.Message)
		}
	})
	cmd.Flags().StringVar(&app, "app", "", "only this app")
	cmd.Flags().StringVarP(&env, "env", "e", "", "only this environment")
	cmd.Flags().StringVar(&node, "node", "", "only this node")
	cmd.Flags().BoolVarP(&all, "all", "a", false, "include ended instances")
	return cmd
}

func ports(list []int) string {
	var out []string
	for _, p := range list {
		out = append(out, fmt.Sprint(p))
	}
	return ui.Or(strings.Join(out, ","))
}

func taskState(t api.TaskView) string {
	s := strings.ToLower(strings.TrimPrefix(string(t.Status.State), "TASK_"))
	switch {
	case t.Ready:
		return s + ",ready"
	case t.Stop && t.Live():
		return s + ",stopping"
	}
	return s
}

func (a *app) servicesCmd() *cobra.Command {
	return a.get("services", "List the service catalog", at("/services"), func(p *ui.Printer, list []discovery.Endpoint) {
		p.Row("SERVICE", "ADDRESS", "NODE", "STATUS", "TAGS")
		for _, e := range list {
			status := string(e.Status)
			if e.Draining {
				status = "draining"
			}
			p.Row(e.Service, fmt.Sprintf("%s:%d", e.Addr, e.Port), e.Node, status, ui.Or(strings.Join(e.Tags, ",")))
		}
	})
}

func (a *app) routesCmd() *cobra.Command {
	return a.get("routes", "List the host names that the proxies serve", at("/routes"), func(p *ui.Printer, list []api.RouteView) {
		p.Row("HOST", "PATH", "APP", "BACKENDS")
		for _, r := range list {
			backends := ui.Or(strings.Join(r.Backends, " "))
			if r.Pause != nil {
				backends = "paused: appliance route resume " + r.App
			}
			if r.Exact {
				r.Path += " (exact)"
			}
			p.Row(r.Host, ui.Or(r.Path), r.App, backends)
		}
	})
}

func (a *app) imagesCmd() *cobra.Command {
	return a.get("images", "List the images of the registry", at("/images"), func(p *ui.Printer, list []api.ImageView) {
		p.Row("IMAGE", "TAG", "DIGEST", "PUSHED", "USED BY")
		for _, i := range list {
			p.Row(i.Repo, i.Tag, ui.Short(i.Digest), ui.Since(i.PushedAt), ui.Or(strings.Join(i.Apps, ",")))
		}
	})
}

func (a *app) volumesCmd() *cobra.Command {
	cmd := a.get("volumes", "List the volumes", at("/volumes"), func(p *ui.Printer, list []api.VolumeView) {
		p.Row("VOLUME", "SERVED BY", "IN SYNC", "USED", "LIMIT", "ENV", "STATE")
		for _, v := range list {
			used, limit := "-", "-"
			if v.UsedBytes != nil {
				used = fmt.Sprintf("%d MiB", (*v.UsedBytes+1<<20-1)>>20)
			}
			if size := cmp.Or(v.SizeBytes, v.MaxBytes); size > 0 {
				limit = fmt.Sprintf("%d MiB", size>>20)
			}
			copies := ui.Or(strings.Join(v.InSyncNames, ","))
			if v.Local {
				copies = "none: on its disk"
			}
			server := v.PrimaryName
			if server == v.Primary { // the node was removed
				server = "-"
			}
			p.Row(v.Name, server, copies, used, limit, ui.Or(v.Env), v.State())
		}
	})
	cmd.Aliases = []string{"volume"}
	cmd.AddCommand(a.volumesListCmd(), a.volumesCopyCmd(), a.volumesCreateCmd(), a.volumesResizeCmd(), a.volumesSnapshotCmd(), a.volumesRestoreCmd(), a.volumesCloneCmd(), a.volumesMoveCmd(), a.volumesRemoveCmd())
	return cmd
}

func (a *app) eventsCmd() *cobra.Command {
	var limit int
	cmd := a.get("events", "Show the cluster's recent events", func() string { return fmt.Sprintf("/events?limit=%d", limit) },
		func(p *ui.Printer, list []model.Event) {
			for _, e := range list {
				p.Row(e.At.Local().Format(time.TimeOnly), e.Kind, e.Subject, e.Text)
			}
		})
	cmd.Flags().IntVarP(&limit, "limit", "n", 50, "number of lines")
	return cmd
}

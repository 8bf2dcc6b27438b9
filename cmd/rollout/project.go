// Package rollout deploys Compose projects through the API of a cluster: the services in the
// order of depends_on, and all of them or none. The cluster itself does not know projects.
package rollout

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"appliance/cmd/compose"
	"appliance/node/api"
	"appliance/raft/command"
	"appliance/raft/model"
)

// API is a client of a cluster.
type API interface {
	Get(ctx context.Context, path string, out any) error
	Post(ctx context.Context, path string, in, out any) error
	// Progress calls fn for every message about a deployment until that has ended.
	Progress(ctx context.Context, deployment string, fn func(api.Progress)) (*model.Deployment, error)
}

// Target is where a project is deployed to.
type Target struct {
	API API
	// Local says that the API is that of the node on this machine, whose files the project may mount.
	Local bool
	Env   string
	// Note gets what the user should know, and need not do anything about.
	Note func(text string)
}

// Project is a Compose project on its way to an environment. It is not safe for concurrent use.
type Project struct {
	*compose.Project
	Target
	// Versions are those of the secrets in the environment, by name.
	Versions map[string]uint64
	// Plans has what a deployment would change, by service, after Plan.
	Plans map[string]*api.Planned
	// Changed has the services that Deploy has changed, in this order.
	Changed []string
	// Replaced has the secrets whose previous values Prepare has overwritten. Undo cannot bring those back.
	Replaced []string

	began   time.Time              // on the node that was asked
	address string                 // where visitors reach the cluster
	apps    map[string]api.AppView // those of the project that exist, by id
	kept    map[string]string      // digests of images whose registry does not answer, by service
}

// New converts the files of a project for the cluster. It refuses what is impossible there.
func New(ctx context.Context, files *compose.Loaded, to Target) (*Project, error) {
	var st api.Status
	if err := to.API.Get(ctx, "/status", &st); err != nil {
		return nil, err
	}
	converted, err := compose.Convert(files, machine(to.Local, &st))
	if err != nil {
		return nil, err
	}
	p := &Project{Project: converted, Target: to, Versions: map[string]uint64{}, Plans: map[string]*api.Planned{}, began: st.Now, address: visitors(&st),
		apps: map[string]api.AppView{}, kept: map[string]string{}}
	for i := range p.Services {
		s := &p.Services[i].Spec
		s.Image = api.LocalName(s.Image, func(yield func(*model.Node) bool) {
			for _, n := range st.Nodes {
				if !yield(n.Node) {
					return
				}
			}
		})
	}
	for _, v := range st.Apps {
		if model.Within(v.ID, p.ID()) {
			p.apps[v.ID] = v
		}
	}
	for _, text := range p.Warnings {
		p.Note(text)
	}
	if err := p.checkRoutes(ctx); err != nil {
		return nil, err
	}
	if err := p.checkVolumes(ctx); err != nil {
		return nil, err
	}
	if err := p.checkNames(ctx, st.Apps); err != nil {
		return nil, err
	}
	if err := p.checkMachine(ctx, st.Nodes); err != nil {
		return nil, err
	}
	return p, p.readVersions(ctx)
}

// visitors returns the address that visitors use, as URLs have it: the one that the masters share, or that of a master.
func visitors(st *api.Status) string {
	if strings.Contains(st.VIP, ":") {
		return "[" + st.VIP + "]"
	}
	if st.VIP != "" {
		return st.VIP
	}
	for _, n := range st.Nodes {
		if n.Role == model.RoleMaster {
			return n.Addr
		}
	}
	return ""
}

// machine returns what the project may use of this machine.
func machine(local bool, st *api.Status) compose.Machine {
	m := compose.Machine{Read: compose.ReadFile, Older: st.Level < command.LevelJobsShare, Scaled: map[string]bool{}}
	for _, a := range st.Apps {
		if a.Instances > 1 {
			m.Scaled[strings.TrimPrefix(a.ID, "/"+a.Env+"/")] = true
		}
	}
	agents := slices.DeleteFunc(slices.Clone(st.Nodes), func(n api.NodeView) bool { return !n.RunsApps() })
	if local && slices.ContainsFunc(agents, func(n api.NodeView) bool { return n.Name == st.Node }) {
		m.Node, m.Alone = st.Node, len(agents) == 1
	}
	return m
}

// ID returns the beginning of the ids that the project's apps share, such as /test/shop.
func (p *Project) ID() string { return model.AppID(p.Env, p.Name) }

// AppID returns the id of a service's app.
func (p *Project) AppID(s *compose.Service) string { return model.AppID(p.Env, s.App) }

// checkRoutes refuses a project that publishes port 80 or a host name that another app has: that
// one would keep it.
func (p *Project) checkRoutes(ctx context.Context) error {
	var routes []api.RouteView
	if err := p.API.Get(ctx, "/routes", &routes); err != nil {
		return err
	}
	for _, s := range p.Services {
		for _, mine := range s.Spec.InEnv(p.Env).Routes {
			i := slices.IndexFunc(routes, func(r api.RouteView) bool {
				theirs := model.Route{Host: r.Host, Path: r.Path, ExactPath: r.Exact}
				return theirs.Place() == mine.Place() && !model.Within(r.App, p.ID())
			})
			if i < 0 {
				continue
			}
			return model.Errorf(model.CodeConflict, "%s cannot have port 80 for %s", s.Name, map[bool]string{true: "all host names", false: mine.Host}[mine.Host == "*"]).
				Because("%s has it", routes[i].App).Try("give the service a host name of its own: %s: {routes: [{host: shop.example.com}]}", compose.Extension)
		}
	}
	return nil
}

// checkMachine refuses to move a service away from the machine whose directories have its data, as a deployment from
// another machine would: it would begin with empty ones. A machine that is not one of the nodes any more does not count.
func (p *Project) checkMachine(ctx context.Context, nodes []api.NodeView) error {
	for _, s := range p.Services {
		app, exists := p.apps[p.AppID(&s)]
		if !exists || s.Spec.PinnedTo() == "" || s.Spec.DataDirectory() == "" {
			continue
		}
		node, dir, err := p.dataOf(ctx, app)
		if err != nil {
			return err
		}
		switch {
		case node == "" || node == s.Spec.PinnedTo():
		case !slices.ContainsFunc(nodes, func(n api.NodeView) bool { return n.Name == node && n.Status != model.NodeLeft }):
			p.Note(fmt.Sprintf("%s: its data was in %s of %s, which is not in the cluster; it gets what this machine has", s.Name, dir, node))
		default:
			return model.Errorf(model.CodeConflict, "%s would move to %s without its data", s.Name, s.Spec.PinnedTo()).Because("it writes to %s of %s", dir, node).
				Try("deploy on %s; or to move it: appliance stop %s, copy the directory, and deploy again", node, app.ID)
		}
	}
	return nil
}

// dataOf returns a directory to which an app writes now, and the name of its node. That is "" if it is not known, or if
// there is no such directory.
func (p *Project) dataOf(ctx context.Context, app api.AppView) (node, dir string, err error) {
	present, err := releasesOf(ctx, p.API, []api.AppView{app}, func(api.AppView) bool { return true })
	if len(present) == 0 || present[0].Spec.DataDirectory() == "" {
		return "", "", err
	}
	if node = present[0].Spec.PinnedTo(); node == "" {
		var tasks []api.TaskView
		err = p.API.Get(ctx, "/tasks?all&app="+url.QueryEscape(app.ID), &tasks)
		for _, t := range tasks { // the newest is the last
			node = cmp.Or(t.NodeName, node)
		}
	}
	return node, present[0].Spec.DataDirectory(), err
}

// checkVolumes refuses a project whose external volumes do not exist: the cluster would create empty ones.
func (p *Project) checkVolumes(ctx context.Context) error {
	if !slices.ContainsFunc(p.Services, func(s compose.Service) bool { return len(s.External) > 0 }) {
		return nil
	}
	var volumes []api.VolumeView
	if err := p.API.Get(ctx, "/volumes", &volumes); err != nil {
		return err
	}
	for _, s := range p.Services {
		for _, name := range s.External {
			name = strings.NewReplacer("{env}", p.Env, "{instance}", "0").Replace(name)
			if !slices.ContainsFunc(volumes, func(v api.VolumeView) bool { return v.Name == name }) {
				return model.Errorf(model.CodeNotFound, "there is no volume %s", name).Because("%s mounts it, and an external volume is not created", s.Name).
					Try("compare the name with: appliance volumes; or create an empty one: appliance volumes create %s --env %s", name, p.Env)
			}
		}
	}
	return nil
}

// readVersions gets the versions of the secrets that the cluster has.
func (p *Project) readVersions(ctx context.Context) error {
	if len(p.Secrets) == 0 {
		return nil
	}
	var list []api.SecretView
	if err := p.API.Get(ctx, "/secrets", &list); err != nil {
		return err
	}
	for _, s := range list {
		if s.Env == p.Env && p.owns(s.Name) {
			p.setVersion(s.Name, s.Version)
		}
	}
	return nil
}

// owns reports whether the project has a value for a secret.
func (p *Project) owns(secret string) bool {
	return slices.ContainsFunc(p.Secrets, func(s compose.Secret) bool { return s.Name == secret })
}

// secretLabel begins the label of an app with the version of one of its project's own secrets.
const secretLabel = "secret/"

// setVersion notes the version of a secret. It becomes a label, so that services with a new value
// are deployed.
func (p *Project) setVersion(secret string, version uint64) {
	p.Versions[secret] = version
	for i := range p.Services {
		s := &p.Services[i].Spec
		if !slices.Contains(s.SecretNames(), secret) {
			continue
		}
		if s.Labels == nil {
			s.Labels = map[string]string{}
		}
		s.Labels[secretLabel+secret] = fmt.Sprint(version)
	}
}

// Plan asks the cluster what the deployment of each service would change. It fails if one of them is
// impossible. Digests are those of images that are not in the registry yet, by service.
func (p *Project) Plan(ctx context.Context, digests map[string]string) error {
	for i := range p.Services {
		s := &p.Services[i]
		out, err := p.plan(ctx, s, digests[s.Name])
		if err == nil && s.Complete(out.Exposed, out.Cmd, out.Check) {
			out, err = p.plan(ctx, s, digests[s.Name])
		}
		if err != nil {
			return about(s, err)
		}
		if p.Plans[s.Name] == nil { // once
			for _, text := range s.Warnings() {
				p.Note(text)
			}
		}
		p.Plans[s.Name] = out
	}
	return nil
}

// plan returns what the deployment of a service would change. Secrets that the cluster does not
// have yet are left out, but only after it has refused the whole spec for a missing secret: it
// validates a spec before it looks those up.
func (p *Project) plan(ctx context.Context, s *compose.Service, digest string) (*api.Planned, error) {
	out, err := p.planSpec(ctx, s, digest)
	options := *s.Spec.ContainerOptions()
	unstored := func(f model.ContainerFile) bool { return p.owns(f.Secret) && p.Versions[f.Secret] == 0 }
	if model.CodeOf(err) != model.CodeNotFound || !slices.ContainsFunc(options.Files, unstored) {
		return out, err
	}
	options.Files = slices.DeleteFunc(slices.Clone(options.Files), unstored)
	without := *s
	without.Spec.Container = &options
	return p.planSpec(ctx, &without, digest)
}

// planSpec is plan for the spec as it is.
func (p *Project) planSpec(ctx context.Context, s *compose.Service, digest string) (*api.Planned, error) {
	req, err := p.request(s)
	if err != nil {
		return nil, err
	}
	req.Plan, req.Digest = true, cmp.Or(digest, p.kept[s.Name])
	out := &api.Planned{}
	err = p.API.Post(ctx, "/deploy", req, out)
	if runs := p.apps[p.AppID(s)]; model.CodeOf(err) == model.CodeUnavailable && runs.Image == s.Spec.Image && runs.Digest != "" {
		// A service that does not change needs no other registry.
		req.Digest = runs.Digest
		if again := p.API.Post(ctx, "/deploy", req, out); again == nil && len(out.Changes) == 0 {
			p.Note(fmt.Sprintf("%s keeps its image: %v", s.Name, err))
			p.kept[s.Name] = runs.Digest
			return out, nil
		}
	}
	return out, err
}

func (p *Project) request(s *compose.Service) (*api.DeployRequest, error) {
	spec, err := s.Document()
	return &api.DeployRequest{App: s.App, Env: p.Env, Spec: spec, RolloutAt: p.began}, err
}

// about puts the service before what an error says.
func about(s *compose.Service, err error) error {
	var e *model.Error
	if !errors.As(err, &e) {
		return fmt.Errorf("%s: %w", s.Name, err)
	}
	out := *e
	out.What = s.Name + ": " + out.What
	return &out
}

// Others returns the ids of the project's apps that are not in the files. They continue.
func (p *Project) Others() []string {
	var out []string
	for id := range p.apps {
		if !slices.ContainsFunc(p.Services, func(s compose.Service) bool { return p.AppID(&s) == id }) {
			out = append(out, id)
		}
	}
	slices.Sort(out)
	return out
}

// Address is where visitors find a service.
type Address struct {
	URL  string
	Note string // why it is not https, if one may expect that
}

// Addresses returns those of a service. certs are the cluster's.
func (p *Project) Addresses(s *compose.Service, certs []api.CertificateView) (out []Address) {
	for _, route := range s.Spec.InEnv(p.Env).Routes {
		host := route.Host
		if host == "*" {
			host = p.address
		}
		scheme, note := secured(host, certs)
		out = append(out, Address{scheme + "://" + host + cmp.Or(route.Path, "/"), note})
	}
	for _, port := range s.Spec.Ports {
		if port.Public != 0 {
			out = append(out, Address{URL: fmt.Sprintf("%s:%d", p.address, port.Public)})
		}
	}
	return out
}

// secured returns https for a host if browsers trust its certificate.
func secured(host string, certs []api.CertificateView) (scheme, note string) {
	_, domain, _ := strings.Cut(host, ".")
	for _, c := range certs {
		switch {
		case !slices.Contains(c.Names, host) && !slices.Contains(c.Names, "*."+domain):
		case c.Trusted:
			return "https", ""
		case c.Unordered != "":
			note = "no certificate: " + c.Unordered
		case c.Order != nil && c.Order.Cause != "":
			note = "no certificate yet: " + c.Order.Cause
		case c.Order != nil:
			note = "its certificate is being ordered: appliance cert list"
		}
	}
	return "http", note
}

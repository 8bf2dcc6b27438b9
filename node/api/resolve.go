package api

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"slices"
	"strings"
	"time"

	"appliance/discovery"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/state"
	"appliance/registry"
	"appliance/registry/ref"
	"appliance/sched"
)

// LocalName removes the address of the cluster's registry from the name of an image: that on
// loopback, or the one under which other machines push to a node.
func LocalName(image string, nodes iter.Seq[*model.Node]) string {
	image = ref.TrimLoopback(image)
	host, repository, _ := strings.Cut(image, "/")
	for n := range nodes {
		if repository != "" && (host == n.Addr+ref.Port || host == n.Name+ref.Port) {
			return repository
		}
	}
	return image
}

// resolve finds the digest of an image reference in the cluster's registry. ok
// is false if that does not have it.
func resolve(snap *state.Snapshot, image string) (r ref.Reference, ok bool) {
	r, err := ref.Parse(LocalName(image, state.Nodes.All(snap)))
	if err != nil {
		return r, false
	}
	if r.Digest != "" { // a copy that no release uses has to be kept first, see mirror.Fetch
		return r, r.Host == "" && state.Manifests.Get(snap, r.Repository+"@"+string(r.Digest)) != nil
	}
	t := state.Tags.Get(snap, r.Local()+":"+cmp.Or(r.Tag, "latest")) // somebody may have pushed a copy
	if t == nil {
		return r, false
	}
	return ref.Reference{Repository: t.Repo, Tag: t.Name, Digest: ref.Digest(t.Digest)}, true
}

// Admission checks releases of every API before they go to the log: it
// validates the spec, removes the address of the cluster's registry from the
// image name, and replaces the tag by its present digest.
type Admission struct {
	Next  command.Proposer
	Store *state.Store
	// Admit returns an error if a spec can never run here: invalid values, an
	// unknown environment, constraints that no node meets.
	Admit func(*state.Snapshot, *model.AppSpec) error
	// Fetch copies an image of another registry into the cluster's and returns
	// its digest, or an error with model.CodePending.
	Fetch  func(context.Context, ref.Reference) (ref.Digest, error)
	Sync   func(context.Context) error // waits until Store has all acknowledged changes; needed with Fetch
	Images Images
}

// Propose admits releases and numbers of instances, also inside a batch. Other commands are forwarded unchanged.
func (a *Admission) Propose(ctx context.Context, c command.Command) (command.Result, error) {
	admitted, err := a.admitted(ctx, c)
	if err != nil {
		return command.Result{}, err
	}
	return a.Next.Propose(ctx, admitted)
}

func (a *Admission) admitted(ctx context.Context, c command.Command) (command.Command, error) {
	switch c := c.(type) {
	case *command.ScaleApp:
		snap := a.Store.Snapshot()
		if rel := state.Releases.Get(snap, model.ReleaseKey(c.App, c.Release)); rel != nil { // a rollback
			if err := sched.AdmitOutside(snap, &rel.Spec); err != nil {
				return nil, err
			}
		}
		return c, checkInstances(c.Instances)
	case *command.CreateRelease:
		out := *c
		return &out, a.admit(ctx, &out)
	case *command.Batch:
		var all []command.Command
		for _, raw := range c.Commands {
			inner, err := command.Decode(raw)
			if err == nil {
				inner, err = a.admitted(ctx, inner)
			}
			if err != nil {
				return nil, err
			}
			all = append(all, inner)
		}
		return command.NewBatch(all...)
	}
	return c, nil
}

// MaxInstances limits one app; higher numbers are most likely typing errors.
const MaxInstances = 10000

func checkInstances(instances int) error {
	if instances < 0 || instances > MaxInstances {
		return model.Errorf(model.CodeInvalid, "%d instances are not possible", instances).Because("an app may have 0 to %d", MaxInstances)
	}
	return nil
}

func (a *Admission) admit(ctx context.Context, c *command.CreateRelease) error {
	if err := checkInstances(c.Instances); err != nil {
		return err
	}
	spec := &c.Release.Spec
	named := spec.Image
	snap := a.Store.Snapshot()
	spec.Image = LocalName(named, state.Nodes.All(snap))
	if len(spec.Checks) == 0 {
		spec.Checks = discovery.ConventionChecks(*spec)
	}
	if err := a.Admit(snap, spec); err != nil {
		return err
	}
	if c.Release.Digest == "" && spec.Image != "" {
		digest, err := a.Digest(ctx, snap, named)
		if err != nil {
			return err
		}
		c.Release.Digest = string(digest)
	}
	if err := a.addCheck(ctx, &c.Release); err != nil {
		return err
	}
	if command.ClusterLevel(snap) < command.LevelOneWriter {
		if err := forOlderNodes(c); err != nil {
			return err
		}
	}
	*spec = spec.ForLevel(command.ClusterLevel(snap))
	if c.Release.Template != nil {
		template := c.Release.Template.ForLevel(command.ClusterLevel(snap))
		c.Release.Template = &template
	}
	return nil
}

// addCheck gives an app without health checks that of its image. The image's check is for the image's own program, so
// an app with another command does not get it: a worker would never be healthy by the check of a web server.
func (a *Admission) addCheck(ctx context.Context, rel *model.Release) error {
	s := &rel.Spec
	if len(s.Checks) == 1 && s.Checks[0].Type == model.CheckNone {
		s.Checks = nil
		return nil
	}
	other := len(s.Command)+len(s.Args) > 0 || s.Shell != "" || s.Once || s.Marathon != nil
	if len(s.Checks) > 0 || other {
		return nil
	}
	image, err := a.imageConfig(ctx, rel)
	if image.Check != nil {
		s.Checks = []model.Check{*image.Check}
	}
	return err
}

// imageConfig returns the configuration of a release's image. It is empty if the registry does not
// have the image: a plan may come before the push.
func (a *Admission) imageConfig(ctx context.Context, rel *model.Release) (ImageConfig, error) {
	image, err := ref.Parse(rel.Spec.Image)
	if err != nil || rel.Digest == "" {
		return ImageConfig{}, nil // admitted by its digest, or without an image
	}
	config, err := a.Images.Config(ctx, image.Local(), rel.Digest)
	if errors.Is(err, registry.ErrManifestUnknown) || errors.Is(err, registry.ErrNameUnknown) {
		return ImageConfig{}, nil
	}
	return config, err
}

// Digest resolves an image in the cluster's registry. If that does not have the
// repository, it fetches the image from its own registry. What is missing in the
// cluster's registry by its address, or in one of its repositories, is an error,
// since an image of another registry may have the same name by chance.
func (a *Admission) Digest(ctx context.Context, snap *state.Snapshot, name string) (ref.Digest, error) {
	image, ok := resolve(snap, name)
	if ok {
		return image.Digest, nil
	}
	if _, err := ref.Parse(name); err != nil {
		return "", model.Errorf(model.CodeInvalid, "the image %q is not possible", name).Because("%v", err)
	}
	local, why := LocalName(name, state.Nodes.All(snap)), ""
	switch {
	case image.Host == "" && ours(snap, image.Repository):
		why = "it has other tags of " + image.Repository
	case local != name:
		why = "nothing was pushed to " + image.Repository
	}
	if why != "" {
		return "", model.Errorf(model.CodeNotFound, "there is no image %s in the cluster's registry", local).Because("%s", why).
			Try("push it first: appliance build, or docker push %s/%s; for a public image give its full name, as in docker.io/library/nginx", ref.Loopback, local)
	}
	digest, err := a.Fetch(ctx, image)
	if err != nil {
		return "", err
	}
	return digest, a.Sync(ctx) // until Store has the image, it seems to have no check and no ports
}

// fetchImage copies an image into the cluster's registry, for builds that are based on it.
func (s *Server) fetchImage(ctx context.Context, req *ImageRequest) (any, error) {
	if err := s.Cluster.Sync(ctx); err != nil {
		return nil, err
	}
	snap := s.Store.Snapshot()
	digest, err := s.Proposer.Digest(ctx, snap, req.Image)
	if err != nil {
		return nil, err
	}
	image, err := ref.Parse(LocalName(req.Image, state.Nodes.All(snap)))
	return FoundImage{Repo: image.Local(), Digest: string(digest)}, err
}

// ours reports whether the cluster's registry has a repository.
func ours(snap *state.Snapshot, repository string) bool {
	for range state.Manifests.By(snap, "repo", repository) {
		return true
	}
	return false
}

// forOlderNodes removes from a release what nodes of the older version do not
// know, while the cluster is being upgraded: until then the number of instances
// decides whether a volume is shared.
func forOlderNodes(c *command.CreateRelease) error {
	c.Release.RolloutAt = time.Time{}
	for _, spec := range []*model.AppSpec{&c.Release.Spec, c.Release.Template} {
		if spec == nil {
			continue
		}
		if slices.ContainsFunc(spec.Volumes, model.VolumeMount.PerInstance) {
			return model.Errorf(model.CodeConflict, "a volume per instance is not possible yet").
				Because("not every node runs a version that supports it").Try("finish the upgrade first: appliance upgrade")
		}
		spec.Volumes = slices.Clone(spec.Volumes)
		for i := range spec.Volumes {
			spec.Volumes[i].Shared = false
		}
	}
	return nil
}

package rollout

import (
	"cmp"
	"context"
	"net/url"
	"path"
	"slices"
	"strings"

	"appliance/node/api"
	"appliance/raft/model"
)

// ownNames are the secrets and volumes of a project whose names were made from its own and a dash. So db-data of the project
// shop is also data of shop-db.
type ownNames struct {
	project, env     string
	secrets, volumes []string // the latter with {env}
}

// checkNames refuses a project that would take a secret or a volume of another one. apps are all of the cluster.
func (p *Project) checkNames(ctx context.Context, apps []api.AppView) error {
	own := ownNames{project: p.Name, env: p.Env, volumes: p.Volumes}
	for _, s := range p.Secrets {
		own.secrets = append(own.secrets, s.Name)
	}
	return own.check(ctx, p.API, apps)
}

// CheckPromotion refuses to promote the project with an id if it would get a secret or a volume of another project in env.
// That error has CodeConflict; others are those of the API. It changes nothing.
func CheckPromotion(ctx context.Context, c API, id, env string) error {
	var apps []api.AppView
	if err := c.Get(ctx, "/apps", &apps); err != nil {
		return err
	}
	own := ownNames{env: env}
	_, own.project = model.SplitAppID(id)
	if !slices.ContainsFunc(apps, own.resembles) {
		return nil
	}
	promoted, err := releasesOf(ctx, c, apps, func(a api.AppView) bool { return model.Within(a.ID, id) })
	if err != nil {
		return err
	}
	for _, r := range promoted {
		for label := range r.Spec.Labels {
			if name, ok := strings.CutPrefix(label, secretLabel); ok {
				own.secrets = append(own.secrets, name)
			}
		}
		for _, m := range cmp.Or(r.Template, &r.Spec).Volumes {
			if strings.HasPrefix(m.Name, own.project+"-") && strings.HasSuffix(m.Name, "-{env}") {
				own.volumes = append(own.volumes, m.Name)
			}
		}
	}
	return own.check(ctx, c, apps)
}

// resembles reports whether an app is of another project that may have one of the names.
func (n ownNames) resembles(a api.AppView) bool {
	id, other := model.AppID(n.env, n.project), path.Dir(a.ID)
	return a.Env == n.env && (strings.HasPrefix(other, id+"-") || strings.HasPrefix(id, other+"-"))
}

// check returns an error for a name that another project has. A volume that this one mounts already is its own: the other
// one has then named it on purpose.
func (n ownNames) check(ctx context.Context, c API, apps []api.AppView) error {
	others, err := releasesOf(ctx, c, apps, n.resembles)
	if err != nil || len(others) == 0 {
		return err
	}
	own, err := releasesOf(ctx, c, apps, func(a api.AppView) bool { return model.Within(a.ID, model.AppID(n.env, n.project)) })
	if err != nil {
		return err
	}
	for _, name := range n.secrets {
		if i := slices.IndexFunc(others, func(r model.Release) bool { return r.Spec.Labels[secretLabel+name] != "" }); i >= 0 {
			return model.Errorf(model.CodeConflict, "%s cannot have the secret %s", n.project, name).Because("%s has one of its own with this name", others[i].App).
				Try("give the secret or the project another name; to use that of the other project, write: external: true, name: %s", name)
		}
	}
	for _, name := range n.volumes {
		name = model.FillEnv(name, n.env)
		mounts := func(r model.Release) bool {
			return slices.ContainsFunc(r.Spec.Volumes, func(m model.VolumeMount) bool { return m.Name == name })
		}
		if i := slices.IndexFunc(others, mounts); i >= 0 && !slices.ContainsFunc(own, mounts) {
			return model.Errorf(model.CodeConflict, "%s cannot have the volume %s", n.project, name).Because("%s has its data there", others[i].App).
				Try("give the volume or the project another name; to use it in both projects, write at the volume: name: %s", name)
		}
	}
	return nil
}

// releasesOf returns the present releases of the apps that are wanted.
func releasesOf(ctx context.Context, c API, apps []api.AppView, wanted func(api.AppView) bool) (out []model.Release, err error) {
	for _, app := range apps {
		if !wanted(app) {
			continue
		}
		var all []model.Release
		if err := c.Get(ctx, "/releases?app="+url.QueryEscape(app.ID), &all); err != nil {
			return nil, err
		}
		out = append(out, slices.DeleteFunc(all, func(r model.Release) bool { return r.Version != app.Release })...)
	}
	return out, nil
}

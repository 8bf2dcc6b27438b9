package rollout

import (
	"context"
	"net/url"
	"path"
	"slices"
	"strings"

	"appliance/node/api"
	"appliance/raft/model"
)

// checkNames refuses a project that would take a secret or a volume of another one. Their names begin with that of the
// project and a dash, so db-data of the project shop is also data of shop-db.
func (p *Project) checkNames(ctx context.Context, apps []api.AppView) error {
	for _, other := range apps {
		project := path.Dir(other.ID)
		if other.Env != p.Env || !strings.HasPrefix(project, p.ID()+"-") && !strings.HasPrefix(p.ID(), project+"-") {
			continue
		}
		spec, err := p.presentSpec(ctx, other)
		if err != nil {
			return err
		}
		for _, s := range p.Secrets {
			if spec.Labels[secretLabel+s.Name] != "" {
				return model.Errorf(model.CodeConflict, "%s would replace the secret %s", p.Name, s.Name).Because("%s has one of its own with this name", other.ID).
					Try("give the secret or the project another name; to use that of the other project, write: external: true, name: %s", s.Name)
			}
		}
		if err := p.checkVolumesOf(ctx, other.ID, spec); err != nil {
			return err
		}
	}
	return nil
}

// checkVolumesOf is the part of checkNames for the volumes of another app. Those that the project mounts already are its
// own: the other one has then named them on purpose.
func (p *Project) checkVolumesOf(ctx context.Context, id string, spec *model.AppSpec) error {
	var both []string
	for _, name := range p.Volumes {
		if name = strings.ReplaceAll(name, "{env}", p.Env); mounts(spec, name) {
			both = append(both, name)
		}
	}
	for _, app := range p.apps {
		if len(both) == 0 {
			break
		}
		own, err := p.presentSpec(ctx, app)
		if err != nil {
			return err
		}
		both = slices.DeleteFunc(both, func(name string) bool { return mounts(own, name) })
	}
	if len(both) == 0 {
		return nil
	}
	return model.Errorf(model.CodeConflict, "%s would get the volume %s", p.Name, both[0]).Because("%s has its data there", id).
		Try("give the volume or the project another name; to use it in both projects, write at the volume: name: %s", both[0])
}

func mounts(spec *model.AppSpec, volume string) bool {
	return slices.ContainsFunc(spec.Volumes, func(m model.VolumeMount) bool { return m.Name == volume })
}

// presentSpec returns the spec of an app's present release; an empty one if the app is gone.
func (p *Project) presentSpec(ctx context.Context, app api.AppView) (*model.AppSpec, error) {
	var releases []model.Release
	err := p.API.Get(ctx, "/releases?app="+url.QueryEscape(app.ID), &releases)
	if i := slices.IndexFunc(releases, func(r model.Release) bool { return r.Version == app.Release }); i >= 0 {
		return &releases[i].Spec, err
	}
	return &model.AppSpec{}, err
}

package api

import (
	"context"
	"slices"
	"time"

	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/pki"
)

// run creates an app beside the given one, with the same image, variables, secrets and volumes, and one instance that
// waits for a command. So the scheduler places it like any other instance, and the command can use the same names of
// other apps.
func (s *Server) run(ctx context.Context, req *RunRequest) (any, error) {
	a, rel, err := s.running(ctx, req.App, req.Env)
	if err != nil {
		return nil, err
	}
	spec, readOnly := idleSpec(rel.Spec, a.Instances)
	spec.ID = a.ID + model.RunInfix + pki.ShortID()
	dep := newDeployment(model.DeploymentRun, time.Now().UTC(), &spec)
	res, err := command.Do(ctx, s.Proposer, &command.CreateRelease{Instances: 1, MustNotExist: true, Deployment: dep,
		Release: model.Release{App: spec.ID, Spec: spec, Digest: rel.Digest, CreatedAt: dep.StartedAt}})
	if err != nil {
		return nil, err
	}
	out, err := s.accepted(res)
	if err != nil {
		return nil, err
	}
	return RunAccepted{out.(Accepted), readOnly}, nil
}

// idleSpec returns the spec for an instance that waits for a command, and the volumes that are read-only for it:
// those of which a running instance is the only writer.
func idleSpec(spec model.AppSpec, instances int) (out model.AppSpec, readOnly []string) {
	out = *spec.Settled()
	out.Instances, out.Once = 1, true
	out.Command, out.Args, out.Shell = []string{model.InitPath}, nil, ""
	out.Ports, out.Routes, out.Aliases, out.Checks, out.Labels, out.Marathon, out.Backup = nil, nil, nil, nil, nil, nil, nil
	options := *spec.ContainerOptions()
	options.Init, options.StopSignal = true, ""
	out.Container = &options
	out.Volumes = slices.Clone(spec.Volumes)
	for i, m := range out.Volumes {
		if instances > 0 && spec.OneWriter(m, instances) {
			out.Volumes[i].ReadOnly = true
			if !m.Local {
				out.Volumes[i].Size = 0 // only a writer may have one
			}
			readOnly = append(readOnly, m.Name)
		} else if instances > 0 && m.Name != "" && !m.ReadOnly {
			out.Volumes[i].Shared = true // a spec of Marathon does not say so
		}
	}
	return out, readOnly
}

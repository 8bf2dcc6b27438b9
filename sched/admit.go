package sched

import (
	"cmp"
	"iter"
	"math"
	"slices"
	"time"

	"appliance/raft/model"
	"appliance/raft/state"
)

// Admit checks a spec against the cluster: its environment exists, and at least one
// agent there could run an instance if it were ready and idle. With UNIQUE or
// MAX_PER there must be room for all instances, and each must fit the node of its local
// volumes. What is free at the moment does not matter: tasks wait for it.
func Admit(s *state.Snapshot, spec *model.AppSpec) error {
	env, err := Permit(s, spec)
	if err != nil {
		return err
	}
	if err := cmp.Or(admitName(s, spec.ID), admitSecrets(s, env.Name, spec), AdmitOutside(s, spec), admitLocal(s, spec)); err != nil {
		return err
	}
	if spec.Instances == 0 {
		return nil
	}
	pending := hypothetical(spec, env)
	if e := cmp.Or(Explain(pending, emptyAgents(s), time.Time{}), explainPinned(s, pending[0])); e != nil {
		return model.Errorf(model.CodeUnplaceable, "no node can ever run all of %s", spec.ID).Because("%s", e.Cause).Try("%s", e.Fix)
	}
	return nil
}

// Permit is the part of Admit that is about safety: the spec is valid, and its
// environment, which it returns, allows such apps.
func Permit(s *state.Snapshot, spec *model.AppSpec) (*model.Environment, error) {
	if err := Validate(spec); err != nil {
		return nil, err
	}
	name, _ := model.SplitAppID(spec.ID)
	env := state.Environments.Get(s, name)
	if env == nil {
		return nil, model.Errorf(model.CodeNotFound, "there is no environment %q", name).
			Because("the id %s begins with it", spec.ID).Try("choose an existing one, or create it: appliance env create %s", name)
	}
	for m, v := range existingVolumes(s, spec) {
		if why := foreign(s, env, v, m.ReadOnly); why != "" {
			return nil, model.Errorf(model.CodeDenied, "%s may not mount %s", spec.ID, m.Name).Because("%s", why).
				Try("use another name; an operator can make a copy: appliance volumes clone %s NAME --env %s", v.Name, env.Name)
		}
	}
	return env, admitConfined(env, spec)
}

// existingVolumes returns the volumes of the cluster that any instance of a spec would mount.
func existingVolumes(s *state.Snapshot, spec *model.AppSpec) iter.Seq2[model.VolumeMount, *model.Volume] {
	return func(yield func(model.VolumeMount, *model.Volume) bool) {
		for _, m := range spec.Volumes {
			names := m.Names()
			for v := range state.Volumes.All(s) {
				if names.MatchString(v.Name) && !yield(m, v) {
					return
				}
			}
		}
	}
}

// admitName refuses a new app that would share a name in DNS or in the catalog with another one, and so its connections:
// /test/shop-db and /test/db.shop both have one of /test/shop/db.
func admitName(s *state.Snapshot, id string) error {
	if state.Apps.Get(s, id) != nil {
		return nil
	}
	for _, nameOf := range []func(string) string{model.ServiceName, model.AppDomain} {
		name := nameOf(id)
		for other := range state.Apps.All(s) {
			if nameOf(other.ID) == name {
				return model.Errorf(model.CodeConflict, "%s would get connections that are meant for %s", id, other.ID).Because("both have the name %s", name).
					Try("choose another name, or remove the other app first: appliance stop %s", other.ID)
			}
		}
	}
	return nil
}

// AdmitOutside is the part of Admit that refuses to let an app begin to write to a host path or an NFS export to which it
// writes in another environment: a promotion would start a second database on the files of the first. Marathon's
// documents cannot say that this is meant, and are admitted. The error has CodeConflict.
func AdmitOutside(s *state.Snapshot, spec *model.AppSpec) error {
	if !spec.DeclaresShared() {
		return nil
	}
	_, name := model.SplitAppID(spec.ID)
	for _, m := range spec.Volumes {
		if m.Outside() == "" || m.Shared || writesThere(s, spec.ID, m, spec) {
			continue
		}
		for env := range state.Environments.All(s) {
			if other := model.AppID(env.Name, name); writesThere(s, other, m, spec) {
				return model.Errorf(model.CodeConflict, "%s may not write to %s", spec.ID, m.Outside()).
					Because("%s does, and two databases would destroy each other's files", other).
					Try("use a named volume, or a path with {env} in it; if both are meant to have these files, mount them read-only or with shared: true")
			}
		}
	}
	return nil
}

// writesThere reports whether the present release of an app writes to the place of a mount that spec has. A host path is
// the same place if both can run on one node only.
func writesThere(s *state.Snapshot, id string, m model.VolumeMount, spec *model.AppSpec) bool {
	r := state.PresentRelease(s, id)
	if r == nil || !slices.ContainsFunc(r.Spec.Volumes, func(o model.VolumeMount) bool { return o.Outside() == m.Outside() }) {
		return false
	}
	return m.NFS != "" || spec.PinnedTo() != "" && spec.PinnedTo() == r.Spec.PinnedTo() || len(emptyAgents(s)) == 1
}

// admitLocal refuses a writer that expects copies and backups of a volume that has none, or the reverse, and a
// size that would have no effect.
func admitLocal(s *state.Snapshot, spec *model.AppSpec) error {
	for m, v := range existingVolumes(s, spec) {
		if m.Size > 0 && !m.ReadOnly && v.Local && v.MaxBytes == 0 {
			return model.Errorf(model.CodeConflict, "volume %s exists already, without a size", v.Name).Because("it is a plain directory, which cannot have a limit").
				Try("leave size out, use another name, or delete the volume with its data first: appliance volumes rm %s", v.Name)
		}
		if m.Local == v.Local || v.Local && m.ReadOnly {
			continue
		}
		is := map[bool]string{true: "is on the disk of one node", false: "masters serve it"}[v.Local]
		return model.Errorf(model.CodeConflict, "volume %s exists already, and %s", v.Name, is).Because("local: true counts when a volume is created").
			Try("write local: %v, use another name, or delete the volume with its data first: appliance volumes rm %s", v.Local, v.Name)
	}
	return nil
}

// explainPinned explains why instances like p could never run together on the agents that have their local volumes, nil if
// they could. The old instance would be stopped in vain. One whose volume is on no agent has stopped already.
func explainPinned(s *state.Snapshot, p Pending) *Explanation {
	if len(p.Spec.Volumes) == 0 {
		return nil
	}
	spec := *p.Spec // whether groups are balanced depends on the order, and on the other instances
	spec.Constraints = slices.DeleteFunc(slices.Clone(spec.Constraints), func(c model.Constraint) bool { return c.Operator == opGroupBy })
	offers, agents := emptyAgents(s), map[string]bool{}
	for _, o := range offers {
		agents[o.Node.ID] = true
	}
	var pinned []Pending
	for number := range spec.Instances {
		if pins := slices.DeleteFunc(pinsOf(s, &spec, number), func(v *model.Volume) bool { return !agents[v.Primary] }); len(pins) > 0 {
			pinned = append(pinned, Pending{Task: p.Task, Spec: &spec, App: p.App, Env: p.Env, Pins: pins})
		}
	}
	return Explain(pinned, offers, time.Time{})
}

// hypothetical returns the tasks that must have room: one, or every instance if a
// constraint limits their number per value.
func hypothetical(spec *model.AppSpec, env *model.Environment) []Pending {
	n := 1
	resources := model.Resources{CPUs: spec.Resources.CPUs, Memory: spec.Resources.Memory, Disk: spec.Resources.Disk, GPUs: spec.Resources.GPUs}
	for _, c := range spec.Constraints {
		if c.Operator == opUnique || c.Operator == opMaxPer {
			n, resources = spec.Instances, model.Resources{} // the resources of one instance are checked with the first task
		}
	}
	app := &model.App{ID: spec.ID, Env: env.Name}
	var out []Pending
	for i := range n {
		t := &model.Task{ID: spec.ID + "." + string(rune('a'+i%26)), App: spec.ID, Release: 1, Env: env.Name, Resources: resources}
		out = append(out, Pending{Task: t, Spec: withoutPorts(spec), App: app, Env: env})
	}
	first := *out[0].Task
	first.Resources = spec.Resources
	out[0].Task = &first
	return out
}

// withoutPorts removes the ports: one that is in use may become free.
func withoutPorts(spec *model.AppSpec) *model.AppSpec {
	s := *spec
	s.Ports = nil
	return &s
}

// unreported stands for the capacity of an agent that has joined, but not started yet:
// it may have enough of everything.
var unreported = model.Resources{CPUs: math.MaxInt32, Memory: math.MaxInt32, Disk: math.MaxInt32, GPUs: math.MaxInt32}

// emptyAgents returns an offer of every agent, as if it were ready and idle.
func emptyAgents(s *state.Snapshot) []Offer {
	var offers []Offer
	for n := range state.Nodes.All(s) {
		if !n.RunsApps() || n.Status == model.NodeLeft {
			continue
		}
		idle := *n
		idle.Status, idle.Drain, idle.AwayAt = model.NodeReady, false, time.Time{}
		if idle.Capacity == (model.Resources{}) {
			idle.Capacity = unreported
		}
		offers = append(offers, Offer{Node: &idle, Free: idle.Capacity, Ports: map[int]bool{}})
	}
	return offers
}

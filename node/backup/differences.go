package backup

import (
	"iter"
	"slices"
	"time"

	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/pki"
	"appliance/raft/state"
)

// This file finds what differs between the state of a backup (then) and the cluster that it was restored into (now).

// presentSpecs returns the apps that have instances, with the spec of their release.
func presentSpecs(s *state.Snapshot) iter.Seq2[*model.App, *model.AppSpec] {
	return func(yield func(*model.App, *model.AppSpec) bool) {
		for a := range state.Apps.All(s) {
			if r := state.PresentRelease(s, a.ID); r != nil && a.Instances > 0 && !yield(a, &r.Spec) {
				return
			}
		}
	}
}

// writersOfNFS returns the apps that go on writing to an NFS server, and their instances. The restore may be a trial, while
// the other cluster uses the same files.
func writersOfNFS(then *state.Snapshot) map[string]int {
	apps := map[string]int{}
	for a, spec := range presentSpecs(then) {
		if !spec.Once && slices.ContainsFunc(spec.Volumes, func(m model.VolumeMount) bool { return m.NFS != "" && !m.ReadOnly }) {
			apps[a.ID] = a.Instances
		}
	}
	return apps
}

// scaleToZero takes the instances from apps in the state of a backup.
func scaleToZero(then *state.Store, apps map[string]int) error {
	index, tx := then.Index(), then.Begin()
	defer tx.Commit(index)
	for id := range apps {
		res, err := command.ApplyCommand(tx, index, &command.ScaleApp{App: id, Deployment: model.Deployment{ID: pki.ShortID(), Kind: "scale", StartedAt: time.Now().UTC()}})
		if err != nil {
			return err
		}
		if res.Err != nil {
			return res.Err
		}
	}
	return nil
}

// leftOnMachines returns Restored.Directories and Restored.Pinned.
func leftOnMachines(then, now *state.Snapshot) (directories map[string][]string, pinned map[string]string) {
	directories, pinned = map[string][]string{}, map[string]string{}
	nodes := slices.Collect(state.Nodes.All(now))
	for a, spec := range presentSpecs(then) {
		for _, m := range spec.Volumes {
			if m.HostPath != "" && !m.OfSystem() {
				directories[a.ID] = append(directories[a.ID], m.HostPath)
			}
		}
		if name := spec.PinnedTo(); name != "" && !slices.ContainsFunc(nodes, func(n *model.Node) bool { return n.Name == name }) {
			pinned[a.ID] = name
		}
	}
	return directories, pinned
}

// newIssuers returns Restored.Issuers.
func newIssuers(then, now *state.Snapshot) (names []string) {
	for c := range state.Clusters.All(then) {
		if len(c.Issuers) > 0 {
			return nil
		}
	}
	for c := range state.Clusters.All(now) {
		for _, i := range c.Issuers {
			names = append(names, i.Name)
		}
	}
	return names
}

// spread returns the local volumes of a backup if they were on more machines than run apps now.
func spread(then, now *state.Snapshot) (volumes []string) {
	machines := map[string]bool{}
	for v := range state.Volumes.All(then) {
		if v.Local {
			volumes, machines[v.Primary] = append(volumes, v.Name), true
		}
	}
	have := 0
	for n := range state.Nodes.All(now) {
		if n.RunsApps() && n.Status == model.NodeReady {
			have++
		}
	}
	if len(machines) <= max(have, 1) {
		return nil
	}
	return volumes
}

func hasSchedule(s *state.Snapshot) bool {
	return slices.ContainsFunc(slices.Collect(state.Clusters.All(s)), func(c *model.Cluster) bool { return c.BackupEvery > 0 })
}

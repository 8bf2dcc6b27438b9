package state

import (
	"slices"

	"appliance/raft/model"
)

// OnlyCopies returns the volumes whose newest data is on one node only, by name. Copies on other
// nodes are ignored unless counts is true for their id.
func OnlyCopies(snap *Snapshot, node string, counts func(node string) bool) (names []string) {
	another := func(id string) bool {
		n := Nodes.Get(snap, id)
		return id != node && n != nil && n.Status != model.NodeLeft && counts(id)
	}
	for v := range Volumes.All(snap) {
		if (v.Primary == node || slices.Contains(v.InSync, node)) && !another(v.Primary) && !slices.ContainsFunc(v.InSync, another) {
			names = append(names, v.Name)
		}
	}
	slices.Sort(names)
	return names
}

// HasLeft reports whether a node has left the cluster; it deletes its data then. It is false for a node that is not known.
func HasLeft(snap *Snapshot, node string) bool {
	n := Nodes.Get(snap, node)
	return n != nil && n.Status == model.NodeLeft
}

// HasOtherMaster reports whether the cluster has a master besides a node, which has not left.
func HasOtherMaster(snap *Snapshot, node string) bool {
	for n := range Masters(snap) {
		if n.ID != node {
			return true
		}
	}
	return false
}

// NodeName returns the name of the node with an id, for messages; the id if it was removed.
func NodeName(s *Snapshot, id string) string {
	if n := Nodes.Get(s, id); n != nil {
		return n.Name
	}
	return id
}

// IsLocal reports whether a volume of that name exists, and is on the disk of one node.
func IsLocal(s *Snapshot, volume string) bool {
	v := Volumes.Get(s, volume)
	return v != nil && v.Local
}

package command

import (
	"encoding/binary"
	"fmt"
	"time"

	"appliance/raft/model"
	"appliance/raft/state"
)

// level returns the protocol level with which a kind of command was added. Binaries of a lower level stop at such an
// entry, so it may be in the log only when every node supports that level.
func (k kind) level() int {
	switch {
	case k == 9000: // for tests, see speaks_next.go
		return 17
	case k >= 180 && k <= 199:
		return 6
	case k == 131, k >= 140 && k <= 179:
		return 4
	case k >= 100 && k <= 139:
		return 3
	case k >= 24 && k <= 29, k >= 90 && k <= 99:
		return 2
	}
	return 1
}

// Level returns the protocol level that the cluster needs for c: the highest of its kind, of the commands inside, and of
// the fields that are set.
func Level(c Command) int {
	switch c := c.(type) {
	case nil:
		return 1
	case *RaiseLevel:
		return 1 // it checks every node itself
	case *InitCluster:
		return 1 // it sets the level of the new cluster
	case *Audited:
		return Level(c.Inner)
	case *Batch:
		out := c.kind().level()
		for _, raw := range c.Commands {
			if inner, err := Decode(raw); err == nil {
				out = max(out, Level(inner))
			}
		}
		return out
	}
	return max(c.kind().level(), fieldLevel(c))
}

// ClusterLevel returns the protocol level of the cluster, 1 if it is not known.
func ClusterLevel(s *state.Snapshot) int {
	for c := range state.Clusters.All(s) {
		return c.Protocol()
	}
	return 1
}

// NodeLevel is the protocol level that a node supports.
type NodeLevel struct {
	Node  string `json:"node"` // id
	Level int    `json:"level"`
}

// RaiseLevel raises the cluster's protocol level. From then on commands, fields and tables of that level may be used, and
// binaries of a lower one cannot join: the level is never lowered. It is refused unless every node that has not left
// supports it.
//
// The command has the levels of the nodes, since binaries of level 1 do not store them when a node reports its own: so
// all replicas get the same.
type RaiseLevel struct {
	Level int         `json:"level"`
	Nodes []NodeLevel `json:"nodes"` // all nodes, including those that have left
	At    time.Time   `json:"at"`
}

func (c *RaiseLevel) apply(tx *state.Tx, index uint64) (any, *model.Error) {
	now := ClusterLevel(&tx.Snapshot)
	if c.Level <= now {
		return nil, model.Errorf(model.CodeConflict, "the cluster has protocol level %d already", now)
	}
	levels := map[string]int{}
	for _, n := range c.Nodes {
		levels[n.Node] = n.Level
	}
	for n := range state.Nodes.All(&tx.Snapshot) {
		if n.Status != model.NodeLeft && max(1, levels[n.ID]) < c.Level {
			return nil, tooOld(n.Name, levels[n.ID], c.Level)
		}
	}
	for _, old := range collect(state.Clusters.All(&tx.Snapshot)) {
		next := *old
		next.Level = c.Level
		state.Clusters.Put(tx, index, &next)
		record(tx, index, c.At, "cluster", next.Name, fmt.Sprintf("has protocol level %d", c.Level), nil)
	}
	for _, old := range collect(state.Nodes.All(&tx.Snapshot)) {
		next := *old
		next.Level = levels[old.ID]
		state.Nodes.Put(tx, index, &next)
	}
	setClusterIPs(tx, index)
	return nil, nil
}

// tooOld is the refusal of a node whose binary supports a lower level than needed.
func tooOld(node string, speaks, want int) *model.Error {
	return model.Errorf(model.CodeConflict, "the binary on node %s is too old", node).
		Because("it speaks protocol level %d, %d is needed", max(1, speaks), want).
		Try("install a newer version there, or take the node out for good (appliance leave on it); appliance upgrade shows all nodes")
}

// checkNodeLevel refuses a node whose binary does not support this cluster's log. Replicas of level 1 do not check, and
// need not: every binary supports it.
func checkNodeLevel(s *state.Snapshot, n *model.Node) *model.Error {
	if want := ClusterLevel(s); n.Speaks() < want {
		return tooOld(n.Name, n.Level, want)
	}
	return nil
}

// checkSupported returns an error if this binary does not support c. The node has to stop then.
func checkSupported(c Command) error {
	switch c := c.(type) {
	case *RaiseLevel:
		if c.Level > Speaks {
			return state.NewerLevel(c.Level)
		}
	case *Batch:
		for _, raw := range c.Commands {
			if len(raw) < 3 {
				continue // apply refuses it on every node
			}
			if k := kind(binary.BigEndian.Uint16(raw[1:3])); raw[0] != codecVersion || types[k] == nil {
				return &UnknownError{Version: raw[0], Kind: uint16(k)}
			}
		}
	}
	return nil
}

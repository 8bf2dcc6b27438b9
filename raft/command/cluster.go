package command

import (
	"net/netip"
	"time"

	"appliance/raft/model"
	"appliance/raft/state"
)

// InitCluster is the first command of a cluster. It is refused if there is one
// already.
type InitCluster struct {
	Cluster      model.Cluster       `json:"cluster"`
	Environments []model.Environment `json:"environments"`
	JoinTokens   []model.JoinToken   `json:"joinTokens"`
	APITokens    []model.APIToken    `json:"apiTokens"`
	Secrets      []model.Secret      `json:"secrets"`
}

func (c *InitCluster) apply(tx *state.Tx, index uint64) (any, *model.Error) {
	for old := range state.Clusters.All(&tx.Snapshot) {
		return nil, model.Errorf(model.CodeConflict, "the cluster is already initialised").Because("it has the id %s", old.ID)
	}
	state.Clusters.Put(tx, index, &c.Cluster)
	for i := range c.Environments {
		state.Environments.Put(tx, index, &c.Environments[i])
	}
	for i := range c.JoinTokens {
		state.JoinTokens.Put(tx, index, &c.JoinTokens[i])
	}
	for i := range c.APITokens {
		state.APITokens.Put(tx, index, &c.APITokens[i])
	}
	for i := range c.Secrets {
		state.Secrets.Put(tx, index, &c.Secrets[i])
	}
	return nil, nil
}

// PutEnvironment adds or replaces an environment.
type PutEnvironment struct {
	Environment model.Environment `json:"environment"`
}

func (c *PutEnvironment) apply(tx *state.Tx, index uint64) (any, *model.Error) {
	state.Environments.Put(tx, index, &c.Environment)
	return nil, nil
}

// DeleteEnvironment removes an environment that has no apps. With Secrets it also
// removes those that only apps of the environment could use; the result has their
// names.
type DeleteEnvironment struct {
	Name    string `json:"name"`
	Secrets bool   `json:"secrets,omitempty" level:"4"`
}

func (c *DeleteEnvironment) apply(tx *state.Tx, index uint64) (any, *model.Error) {
	for a := range state.Apps.By(&tx.Snapshot, "env", c.Name) {
		return nil, model.Errorf(model.CodeConflict, "environment %s has apps", c.Name).Because("%s is one", a.ID).Try("stop them first")
	}
	if !state.Environments.Delete(tx, index, c.Name) {
		return nil, model.Errorf(model.CodeNotFound, "no environment is called %s", c.Name)
	}
	if !c.Secrets {
		return nil, nil
	}
	var removed []string
	for _, s := range collect(state.Secrets.All(&tx.Snapshot)) {
		if s.Env == c.Name {
			state.Secrets.Delete(tx, index, s.ID())
			removed = append(removed, s.Name)
		}
	}
	return removed, nil
}

// levelSameAddr is the protocol level from which addresses are compared in any form, and the
// virtual address may be one of IPv6.
const levelSameAddr = 4

// SetVIP sets the virtual address that the masters share. Empty: they share none.
type SetVIP struct {
	VIP string    `json:"vip,omitempty"`
	At  time.Time `json:"at"`
}

func (c *SetVIP) apply(tx *state.Tx, index uint64) (any, *model.Error) {
	text := "has no virtual address any more"
	if c.VIP != "" {
		ip, err := netip.ParseAddr(c.VIP)
		fits := ip.Is4() || ip.Is6() && ip.Zone() == "" && !ip.IsLinkLocalUnicast() && !ip.Is4In6() && ClusterLevel(&tx.Snapshot) >= levelSameAddr
		if err != nil || !fits || ip.IsUnspecified() || ip.IsMulticast() {
			return nil, model.Errorf(model.CodeInvalid, "%q cannot be the virtual address", c.VIP).Try("give a free address of the masters' network")
		}
		for n := range state.Nodes.All(&tx.Snapshot) {
			same := n.Addr == c.VIP || ClusterLevel(&tx.Snapshot) >= levelSameAddr && model.SameAddr(n.Addr, c.VIP)
			if same && n.Status != model.NodeLeft {
				return nil, model.Errorf(model.CodeConflict, "%s cannot be the virtual address", c.VIP).Because("it is that of %s", n.Name).
					Try("choose an address that no machine has")
			}
		}
		text = "has the virtual address " + c.VIP
	}
	for _, old := range collect(state.Clusters.All(&tx.Snapshot)) {
		if old.VIP == c.VIP {
			continue
		}
		next := *old
		next.VIP, next.VIPHolder = c.VIP, ""
		state.Clusters.Put(tx, index, &next)
		record(tx, index, c.At, "cluster", next.Name, text, nil)
	}
	return nil, nil
}

// RecordBackup stores that a complete backup was made, or that an attempt has failed.
type RecordBackup struct {
	At     time.Time `json:"at"`
	Where  string    `json:"where"`                      // the repository
	Failed string    `json:"failed,omitempty" level:"6"` // why
}

func (c *RecordBackup) apply(tx *state.Tx, index uint64) (any, *model.Error) {
	for _, old := range collect(state.Clusters.All(&tx.Snapshot)) {
		next := *old
		what := "was copied to " + c.Where
		if next.BackupFailed = c.Failed; c.Failed == "" {
			next.BackedUp = c.At
		} else {
			what = "has a failed backup in " + c.Where + ": " + c.Failed
		}
		if s := &next.Scheduled; s.Where != "" && s.Where == c.Where {
			if s.Failed = c.Failed; c.Failed == "" {
				s.At = c.At
			}
		}
		state.Clusters.Put(tx, index, &next)
		record(tx, index, c.At, "cluster", next.Name, what, nil)
	}
	return nil, nil
}

// ExpectBackups stores how often a master makes backups, for the doctor. A failure before it is forgotten.
type ExpectBackups struct {
	Every model.Duration `json:"every"`                      // see model.Cluster
	Where string         `json:"where,omitempty" level:"13"` // the repository, in which the last backup was just made
}

func (c *ExpectBackups) apply(tx *state.Tx, index uint64) (any, *model.Error) {
	for _, old := range collect(state.Clusters.All(&tx.Snapshot)) {
		next := *old
		next.BackupEvery, next.BackupFailed = c.Every, ""
		if next.Scheduled = (model.Backups{}); c.Where != "" {
			next.Scheduled = model.Backups{Where: c.Where, At: next.BackedUp}
		}
		state.Clusters.Put(tx, index, &next)
	}
	return nil, nil
}

// LevelBackupSchedule is the protocol level from which on the cluster knows the schedule and failures of backups.
const LevelBackupSchedule = 6

// LevelScheduledWhere is that from which on it knows the repository of the schedule.
const LevelScheduledWhere = 13

// SetVIPHolder stores which node holds the VIP.
type SetVIPHolder struct {
	Node string    `json:"node"`
	At   time.Time `json:"at"`
}

func (c *SetVIPHolder) apply(tx *state.Tx, index uint64) (any, *model.Error) {
	return nil, changeCluster(tx, index, c.Node, func(next *model.Cluster, name string) bool {
		if next.VIPHolder == c.Node {
			return false
		}
		next.VIPHolder = c.Node
		record(tx, index, c.At, "vip", next.VIP, "is held by "+name, nil)
		return true
	})
}

// SetLeader stores which master leads. A leader proposes it first in its term.
type SetLeader struct {
	Node string    `json:"node"`
	At   time.Time `json:"at"`
}

func (c *SetLeader) apply(tx *state.Tx, index uint64) (any, *model.Error) {
	return nil, changeCluster(tx, index, c.Node, func(next *model.Cluster, name string) bool {
		if next.Leader == c.Node {
			return false
		}
		next.Leader = c.Node
		record(tx, index, c.At, "node", name, "leads the cluster", nil)
		return true
	})
}

// changeCluster changes the cluster's row for a node, which must be known.
func changeCluster(tx *state.Tx, index uint64, node string, change func(next *model.Cluster, name string) bool) *model.Error {
	n := state.Nodes.Get(&tx.Snapshot, node)
	if n == nil {
		return unknownNode(node)
	}
	for old := range state.Clusters.All(&tx.Snapshot) {
		next := *old
		if change(&next, n.Name) {
			state.Clusters.Put(tx, index, &next)
		}
		break
	}
	return nil
}

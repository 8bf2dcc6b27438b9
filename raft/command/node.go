package command

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"appliance/raft/model"
	"appliance/raft/state"
)

// RegisterNode adds a node that has a valid join token.
//
// The name of a node that is ready is refused. A node that is down or has left
// is replaced by the new one: it is the same machine, rebuilt.
type RegisterNode struct {
	Node  model.Node `json:"node"`
	Token string     `json:"token,omitempty"` // join token id; empty for the first master
	At    time.Time  `json:"at"`
}

// Registered is the result of RegisterNode.
type Registered struct {
	Replaced string `json:"replaced,omitempty"` // id of the former node of that name
}

func (c *RegisterNode) apply(tx *state.Tx, index uint64) (any, *model.Error) {
	s := &tx.Snapshot
	if refusal := checkNodeLevel(s, &c.Node); refusal != nil {
		return nil, refusal
	}
	var token *model.JoinToken
	if c.Token != "" {
		var refusal *model.Error
		if token, refusal = usableToken(s, c.Token, c.Node, c.At); refusal != nil {
			return nil, refusal
		}
	}
	var old *model.Node
	for n := range state.Nodes.By(s, "name", c.Node.Name) {
		if n.ID != c.Node.ID {
			old = n
		}
	}
	if old != nil && old.Status == model.NodeReady {
		return nil, model.Errorf(model.CodeConflict, "the name %s is taken", c.Node.Name).
			Because("node %s at %s has it and is alive", old.ID, old.Addr).
			Try("choose another --name, or stop that node first")
	}
	var res Registered
	if old != nil {
		loseTasks(tx, index, old, "node was rebuilt under the same name", c.At, (*model.Task).Live)
		forgetVolumeData(tx, index, old.ID)
		state.Nodes.Delete(tx, index, old.ID)
		res.Replaced = old.ID
		record(tx, index, c.At, "node", c.Node.Name, "replaces the former node of that name", nil)
	}
	if token != nil {
		t := *token
		t.UsedBy = c.Node.ID
		state.JoinTokens.Put(tx, index, &t)
	}
	state.Nodes.Put(tx, index, &c.Node)
	record(tx, index, c.At, "node", c.Node.Name, "joined as "+string(c.Node.Role), nil)
	return res, nil
}

func usableToken(s *state.Snapshot, id string, n model.Node, at time.Time) (*model.JoinToken, *model.Error) {
	t := state.JoinTokens.Get(s, id)
	switch {
	case t == nil:
		return nil, model.Errorf(model.CodeDenied, "the join token is not known").
			Because("it was revoked or belongs to another cluster").Try("make one with: appliance token create")
	case !t.ExpiresAt.IsZero() && at.After(t.ExpiresAt):
		return nil, model.Errorf(model.CodeDenied, "the join token has expired").
			Because("it was valid until %s", t.ExpiresAt.UTC().Format(time.RFC3339)).Try("make one with: appliance token create")
	case t.Role != n.Role:
		return nil, model.Errorf(model.CodeDenied, "the join token is for a %s", t.Role).
			Because("this machine wants to be a %s", n.Role).Try("use the token for that role")
	case t.SingleUse && t.UsedBy != "" && t.UsedBy != n.ID:
		return nil, model.Errorf(model.CodeDenied, "the join token was already used").Try("make one with: appliance token create")
	}
	return t, nil
}

// UpdateNode is the report of a node at every start: address, capacity, version.
// It cannot give the node rights, see model.Node.
// A node that was down or had left is ready again; drain does not change. Its
// tasks are reachable again. If the machine has booted since, its containers are
// gone: all tasks but those that the node has not started yet are lost.
type UpdateNode struct {
	Node model.Node `json:"node"`
	At   time.Time  `json:"at"`
}

func (c *UpdateNode) apply(tx *state.Tx, index uint64) (any, *model.Error) {
	old := state.Nodes.Get(&tx.Snapshot, c.Node.ID)
	if old == nil {
		return nil, unknownNode(c.Node.ID)
	}
	n := c.Node
	if refusal := checkNodeLevel(&tx.Snapshot, &n); refusal != nil {
		return nil, refusal
	}
	n.Name, n.Role, n.JoinedAt, n.Drain, n.Trust = old.Name, old.Role, old.JoinedAt, old.Drain, old.Trust
	if ClusterLevel(&tx.Snapshot) >= levelSetNode {
		n.Attributes, n.Ingress = old.Attributes, old.Ingress
	}
	n.Status, n.StatusSince = model.NodeReady, old.StatusSince
	if old.Status != model.NodeReady {
		n.StatusSince = c.At
		record(tx, index, c.At, "node", n.Name, "is ready", nil)
	}
	n.AwayAt, n.Orphans = time.Time{}, false
	state.Nodes.Put(tx, index, &n)
	if old.Boot != "" && n.Boot != "" && n.Boot != old.Boot {
		loseTasks(tx, index, &n, "its machine was started anew", c.At,
			func(t *model.Task) bool { return t.Unreachable() || t.Status.State != model.TaskStaging })
	}
	reachTasks(tx, index, n.ID, time.Time{})
	return nil, nil
}

func unknownNode(id string) *model.Error {
	return model.Errorf(model.CodeNotFound, "no node has the id %s", id).
		Because("it was removed or replaced").Try("join the machine again")
}

// SetNodeStatus sets the status that the leader has determined for a node. The
// same entry declares the tasks of a node that has left lost, and those of one
// that is down unreachable, so that they are replaced. Below protocol level 3
// those are lost, too.
type SetNodeStatus struct {
	Node    string           `json:"node"`
	Status  model.NodeStatus `json:"status"`
	Why     string           `json:"why,omitempty"`
	At      time.Time        `json:"at"`
	Orphans bool             `json:"orphans,omitempty" level:"3"` // see model.Node
	// SpareAmong is set by RequireSpare, to the number of masters.
	SpareAmong int `json:"spareAmong,omitempty" level:"10"`
}

// RequireSpare is for a node that leaves, and has found in s that the cluster does not need it. The command is then
// refused by CheckSpare, and for a master if another one has left meanwhile: each may have counted on the images and the
// vote of the other. Below protocol level 10 it does nothing.
func (c *SetNodeStatus) RequireSpare(s *state.Snapshot) {
	if ClusterLevel(s) >= levelSpareMasters {
		c.SpareAmong = len(masters(s))
	}
}

func (c *SetNodeStatus) checkSpare(s *state.Snapshot, n *model.Node) *model.Error {
	switch {
	case c.SpareAmong == 0:
		return nil
	case n.Role == model.RoleMaster && len(masters(s)) < c.SpareAmong:
		return model.Errorf(model.CodeDenied, "this master has not left").Because("another one has at the same time, and they may have counted on each other").
			Try("repeat the command; or leave unchecked: appliance leave --accept-risk=%s", RiskLoseVolumes)
	}
	return CheckSpare(s, c.Node, func(string) bool { return true })
}

// RiskLoseVolumes is what users write to overrule CheckSpare.
const RiskLoseVolumes = "lose-volumes"

// CheckSpare returns an error if the cluster would continue without the data of a volume when a node leaves. For counts
// see state.OnlyCopies.
func CheckSpare(s *state.Snapshot, node string, counts func(node string) bool) *model.Error {
	only := state.OnlyCopies(s, node, counts)
	if len(only) == 0 || !state.HasOtherMaster(s, node) {
		return nil
	}
	why, fix := "the other masters are away or still copying it", "wait until another master has a complete copy: appliance volumes"
	if i := slices.IndexFunc(only, func(name string) bool { return state.Volumes.Get(s, name).Local }); i >= 0 {
		why, fix = only[i]+" is local, and gets no copies", "save what you need of it, stop its app, and remove it: appliance volumes rm "+only[i]
	}
	return model.Errorf(model.CodeDenied, "only this machine has the latest data of volume %s", strings.Join(only, ", ")).
		Because("%s", why).Try("%s; or give the data up: appliance leave --accept-risk=%s", fix, RiskLoseVolumes)
}

func (c *SetNodeStatus) apply(tx *state.Tx, index uint64) (any, *model.Error) {
	old := state.Nodes.Get(&tx.Snapshot, c.Node)
	if old == nil {
		return nil, unknownNode(c.Node)
	}
	if old.Status == c.Status {
		return nil, nil
	}
	if err := c.checkSpare(&tx.Snapshot, old); err != nil {
		return nil, err
	}
	n := *old
	n.Status, n.StatusSince, n.StatusWhy, n.AwayAt = c.Status, c.At, c.Why, time.Time{}
	n.Orphans = c.Orphans
	state.Nodes.Put(tx, index, &n)
	record(tx, index, c.At, "node", n.Name, "is "+string(c.Status), map[string]string{"why": c.Why})
	why := "node is " + string(c.Status)
	switch {
	case c.Status == model.NodeReady:
		reachTasks(tx, index, n.ID, time.Time{})
	case c.Status == model.NodeDown && ClusterLevel(&tx.Snapshot) >= 3:
		loseTasks(tx, index, &n, why, c.At, func(t *model.Task) bool { return t.Stop || !mayReturn(&tx.Snapshot, t) })
		reachTasks(tx, index, n.ID, c.At)
	default:
		loseTasks(tx, index, &n, why, c.At, (*model.Task).Live)
	}
	if c.Status == model.NodeLeft {
		forgetVolumeData(tx, index, c.Node)
	}
	return nil, nil
}

// SayGoodbye is the command of a node whose process stops normally: its containers keep running, unless
// the machine shuts down, and the process is expected to start again.
type SayGoodbye struct {
	Node string    `json:"node"`
	At   time.Time `json:"at"`
}

func (c *SayGoodbye) apply(tx *state.Tx, index uint64) (any, *model.Error) {
	old := state.Nodes.Get(&tx.Snapshot, c.Node)
	if old == nil {
		return nil, unknownNode(c.Node)
	}
	n := *old
	n.AwayAt = c.At
	state.Nodes.Put(tx, index, &n)
	record(tx, index, c.At, "node", n.Name, "stopped in order; its containers go on", nil)
	return nil, nil
}

// partitionAware is the capability of Mesos frameworks that support unreachable
// tasks, which may return. For other frameworks such tasks are lost.
const partitionAware = "PARTITION_AWARE"

func mayReturn(s *state.Snapshot, t *model.Task) bool {
	if t.Framework == "" {
		return true
	}
	f := state.Frameworks.Get(s, t.Framework)
	return f != nil && slices.Contains(f.Capabilities, partitionAware)
}

// reachTasks sets since when the node's live tasks are unreachable; zero means
// that they are reachable.
func reachTasks(tx *state.Tx, index uint64, node string, since time.Time) {
	for _, t := range collect(state.Tasks.By(&tx.Snapshot, "node", node)) {
		if t.Live() && t.Unreachable() == since.IsZero() {
			next := *t
			next.UnreachableAt = since
			state.Tasks.Put(tx, index, &next)
		}
	}
}

// loseTasks declares the node's live tasks that match lost.
func loseTasks(tx *state.Tx, index uint64, n *model.Node, why string, at time.Time, match func(*model.Task) bool) {
	for _, t := range collect(state.Tasks.By(&tx.Snapshot, "node", n.ID)) {
		if t.Live() && match(t) {
			loseTask(tx, index, t, why, at)
		}
	}
}

// loseTask declares a live task lost. That is final: later reports of the agent
// are ignored.
func loseTask(tx *state.Tx, index uint64, t *model.Task, why string, at time.Time) {
	if !state.Tasks.Get(&tx.Snapshot, t.ID).Live() && ClusterLevel(&tx.Snapshot) >= levelFenceStopped {
		return // loseNeighboursAtOnce has found it before
	}
	node := t.Node
	if n := state.Nodes.Get(&tx.Snapshot, t.Node); n != nil {
		node = n.Name
	}
	lost := *t
	lost.Status.State, lost.Status.Reason, lost.Status.Message, lost.Status.At = model.TaskLost, "REASON_AGENT_REMOVED", why, at
	lost.Status.Seq++
	state.Tasks.Put(tx, index, &lost)
	record(tx, index, at, "task", t.ID, "is lost: "+why, map[string]string{"app": t.App, "node": node})
	loseNeighboursAtOnce(tx, index, t, at)
}

// SetNodeDrain keeps new tasks off a node, or allows them again.
type SetNodeDrain struct {
	Node  string    `json:"node"`
	Drain bool      `json:"drain"`
	At    time.Time `json:"at"`
}

func (c *SetNodeDrain) apply(tx *state.Tx, index uint64) (any, *model.Error) {
	old := state.Nodes.Get(&tx.Snapshot, c.Node)
	if old == nil {
		return nil, unknownNode(c.Node)
	}
	n := *old
	n.Drain = c.Drain
	state.Nodes.Put(tx, index, &n)
	text := "takes tasks again"
	if c.Drain {
		text = "is draining"
	}
	record(tx, index, c.At, "node", n.Name, text, nil)
	return nil, nil
}

// levelSetNode is the protocol level from which a node cannot give itself rights.
const levelSetNode = 4

// SetNode changes what gives a node rights: its attributes decide which apps it runs,
// with their secrets, and its ingress whether it has the private keys of certificates.
type SetNode struct {
	Node       string            `json:"node"`
	Attributes map[string]string `json:"attributes,omitempty"` // to set; one with an empty value is removed
	Ingress    *bool             `json:"ingress,omitempty"`    // nil: unchanged
	At         time.Time         `json:"at"`
}

func (c *SetNode) apply(tx *state.Tx, index uint64) (any, *model.Error) {
	old := state.Nodes.Get(&tx.Snapshot, c.Node)
	if old == nil {
		return nil, unknownNode(c.Node)
	}
	n := *old
	n.Attributes = maps.Clone(old.Attributes)
	if n.Attributes == nil {
		n.Attributes = map[string]string{}
	}
	maps.Copy(n.Attributes, c.Attributes)
	maps.DeleteFunc(n.Attributes, func(_, value string) bool { return value == "" })
	if c.Ingress != nil {
		n.Ingress = *c.Ingress
	}
	state.Nodes.Put(tx, index, &n)
	record(tx, index, c.At, "node", n.Name, "was set: "+c.changes(), nil)
	return nil, nil
}

// changes lists what the command sets.
func (c *SetNode) changes() string {
	var out []string
	for _, name := range slices.Sorted(maps.Keys(c.Attributes)) {
		out = append(out, name+"="+c.Attributes[name])
	}
	if c.Ingress != nil {
		out = append(out, fmt.Sprintf("ingress=%t", *c.Ingress))
	}
	return strings.Join(out, " ")
}

// RemoveNode removes a node that is not ready.
type RemoveNode struct {
	Node string    `json:"node"`
	At   time.Time `json:"at"`
}

func (c *RemoveNode) apply(tx *state.Tx, index uint64) (any, *model.Error) {
	old := state.Nodes.Get(&tx.Snapshot, c.Node)
	if old == nil {
		return nil, unknownNode(c.Node)
	}
	if old.Status == model.NodeReady {
		return nil, model.Errorf(model.CodeConflict, "node %s is alive", old.Name).Try("run appliance leave on it first")
	}
	loseTasks(tx, index, old, "node was removed", c.At, (*model.Task).Live)
	forgetVolumeData(tx, index, c.Node)
	state.Nodes.Delete(tx, index, c.Node)
	record(tx, index, c.At, "node", old.Name, "was removed", nil)
	return nil, nil
}

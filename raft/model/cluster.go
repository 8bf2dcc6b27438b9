package model

import (
	"slices"
	"strings"
	"time"
)

// Cluster has the identity and the settings of the cluster; there is one row,
// created by init.
type Cluster struct {
	Meta
	ID        string    `json:"id"`
	Name      string    `json:"name"`
	CreatedAt time.Time `json:"createdAt"`
	CACert    []byte    `json:"caCert"` // PEM; public; of the CA that signs
	// Trust has the cluster's keys; nil until a leader of a version that supports it
	// has set it. Written by RotateKey only.
	Trust *Trust `json:"trust,omitempty" level:"2"`
	VIP   string `json:"vip,omitempty"`
	// DefaultEnv is the environment of apps whose id has none, as in Marathon's API.
	DefaultEnv string `json:"defaultEnv,omitempty"`
	// VIPHolder is the node that holds the VIP, by its own report. For display only.
	VIPHolder string `json:"vipHolder,omitempty"`
	// Leader is the master that leads, by its own report at the start of its term.
	// Only agents use it.
	Leader string `json:"leader,omitempty"`
	// Domain is a suffix with which the proxies accept app host names, too.
	Domain string `json:"domain,omitempty"`
	// Level is the protocol level that all nodes support; 0 means 1. Written by
	// init and by RaiseLevel.
	Level int `json:"level,omitempty" level:"1"`
	// Diverged has the nodes whose state differed from that of the masters at the
	// last comparison. Written by Checkpoint.
	Diverged []Divergence `json:"diverged,omitempty" level:"2"`
	// Autopilot is nil until an operator sets it; see Membership.
	Autopilot *Autopilot `json:"autopilot,omitempty" level:"2"`
	// Voters has the ids of the voters, sorted. For display only: the log's
	// configuration decides who votes.
	Voters []string `json:"voters,omitempty" level:"2"`
	// Generation counts recoveries from a lost quorum, from 1 on (0 means 1),
	// and GenerationProof is the cluster's signature under it. Written by
	// RaiseGeneration only.
	Generation      uint64 `json:"generation,omitempty" level:"2"`
	GenerationProof []byte `json:"generationProof,omitempty" level:"2"`
	// OpenTo has the networks (CIDR, sorted) whose machines may connect to host
	// ports of containers, besides the cluster's nodes. Written by OpenHostPorts.
	OpenTo []string `json:"openTo,omitempty" level:"3"`
	// TrustedProxies has the networks (CIDR, sorted) of the proxies in front of the
	// cluster, which say who visitors are. Written by TrustProxies.
	TrustedProxies []string `json:"trustedProxies,omitempty" level:"3"`
	// Issuers are the ACME CAs for public host names, the preferred one first. Without
	// any, nothing is ordered. Written by init, PutIssuer and DeleteIssuer.
	Issuers []Issuer `json:"issuers,omitempty" level:"3"`
	// BackedUp is when the last complete backup was made and read again. Written by RecordBackup.
	BackedUp time.Time `json:"backedUp,omitzero" level:"4"`
	// BackupFailed is why the last attempt has failed; "" if it has not. Written by RecordBackup.
	BackupFailed string `json:"backupFailed,omitempty" level:"6"`
	// BackupEvery is the longest time between two scheduled backups; 0: there is no schedule. Written by ExpectBackups.
	BackupEvery Duration `json:"backupEvery,omitempty" level:"6"`
	// Scheduled is about the repository of the schedule alone, so that backups to others do not hide its failure. Written
	// by ExpectBackups and RecordBackup.
	Scheduled Backups `json:"scheduled,omitzero" level:"13"`
}

// Backups is what is known of those in one repository. At and Failed are like BackedUp and BackupFailed of Cluster.
type Backups struct {
	Where  string    `json:"where"`
	At     time.Time `json:"at,omitzero"`
	Failed string    `json:"failed,omitempty"`
}

// Divergence is a replica whose state differs although it has applied the same log.
type Divergence struct {
	Node   string   `json:"node"` // id
	Name   string   `json:"name"`
	Tables []string `json:"tables"` // tables that differ
	Index  uint64   `json:"index"`  // log index at which it was found first
}

// Protocol returns the protocol level of the cluster, at least 1.
func (c *Cluster) Protocol() int { return max(1, c.Level) }

// Role is the role of a node: a master stores the log and schedules, an agent runs
// tasks.
type Role string

const (
	RoleMaster Role = "master"
	RoleAgent  Role = "agent"
)

// NodeStatus is the cluster's view of a node, written by the leader only.
type NodeStatus string

const (
	NodeReady NodeStatus = "ready"
	NodeDown  NodeStatus = "down" // presumably dead: its tasks are unreachable
	NodeLeft  NodeStatus = "left" // left on purpose
)

// Node is a node of the cluster. Address and capacity are reported by the node
// itself when it joins or starts. What gives it rights is not: Attributes and
// Ingress are those with which it was admitted, until an operator changes them
// (SetNode). Status and Drain are set by masters.
type Node struct {
	Meta
	ID         string            `json:"id"`
	Name       string            `json:"name"`
	Role       Role              `json:"role"`
	Addr       string            `json:"addr"` // IP address without port
	Attributes map[string]string `json:"attributes,omitempty"`
	Capacity   Resources         `json:"capacity"`
	PortRange  [2]int            `json:"portRange"` // host ports for tasks, inclusive
	Runtime    string            `json:"runtime,omitempty"`
	Version    string            `json:"version,omitempty"`
	// Level is the protocol level that the node's binary supports; 0 means 1.
	Level int `json:"level,omitempty" level:"1"`
	// Ingress says that the node serves visitors, for which it gets the private keys
	// of certificates. The node follows it: its own reports do not change it.
	Ingress   bool      `json:"ingress,omitempty"`
	JoinedAt  time.Time `json:"joinedAt"`
	StartedAt time.Time `json:"startedAt"`

	Status      NodeStatus `json:"status"`
	StatusSince time.Time  `json:"statusSince"`
	StatusWhy   string     `json:"statusWhy,omitempty"`
	Drain       bool       `json:"drain,omitempty"`
	// Apps says that a master runs apps, too. Agents always do.
	Apps bool `json:"apps,omitempty" level:"3"`
	// Boot is the boot id of the machine: if it changes, no process of the node
	// has survived. Reported by the node at its start; empty if it is not known.
	Boot string `json:"boot,omitempty" level:"3"`
	// AwayAt is when the node's process was stopped normally; zero while it runs.
	// Its containers keep running.
	AwayAt time.Time `json:"awayAt,omitzero" level:"3"`
	// Orphans says that the machine of a node that is down answers, but its process
	// does not: its containers may still run and serve.
	Orphans bool `json:"orphans,omitempty" level:"3"`
	// Trust says which of the cluster's keys the node has, by its own report.
	Trust *NodeTrust `json:"trust,omitempty" level:"2"`
}

// Speaks returns the protocol level of the node's binary, at least 1.
func (n *Node) Speaks() int { return max(1, n.Level) }

// RunsApps reports whether the node is there to run apps.
func (n *Node) RunsApps() bool { return n.Role == RoleAgent || n.Apps }

// Leaving reports whether the tasks of the node should move to other nodes.
func (n *Node) Leaving() bool { return n.Drain || !n.RunsApps() }

// Runs reports whether new tasks may be placed on the node.
func (n *Node) Runs() bool {
	return n.RunsApps() && n.Status == NodeReady && !n.Drain && n.AwayAt.IsZero()
}

// Resources are those of a node or a task. Memory and disk are in MiB, as in
// Mesos.
type Resources struct {
	CPUs   float64 `json:"cpus"`           // cores; a share if they are short, not a limit
	Memory float64 `json:"mem"`            // MiB; an instance that needs more is killed. Without it there is no limit
	Disk   float64 `json:"disk,omitempty"` // MiB that must be free on the node; not a limit
	GPUs   float64 `json:"gpus,omitempty"` // for frameworks of Mesos
}

// Add returns r + o.
func (r Resources) Add(o Resources) Resources {
	return Resources{r.CPUs + o.CPUs, r.Memory + o.Memory, r.Disk + o.Disk, r.GPUs + o.GPUs}
}

// Sub returns r - o; amounts may become negative.
func (r Resources) Sub(o Resources) Resources {
	return Resources{r.CPUs - o.CPUs, r.Memory - o.Memory, r.Disk - o.Disk, r.GPUs - o.GPUs}
}

// fitSlack tolerates rounding errors of sums of CPU fractions.
const fitSlack = 1e-6

// Fits reports whether r fits into free.
func (r Resources) Fits(free Resources) bool {
	return r.CPUs <= free.CPUs+fitSlack && r.Memory <= free.Memory+fitSlack &&
		r.Disk <= free.Disk+fitSlack && r.GPUs <= free.GPUs+fitSlack
}

// JoinToken allows machines to join. Only a hash of the secret is stored.
type JoinToken struct {
	Meta
	ID        string    `json:"id"`
	Role      Role      `json:"role"`
	Hash      []byte    `json:"hash"`
	CreatedAt time.Time `json:"createdAt"`
	ExpiresAt time.Time `json:"expiresAt"` // zero: never
	SingleUse bool      `json:"singleUse,omitempty"`
	UsedBy    string    `json:"usedBy,omitempty"` // node id of the last use
}

// APIToken authenticates callers of the API. Only a hash is stored.
type APIToken struct {
	Meta
	ID        string    `json:"id"`
	Name      string    `json:"name"`
	Hash      []byte    `json:"hash"`
	Policy    Policy    `json:"policy"`
	CreatedAt time.Time `json:"createdAt"`
	ExpiresAt time.Time `json:"expiresAt"`
}

// Policy says what a token may do.
type Policy struct {
	Operator bool     `json:"operator,omitempty"` // everything
	Read     bool     `json:"read,omitempty"`
	Deploy   []string `json:"deploy,omitempty"` // environments; "*" is all
	Push     bool     `json:"push,omitempty"`   // push images
}

// Environment is a named part of the cluster with its own nodes and rules.
type Environment struct {
	Meta
	Name     string            `json:"name"`
	Selector map[string]string `json:"selector"` // attributes a node must have
	// RequireReceipt refuses the promotion of a release into the environment unless
	// its deployment in the source environment has passed.
	RequireReceipt bool `json:"requireReceipt,omitempty"`
	// Confined refuses apps that could take over their node: privileged ones, and those
	// that use its directories, its network, or more capabilities than others.
	Confined bool `json:"confined,omitempty" level:"3"`
}

// AttributeEnv is the attribute that assigns a node to an environment, if its selector is the usual one.
const AttributeEnv = "env"

// Selects reports whether the node belongs to the environment. A node without the attribute env belongs to all.
func (e *Environment) Selects(n *Node) bool {
	for k, v := range e.Selector {
		if has, ok := n.Attributes[k]; has != v && (ok || k != AttributeEnv) {
			return false
		}
	}
	return true
}

// Lease is an exclusive right that expires, such as to hold the VIP. Epoch is its
// fencing token.
type Lease struct {
	Meta
	Name    string    `json:"name"`
	Holder  string    `json:"holder"` // node id
	Epoch   uint64    `json:"epoch"`  // grows with every change of holder
	Expires time.Time `json:"expires"`
}

// HookLease is held by a backup from its commands before a copy to those after it. Its holder is a list of words, among them
// the ids of the tasks in which they run.
const HookLease = "backup-hooks"

// Freezes reports whether a task may be frozen by the holder of HookLease, which may be nil. That lasts beyond its expiry,
// until somebody has run the command after the copy and released it.
func (l *Lease) Freezes(task string) bool {
	return l != nil && !l.Expires.IsZero() && slices.Contains(strings.Fields(l.Holder), task)
}

// SilentNode is the error for a user's command that could not reach the node with that name.
func SilentNode(name string, why error) *Error {
	return Errorf(CodeUnavailable, "node %s does not answer", name).Because("%v", why).
		Try("see whether it is down: appliance doctor; if only its link to this machine is, run the command on another one")
}

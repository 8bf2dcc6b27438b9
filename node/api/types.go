// Package api is the HTTP API under /appliance/v1 for the command line, and the
// web pages. Every node serves it: reads come from the node's own copy of the
// state, changes go to the leader.
//
// Field names are also those of `--json`, and do not change.
package api

import (
	"encoding/json"
	"time"

	"appliance/node/doctor"
	"appliance/raft/model"
)

// Prefix is the path under which the API is mounted.
const Prefix = "/appliance/v1"

// Status is the answer of GET /status.
type Status struct {
	Cluster string `json:"cluster"`
	ID      string `json:"id"`
	Node    string `json:"node"` // the node that answered
	Leader  string `json:"leader,omitempty"`
	Fresh   bool   `json:"fresh"` // the node that answered follows a master
	Index   uint64 `json:"index"`
	// Now is the time on the node that answered.
	Now     time.Time `json:"now"`
	VIP     string    `json:"vip,omitempty"`
	VIPNode string    `json:"vipNode,omitempty"`
	// DefaultEnv is the environment for apps that are deployed without one.
	DefaultEnv string       `json:"defaultEnv,omitempty"`
	Version    string       `json:"version"`
	Level      int          `json:"level,omitempty"` // of the cluster's protocol; older versions do not say
	Nodes      []NodeView   `json:"nodes"`
	Apps       []AppView    `json:"apps"`
	Volumes    []VolumeView `json:"volumes"`
	Warnings   []string     `json:"warnings,omitempty"`
	// Findings are the problems behind the warnings; `appliance doctor` has
	// more.
	Findings []doctor.Finding `json:"findings,omitempty"`
}

// NodeView is a node with its used resources.
type NodeView struct {
	*model.Node
	Used   model.Resources `json:"used"`
	Tasks  int             `json:"tasks"`
	Alive  bool            `json:"alive"` // according to gossip
	Leader bool            `json:"leader,omitempty"`
	VIP    bool            `json:"vip,omitempty"`
	Vote   string          `json:"vote,omitempty"` // voter or standby, for masters
}

// AppView is an app with the numbers of its instances.
type AppView struct {
	*model.App
	Name       string            `json:"name"`
	Image      string            `json:"image"`
	Digest     string            `json:"digest,omitempty"`
	Once       bool              `json:"once,omitempty"`
	RolloutAt  time.Time         `json:"rolloutAt,omitzero"` // of the present release, see model.Release
	Ready      int               `json:"ready"`
	Running    int               `json:"running"`
	Completed  int               `json:"completed,omitempty"` // have exited with 0, if instances run once
	Hosts      []string          `json:"hosts,omitempty"`
	Tasks      []TaskView        `json:"tasks,omitempty"`
	Waiting    *model.Waiting    `json:"waiting,omitempty"`
	Deploying  *model.Deployment `json:"deploying,omitempty"`
	LastReason string            `json:"lastReason,omitempty"` // message of the newest failed task
}

// VolumeView is a volume with node names.
type VolumeView struct {
	*model.Volume
	model.VolumeStatus          // only in the response to GET /volumes, and on the overview page
	PrimaryName        string   `json:"primaryName"`
	InSyncNames        []string `json:"inSyncNames,omitempty"`
	Away               []string `json:"away,omitempty"`    // those of InSyncNames that do not answer
	Alive              bool     `json:"alive"`             // the primary
	Removed            bool     `json:"removed,omitempty"` // the primary, from the cluster
}

// RouteView is a host name and the instances behind it. A public port is
// *:PORT, or *:PORT/udp, and has no path.
type RouteView struct {
	Host     string   `json:"host"`
	Path     string   `json:"path,omitempty"`
	Exact    bool     `json:"exactPath,omitempty"` // Path is no prefix
	App      string   `json:"app"`
	Backends []string `json:"backends"`
	// Pause says that requests do not reach the backends now.
	Pause *model.Pause `json:"pause,omitempty"`
}

// PauseRequest is the body of POST /pause.
type PauseRequest struct {
	App    string         `json:"app"`
	Env    string         `json:"env,omitempty"`
	For    model.Duration `json:"for,omitempty"`    // 0: DefaultPause, or with a page until it is resumed
	Page   string         `json:"page,omitempty"`   // see model.Pause
	Resume bool           `json:"resume,omitempty"` // ends the pause
}

// PauseResponse is the response to POST /pause. It comes when no request reaches the app any more, or after ten seconds.
type PauseResponse struct {
	model.Pause
	InProgress  int64    `json:"inProgress,omitempty"`  // requests that have not ended, without WebSockets
	Unconfirmed []string `json:"unconfirmed,omitempty"` // names of nodes whose proxies may still forward requests
}

// DefaultPause is how long requests wait unless the app is resumed before.
const DefaultPause = time.Minute

// ImageView is a tag of the registry.
type ImageView struct {
	Repo     string    `json:"repo"`
	Tag      string    `json:"tag"`
	Digest   string    `json:"digest"`
	PushedAt time.Time `json:"pushedAt"`
	Apps     []string  `json:"apps,omitempty"` // the apps that run it
}

// ImageRequest is the body of POST /images/fetch.
type ImageRequest struct {
	Image string `json:"image"` // as in app files
}

// FoundImage is the answer: where the cluster's registry has the image.
type FoundImage struct {
	Repo   string `json:"repo"`
	Digest string `json:"digest"`
}

// DeployRequest is the body of POST /deploy. Without Spec, the spec comes from
// the image's label or the app's present release.
type DeployRequest struct {
	App       string `json:"app"` // "notejam" or "/test/notejam"
	Env       string `json:"env"`
	Image     string `json:"image,omitempty"`
	Instances *int   `json:"instances,omitempty"`
	// Spec is the app part of an app file, see model.ParseSpec.
	Spec json.RawMessage `json:"spec,omitempty"`
	// Plan changes nothing: the answer is a Planned.
	Plan bool `json:"plan,omitempty"`
	// Digest of the image, in a plan for one that is not in the registry yet.
	Digest string `json:"digest,omitempty"`
	// RolloutAt is Status.Now at the beginning, if a whole project is deployed.
	RolloutAt time.Time `json:"rolloutAt,omitzero"`
}

// RunRequest is the body of POST /run.
type RunRequest struct {
	App string `json:"app"`
	Env string `json:"env"`
}

// RunAccepted is the answer to POST /run: an app with one idle instance, to run a command in. Whoever asked for it
// removes it by POST /stop.
type RunAccepted struct {
	Accepted
	// ReadOnly are the volumes that the command cannot change, since the app's instance is their only writer.
	ReadOnly []string `json:"readOnly,omitempty"`
}

// PromoteRequest is the body of POST /promote.
type PromoteRequest struct {
	App       string    `json:"app"`
	From      string    `json:"from"`
	To        string    `json:"to"`
	Instances *int      `json:"instances,omitempty"`
	RolloutAt time.Time `json:"rolloutAt,omitzero"` // as in DeployRequest
}

// ScaleRequest is the body of POST /scale.
type ScaleRequest struct {
	App       string `json:"app"`
	Env       string `json:"env"`
	Instances int    `json:"instances"`
}

// RollbackRequest is the body of POST /rollback and /restart.
type RollbackRequest struct {
	App     string `json:"app"`
	Env     string `json:"env"`
	Release uint64 `json:"release,omitempty"` // 0: the last successful one before the present
	// Instances is for a rollback to a given release; nil: unchanged.
	Instances *int `json:"instances,omitempty"`
}

// StopRequest is the body of POST /stop.
type StopRequest struct {
	App string `json:"app"` // or a project: all its apps
	Env string `json:"env"`
}

// DrainRequest is the body of POST /drain.
type DrainRequest struct {
	Node  string `json:"node"` // name
	Drain bool   `json:"drain"`
}

// NodeRequest is the body of POST /nodes/set.
type NodeRequest struct {
	Node       string            `json:"node"`                 // name
	Attributes map[string]string `json:"attributes,omitempty"` // to set; one with an empty value is removed
	Ingress    *bool             `json:"ingress,omitempty"`    // nil: unchanged
}

// LeaveRequest is the body of POST /leave, by which a node leaves the cluster.
type LeaveRequest struct {
	// Drain only moves the instances of the node elsewhere.
	Drain bool `json:"drain,omitempty"`
	// LoseVolumes accepts the loss of volumes and images that only this node has.
	LoseVolumes bool `json:"loseVolumes,omitempty"`
}

// Accepted is the answer to every change that starts a deployment.
type Accepted struct {
	App        string `json:"app"`
	Release    uint64 `json:"release"`
	Deployment string `json:"deployment"`
	Digest     string `json:"digest,omitempty"`
}

// Progress is one line of the answer to GET /deployments/{id}/watch.
type Progress struct {
	Deployment *model.Deployment `json:"deployment"`
	Tasks      []TaskView        `json:"tasks"`
	Waiting    *model.Waiting    `json:"waiting,omitempty"`
	Why        *Why              `json:"why,omitempty"` // nil if all instances are ready
	Done       bool              `json:"done"`
}

// TokenRequest is the body of POST /tokens/join and /tokens/api.
type TokenRequest struct {
	Role   model.Role   `json:"role,omitempty"` // join tokens
	Name   string       `json:"name,omitempty"` // API tokens
	Policy model.Policy `json:"policy"`
	// TTL nil means the default: a day for join tokens, no limit for API
	// tokens. 0 means no limit.
	TTL       *model.Duration `json:"ttl,omitempty"`
	SingleUse bool            `json:"singleUse,omitempty"`
}

// Token is the answer: the secret is not shown again.
type Token struct {
	ID      string    `json:"id"`
	Token   string    `json:"token"`
	Expires time.Time `json:"expires"`
}

// Failure is the body of all errors.
type Failure struct {
	Error *model.Error `json:"error"`
}

package model

import (
	"strings"
	"time"
)

// KV is one key of the Consul-style key-value store.
type KV struct {
	Meta
	Key       string `json:"key"`
	Value     []byte `json:"value"`
	Flags     uint64 `json:"flags,omitempty"`
	Session   string `json:"session,omitempty"`
	LockIndex uint64 `json:"lockIndex,omitempty"`
	// DelayUntil is until when the key cannot be locked, because a session ended
	// that held its lock: the previous owner may not know that yet.
	DelayUntil time.Time `json:"delayUntil,omitzero"`
}

// Session is a Consul session; locks of a session end with it.
type Session struct {
	Meta
	ID        string        `json:"id"`
	Name      string        `json:"name,omitempty"`
	Node      string        `json:"node"` // node name
	Behavior  string        `json:"behavior"`
	TTL       time.Duration `json:"ttl"`
	LockDelay time.Duration `json:"lockDelay"`
	Checks    []string      `json:"checks,omitempty"`
	RenewedAt time.Time     `json:"renewedAt"`
}

// ExternalService is a service registered through the Consul API, on an agent or
// in the catalog. Services of tasks are not stored, but derived. A row without ID
// and Name is a node outside of the cluster: its address and, in Labels, its
// metadata.
type ExternalService struct {
	Meta
	Node     string            `json:"node"` // node name
	NodeAddr string            `json:"nodeAddr,omitempty"`
	ID       string            `json:"id"`
	Name     string            `json:"name"`
	Tags     []string          `json:"tags,omitempty"`
	Address  string            `json:"address,omitempty"`
	Port     int               `json:"port,omitempty"`
	Labels   map[string]string `json:"labels,omitempty"`
	Weights  [2]int            `json:"weights,omitempty"` // passing, warning
}

// Key is the id of the record in the state.
func (s *ExternalService) Key() string { return s.Node + "\x00" + s.ID }

// ExternalCheck is a check registered through the Consul API.
type ExternalCheck struct {
	Meta
	Node      string          `json:"node"`
	ID        string          `json:"id"`
	Name      string          `json:"name"`
	Service   string          `json:"service,omitempty"` // service ID
	Status    string          `json:"status"`            // passing, warning, critical
	Notes     string          `json:"notes,omitempty"`
	Output    string          `json:"output,omitempty"`
	Type      string          `json:"type,omitempty"`
	Spec      CheckDefinition `json:"spec"`
	UpdatedAt time.Time       `json:"updatedAt"`
}

// CheckDefinition says how a node runs an external check.
type CheckDefinition struct {
	HTTP            string              `json:"http,omitempty"`
	Method          string              `json:"method,omitempty"`
	Header          map[string][]string `json:"header,omitempty"`
	TCP             string              `json:"tcp,omitempty"`
	TTL             Duration            `json:"ttl,omitempty"`
	Interval        Duration            `json:"interval,omitempty"`
	Timeout         Duration            `json:"timeout,omitempty"`
	DeregisterAfter Duration            `json:"deregisterAfter,omitempty"`
}

// Key is the id of the record in the state.
func (c *ExternalCheck) Key() string { return c.Node + "\x00" + c.ID }

// Volume is a named file system for tasks on any node. Written by masters.
type Volume struct {
	Meta
	Name      string    `json:"name"`
	Env       string    `json:"env,omitempty"`
	Primary   string    `json:"primary"`           // node id that serves it
	InSync    []string  `json:"inSync,omitempty"`  // node ids whose copy is complete, primary included
	Members   []string  `json:"members,omitempty"` // node ids that should hold a copy
	Epoch     uint64    `json:"epoch"`             // grows with every change of Primary, InSync and Members
	CreatedAt time.Time `json:"createdAt"`
	// ID is random, so that a volume that is created again under the same name is a different one. Volumes
	// that are older than protocol level 3 have none.
	ID string `json:"id,omitempty" level:"3"`
	// Term is the epoch at which Primary began to serve the volume; 0 if it was the first one.
	Term uint64 `json:"term,omitempty" level:"4"`
	// Handed says that the previous primary had stopped before Primary was chosen.
	Handed bool `json:"handed,omitempty" level:"4"`
	// Next is the node to which Primary shall hand the volume; "" if to none.
	Next string `json:"next,omitempty" level:"4"`
	// Local says that the volume is a directory on the disk of Primary, which may be any node. Tasks that mount
	// it run there. It has no copies and no server.
	Local bool `json:"local,omitempty" level:"4"`
	// MaxBytes limits the sum of the sizes of files; 0: only the disk does. For a local volume it is the size that its
	// first task has asked for; see VolumeStatus.
	MaxBytes uint64 `json:"maxBytes,omitempty" level:"4"`
	// UID, GID and Mode are those of the root directory when it is created; Mode 0 means 0777.
	UID  uint32 `json:"uid,omitempty" level:"4"`
	GID  uint32 `json:"gid,omitempty" level:"4"`
	Mode uint32 `json:"mode,omitempty" level:"4"`
}

// Identity returns the unique name of a volume, also for its server and its clients. Unlike Name it is never used again.
func (v *Volume) Identity() string {
	if v.ID == "" {
		return v.Name
	}
	return v.Name + "@" + v.ID
}

// WithSettings returns v with what users have chosen for another volume.
func (v Volume) WithSettings(of *Volume) Volume {
	v.Env, v.MaxBytes, v.UID, v.GID, v.Mode = of.Env, of.MaxBytes, of.UID, of.GID, of.Mode
	return v
}

// VolumeName returns the name in a volume's identity.
func VolumeName(identity string) string {
	name, _, _ := strings.Cut(identity, "@")
	return name
}

// VolumeStatus is what only the primary of a volume knows. It is not part of the state.
type VolumeStatus struct {
	UsedBytes *uint64 `json:"usedBytes,omitempty"` // sum of the sizes of files; nil: not known
	Failed    string  `json:"failed,omitempty"`    // why the primary cannot serve it
	// SizeBytes is that of a local volume's own file system, which may have grown. UsedBytes then includes
	// what that needs for itself.
	SizeBytes uint64 `json:"sizeBytes,omitempty"`
	Files     uint64 `json:"files,omitempty"`    // directories count, too
	MaxFiles  uint64 `json:"maxFiles,omitempty"` // 0: not known
}

// RemovedVolume is a volume whose data some masters have not deleted yet. The row is removed with the last of them.
type RemovedVolume struct {
	Meta
	Identity string   `json:"identity"`
	Nodes    []string `json:"nodes"` // ids of those masters, sorted
}

// Manifest is one image manifest or index of the registry.
type Manifest struct {
	Meta
	Repo         string            `json:"repo"`
	Digest       string            `json:"digest"`
	MediaType    string            `json:"mediaType"`
	ArtifactType string            `json:"artifactType,omitempty"`
	Size         int64             `json:"size"`
	Subject      string            `json:"subject,omitempty"`
	Blobs        []string          `json:"blobs,omitempty"`     // config and layers
	Manifests    []string          `json:"manifests,omitempty"` // children of an index
	Annotations  map[string]string `json:"annotations,omitempty"`
	PushedAt     time.Time         `json:"pushedAt"`
	By           string            `json:"by,omitempty"`
}

// Key is the id of the record in the state.
func (m *Manifest) Key() string { return m.Repo + "@" + m.Digest }

// Tag names a manifest.
type Tag struct {
	Meta
	Repo     string    `json:"repo"`
	Name     string    `json:"name"`
	Digest   string    `json:"digest"`
	History  []string  `json:"history,omitempty"` // previous digests, newest first, at most 20
	PushedAt time.Time `json:"pushedAt"`
}

// Key is the id of the record in the state.
func (t *Tag) Key() string { return t.Repo + ":" + t.Name }

// Event is an event of the cluster's history, in a bounded table.
type Event struct {
	Meta
	Seq     uint64            `json:"seq"` // the log index, unique with N
	N       int               `json:"n"`
	At      time.Time         `json:"at"`
	Kind    string            `json:"kind"` // app, task, node, deployment, volume, image, token ...
	Subject string            `json:"subject"`
	Text    string            `json:"text"`
	By      string            `json:"by,omitempty"`
	Fields  map[string]string `json:"fields,omitempty"`
}

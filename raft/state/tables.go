package state

import (
	"fmt"
	"iter"

	"appliance/raft/model"
)

// The tables. Snapshots have them in this order, but may be read in any.
var (
	Clusters = define[model.Cluster]("cluster", func(c *model.Cluster) string { return c.ID })
	Nodes    = define[model.Node]("nodes", func(n *model.Node) string { return n.ID },
		by("name", func(n *model.Node) string { return n.Name }),
		by("master", func(n *model.Node) string {
			if n.Role == model.RoleMaster && n.Status != model.NodeLeft {
				return "yes"
			}
			return ""
		}))
	JoinTokens   = define[model.JoinToken]("join-tokens", func(t *model.JoinToken) string { return t.ID })
	APITokens    = define[model.APIToken]("api-tokens", func(t *model.APIToken) string { return t.ID })
	Environments = define[model.Environment]("environments", func(e *model.Environment) string { return e.Name })
	Leases       = define[model.Lease]("leases", func(l *model.Lease) string { return l.Name })
	Secrets      = define[model.Secret]("secrets", (*model.Secret).ID)
	Certificates = define[model.Certificate]("certificates", func(c *model.Certificate) string { return c.Name })
	Apps         = define[model.App]("apps", func(a *model.App) string { return a.ID }, by("env", func(a *model.App) string { return a.Env }))
	Releases     = define[model.Release]("releases", (*model.Release).Key, by("app", func(r *model.Release) string { return r.App }))
	Deployments  = define[model.Deployment]("deployments", func(d *model.Deployment) string { return d.ID },
		by("app", func(d *model.Deployment) string { return d.App }),
		by("running", func(d *model.Deployment) string {
			if d.State == model.DeploymentRunning {
				return "yes"
			}
			return ""
		}))
	Tasks = define[model.Task]("tasks", func(t *model.Task) string { return t.ID },
		by("app", func(t *model.Task) string { return t.App }),
		by("node", func(t *model.Task) string { return t.Node }),
		by("framework", func(t *model.Task) string { return t.Framework }),
		by("waiting", func(t *model.Task) string {
			if t.Node == "" && t.Live() {
				return "yes"
			}
			return ""
		}))
	Waiting    = define[model.Waiting]("waiting", func(w *model.Waiting) string { return w.App })
	Frameworks = define[model.Framework]("frameworks", func(f *model.Framework) string { return f.ID })
	KVs        = define[model.KV]("kv", func(k *model.KV) string { return k.Key }, by("session", func(k *model.KV) string { return k.Session }))
	Sessions   = define[model.Session]("sessions", func(s *model.Session) string { return s.ID }, by("node", func(s *model.Session) string { return s.Node }))
	Services   = define[model.ExternalService]("services", (*model.ExternalService).Key,
		by("node", func(s *model.ExternalService) string { return s.Node }),
		by("name", func(s *model.ExternalService) string { return s.Name }))
	Checks  = define[model.ExternalCheck]("checks", (*model.ExternalCheck).Key, by("node", func(c *model.ExternalCheck) string { return c.Node }))
	Volumes = define[model.Volume]("volumes", func(v *model.Volume) string { return v.Name })
	// RemovedVolumes are kept until every master has deleted their data.
	RemovedVolumes = define[model.RemovedVolume]("removed-volumes", func(v *model.RemovedVolume) string { return v.Identity })
	Manifests      = define[model.Manifest]("manifests", (*model.Manifest).Key,
		by("repo", func(m *model.Manifest) string { return m.Repo }),
		by("subject", func(m *model.Manifest) string {
			if m.Subject == "" {
				return ""
			}
			return m.Repo + "@" + m.Subject
		}))
	Tags   = define[model.Tag]("tags", (*model.Tag).Key, by("repo", func(t *model.Tag) string { return t.Repo }))
	Events = define[model.Event]("events", func(e *model.Event) string { return fmt.Sprintf("%020d.%04d", e.Seq, e.N) })
	Audit  = defineAudit("audit")
	// Staged has the pieces of a snapshot file that is about to replace the
	// state. It is part of the state, so that a master that starts in between
	// has them, too.
	Staged = define[model.StagedChunk]("staged", (*model.StagedChunk).Key)
)

// Masters yields the masters that have not left, in the order of ids.
func Masters(s *Snapshot) iter.Seq[*model.Node] { return Nodes.By(s, "master", "yes") }

// registered tables, in order of definition.
var registered []*definition

// definition has the untyped functions of a table, for snapshots and indexes.
type definition struct {
	name      string
	before    []byte // text before a row in a snapshot
	number    int    // in registered
	secondary []secondary
	newRow    func() any
	id        func(row any) string // nil: rows cannot be read or removed one by one
	restore   func(*Tx, any) error
	replace   func(tx *Tx, index uint64, from *Snapshot)
	each      func(s *Snapshot, fn func(row any) error) error // in the order of ids
	count     func(*Snapshot) int
}

func register(d *definition) {
	d.number, d.before = len(registered), []byte(recordPrefix(d.name))
	registered = append(registered, d)
}

// get returns the row with the id, or nil.
func (d *definition) get(s *Snapshot, id string) any {
	e, _ := s.tables[d.number].indexes[0].Get(entry{id: id})
	return e.row
}

func by[T any](name string, value func(*T) string) secondary {
	return secondary{name, func(row any) string { return value(row.(*T)) }}
}

func define[T any](name string, key func(*T) string, indexes ...secondary) Table[T] {
	t := Table[T]{Name: name, def: &definition{}, key: key, meta: func(row *T) *model.Meta {
		return any(row).(interface{ Record() *model.Meta }).Record()
	}}
	*t.def = definition{
		name: name, secondary: indexes,
		newRow:  func() any { return new(T) },
		id:      func(row any) string { return key(row.(*T)) },
		restore: func(tx *Tx, row any) error { t.restore(tx, row.(*T)); return nil },
		replace: t.replace,
		each:    t.each,
		count:   t.Count,
	}
	register(t.def)
	return t
}

func tableNames() []string {
	var names []string
	for _, d := range registered {
		names = append(names, d.name)
	}
	return names
}

package model

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"time"
)

// AppSpec is the desired configuration of an app in one environment. It is
// immutable inside a Release.
type AppSpec struct {
	ID          string            `json:"id"`                            // Marathon path, environment first: /test/notejam
	Image       string            `json:"image"`                         // an image of the cluster's registry, or of another one: postgres:17, ghcr.io/team/web:2
	Command     []string          `json:"command,omitempty"`             // replaces the entrypoint of the image
	Args        []string          `json:"args,omitempty"`                // replaces the arguments (CMD) of the image
	Shell       string            `json:"cmd,omitempty"`                 // a command for /bin/sh -c; excludes command and args
	Env         map[string]string `json:"env,omitempty"`                 // variables; {env} in a value becomes the environment, {instance} the number of the instance
	Labels      map[string]string `json:"labels,omitempty"`              // for clients of the catalog and of Marathon; SERVICE_NAME names the service
	Secrets     map[string]string `json:"secrets,omitempty" level:"2"`   // variable -> name of a secret
	Instances   int               `json:"instances"`                     // how many containers run
	Resources   Resources         `json:"resources"`                     // of each instance
	Network     string            `json:"network,omitempty"`             // bridge (default): the container has an address of its own; host: it has that of the node, where only the cluster reaches the ports that it opens; none: it has no network
	Ports       []Port            `json:"ports,omitempty"`               // on which the program listens
	Volumes     []VolumeMount     `json:"volumes,omitempty"`             // directories that outlive the instance
	Checks      []Check           `json:"checks,omitempty"`              // an instance gets traffic while all of them pass
	Constraints []Constraint      `json:"constraints,omitempty"`         // on which nodes instances may run
	Routes      []Route           `json:"routes,omitempty"`              // under which web addresses visitors reach the app
	Upgrade     UpgradePolicy     `json:"upgrade"`                       // how a new release replaces the previous one
	Drain       *Duration         `json:"drain,omitempty" level:"3"`     // how long requests in progress may delay the stop signal; default 30s, or 0s if a volume has one writer
	KillGrace   Duration          `json:"killGrace,omitempty"`           // time from the stop signal to the kill
	User        string            `json:"user,omitempty"`                // user or user:group of the program; default: that of the image
	WorkDir     string            `json:"workDir,omitempty"`             // directory in which the program starts; default: that of the image
	Privileged  bool              `json:"privileged,omitempty"`          // all rights on the node, for system software only
	ForcePull   bool              `json:"forcePull,omitempty"`           // for clients of Marathon; each deployment asks the registry for the image anyway
	Priority    int               `json:"priority,omitempty"`            // where resources are short, apps with a higher one are placed first
	Once        bool              `json:"once,omitempty" level:"3"`      // an instance that has exited with 0 is done, and not replaced
	Aliases     []string          `json:"aliases,omitempty" level:"3"`   // further names by which the apps of the same project reach it
	Container   *ContainerOptions `json:"container,omitempty" level:"3"` // as in "docker run"
	Backup      *BackupHooks      `json:"backup,omitempty" level:"4"`    // commands around the copy of its volumes for a backup
	// Explicit says that zeros in the spec are values. In releases and images of
	// older versions they mean "not set": see Settled.
	Explicit bool `json:"explicit,omitempty" level:"3"`
	// Unreachable is nil for the default: tasks are replaced as soon as their node
	// is down.
	Unreachable *Unreachable `json:"unreachable,omitempty" level:"3"` // what happens when the node of an instance is down
	// Marathon is the original document of an app that was deployed through
	// Marathon's API, so that a GET returns the same.
	Marathon json.RawMessage `json:"marathon,omitempty"`
}

// DefaultDrain is how long requests in progress may delay the stop signal of an instance.
const DefaultDrain = 30 * time.Second

// Network modes.
const (
	NetworkBridge = "bridge"
	NetworkHost   = "host"
	NetworkNone   = "none"
)

// Port is one port of an app. HostPort 0 lets the scheduler choose.
type Port struct {
	Name          string `json:"name,omitempty"`          // for people, and for clients of Marathon
	ContainerPort int    `json:"containerPort,omitempty"` // in the container; with network host 0 means that of the host
	HostPort      int    `json:"hostPort,omitempty"`      // on the node; 0: any free one
	ServicePort   int    `json:"servicePort,omitempty"`   // for clients of Marathon
	Protocol      string `json:"protocol,omitempty"`      // tcp (default) or udp
	// Public is the port on every node with ingress under which the port is open to
	// everybody; 0 keeps it inside the cluster.
	Public int `json:"public,omitempty" level:"3"` // opens the port to everybody, under this number on every node with ingress
	// ProxyProtocol is for programs that see only the proxy's address otherwise.
	ProxyProtocol int               `json:"proxyProtocol,omitempty" level:"3"` // 1 or 2: connections of visitors begin with their address, in this version of the PROXY protocol
	Labels        map[string]string `json:"labels,omitempty"`                  // for clients of Marathon
}

// VolumeMount mounts a cluster volume by name, a host directory by path, or what another NFS server exports.
type VolumeMount struct {
	Name     string `json:"name,omitempty"`          // volume of the cluster; {env} becomes the environment, {instance} the number of the instance
	HostPath string `json:"hostPath,omitempty"`      // directory of the node, instead of a cluster volume; {env} becomes the environment
	NFS      string `json:"nfs,omitempty" level:"5"` // directory of an NFS server that is not part of the cluster, as in files.example.org:/srv/photos, instead of a cluster volume; {env} becomes the environment
	Path     string `json:"path"`                    // in the container
	ReadOnly bool   `json:"readOnly,omitempty"`      // the container cannot write to it
	// Shared allows several tasks to write at the same time; else a cluster volume
	// has one writer. For specs of older versions see AppSpec.OneWriter.
	Shared bool `json:"shared,omitempty" level:"3"` // several instances may write at the same time; with hostPath and nfs: the app may write there from several environments
	// Local is for programs that replicate their data themselves. It counts when the volume is created.
	Local bool `json:"local,omitempty" level:"4"` // on the disk of the node that runs the first instance: as fast as that disk, without copies. Instances that mount it run only there
	// Size gives a local volume a file system of its own. A volume that was created without cannot get one.
	Size int `json:"size,omitempty" level:"8"` // its limit in MiB, at least 16; a later release can raise it, but not lower it. A local volume takes that on the disk at once. 0: no limit is set
}

// Check is a health check of a task, run by its agent.
type Check struct {
	Type      string   `json:"type"`                          // http, https, tcp or command; none, alone, replaces the image's own check
	Path      string   `json:"path,omitempty"`                // for http and https; an answer from 200 to 399 is a success
	Port      int      `json:"port,omitempty"`                // position in ports, from 0
	Command   []string `json:"command,omitempty"`             // runs in the container; exit code 0 is a success
	Interval  Duration `json:"interval,omitempty"`            // time between checks
	Timeout   Duration `json:"timeout,omitempty"`             // time limit for the answer
	Grace     Duration `json:"grace,omitempty"`               // failures before this age do not count
	Failures  int      `json:"failures,omitempty"`            // consecutive failures after which the instance gets no traffic, 0: never
	KillAfter int      `json:"killAfter,omitempty" level:"3"` // consecutive failures after which the instance is replaced, 0: never
}

// Constraint limits placement with Marathon's operators.
type Constraint struct {
	Attribute string `json:"attribute"`       // an attribute of the nodes (appliance join --attribute), or "hostname" for their names
	Operator  string `json:"operator"`        // as in Marathon. IS: the node has this value; LIKE, UNLIKE: it matches a regular expression, or does not; UNIQUE, MAX_PER: at most one instance, or so many, for each value; GROUP_BY: as many for each value; CLUSTER: all at the same value
	Value     string `json:"value,omitempty"` // the value, expression or number for the operator
}

// Unreachable says what happens to tasks whose node is down, like Marathon's
// unreachableStrategy.
type Unreachable struct {
	Never   bool     `json:"never,omitempty"`   // never replace them
	After   Duration `json:"after,omitempty"`   // time until a replacement starts, after the node was found to be down
	Expunge Duration `json:"expunge,omitempty"` // time until an instance may no longer come back with its node
}

// BackupHooks are commands that run in running instances when a backup copies the app's volumes: before could
// write a dump into a volume, or stop writes until after.
type BackupHooks struct {
	Before  []string `json:"before,omitempty"`  // runs in one instance before the volumes are copied, in each if they have their own; if it fails, they are copied anyway, and the backup counts as incomplete
	After   []string `json:"after,omitempty"`   // runs afterwards in the same instance or its replacement, also after a failure
	Timeout Duration `json:"timeout,omitempty"` // time limit for each; default 10m
}

// Limit returns the time limit for each command.
func (b *BackupHooks) Limit() time.Duration {
	if b.Timeout == 0 {
		return 10 * time.Minute
	}
	return time.Duration(b.Timeout)
}

// DefaultExpunge is how long an unreachable task may come back with its node.
const DefaultExpunge = time.Hour

// UpgradePolicy bounds a rolling deployment, like Marathon's upgradeStrategy.
type UpgradePolicy struct {
	MinHealth float64  `json:"minHealth"`          // share of instances that stay healthy, 0..1
	MaxOver   float64  `json:"maxOver"`            // share of extra instances allowed, 0..1
	Deadline  Duration `json:"deadline,omitempty"` // after this time an unfinished update is rolled back
	// Settle is how long new instances must have been healthy before the old ones are stopped; nil is the default.
	Settle *Duration `json:"settle,omitempty" level:"3"` // how long new instances must have been healthy before the old ones stop; default 3s
}

// App is the desired state of an app: which release and how many instances.
// Written by masters.
type App struct {
	Meta
	ID         string    `json:"id"`
	Env        string    `json:"env"`
	Release    uint64    `json:"release"` // target version
	Stable     uint64    `json:"stable"`  // last version whose deployment succeeded with instances, 0 none
	Instances  int       `json:"instances"`
	Deployment string    `json:"deployment,omitempty"` // running one, if any
	UpdatedAt  time.Time `json:"updatedAt"`
	ScaledAt   time.Time `json:"scaledAt"`
	// Backoff: consecutive quick failures, and when the next attempt is allowed.
	// Failures in log entries up to FailuresIndex are counted.
	Failures      int       `json:"failures,omitempty"`
	FailuresIndex uint64    `json:"failuresIndex,omitempty"`
	RetryAt       time.Time `json:"retryAt"`
	// ClusterIP is the app's address in ClusterNetwork, for as long as the app
	// exists; empty: none yet. Written with the app's deployments.
	ClusterIP string `json:"clusterIP,omitempty" level:"3"`
	Pause     *Pause `json:"pause,omitempty" level:"4"` // of its routes; nil: none
}

// Release is one immutable version of an app in an environment.
type Release struct {
	Meta
	App       string    `json:"app"`
	Version   uint64    `json:"version"` // 1, 2, 3 ... within the app
	Spec      AppSpec   `json:"spec"`
	Digest    string    `json:"digest,omitempty"` // sha256:... of the image; empty for foreign references
	CreatedAt time.Time `json:"createdAt"`
	By        string    `json:"by,omitempty"`
	From      string    `json:"from,omitempty"` // app it was promoted from
	// RolloutAt is when the deployment began that has made the release: the same time for
	// all apps of a project that are deployed together. A restart keeps it. Zero: CreatedAt.
	RolloutAt time.Time `json:"rolloutAt,omitzero" level:"3"`
	// Template is the spec before "{env}" was replaced, so that a promotion can
	// replace it by another environment.
	Template *AppSpec `json:"template,omitempty"`
}

// FillEnv replaces "{env}" in a value by the name of an environment.
func FillEnv(value, env string) string { return strings.ReplaceAll(value, "{env}", env) }

// InEnv returns a copy of the spec with "{env}" replaced by the environment in
// route hosts, sources of volumes, values of variables and names of secrets.
func (s AppSpec) InEnv(env string) AppSpec {
	return s.mapEnvFields(func(v string) string { return FillEnv(v, env) })
}

// EnvFields returns the values in which InEnv would replace "{env}".
func (s AppSpec) EnvFields() (values []string) {
	s.mapEnvFields(func(v string) string {
		values = append(values, v)
		return v
	})
	return values
}

func (s AppSpec) mapEnvFields(fill func(string) string) AppSpec {
	s.Routes = append([]Route(nil), s.Routes...)
	for i := range s.Routes {
		r := &s.Routes[i]
		r.Host = fill(r.Host)
		if r.RedirectTo != nil {
			to := *r.RedirectTo
			to.URL = fill(to.URL)
			r.RedirectTo = &to
		}
	}
	s.Volumes = append([]VolumeMount(nil), s.Volumes...)
	for i := range s.Volumes {
		m := &s.Volumes[i]
		m.Name, m.HostPath, m.NFS = fill(m.Name), fill(m.HostPath), fill(m.NFS)
	}
	if s.Env != nil {
		vars := make(map[string]string, len(s.Env))
		for k, v := range s.Env {
			vars[k] = fill(v)
		}
		s.Env = vars
	}
	if s.Secrets != nil {
		names := make(map[string]string, len(s.Secrets))
		for k, v := range s.Secrets {
			names[k] = fill(v)
		}
		s.Secrets = names
	}
	if s.Container != nil {
		c := *s.Container
		c.Files = append([]ContainerFile(nil), c.Files...)
		for i := range c.Files {
			c.Files[i].Secret = fill(c.Files[i].Secret)
		}
		s.Container = &c
	}
	return s
}

// Published returns the routes that the proxies serve: those in the spec. Specs of
// older versions without routes have the route NAME-ENV.
func (s *AppSpec) Published() []Route {
	if len(s.Routes) == 0 && !s.Explicit {
		return s.DefaultRoutes()
	}
	return s.Routes
}

// Visited reports whether visitors reach the app: it has a route or a public port.
func (s *AppSpec) Visited() bool {
	return len(s.Published()) > 0 || slices.ContainsFunc(s.Ports, func(p Port) bool { return p.Public != 0 })
}

// DefaultRoutes returns the route from the host NAME-ENV to the first port, if
// there is one.
func (s *AppSpec) DefaultRoutes() []Route {
	if len(s.Ports) == 0 {
		return nil
	}
	return []Route{{Host: ServiceName(s.ID)}}
}

// SecretNames returns the names of the secrets that the spec needs, sorted and
// without duplicates.
func (s *AppSpec) SecretNames() []string {
	names := slices.Collect(maps.Values(s.Secrets))
	for _, f := range s.ContainerOptions().Files {
		if f.Secret != "" {
			names = append(names, f.Secret)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// Rollout returns RolloutAt, also of releases that do not have it.
func (r *Release) Rollout() time.Time {
	if r.RolloutAt.IsZero() {
		return r.CreatedAt
	}
	return r.RolloutAt
}

// Key is the id of a release in the state.
func (r *Release) Key() string { return ReleaseKey(r.App, r.Version) }

// DeploymentState is the state of a deployment. All but running are final.
type DeploymentState string

const (
	DeploymentRunning    DeploymentState = "running"
	DeploymentSucceeded  DeploymentState = "succeeded"
	DeploymentFailed     DeploymentState = "failed"
	DeploymentReverted   DeploymentState = "reverted" // failed, and the previous release runs again
	DeploymentSuperseded DeploymentState = "superseded"
	DeploymentCancelled  DeploymentState = "cancelled"
)

// DeploymentRun is the kind of the only deployment of an app that appliance run has made
// for a single command. RunInfix is in the id of such apps.
const (
	DeploymentRun = "run"
	RunInfix      = "-run-"
)

// Deployment is the transition of an app to a release and a number of instances.
// Written by masters.
type Deployment struct {
	Meta
	ID        string `json:"id"`
	App       string `json:"app"`
	Kind      string `json:"kind"` // deploy, scale, restart, revert, promote, stop, or DeploymentRun
	From      uint64 `json:"from"` // previous release, 0 none
	To        uint64 `json:"to"`
	Instances int    `json:"instances"`
	// FromInstances is the previous number of instances, for a revert.
	FromInstances int             `json:"fromInstances,omitempty"`
	State         DeploymentState `json:"state"`
	Why           string          `json:"why,omitempty"`
	Reverts       string          `json:"reverts,omitempty"` // deployment whose failure this one undoes
	StartedAt     time.Time       `json:"startedAt"`
	Deadline      time.Time       `json:"deadline"`
	EndedAt       time.Time       `json:"endedAt"`
	Receipt       *Receipt        `json:"receipt,omitempty"`
	// Output is the end of the output of Task, an instance of a failed release.
	Output string `json:"output,omitempty" level:"3"`
	Task   string `json:"task,omitempty" level:"3"`
}

// Receipt has the measurements of a deployment. Counts are those of the ingress
// proxies while it ran; a zero time means that there was no such event yet.
type Receipt struct {
	Digest       string   `json:"digest"`
	Requests     uint64   `json:"requests"`
	Failed       uint64   `json:"failed"`
	P50          Duration `json:"p50"`
	P99          Duration `json:"p99"`
	FirstHealthy Duration `json:"firstHealthy"` // accepted -> first healthy instance
	FirstTraffic Duration `json:"firstTraffic"` // accepted -> first request served by the release
	Took         Duration `json:"took"`
	Passed       bool     `json:"passed"`
}

// ReleaseKey returns the id of a release in the state, zero-padded for sorting.
func ReleaseKey(app string, version uint64) string {
	const width = 10
	digits := make([]byte, width)
	for i := width - 1; i >= 0; i-- {
		digits[i] = byte('0' + version%10)
		version /= 10
	}
	return app + "@" + string(digits)
}

// SplitAppID returns the environment and the name of an app id: "/test/notejam"
// is ("test", "notejam").
func SplitAppID(id string) (env, name string) {
	env, name, _ = strings.Cut(strings.TrimPrefix(id, "/"), "/")
	return env, name
}

// AppID returns the app id for an environment and a name.
func AppID(env, name string) string { return "/" + env + "/" + strings.Trim(name, "/") }

// ValidDNSLabel reports whether s is one label of a host name (RFC 1123) in lower case, as
// aliases and names of environments must be.
func ValidDNSLabel(s string) bool {
	ok := len(s) > 0 && len(s) <= 63 && s[0] != '-' && s[len(s)-1] != '-'
	for _, c := range []byte(s) {
		ok = ok && (c >= 'a' && c <= 'z' || c >= '0' && c <= '9' || c == '-')
	}
	return ok
}

// Within reports whether an app is the one with the id, or in the project with it: /test/shop has
// /test/shop/web.
func Within(app, id string) bool { return app == id || strings.HasPrefix(app, id+"/") }

// ServiceName returns the name of an app in the catalog, with the environment as
// suffix: "/test/shop/cart" is "shop-cart-test". The variable SERVICE_NAME
// overrides it.
func ServiceName(id string) string {
	env, name := SplitAppID(id)
	if name == "" {
		return env
	}
	return strings.ReplaceAll(name, "/", "-") + "-" + env
}

// AppDomain returns an app's name in DNS: its id from the end, so that
// "/test/shop/db" is "db.shop.test". For a group of apps it is the domain in
// which they find each other.
func AppDomain(id string) string {
	parts := strings.Split(strings.Trim(id, "/"), "/")
	slices.Reverse(parts)
	return strings.Join(parts, ".")
}

package compose

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"time"

	"appliance/raft/model"

	"github.com/compose-spec/compose-go/v2/types"
)

// Project is a set of apps that are deployed together.
type Project struct {
	Name     string
	Services []Service // each after those that it needs
	Secrets  []Secret
	Volumes  []string // the names that were made from its own, with {env}; once for each mount
	Warnings []string
}

// Service is one app of a project.
type Service struct {
	Name string // in the file
	App  string // PROJECT/SERVICE: the app's id without the environment
	Spec model.AppSpec
	// Counted reports whether the file says how many instances there are.
	Counted bool
	Needs   []Need
	Build   *Build // nil if the image exists
	// Directories are the paths of this machine that the service mounts, see MakeDirectories.
	Directories []string
	// External are the names of its volumes that must exist, and must not be created for it.
	External []string

	withoutEntrypoint bool                     // of the image, whose CMD runs alone
	checkTimes        *types.HealthCheckConfig // for the image's own check
	portless          []int                    // positions of the routes whose labels name no port
}

// Complete adds what the file leaves to the image, and reports whether that changes the spec: the
// ports that the image exposes, its CMD and its HEALTHCHECK.
func (s *Service) Complete(exposed, cmd []string, check *model.Check) (changed bool) {
	changed = s.Expose(exposed)
	s.choosePorts()
	if s.withoutEntrypoint && len(s.Spec.Command) == 0 && len(cmd) > 0 {
		s.Spec.Command, changed = cmd, true
	}
	if s.checkTimes != nil && check != nil && len(s.Spec.Checks) == 0 {
		setCheck(&s.Spec, dockerCheck(s.checkTimes, append([]string{"CMD"}, check.Command...), *check))
		changed = true
	}
	return changed
}

// MakeDirectories creates the directories that the service mounts in an environment and that do not exist, as Compose does.
func (s *Service) MakeDirectories(env string) error {
	for _, dir := range s.Directories {
		dir = model.FillEnv(dir, env)
		if _, err := os.Stat(dir); err == nil {
			continue // perhaps a file
		}
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return model.Errorf(model.CodeInvalid, "%s needs the directory %s", s.Name, dir).Because("%v", err)
		}
	}
	return nil
}

// Document returns the spec for model.ParseSpec. It has an id, so that fields that are missing are zero.
func (s *Service) Document() (json.RawMessage, error) {
	fields, err := document(&s.Spec)
	if err != nil {
		return nil, err
	}
	if !s.Counted {
		delete(fields, "instances")
	}
	return json.Marshal(fields)
}

func document(spec *model.AppSpec) (fields map[string]json.RawMessage, err error) {
	raw, err := json.Marshal(spec)
	if err == nil {
		err = json.Unmarshal(raw, &fields)
	}
	return fields, err
}

// Need is a service that has to be in a condition before another one starts.
type Need struct {
	Service   string
	Condition string
}

// The conditions.
const (
	Started   = types.ServiceConditionStarted
	Healthy   = types.ServiceConditionHealthy
	Completed = types.ServiceConditionCompletedSuccessfully
)

// Build says how to make the image of a service.
type Build struct {
	Context, Dockerfile string
	// NeedsDocker reports whether there is more to it than a directory and a Dockerfile.
	NeedsDocker bool
}

// Secret is a value that must be stored in the cluster before the apps are deployed.
type Secret struct {
	Name  string
	Value []byte
}

// Machine is the machine on which the project's files are.
type Machine struct {
	// Node is its name in the cluster, "" if it runs no apps: its directories cannot be
	// mounted then.
	Node string
	// Alone reports whether no other node runs apps.
	Alone bool
	// Older reports whether the cluster's protocol level is below 7. Then files have no owners, a tmpfs has no
	// mode, and a job cannot write beside the one writer of a volume.
	Older bool
	// Scaled has the apps that run with several instances, in any environment, by Service.App.
	Scaled map[string]bool
	// Read returns a file. It fails for directories and for files that are too large for
	// configuration.
	Read func(path string) (File, error)
}

// File is a file of the machine.
type File struct {
	Content  []byte
	Mode     uint32 // permissions
	UID, GID uint32
}

// Extension is the field for settings that Compose does not have.
const Extension = "x-appliance"

// extension is the part of the file itself; that of a service has the form of the app part
// of an app file.
type extension struct {
	// Accept lists unsupported fields that the user agrees to do without, as in "networks.internal".
	Accept []string `json:"accept"`
}

// volumeExtension is that of a volume at the top level. The fields are those of model.VolumeMount.
type volumeExtension struct {
	Size   int   `json:"size"`
	Local  bool  `json:"local"`
	Shared *bool `json:"shared"` // nil: if it has several writers
}

// converter converts one project.
type converter struct {
	*Loaded
	machine  Machine
	out      *Project
	segments map[string]string // segment of the app's id, by service
	accepted []string          // fields that the user agrees to do without
	refused  []string
	settings map[string]volumeExtension // of the volumes that have any, by their key in the file
	// acceptable are refused fields that are ignored if the user accepts that.
	acceptable []string
	warnings   map[string][]string // names of services, by the text
	order      []string            // of the warnings
}

// Convert returns the apps of a project. The error lists all fields that make that
// impossible or unsafe.
func Convert(l *Loaded, m Machine) (*Project, error) {
	c := &converter{Loaded: l, machine: m, segments: map[string]string{}, warnings: map[string][]string{}, out: &Project{Name: segment(l.Name)}}
	var ext extension
	if err := decode(l.Extensions[Extension], &ext); err != nil {
		return nil, model.Errorf(model.CodeInvalid, "%s at the top of the file is not valid", Extension).Because("%v", err).Try("it may have: accept: [FIELD]")
	}
	c.accepted = ext.Accept
	c.classify()
	c.readSettings()
	for _, name := range l.ServiceNames() {
		id := segment(name)
		if other := c.serviceOf(id); other != "" {
			c.refuse(name, "%s has the same name here: %s", other, id)
		}
		c.segments[name] = id
	}
	if len(l.Services) == 0 {
		return nil, model.Errorf(model.CodeInvalid, "the project %s has no services", l.Name).Try("check its profiles: --profile NAME")
	}
	for _, name := range c.sorted() {
		s := l.Services[name]
		c.out.Services = append(c.out.Services, c.service(&s))
	}
	for i := range c.out.Services {
		c.share(&c.out.Services[i])
	}
	c.pinBesideLocalVolumes()
	if c.separated() {
		c.warn("", "networks do not separate services here: every app can reach every other one")
	}
	c.out.Warnings = slices.Clone(l.Messages)
	for _, text := range c.order {
		if names := slices.Compact(c.warnings[text]); len(names) > 0 && names[0] != "" {
			text = strings.Join(names, ", ") + ": " + text
		}
		c.out.Warnings = append(c.out.Warnings, text)
	}
	if len(c.refused) == 0 {
		return c.out, nil
	}
	err := model.Errorf(model.CodeInvalid, "the project %s cannot run here as it is", l.Name).Because("%s", strings.Join(c.refused, "; "))
	if slices.Sort(c.acceptable); len(c.acceptable) > 0 {
		err = err.Try("remove these fields, or accept that they have no effect with this line at the top of the file: %s: {accept: [%s]}", Extension, strings.Join(slices.Compact(c.acceptable), ", "))
	}
	return nil, err
}

// warn notes something that the user should know. Services with the same text share a line.
func (c *converter) warn(service, format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	if _, known := c.warnings[text]; !known {
		c.order = append(c.order, text)
	}
	c.warnings[text] = append(c.warnings[text], service)
}

func (c *converter) refuse(service, format string, args ...any) {
	c.refused = append(c.refused, strings.TrimPrefix(service+": ", ": ")+fmt.Sprintf(format, args...))
}

// classify converts the findings to warnings and refusals.
func (c *converter) classify() {
	for _, f := range c.Findings {
		note := ""
		if f.Row.Note != "" {
			note = ": " + f.Row.Note
		}
		if f.Row.Effect == Refused {
			c.unsupported(f.Name, f.Field, note)
		} else {
			c.warn(f.Name, "%s has no effect%s", f.Field, note)
		}
	}
}

// unsupported refuses a field without which the app would be less safe or incomplete, unless the user
// accepts that.
func (c *converter) unsupported(service, field, note string) {
	if slices.Contains(c.accepted, field) {
		c.warn(service, "%s has no effect%s", field, note)
		return
	}
	c.refuse(service, "%s is not supported%s", field, note)
	c.acceptable = append(c.acceptable, field)
}

// segment returns a name in the form that ids of apps allow.
func segment(name string) string {
	return strings.Trim(strings.ReplaceAll(strings.ToLower(name), "_", "-"), "-.")
}

func (c *converter) serviceOf(id string) string {
	for name, other := range c.segments {
		if other == id {
			return name
		}
	}
	return ""
}

// sorted returns the services, each after those that it needs. compose-go has refused cycles.
func (c *converter) sorted() []string {
	var out []string
	var add func(name string)
	add = func(name string) {
		s, there := c.Services[name]
		if !there || slices.Contains(out, name) {
			return
		}
		for _, other := range slices.Sorted(maps.Keys(s.DependsOn)) {
			add(other)
		}
		out = append(out, name)
	}
	for _, name := range c.ServiceNames() {
		add(name)
	}
	return out
}

// service converts one service. Whatever it cannot express is a warning or a refusal.
func (c *converter) service(s *types.ServiceConfig) Service {
	spec := model.DefaultSpec()
	spec.Image, spec.User, spec.WorkDir, spec.Privileged = s.Image, s.User, s.WorkingDir, s.Privileged
	spec.Command, spec.Args = s.Entrypoint, s.Command
	bare := s.Entrypoint != nil && len(s.Entrypoint) == 0
	if bare {
		spec.Command, spec.Args = s.Command, nil
	}
	spec.Env, spec.Labels = s.Environment.ToMapping(), maps.Clone(s.Labels)
	if s.StopGracePeriod != nil {
		spec.KillGrace = model.Duration(*s.StopGracePeriod)
	}
	out := Service{Name: s.Name, App: c.out.Name + "/" + c.segments[s.Name], Counted: s.Scale != nil || s.Deploy != nil && s.Deploy.Replicas != nil, withoutEntrypoint: bare}
	spec.Instances = s.GetScale()
	if spec.Once = c.completes(s); spec.Once {
		spec.Upgrade.Deadline = jobTime
	}
	spec.Aliases = c.aliases(s)
	for _, name := range slices.Sorted(maps.Keys(s.DependsOn)) {
		if _, there := c.Services[name]; there { // else it is optional
			out.Needs = append(out.Needs, Need{name, s.DependsOn[name].Condition})
		}
	}
	if s.Build != nil {
		b := s.Build
		out.Build = &Build{b.Context, cmp.Or(b.Dockerfile, "Dockerfile"), b.DockerfileInline != "" || b.Target != "" ||
			len(b.Args)+len(b.AdditionalContexts)+len(b.Labels)+len(b.Secrets)+len(b.SSH) > 0}
		spec.Image = cmp.Or(spec.Image, strings.ReplaceAll(out.App, "/", "-"))
	}
	options := &model.ContainerOptions{}
	c.limits(s, &spec, options)
	c.network(s, &spec, options)
	out.checkTimes = health(s.HealthCheck, &spec)
	out.Directories = c.storage(s, &spec, options)
	c.placement(s, &spec)
	if !reflect.ValueOf(*options).IsZero() {
		spec.Container = options
	}
	c.update(s, &spec)
	out.portless = c.routes(s, &spec)
	if len(spec.Env) == 0 {
		spec.Env = nil
	}
	out.Spec = spec
	if err := out.extend(s.Extensions[Extension]); err != nil {
		c.refuse(s.Name, "%s is not valid: %v", Extension, err)
		out.portless = nil
	}
	c.dropped(s, &spec, &out.Spec)
	protectOutside(s, &spec, &out.Spec)
	c.decimalModes(s, &out.Spec)
	out.External = c.external(&out.Spec)
	out.choosePorts()
	return out
}

// extend replaces fields of the spec by those that the extension has.
func (s *Service) extend(ext any) error {
	if ext == nil {
		return nil
	}
	fields, err := document(&s.Spec)
	if err != nil {
		return err
	}
	delete(fields, "id")                                                       // the extension's fields have defaults
	if fields["killGrace"], err = json.Marshal(s.Spec.KillGrace); err != nil { // 0 is a value
		return err
	}
	var more map[string]json.RawMessage
	if err := decode(ext, &more); err != nil {
		return err
	}
	maps.Copy(fields, more)
	raw, err := json.Marshal(fields)
	if err != nil {
		return err
	}
	_, counted := more["instances"]
	s.Counted = s.Counted || counted
	s.Spec, err = model.ParseSpec(raw, model.DecodeStrict)
	return err
}

// decode converts the content of an extension.
func decode(ext, into any) error {
	if ext == nil {
		return nil
	}
	raw, err := json.Marshal(ext)
	if err != nil {
		return err
	}
	return model.ExplainType("", model.DecodeStrict(raw, into))
}

// jobTime is how long a service may take to complete. Compose has no limit.
const jobTime = model.Duration(time.Hour)

// completes reports whether a service is expected to end by itself, as a migration is.
func (c *converter) completes(s *types.ServiceConfig) bool {
	for _, other := range c.Services {
		if need, there := other.DependsOn[s.Name]; there && need.Condition == Completed {
			return true
		}
	}
	never := s.Restart == types.RestartPolicyNo || s.Deploy != nil && s.Deploy.RestartPolicy != nil && s.Deploy.RestartPolicy.Condition == "none"
	return never && len(s.Ports)+len(s.Expose)+len(c.mentioned(s)) == 0 && (s.HealthCheck == nil || s.HealthCheck.Disable)
}

// limits converts resources and the settings of the container.
func (c *converter) limits(s *types.ServiceConfig, spec *model.AppSpec, o *model.ContainerOptions) {
	const mib = 1 << 20
	cpus, memory, pids := float64(s.CPUS), int64(s.MemLimit), s.PidsLimit
	reservedCPUs, reservedMemory := 0.0, int64(s.MemReservation)
	if s.Deploy != nil {
		if l := s.Deploy.Resources.Limits; l != nil {
			cpus, memory, pids = cmp.Or(float64(l.NanoCPUs), cpus), cmp.Or(int64(l.MemoryBytes), memory), cmp.Or(l.Pids, pids)
		}
		if r := s.Deploy.Resources.Reservations; r != nil {
			reservedCPUs, reservedMemory = float64(r.NanoCPUs), cmp.Or(int64(r.MemoryBytes), reservedMemory)
		}
	}
	spec.Resources = model.Resources{CPUs: decimal(cmp.Or(cpus, reservedCPUs)), Memory: float64(max(0, cmp.Or(memory, reservedMemory))) / mib}
	o.Pids = max(-1, int(pids))
	o.ShmSize = mebibytes(int64(s.ShmSize))
	o.ReadOnly, o.Init, o.StopSignal, o.CapAdd, o.CapDrop = s.ReadOnly, s.Init != nil && *s.Init, s.StopSignal, s.CapAdd, s.CapDrop
	if len(s.Sysctls) > 0 {
		o.Sysctls = s.Sysctls
	}
	for name, l := range s.Ulimits {
		if o.Ulimits == nil {
			o.Ulimits = map[string]model.Ulimit{}
		}
		o.Ulimits[name] = model.Ulimit{Soft: int64(cmp.Or(l.Single, l.Soft)), Hard: int64(cmp.Or(l.Single, l.Hard))}
	}
}

// decimal removes the error of a float32: 0.1 is not 0.10000000149.
func decimal(v float64) float64 {
	const digits = 1e6
	return float64(int64(v*digits+0.5)) / digits
}

// health converts the health check. Docker's defaults apply, since the command may be written
// for them. A check without a command is returned: it has times for that of the image.
func health(h *types.HealthCheckConfig, spec *model.AppSpec) (times *types.HealthCheckConfig) {
	switch {
	case h == nil:
	case h.Disable || len(h.Test) > 0 && h.Test[0] == "NONE":
		spec.Checks = []model.Check{{Type: model.CheckNone}}
	case len(h.Test) == 0:
		return h
	default:
		if check := dockerCheck(h, h.Test, model.Check{}); check != nil {
			setCheck(spec, check)
		}
	}
	return nil
}

// dockerCheck returns the check with a command. Times that h does not have are those of other.
func dockerCheck(h *types.HealthCheckConfig, test []string, other model.Check) *model.Check {
	retries := other.Failures
	if h.Retries != nil {
		retries = int(*h.Retries)
	}
	startPeriod := other.Grace - other.Interval*model.Duration(other.Failures)
	return model.DockerCheck(test, cmp.Or(value(h.Interval), other.Interval.D()), cmp.Or(value(h.Timeout), other.Timeout.D()),
		cmp.Or(value(h.StartPeriod), startPeriod.D()), retries)
}

// setCheck sets the only check, and gives a deployment the time that it allows.
func setCheck(spec *model.AppSpec, check *model.Check) {
	spec.Checks = []model.Check{*check}
	if check.Grace > spec.Upgrade.Deadline {
		spec.Upgrade.Deadline = check.Grace + model.DefaultSpec().Upgrade.Deadline
	}
}

func value(d *types.Duration) time.Duration {
	if d == nil {
		return 0
	}
	return time.Duration(*d)
}

// placement converts Swarm's constraints.
func (c *converter) placement(s *types.ServiceConfig, spec *model.AppSpec) {
	if s.Deploy == nil {
		return
	}
	maps.Copy(labels(spec), s.Deploy.Labels)
	if n := s.Deploy.Placement.MaxReplicas; n > 0 {
		spec.Constraints = append(spec.Constraints, model.Constraint{Attribute: "hostname", Operator: "MAX_PER", Value: fmt.Sprint(n)})
	}
	for _, text := range s.Deploy.Placement.Constraints {
		m := placed.FindStringSubmatch(text)
		if m == nil {
			c.warn(s.Name, "the constraint %q has no effect: use node.hostname, or node.labels.NAME for an attribute of the nodes", text)
			continue
		}
		one := model.Constraint{Attribute: cmp.Or(m[1], "hostname"), Operator: "IS", Value: m[3]}
		if m[2] == "!=" {
			one.Operator, one.Value = "UNLIKE", regexp.QuoteMeta(m[3])
		}
		spec.Constraints = append(spec.Constraints, one)
	}
}

// placed is a constraint on the name or a label of a node.
var placed = regexp.MustCompile(`^\s*node\.(?:hostname|labels\.([\w.-]+))\s*(==|!=)\s*(.+?)\s*$`)

func labels(spec *model.AppSpec) map[string]string {
	if spec.Labels == nil {
		spec.Labels = map[string]string{}
	}
	return spec.Labels
}

// update converts the way in which a release replaces the previous one. By default old and new
// instances run side by side for a moment, except if they would write to the same files.
func (c *converter) update(s *types.ServiceConfig, spec *model.AppSpec) {
	u := updateConfig(s)
	if u.Monitor > 0 {
		settle := model.Duration(u.Monitor)
		spec.Upgrade.Settle = &settle
		spec.Upgrade.Deadline = max(spec.Upgrade.Deadline, settle+model.DefaultSpec().Upgrade.Deadline)
	}
	share := 1.0
	if u.Parallelism != nil && *u.Parallelism > 0 {
		share = min(1, float64(*u.Parallelism)/float64(max(1, spec.Instances)))
	}
	writes := slices.ContainsFunc(spec.Volumes, func(v model.VolumeMount) bool { return !v.ReadOnly })
	switch {
	case u.Order == "stop-first", u.Order == "" && writes && spec.Instances <= 1:
		spec.Upgrade.MinHealth, spec.Upgrade.MaxOver = 1-share, 0
	case u.Parallelism != nil:
		spec.Upgrade.MaxOver = share
	}
}

// updateConfig returns that of a service, which is empty if the file has none.
func updateConfig(s *types.ServiceConfig) *types.UpdateConfig {
	if s.Deploy == nil || s.Deploy.UpdateConfig == nil {
		return &types.UpdateConfig{}
	}
	return s.Deploy.UpdateConfig
}

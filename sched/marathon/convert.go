package marathon

import (
	"encoding/json"
	"maps"
	"reflect"
	"strings"
	"time"

	"appliance/raft/model"
)

// Defaults of Marathon.
const (
	defaultCPUs      = 1
	defaultMem       = 128 // MiB
	defaultInstances = 1
)

// parse converts a document to a spec, which also contains the document. It returns errors
// in the form of the document; the values are checked by sched.Validate.
func parse(doc map[string]any, id string) (*model.AppSpec, []detail) {
	var d decoder
	doc = maps.Clone(doc)
	for _, f := range readOnlyFields {
		delete(doc, f)
	}
	var in document
	d.decode("", doc, reflect.ValueOf(&in).Elem())
	if len(d.details) > 0 {
		return nil, d.details
	}
	refuseUnsupported(&d, &in)
	def := model.DefaultSpec()
	spec := &def
	spec.ID, spec.Args, spec.User, spec.Labels, spec.Instances = id, in.Args, in.User, in.Labels, defaultInstances
	spec.Resources = model.Resources{CPUs: defaultCPUs, Memory: defaultMem, Disk: in.Disk, GPUs: in.GPUs}
	spec.Env, spec.Constraints = convertEnv(&d, in.Env), convertConstraints(&d, in.Constraints)
	convertUpgrade(in.UpgradeStrategy, &spec.Upgrade)
	spec.Unreachable = convertUnreachable(&d, in.UnreachableStrategy)
	if in.KillGrace != nil {
		spec.KillGrace = seconds(*in.KillGrace)
	}
	if in.DeploymentTimeout != nil {
		spec.Upgrade.Deadline = seconds(*in.DeploymentTimeout)
	}
	if in.Instances != nil {
		spec.Instances = *in.Instances
	}
	if in.CPUs != nil {
		spec.Resources.CPUs = *in.CPUs
	}
	if in.Mem != nil {
		spec.Resources.Memory = *in.Mem
	}
	if in.Cmd != nil {
		spec.Shell = *in.Cmd
	}
	convertContainer(&d, in.Container, spec)
	convertPorts(&d, &in, spec)
	convertChecks(&d, in.HealthChecks, spec)
	spec.Marathon, _ = json.Marshal(doc) // cannot fail: it was decoded from JSON
	return spec, d.details
}

func seconds(s float64) model.Duration { return model.Duration(s * float64(time.Second)) }

// refuseUnsupported adds an error for each field that would be ignored silently.
func refuseUnsupported(d *decoder, in *document) {
	no := func(bad bool, path, fault string) {
		if bad {
			d.add(path, fault)
		}
	}
	no(len(in.URIs) > 0, "/uris", "is not supported: put the files into the image or a volume")
	no(len(in.Fetch) > 0, "/fetch", "is not supported: put the files into the image or a volume")
	no(len(in.StoreURLs) > 0, "/storeUrls", "is not supported: put the files into the image or a volume")
	no(in.IPAddress != nil, "/ipAddress", "is not supported: use networks with mode container/bridge")
	no(in.Residency != nil, "/residency", "is not supported: use an external volume, which is available on every node")
	no(len(in.Secrets) > 0, "/secrets", "is not supported")
	no(len(in.ReadinessChecks) > 0, "/readinessChecks", "is not supported: a task is ready when its healthChecks pass")
	no(in.Check != nil, "/check", "is not supported: use healthChecks")
	no(in.Executor != "" && in.Executor != "//cmd", "/executor", "is not supported: apps run from an image")
	for _, r := range in.Roles {
		no(r != "*", "/acceptedResourceRoles", "role "+r+" does not exist: use a constraint on a node attribute")
	}
}

func convertEnv(d *decoder, in map[string]any) map[string]string {
	if len(in) == 0 {
		return nil
	}
	out := map[string]string{}
	for _, k := range sortedKeys(in) {
		s, ok := in[k].(string)
		if !ok {
			d.add("/env/"+k, "error.expected.jsstring")
		}
		out[k] = s
	}
	return out
}

func convertConstraints(d *decoder, in [][]string) []model.Constraint {
	var out []model.Constraint
	for i, c := range in {
		if len(c) < 2 || len(c) > 3 {
			d.addf(index("/constraints", i), "needs [field, operator] or [field, operator, value]")
			continue
		}
		k := model.Constraint{Attribute: c[0], Operator: c[1]}
		if len(c) == 3 {
			k.Value = c[2]
		}
		out = append(out, k)
	}
	return out
}

func convertUpgrade(in *upgradeStrategy, p *model.UpgradePolicy) {
	p.MinHealth, p.MaxOver = 1, 1
	if in != nil && in.MinimumHealthCapacity != nil {
		p.MinHealth = *in.MinimumHealthCapacity
	}
	if in != nil && in.MaximumOverCapacity != nil {
		p.MaxOver = *in.MaximumOverCapacity
	}
}

// disabled is the unreachableStrategy of apps whose tasks are not replaced.
const disabled = "disabled"

// convertUnreachable returns nil for the default, which is the same in Marathon: both times
// are zero, and a task is replaced as soon as its node is down.
func convertUnreachable(d *decoder, in any) *model.Unreachable {
	const at = "/unreachableStrategy"
	if in == disabled {
		return &model.Unreachable{Never: true}
	}
	var s unreachableStrategy
	d.decode(at, in, reflect.ValueOf(&s).Elem())
	if s.InactiveAfterSeconds < 0 || s.ExpungeAfterSeconds < s.InactiveAfterSeconds {
		d.add(at, "expungeAfterSeconds must not be less than inactiveAfterSeconds, nor that less than 0")
	}
	if s == (unreachableStrategy{}) {
		return nil
	}
	return &model.Unreachable{After: seconds(s.InactiveAfterSeconds), Expunge: seconds(s.ExpungeAfterSeconds)}
}

// checkPause is the interval of checks with an interval of 0.
const checkPause = 100 * time.Millisecond

// convertChecks converts health checks. After one failure a task gets no traffic, as with
// load balancers that use Marathon; after maxConsecutiveFailures it is killed. 0 means never,
// except for the checks that Mesos runs: those kill it after the first failure.
func convertChecks(d *decoder, in []healthCheck, spec *model.AppSpec) {
	or := func(v *float64, or float64) model.Duration {
		if v == nil {
			return seconds(or)
		}
		return seconds(*v)
	}
	for i, h := range in {
		at := index("/healthChecks", i)
		c := model.Check{Path: h.Path, Port: h.PortIndex, Grace: or(h.Grace, 300), Interval: or(h.Interval, 60), Timeout: or(h.Timeout, 20), Failures: 1, KillAfter: 3}
		if h.MaxFailures != nil {
			c.KillAfter = *h.MaxFailures
		}
		if c.KillAfter == 0 && (h.Protocol == "COMMAND" || strings.HasPrefix(h.Protocol, "MESOS_")) {
			c.KillAfter = 1
		}
		if c.Interval == 0 {
			c.Interval = model.Duration(checkPause)
		}
		switch p := strings.TrimPrefix(h.Protocol, "MESOS_"); p {
		case "", "HTTP", "HTTPS", "TCP":
			if c.Type = strings.ToLower(p); p == "" {
				c.Type = "http"
			}
			if c.Type != "tcp" && c.Path == "" {
				c.Path = "/"
			}
			if h.Port != nil {
				c.Port = portIndex(spec, *h.Port)
				if c.Port < 0 {
					d.addf(at+"/port", "%d is not a port of the app: use portIndex", *h.Port)
				}
			}
		case "COMMAND":
			c.Type, c.Path = "command", ""
			if h.Command != nil {
				c.Command = []string{"/bin/sh", "-c", h.Command.Value}
			}
		default:
			d.addf(at+"/protocol", "%q is not known", h.Protocol)
			continue
		}
		spec.Checks = append(spec.Checks, c)
	}
}

// portIndex returns the index of a port number, -1 if the app does not have it.
func portIndex(spec *model.AppSpec, port int) int {
	for i, p := range spec.Ports {
		if p.ContainerPort == port || p.HostPort == port {
			return i
		}
	}
	return -1
}

package sched

import (
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"

	"appliance/raft/model"
)

func validatePorts(f *faults, spec *model.AppSpec) {
	switch spec.Network {
	case "", model.NetworkBridge, model.NetworkHost, model.NetworkNone:
	default:
		f.add("/network", "%q is not known; use bridge, host or none", spec.Network)
	}
	f.check(len(spec.Ports) <= maxPorts, "/ports", "are more than %d", maxPorts)
	names, hosts, inner, public := map[string]bool{}, map[string]bool{}, map[string]bool{}, map[string]bool{}
	for i, p := range spec.Ports {
		at := fmt.Sprintf("/ports(%d)", i)
		f.check(p.Public == 0 || !slices.ContainsFunc(spec.Ports, func(o model.Port) bool { return o.HostPort == p.Public }), at+"/public",
			"%d is a host port too, and only one of them can listen; remove hostPort", p.Public)
		port := func(field string, n int) {
			f.check(n >= 0 && n <= 65535, at+"/"+field, "%d is not a port, use 0-65535", n)
		}
		port("containerPort", p.ContainerPort)
		port("hostPort", p.HostPort)
		port("servicePort", p.ServicePort)
		proto := p.Protocol
		if proto == "" {
			proto = "tcp"
		}
		f.check(proto == "tcp" || proto == "udp", at+"/protocol", "%q is not known; use tcp or udp", p.Protocol)
		port("public", p.Public)
		f.check(p.ProxyProtocol >= 0 && p.ProxyProtocol <= 2, at+"/proxyProtocol", "%d is not a version; use 1 or 2", p.ProxyProtocol)
		f.check(p.ProxyProtocol == 0 || proto == "tcp", at+"/proxyProtocol", "is for tcp only")
		if p.Public != 0 {
			f.check(spec.Network != model.NetworkNone, at+"/public", "%d cannot be used: the app has no network", p.Public)
			f.check(!PortOfNode(p.Public), at+"/public", "%d is used by the node itself; choose another one, it may differ from the container's", p.Public)
			unique(f, public, fmt.Sprintf("%d/%s", p.Public, proto), at+"/public", "public port %s is used twice")
		}
		unique(f, names, p.Name, at+"/name", "name %s is used twice")
		if p.HostPort != 0 {
			unique(f, hosts, fmt.Sprint(p.HostPort), at+"/hostPort", "host port %s is used twice")
		}
		if p.ContainerPort != 0 && spec.Network != model.NetworkHost {
			unique(f, inner, fmt.Sprintf("%d/%s", p.ContainerPort, proto), at+"/containerPort", "container port %s is used twice")
		}
	}
}

// PortOfNode reports whether a port cannot be public: the cluster or SSH uses it, or it is in
// the range for tasks. 443 can be, for an app that has its own certificate: then the others have no HTTPS.
func PortOfNode(port int) bool {
	const ssh, https = 22, 443
	return port != https && (port == ssh || slices.Contains(ReservedPorts, port) ||
		slices.ContainsFunc(model.NodePorts, func(p model.NodePort) bool { return p.Has(port) }))
}

// unique adds key to seen, and an error if it was there already. An empty key is ignored.
func unique(f *faults, seen map[string]bool, key, path, format string) {
	if key == "" {
		return
	}
	f.check(!seen[key], path, format, key)
	seen[key] = true
}

// The size of a volume, in MiB: ext4, for local ones, needs room for its journal, and has no files of 16 TiB.
const (
	minVolumeSize = 16
	maxVolumeSize = 16<<20 - 1
)

func validateVolumes(f *faults, volumes []model.VolumeMount) {
	f.check(len(volumes) <= maxVolumes, "/volumes", "are more than %d", maxVolumes)
	paths := map[string]bool{}
	for i, v := range volumes {
		at := fmt.Sprintf("/volumes(%d)", i)
		sources := slices.DeleteFunc([]string{v.Name, v.HostPath, v.NFS}, func(s string) bool { return s == "" })
		f.check(len(sources) == 1, at, "needs one of name, hostPath and nfs")
		f.check(v.Name == "" || model.ValidVolumeName(strings.ReplaceAll(v.Name, "{instance}", "0")), at+"/name", "%q: use up to 63 of a-z, A-Z, 0-9, _ . -, with a letter or digit first", v.Name)
		f.check(v.Name != "" || !v.Local, at+"/local", "is for cluster volumes only")
		f.check(v.Size == 0 || v.Name != "" && (!v.ReadOnly || v.Local), at+"/size", "is for local volumes, and other cluster volumes that the app writes to")
		f.check(v.Size == 0 || v.Size >= minVolumeSize && v.Size <= maxVolumeSize, at+"/size", "%d: write MiB, from %d to %d", v.Size, minVolumeSize, maxVolumeSize)
		_, _, ok := model.ParseExport(v.NFS)
		f.check(v.NFS == "" || ok, at+"/nfs", "%q: write the server and a clean absolute path, as in files.example.org:/srv/photos", v.NFS)
		f.check(v.HostPath == "" || absolute(v.HostPath), at+"/hostPath", "%q must be a clean absolute path", v.HostPath)
		f.check(absolute(v.Path) && v.Path != "/", at+"/path", "%q must be a clean absolute path below /", v.Path)
		unique(f, paths, v.Path, at+"/path", "path %s is used twice")
		first := volumes[slices.IndexFunc(volumes, func(o model.VolumeMount) bool { return o.Name == v.Name })]
		f.check(v.Name == "" || v.Local == first.Local, at+"/local", "differs from that of the volume's mount at %s; write it for both", first.Path)
		f.check(!v.Local || v.Size == 0 || first.Size != 0, at+"/size", "is missing at %s, where the local volume is mounted first; write it for both", first.Path)
	}
}

func absolute(p string) bool {
	return path.IsAbs(p) && path.Clean(p) == p && !strings.Contains(p, "\x00")
}

func validateChecks(f *faults, spec *model.AppSpec) {
	f.check(len(spec.Checks) <= maxChecks, "/checks", "are more than %d", maxChecks)
	for i, c := range spec.Checks {
		at := fmt.Sprintf("/checks(%d)", i)
		if c.Type == model.CheckNone {
			f.check(len(spec.Checks) == 1, at+"/type", "none excludes other checks")
			continue
		}
		switch c.Type {
		case "http", "https", "tcp":
			f.check(c.Port >= 0 && c.Port < len(spec.Ports), at+"/port", "index %d: the app has %d ports", c.Port, len(spec.Ports))
			f.check(c.Path == "" || strings.HasPrefix(c.Path, "/"), at+"/path", "%q must begin with /", c.Path)
		case "command":
			f.check(len(c.Command) > 0, at+"/command", "is missing")
		default:
			f.add(at+"/type", "%q is not known; use http, https, tcp, command or none", c.Type)
		}
		f.check(c.Interval > 0, at+"/interval", "is %s, must be above 0; remove it for the default", c.Interval)
		f.check(c.Timeout > 0, at+"/timeout", "is %s, must be above 0; remove it for the default", c.Timeout)
		f.check(c.Grace >= 0, at+"/grace", "is negative")
		f.check(c.Failures >= 0, at+"/failures", "is negative")
		f.check(c.KillAfter >= 0, at+"/killAfter", "is negative")
	}
}

var hostName = regexp.MustCompile(`^(\*\.)?[a-z0-9]([a-z0-9-]*[a-z0-9])?(\.[a-z0-9]([a-z0-9-]*[a-z0-9])?)*$`)

// escape is one of a URL (RFC 3986, 2.1).
var escape = regexp.MustCompile(`%[[:xdigit:]]{2}`)

func validateRoutes(f *faults, spec *model.AppSpec) {
	f.check(len(spec.Routes) <= maxRoutes, "/routes", "are more than %d", maxRoutes)
	seen := map[string]bool{}
	for i, r := range spec.Routes {
		at := fmt.Sprintf("/routes(%d)", i)
		f.check(r.Host == "*" || len(r.Host) <= 253 && hostName.MatchString(r.Host), at+"/host", "%q is not a host name, nor * for all", r.Host)
		f.check(r.Path == "" || strings.HasPrefix(r.Path, "/"), at+"/path", "%q must begin with /", r.Path)
		f.check(r.HSTS >= 0, at+"/hsts", "is negative")
		f.check(r.Port >= 0 && r.Port < max(len(spec.Ports), 1), at+"/port", "index %d: the app has %d ports", r.Port, len(spec.Ports))
		f.check(!escape.MatchString(r.Path), at+"/path", "%q would match no request: write the characters themselves, not their escapes", r.Path)
		f.check(!r.ExactPath || !r.TextPrefix, at+"/exactPath", "excludes textPrefix")
		unique(f, seen, r.Place(), at, "%s is used twice")
		validateRules(f, at, &r)
	}
}

func validateVars(f *faults, at string, vars map[string]string) {
	size := 0
	for k, v := range vars {
		f.check(k != "" && !strings.ContainsAny(k, "=\x00"), at, "name %q is empty or has a =", k)
		f.check(!strings.Contains(v, "\x00"), at+"/"+k, "has a zero byte")
		size += len(k) + len(v)
	}
	f.check(len(vars) <= maxVars, at, "has %d entries, at most %d are allowed", len(vars), maxVars)
	f.check(size <= maxVarBytes, at, "has %d bytes, at most %d are allowed", size, maxVarBytes)
}

package compose

import (
	"fmt"
	"slices"
	"strings"
)

// Effect is what a field does here.
type Effect string

// The effects.
const (
	Works   Effect = "works"
	Ignored Effect = "no effect" // a warning lists it
	Refused Effect = "refused"   // without it the app would be less safe than its file says, or incomplete
)

// Field is a row of the table of fields.
type Field struct {
	In     string // path of the object that has the field, in which * is any name and [] any item
	Names  string // of one or several fields, separated by spaces
	Effect Effect
	Note   string
	// Fine reports whether a value needs no warning, because the cluster
	// behaves that way anyway. If nil, only empty values and false need none.
	Fine func(value any) bool
}

// Paths returns the full path of each field in the row.
func (f Field) Paths() []string {
	names := strings.Fields(f.Names)
	for i, name := range names {
		names[i] = strings.TrimPrefix(f.In+"."+name, ".")
	}
	return names
}

// asks reports whether a value needs a warning or a refusal.
func (f Field) asks(value any) bool {
	switch v := value.(type) {
	case nil:
		return false
	case bool:
		return v
	case string:
		if v == "" {
			return false
		}
	case []any:
		if len(v) == 0 {
			return false
		}
	}
	return f.Fine == nil || !f.Fine(value)
}

func oneOf(fine ...string) func(any) bool {
	return func(v any) bool { return slices.Contains(fine, fmt.Sprint(v)) }
}

// looser reports whether all security options ask for what every container has, or for
// less protection.
func looser(value any) bool {
	list, _ := value.([]any)
	return !slices.ContainsFunc(list, func(v any) bool {
		option := strings.ReplaceAll(fmt.Sprint(v), "=", ":")
		return !slices.Contains([]string{"no-new-privileges", "no-new-privileges:true", "no-new-privileges:false", "seccomp:unconfined",
			"apparmor:unconfined", "label:disable", "systempaths:unconfined"}, option)
	})
}

const (
	service   = "services.*"
	deploy    = service + ".deploy"
	resources = deploy + ".resources"
)

// checked returns Fields, and a row for each object in which the extension has no meaning.
func checked() []Field {
	rows := slices.Clone(Fields)
	done := map[string]bool{"": true, service: true, "volumes.*": true}
	for _, f := range Fields {
		if !done[f.In] {
			done[f.In] = true
			rows = append(rows, Field{f.In, Extension, Ignored, "write it at the top of the file, directly at a service, or at a volume of the top level", nil})
		}
	}
	return rows
}

// Fields has every field of the Compose specification. A row without effect also
// covers the fields below it.
var Fields = []Field{
	{"", "name", Works, "the project, which is the middle of the apps' ids: /test/shop/web. Default: the directory's name", nil},
	{"", "services include", Works, "", nil},
	{"", "version", Works, "has no meaning in Compose either", nil},
	{"", "volumes networks secrets configs", Works, "see below", nil},
	{"", "models jobs", Ignored, "", nil},
	{"include.[]", "path project_directory env_file", Works, "", nil},

	{service, "image", Works, "the image of this name in the cluster's registry, else that of Docker Hub or the registry it names", nil},
	{service, "command entrypoint", Works, "as in Docker, an empty command is that of the image, and an empty entrypoint is none", nil},
	{service, "working_dir user", Works, "", nil},
	{service, "environment env_file", Works, "values arrive as they are written, also 01234 and 1.10. {env} and {instance} are replaced as in app files", nil},
	{service, "labels label_file", Works, "labels of the app; SERVICE_NAME and the like name it in the catalog, and [those for Traefik](#labels-for-traefik) become routes", nil},
	{service + ".env_file.[]", "path required format", Works, "", nil},
	{service, "extends profiles", Works, "", nil},
	{service + ".extends", "file service", Works, "", nil},
	{service, "scale", Works, "number of instances; without it, deploy keeps the present number", nil},

	{service, "ports", Works, "8000:80 opens port 8000 on every node with ingress. Port 80 becomes a route for all host names without a route of their own. 80 alone, and 127.0.0.1:8000:80, stay inside the cluster", nil},
	{service + ".ports.[]", "target published protocol", Works, "a port that the node itself uses, such as 8080 and 5000, is moved up by 10000, with a warning", nil},
	{service + ".ports.[]", "host_ip", Refused, "an address other than 127.0.0.1 and 0.0.0.0: the port would be open on all of them", oneOf("127.0.0.1", "::1", "0.0.0.0", "::")},
	{service + ".ports.[]", "mode", Ignored, "", oneOf("ingress", "host")},
	{service + ".ports.[]", "name app_protocol", Ignored, "", nil},
	{service, "expose", Works, "other apps reach the port; a port that another service mentions as NAME:PORT needs no expose", nil},
	{service, "networks", Works, "every app of the cluster can reach every other. There is a warning if the file separates services", nil},
	{service + ".networks.*", "aliases", Works, "further names for the other services", nil},
	{service + ".networks.*", "driver_opts gw_priority interface_name ipv4_address ipv6_address link_local_ips mac_address priority use_service_name_alias", Ignored, "", nil},
	{service, "network_mode", Refused, "service:NAME and container:NAME, since traffic would take another way, for example around a VPN. host, bridge and none work; with host, only the cluster's machines reach the ports", oneOf("host", "bridge", "none", "default")},
	{service, "extra_hosts", Works, "also host-gateway", nil},
	{service, "container_name hostname", Works, "further names for the other services", nil},
	{service, "domainname", Ignored, "", nil},
	{service, "links", Works, "as depends_on; the second name in db:database is a name for all services", nil},
	{service, "external_links", Ignored, "", nil},
	{service, "dns dns_opt dns_search", Ignored, "the nodes' DNS server answers, and asks those of the node", nil},
	{service, "mac_address", Ignored, "", nil},

	{service, "depends_on", Works, "", nil},
	{service + ".depends_on.*", "condition required", Works, "service_started, service_healthy and service_completed_successfully", nil},
	{service + ".depends_on.*", "restart", Ignored, "", nil},
	{service, "restart", Works, "an instance that ends is always replaced, also without this field. Exception: the service runs once, because another service waits for its completion, or because it has restart: \"no\", no ports and no health check", nil},
	{service, "healthcheck", Works, "an instance without success gets no traffic", nil},
	{service + ".healthcheck", "test interval timeout retries start_period disable", Works, "", nil},
	{service + ".healthcheck", "start_interval", Ignored, "until the first success it runs all the time", nil},
	{service, "stop_signal", Works, "", nil},
	{service, "stop_grace_period", Works, "begins when the requests in progress have ended, after 30 s at the latest; `x-appliance: {drain: 5m}` changes that", nil},
	{service, "pre_start post_start pre_stop", Refused, "the commands would not run", nil},

	{service, "volumes", Works, "", nil},
	{service + ".volumes.[]", "type source target read_only", Works, "see [volumes](#volumes)", nil},
	{service + ".volumes.[]", "consistency", Ignored, "", nil},
	{service + ".volumes.[]", "bind volume tmpfs", Works, "", nil},
	{service + ".volumes.[]", "image", Refused, "the files would be missing", nil},
	{service + ".volumes.[].bind", "create_host_path", Works, "", nil},
	{service + ".volumes.[].bind", "propagation recursive selinux", Ignored, "", nil},
	{service + ".volumes.[].volume", "nocopy", Works, "a new volume is always empty", nil},
	{service + ".volumes.[].volume", "subpath", Refused, "the program would find other files", nil},
	{service + ".volumes.[].volume", "labels", Ignored, "", nil},
	{service + ".volumes.[].tmpfs", "size mode", Works, "", nil},
	{service, "volumes_from", Refused, "the files would be missing; name the volumes in both services", nil},
	{service, "tmpfs", Works, "with its size and mode; it is always noexec, nosuid and nodev. Other options have no effect, with a warning", nil},
	{service, "shm_size read_only", Works, "", nil},
	{service, "storage_opt", Ignored, "", nil},

	{service, "secrets configs", Works, "", nil},
	{service + ".secrets.[]", "source target mode uid gid", Works, "a target in a subdirectory of /run/secrets is refused; other directories work", nil},
	{service + ".configs.[]", "source target mode uid gid", Works, "", nil},

	{service, "cpus mem_limit pids_limit", Works, "mem_limit and pids_limit are limits; cpus is a share, which counts while the processors are busy. A node has room as long as the sums fit", nil},
	{service, "mem_reservation", Works, "without a limit, it is one", nil},
	{service, "cpu_count cpu_percent cpu_period cpu_quota cpu_rt_period cpu_rt_runtime cpu_shares cpuset mem_swappiness memswap_limit oom_kill_disable oom_score_adj blkio_config", Ignored, "use cpus and mem_limit", nil},
	{service, "ulimits sysctls init cap_add cap_drop privileged", Works, "", nil},
	{service + ".ulimits.*", "soft hard", Works, "", nil},
	{service, "security_opt", Refused, "custom profiles. no-new-privileges is always on, and weaker settings have no effect", looser},
	{service, "runtime", Refused, "a sandbox such as runsc; others have no effect", oneOf("runc", "crun", "nvidia", "io.containerd.runc.v2")},
	{service, "userns_mode", Refused, "other than host", oneOf("host")},
	{service, "group_add umask cgroup cgroup_parent ipc pid uts isolation platform credential_spec", Ignored, "", nil},
	{service, "devices gpus device_cgroup_rules", Ignored, "the container has no devices, unless it is privileged", nil},
	{service, "use_api_socket", Ignored, "", nil},
	{service, "logging", Ignored, "the nodes keep and rotate the output", nil},
	{service, "stdin_open tty attach annotations develop", Ignored, "", nil},
	{service, "pull_policy", Works, "each deployment asks the registry which image the tag means", nil},
	{service, "pull_refresh_after models", Ignored, "", nil},
	{service, "provider", Refused, "it is not a container", nil},

	{service, "build", Works, "see [images](#images)", nil},
	{service + ".build", "context dockerfile", Works, "", nil},
	{service + ".build", "args target additional_contexts dockerfile_inline labels ssh secrets", Works, "only Docker can build such an image", nil},
	{service + ".build.secrets.[]", "source target uid gid mode", Works, "", nil},
	{service + ".build", "cache_from cache_to entitlements extra_hosts isolation network no_cache no_cache_filter platforms privileged provenance pull sbom shm_size tags ulimits", Ignored, "", nil},

	{service, "deploy", Works, "", nil},
	{deploy, "replicas labels", Works, "", nil},
	{deploy, "mode", Ignored, "write replicas instead of global", oneOf("replicated")},
	{deploy, "endpoint_mode", Ignored, "", oneOf("vip")},
	{deploy, "resources placement restart_policy update_config", Works, "", nil},
	{deploy, "rollback_config", Ignored, "", nil},
	{resources, "limits reservations", Works, "reservations count if there is no limit", nil},
	{resources + ".limits", "cpus memory pids", Works, "", nil},
	{resources + ".reservations", "cpus memory", Works, "", nil},
	{resources + ".reservations", "devices generic_resources", Ignored, "", nil},
	{deploy + ".placement", "constraints", Works, "node.hostname and node.labels.NAME, which is an attribute of the node", nil},
	{deploy + ".placement", "max_replicas_per_node", Works, "", nil},
	{deploy + ".placement", "preferences", Ignored, "instances are spread over the nodes", nil},
	{deploy + ".restart_policy", "condition", Works, "as restart", nil},
	{deploy + ".restart_policy", "delay max_attempts window", Ignored, "restarts are 1 s to 2 min apart", nil},
	{deploy + ".update_config", "parallelism order monitor", Works, "the default is start-first, unless old and new would write to the same files", nil},
	{deploy + ".update_config", "delay max_failure_ratio", Ignored, "", nil},
	{deploy + ".update_config", "failure_action", Ignored, "a failing release is always rolled back", oneOf("rollback")},

	{"volumes.*", "name external", Works, "the cluster volume PROJECT-VOLUME-ENV, or the one with the given name. An external one must exist: `appliance volumes create NAME --env ENV`", nil},
	{"volumes.*.external", "name", Works, "", nil},
	{"volumes.*", "driver", Refused, "the data would be elsewhere", oneOf("local", "default")},
	{"volumes.*", "driver_opts", Refused, "the data would be elsewhere. A directory of this machine (o: bind) works, and so does one of an NFS server (type: nfs)", knownOptions},
	{"volumes.*", "labels", Ignored, "", nil},
	{"networks.*", "name external attachable", Works, "there is one network for all apps", nil},
	{"networks.*.external", "name", Works, "", nil},
	{"networks.*", "driver", Ignored, "", oneOf("bridge", "overlay", "default")},
	{"networks.*", "ipam driver_opts labels enable_ipv4 enable_ipv6", Ignored, "use names instead of addresses", nil},
	{"networks.*", "internal", Refused, "the services could reach the internet", nil},
	{"secrets.*", "file environment name external", Works, "stored as a secret of the cluster, encrypted. It cannot be empty. An external one must exist: `appliance secret put NAME`", nil},
	{"secrets.*.external", "name", Works, "", nil},
	{"secrets.*", "driver driver_opts template_driver", Refused, "the value would be another one", nil},
	{"secrets.*", "labels", Ignored, "", nil},
	{"configs.*", "file environment content", Works, "text, stored in the release", nil},
	{"configs.*", "name", Works, "", nil},
	{"configs.*", "external template_driver", Refused, "the text would be missing", nil},
	{"configs.*", "labels", Ignored, "", nil},
}

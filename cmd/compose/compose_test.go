package compose

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"appliance/raft/model"
	"appliance/sched"

	"github.com/compose-spec/compose-go/v2/schema"
	"go.yaml.in/yaml/v4"
)

var update = flag.Bool("update", false, "write the table in COMPOSE.md")

// write creates files, given as name and content, and returns their directory: "shop".
func write(t testing.TB, files ...string) string {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "shop")
	for i := 0; i < len(files); i += 2 {
		path := filepath.Join(dir, files[i])
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(files[i+1]), 0o644)); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

func load(t testing.TB, dir string, names ...string) *Loaded {
	t.Helper()
	o := Options{}
	for _, name := range names {
		o.Files = append(o.Files, filepath.Join(dir, name))
	}
	l, err := Load(context.Background(), o)
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// here is a machine that runs apps, with the real files.
var here = Machine{Node: "ms1", Read: ReadFile}

// convert returns the services of a file by name.
func convert(t testing.TB, text string, files ...string) (map[string]Service, *Project) {
	t.Helper()
	p, err := Convert(load(t, write(t, append(files, "compose.yaml", text)...), "compose.yaml"), here)
	if err != nil {
		t.Fatal(err)
	}
	out := map[string]Service{}
	for _, s := range p.Services {
		out[s.Name] = s
		s.Spec.ID = "/test/" + s.App
		spec := s.Spec.InEnv("test")
		if err := sched.Validate(&spec); err != nil {
			t.Errorf("%s is not valid: %v", s.Name, err)
		}
	}
	return out, p
}

// Values reach the container as they are written, whichever way they come.
func TestValuesArriveAsWritten(t *testing.T) {
	t.Setenv("SET", "0815")
	dir := write(t, "compose.yaml", `
x-common: &common {ANCHOR: 01234, OVERRIDDEN: 01}
include: [more/included.yaml]
services:
  web:
    image: web
    extends: {file: more/base.yaml, service: base}
    environment:
      <<: *common
      ACCOUNT: 012345678901
      VERSION: 1.10
      DEBUG: True
      DAY: 2024-01-02
      HEX: 0x1F
      LONG: 123456789012345678901234
      PLAIN: 42
      WORD: no
      QUOTED: "007"
      INTERPOLATED: ${SET}
      DEFAULT: ${UNSET:-0123}
    cpus: 0.50
    read_only: True
  list:
    image: web
    environment: [ZIP=01234, RATIO=1.10]
`, "override.yaml", "services: {web: {environment: {OVERRIDDEN: 02, MERGED: 0o17}}}",
		"more/included.yaml", "services: {job: {image: job, environment: {ZIP: 04103}, env_file: vars}}", "more/vars", "FILE=01\n",
		"more/base.yaml", "services: {base: {environment: {BASE: 0099}, volumes: ['./data:/data']}}")
	l := load(t, dir, "compose.yaml", "override.yaml")
	want := map[string]map[string]string{
		"web": {"ANCHOR": "01234", "OVERRIDDEN": "02", "MERGED": "0o17", "ACCOUNT": "012345678901", "VERSION": "1.10", "DEBUG": "True", "DAY": "2024-01-02",
			"HEX": "0x1F", "LONG": "123456789012345678901234", "PLAIN": "42", "WORD": "no", "QUOTED": "007", "INTERPOLATED": "0815", "DEFAULT": "0123", "BASE": "0099"},
		"list": {"ZIP": "01234", "RATIO": "1.10"},
		"job":  {"ZIP": "04103", "FILE": "01"},
	}
	for name, vars := range want {
		if got := map[string]string(l.Services[name].Environment.ToMapping()); !maps.Equal(got, vars) {
			t.Errorf("%s: %v\nwant %v", name, got, vars)
		}
	}
	web := l.Services["web"]
	if web.CPUS != 0.5 || !web.ReadOnly || web.Volumes[0].Source != filepath.Join(dir, "more/data") || l.Name != "shop" {
		t.Errorf("cpus %v, read_only %v, volume %s, project %s", web.CPUS, web.ReadOnly, web.Volumes[0].Source, l.Name)
	}
}

// A plain value can be any word, also one that YAML uses in other places.
func TestNoValueIsLost(t *testing.T) {
	for _, word := range []string{"<<", "=", "<", ".inf", "-.5", "1_000", "0b11", "1e3", "12:30:45", "off"} {
		l := load(t, write(t, "compose.yaml", strings.ReplaceAll(`
x-base: &base {image: web}
services:
  web:
    <<: *base
    command: [a, WORD, b]
    environment:
      VALUE: WORD
`, "WORD", word)), "compose.yaml")
		web := l.Services["web"]
		if value := web.Environment.ToMapping()["VALUE"]; value != word || !slices.Equal(web.Command, []string{"a", word, "b"}) || web.Image != "web" {
			t.Errorf("%s: the variable is %q, the command %q, the image %q", word, value, web.Command, web.Image)
		}
	}
}

// quote changes only how values are read, and only those that would change.
func FuzzQuote(f *testing.F) {
	for _, seed := range []string{"a: 01234\nb: [1.10, {c: True}]", "&x a: &y 010\nb: *y", "a: !reset null\n<<: {d: 1e3}", "- 2024-01-01\n- ~\n- ''", "a: |\n  01\n"} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, raw []byte) {
		var doc, again yaml.Node
		var before []string
		if yaml.Unmarshal(raw, &doc) != nil || doc.Kind == 0 || doc.Content[0].Kind == yaml.ScalarNode {
			return // no Compose file
		}
		scalars(&doc, &before)
		quote(&doc)
		out, err := yaml.Marshal(&doc)
		if err != nil || yaml.Unmarshal(out, &again) != nil {
			return // what the library cannot write is left to compose-go
		}
		var after []string
		scalars(&again, &after)
		if !slices.Equal(before, after) {
			t.Errorf("%q became %q:\n%s", before, after, out)
		}
		if quote(&again) {
			t.Errorf("a second time changes it again:\n%s", out)
		}
	})
}

func scalars(n *yaml.Node, out *[]string) {
	if n.Kind == yaml.ScalarNode {
		*out = append(*out, n.Value)
	}
	for _, c := range n.Content {
		scalars(c, out)
	}
}

func TestServicesBecomeApps(t *testing.T) {
	services, p := convert(t, `
services:
  web_app:
    image: web:2
    ports: ["80:8000", "8080:9000", "127.0.0.1:5001:5001", "3000", "53:53/udp"]
    depends_on: {db: {condition: service_healthy}, migrate: {condition: service_completed_successfully}}
    environment: {DB_URL: "postgres://u:p@db:5432/shop", CACHE: "shop_redis:6379"}
    deploy: {replicas: 3, resources: {limits: {cpus: "0.1", memory: 64M}}, update_config: {parallelism: 1, order: start-first}}
    stop_grace_period: 0s
    secrets: [key]
    configs: [{source: settings, target: /etc/settings, mode: 0440}]
  migrate: {image: web:2, command: ["migrate"], depends_on: [db], volumes: ["uploads:/u"]}
  db:
    image: postgres:17
    volumes: ["data:/var/lib/postgresql/data", "./init.sql:/init.sql:ro", "uploads:/u:ro", "./dump:/dump"]
    tmpfs: /run:size=64m
    shm_size: 128m
    healthcheck: {test: ["CMD-SHELL", "pg_isready"], interval: 5s, retries: 4, start_period: 10s}
  cache: {image: redis, container_name: shop_redis, networks: {default: {aliases: [kv]}}, entrypoint: [], command: redis-server --save 60 1, restart: "no"}
volumes: {data: {}, uploads: {name: files}}
secrets: {key: {file: ./key}}
configs: {settings: {content: "a=1"}}
`, "init.sql", "select 1", "key", "secret")
	if p.Name != "shop" || !reflect.DeepEqual(order(p), []string{"cache", "db", "migrate", "web_app"}) {
		t.Errorf("%s: %v", p.Name, order(p))
	}
	web, db := services["web_app"], services["db"]
	if web.App != "shop/web-app" || !web.Counted || db.Counted || !services["migrate"].Spec.Once || services["cache"].Spec.Once {
		t.Errorf("%+v", services)
	}
	wantPorts := []model.Port{{ContainerPort: 8000}, {ContainerPort: 9000, Public: 18080}, {ContainerPort: 5001}, {ContainerPort: 3000}, {ContainerPort: 53, Protocol: "udp", Public: 10053}}
	if !reflect.DeepEqual(web.Spec.Ports, wantPorts) || !reflect.DeepEqual(web.Spec.Routes, []model.Route{{Host: "*"}}) {
		t.Errorf("ports %+v, routes %+v", web.Spec.Ports, web.Spec.Routes)
	}
	if !reflect.DeepEqual(db.Spec.Ports, []model.Port{{ContainerPort: 5432}}) || services["cache"].Spec.Ports[0].ContainerPort != 6379 {
		t.Errorf("ports that are only mentioned: %+v", db.Spec.Ports)
	}
	if got := db.Spec.Volumes; got[0].Name != "shop-data-{env}" || got[0].Shared || got[1].Name != "files" || !got[1].ReadOnly || got[2].HostPath == "" {
		t.Errorf("%+v", got)
	}
	if u := db.Spec.Upgrade; u.MinHealth != 0 || u.MaxOver != 0 {
		t.Errorf("two database servers would run on the same files: %+v", u)
	}
	if got := db.Spec.Container; got.Files[0].Content != "select 1" || got.Tmpfs[0].Size != 64 || got.ShmSize != 128 {
		t.Errorf("%+v", got)
	}
	if got := web.Spec.Container.Files; got[0].Secret != "shop-key" || got[0].Target() != "/run/secrets/key" || got[1].Mode != 0o440 || string(p.Secrets[0].Value) != "secret" {
		t.Errorf("%+v", got)
	}
	if got := web.Spec.Resources; got.CPUs != 0.1 || got.Memory != 64 {
		t.Errorf("%+v", got)
	}
	if got := services["cache"].Spec; !slices.Equal(got.Command, []string{"redis-server", "--save", "60", "1"}) || got.Args != nil {
		t.Errorf("%q %q", got.Command, got.Args)
	}
	if got := services["cache"].Spec.Aliases; !slices.Equal(got, []string{"kv", "shop-redis"}) {
		t.Errorf("%q", got)
	}
	raw, err := web.Document()
	if err != nil {
		t.Fatal(err)
	}
	back, err := model.ParseSpec(raw, model.DecodeStrict)
	again, _ := json.Marshal(back)
	if want, _ := json.Marshal(web.Spec); err != nil || back.KillGrace != 0 || string(again) != string(want) {
		t.Errorf("the document says something else (%v):\n%s\n%s", err, again, want)
	}
}

func TestLimitOfProcesses(t *testing.T) {
	services, _ := convert(t, `
services:
  default: {image: x}
  some: {image: x, pids_limit: 50}
  unlimited: {image: x, pids_limit: -1}
  too: {image: x, deploy: {resources: {limits: {pids: -1}}}}
`)
	for name, want := range map[string]int{"default": 0, "some": 50, "unlimited": -1, "too": -1} {
		spec := services[name].Spec
		if got := spec.ContainerOptions().Pids; got != want {
			t.Errorf("%s: %d, want %d", name, got, want)
		}
	}
}

// Everybody who may see the spec could read a key in it.
func TestPrivateFilesBecomeSecrets(t *testing.T) {
	dir := write(t, "compose.yaml", "services: {web: {image: web, volumes: ['./tls.key:/etc/nginx/tls.key:ro']}}", "tls.key", "PRIVATE")
	if err := os.Chmod(filepath.Join(dir, "tls.key"), 0o600); err != nil {
		t.Fatal(err)
	}
	p, err := Convert(load(t, dir, "compose.yaml"), here)
	if err != nil {
		t.Fatal(why(err))
	}
	const name = "shop-web-etc-nginx-tls.key"
	want := []model.ContainerFile{{Path: "/etc/nginx/tls.key", Secret: name, Mode: 0o600}}
	if owner := uint32(os.Geteuid()); owner != 0 {
		want[0].UID = &owner
	}
	if got := p.Services[0].Spec.Container.Files; !reflect.DeepEqual(got, want) || !reflect.DeepEqual(p.Secrets, []Secret{{name, []byte("PRIVATE")}}) {
		t.Errorf("%+v, secrets %q", got, p.Secrets)
	}
}

// A file that the service writes to is mounted like a directory.
func TestMissingDirectoriesAreMade(t *testing.T) {
	services, _ := convert(t, `
services:
  proxy:
    image: traefik
    volumes: ["./acme.json:/acme.json", "./logs/{env}:/logs", {type: bind, source: ./absent, target: /absent, bind: {create_host_path: false}}, "disk:/data"]
volumes:
  disk: {driver_opts: {type: none, o: bind, device: /mnt/absent/data}}
`, "acme.json", "{}")
	proxy := services["proxy"]
	if len(proxy.Directories) != 2 {
		t.Fatal("to be made are", proxy.Directories)
	}
	if err := proxy.MakeDirectories("test"); err != nil {
		t.Fatal(err)
	}
	dir := filepath.Dir(proxy.Spec.Volumes[0].HostPath)
	if info, err := os.Stat(filepath.Join(dir, "logs/test")); err != nil || !info.IsDir() {
		t.Error(err)
	}
	if _, err := os.Stat(filepath.Join(dir, "absent")); err == nil {
		t.Error("a directory was made that must exist")
	}
}

func order(p *Project) (names []string) {
	for _, s := range p.Services {
		names = append(names, s.Name)
	}
	return names
}

// As with Docker, a file may leave a part of the image's settings as it is.
func TestImageCompletesTheFile(t *testing.T) {
	services, _ := convert(t, `
services:
  bare: {image: web, entrypoint: []}
  same: {image: web, command: []}
  slow: {image: web, command: serve, healthcheck: {interval: 1m, start_period: 0s}}
`)
	check := model.DockerCheck([]string{"CMD", "up"}, 5*time.Second, 2*time.Second, 10*time.Second, 4)
	for name, want := range map[string]bool{"bare": true, "same": false, "slow": true} {
		s := services[name]
		if got := s.Complete(nil, []string{"serve"}, check); got != want || s.Complete(nil, []string{"serve"}, check) {
			t.Errorf("%s: changed %v, want %v once", name, got, want)
		}
		services[name] = s
	}
	if got := services["bare"].Spec; !slices.Equal(got.Command, []string{"serve"}) || got.Checks != nil {
		t.Errorf("%+v", got)
	}
	want := model.DockerCheck([]string{"CMD", "up"}, time.Minute, 2*time.Second, 10*time.Second, 4)
	if got := services["slow"].Spec; !reflect.DeepEqual(got.Checks, []model.Check{*want}) || len(got.Command) != 0 {
		t.Errorf("%+v, want %+v", got, want)
	}
}

func TestExtensionReplacesFields(t *testing.T) {
	services, _ := convert(t, `
services:
  web: {image: web, ports: ["80:8000"], x-appliance: {routes: [{host: "shop-{env}"}], instances: 2, upgrade: {settle: 10s}, checks: [{type: http, path: /}]}}
`)
	web := services["web"]
	if web.Spec.Routes[0].Host != "shop-{env}" || !web.Counted || web.Spec.Upgrade.Settle == nil || web.Spec.Upgrade.MinHealth != 1 || web.Spec.Checks[0].KillAfter != 15 {
		t.Errorf("%+v", web.Spec)
	}
}

// Nothing but the order of a deployment and the constraint keeps a database in a directory whole.
func TestExtensionKeepsDirectoriesSafe(t *testing.T) {
	services, _ := convert(t, `
services:
  settles: {image: db, volumes: ["./a:/data"], x-appliance: {upgrade: {settle: 10s}}}
  placed: {image: db, volumes: ["./b:/data"], x-appliance: {constraints: [{attribute: disk, operator: IS, value: ssd}]}}
  spread: {image: db, volumes: ["./d:/data"], x-appliance: {upgrade: {maxOver: 0}, constraints: [{attribute: hostname, operator: UNIQUE}]}}
  named: {image: db, volumes: ["./e:/data"], x-appliance: {constraints: [{attribute: hostname, operator: LIKE, value: db1}]}}
  listed: {image: db, x-appliance: {volumes: [{nfs: "files:/db", path: /data}]}}
  overlaps: {image: web, volumes: ["./c:/data"], x-appliance: {upgrade: {maxOver: 1}}}
  media: {image: web, volumes: ["media:/media"], deploy: {update_config: {order: start-first}}}
volumes:
  media: {driver_opts: {type: none, o: bind, device: /mnt/media}, x-appliance: {shared: true}}
`)
	for name, want := range map[string]struct {
		maxOver float64
		node    string
	}{"settles": {0, "ms1"}, "placed": {0, "ms1"}, "spread": {0, "ms1"}, "named": {0, ""}, "listed": {0, ""}, "overlaps": {1, "ms1"}, "media": {1, "ms1"}} {
		if s := services[name].Spec; s.Upgrade.MaxOver != want.maxOver || s.Upgrade.MinHealth != want.maxOver || s.PinnedTo() != want.node || s.Volumes[0].Shared != (name == "media") {
			t.Errorf("%s: %+v on %q with %+v", name, s.Upgrade, s.PinnedTo(), s.Volumes)
		}
	}
}

// Every field that is not supported is a warning or an error, and never lost.
func TestNothingIsIgnoredInSilence(t *testing.T) {
	for _, c := range []struct{ name, service, warning, refusal string }{
		{name: "no effect", service: "domainname: shop", warning: "web: domainname has no effect"},
		{name: "false asks for nothing", service: "tty: false"},
		{name: "unsafe", service: "network_mode: 'service:vpn'", refusal: "web: network_mode"},
		{name: "the node's network", service: "network_mode: host", warning: "web: only the cluster's machines reach the ports"},
		{name: "the node's network with a public port", service: "network_mode: host, x-appliance: {ports: [{hostPort: 8123, public: 9123}]}"},
		{name: "always on", service: "security_opt: ['no-new-privileges:true']"},
		{name: "a profile of one's own", service: "security_opt: ['seccomp=./profile.json']", refusal: "security_opt"},
		{name: "a hook that would not run", service: "post_start: [{command: [x]}]", refusal: "post_start"},
		{name: "the node's port", service: "ports: ['5000:80']", warning: "port 5000 belongs to the node itself; the service is at port 15000"},
		{name: "one address only", service: "ports: ['10.0.0.1:81:80']", refusal: "ports.host_ip"},
		{name: "Docker's socket", service: "volumes: ['/var/run/docker.sock:/var/run/docker.sock']", warning: "there is no Docker"},
		{name: "an anonymous volume", service: "volumes: ['/data']", warning: "lost with each instance"},
		{name: "a volume of one letter", service: "volumes: ['v:/data']", refusal: "give the volume a longer name"},
		{name: "such a volume that is only read", service: "volumes: ['v:/data:ro']", refusal: "give the volume a longer name"},
		{name: "a volume elsewhere", service: "volumes: ['cifs:/data']", refusal: "volumes.driver_opts"},
		{name: "a volume of an NFS server", service: "volumes: ['nfs:/data']"},
		{name: "one that would return errors", service: "volumes: ['slow:/data']", warning: "soft has no effect on the volume slow"},
		{name: "one with an unknown option", service: "volumes: ['sly:/data']", refusal: "option sec=krb5"},
		{name: "one without a server", service: "volumes: ['nowhere:/data']", refusal: "name no directory of an NFS server"},
		{name: "a tmpfs with programs", service: "tmpfs: '/tmp:exec,size=1m,mode=1777'", warning: "web: exec has no effect on the tmpfs /tmp"},
		{name: "a mode that is not octal", service: "volumes: [{type: tmpfs, target: /t, tmpfs: {mode: 1777}}]", warning: "write 01777"},
		{name: "a port of this machine only", service: "ports: ['127.0.0.1:81:80']", warning: "web: port 81 is not open on this machine"},
		{name: "another constraint", service: "deploy: {placement: {constraints: ['node.role == manager']}}", warning: "node.role"},
		{name: "a missing secret", service: "secrets: [unset]", refusal: "UNSET_SECRET is not set"},
		{name: "an extension with a typing error", service: "x-appliance: {rutes: []}", refusal: "rutes"},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := write(t, "compose.yaml", fmt.Sprintf(`{services: {web: {image: web, %s}, vpn: {image: vpn}}, secrets: {unset: {environment: UNSET_SECRET}},
  volumes: {nfs: {driver_opts: {type: nfs, o: "addr=10.0.0.1", device: ":/x"}},
    slow: {driver: local, driver_opts: {type: nfs4, o: "addr=10.0.0.1,soft,ro", device: ":/x"}}, sly: {driver_opts: {type: nfs, o: "addr=10.0.0.1,sec=krb5", device: ":/x"}},
    nowhere: {driver_opts: {type: nfs, o: "rw", device: "/x"}}, cifs: {driver_opts: {type: cifs, device: "//10.0.0.1/x"}}}}`, c.service))
			p, err := Convert(load(t, dir, "compose.yaml"), here)
			if c.refusal != "" {
				if err == nil || !strings.Contains(fmt.Sprint(errors.Unwrap(err), why(err)), c.refusal) {
					t.Errorf("%v, want %s", why(err), c.refusal)
				}
				return
			}
			if err != nil {
				t.Fatal(why(err))
			}
			if text := strings.Join(p.Warnings, "\n"); c.warning == "" && text != "" || !strings.Contains(text, c.warning) {
				t.Errorf("warnings %q, want %q", text, c.warning)
			}
		})
	}
}

func why(err error) string {
	if e, ok := errors.AsType[*model.Error](err); ok {
		return e.What + ": " + e.Why
	}
	return fmt.Sprint(err)
}

// Jobs do not run, so what only they use is no reason to refuse a file.
func TestResourcesOfJobsAreUnused(t *testing.T) {
	_, p := convert(t, `
services: {web: {image: web}}
jobs: {report: {image: x, triggers: {manual: true}, networks: [back], volumes: ["share:/data"], secrets: [unset]}}
networks: {back: {internal: true}}
volumes: {share: {driver: other}}
secrets: {unset: {environment: UNSET_SECRET}}
`)
	if len(p.Warnings) != 1 || !strings.Contains(p.Warnings[0], "jobs has no effect") {
		t.Errorf("%q", p.Warnings)
	}
}

func TestResourcesOfAcceptedHooksAreUnused(t *testing.T) {
	_, p := convert(t, `
x-appliance: {accept: [pre_start]}
services:
  web:
    image: web
    pre_start: [{command: [migrate], networks: [back], volumes: ["share:/data"], secrets: [unset]}]
networks: {back: {internal: true}}
volumes: {share: {driver: other}}
secrets: {unset: {environment: UNSET_SECRET}}
`)
	if len(p.Warnings) != 1 || !strings.Contains(p.Warnings[0], "pre_start has no effect") {
		t.Errorf("%q", p.Warnings)
	}
}

func TestRefusalsCanBeAccepted(t *testing.T) {
	_, p := convert(t, `
x-appliance: {accept: [networks.internal]}
services: {web: {image: web, networks: [back]}}
networks: {back: {internal: true}}
`)
	if !strings.Contains(strings.Join(p.Warnings, "\n"), "networks.internal has no effect") {
		t.Errorf("%q", p.Warnings)
	}
}

// A machine that runs no apps has no directories for them, but its small files travel.
func TestFilesOfAMachineWithoutApps(t *testing.T) {
	dir := write(t, "compose.yaml", "services: {web: {image: web, volumes: ['./conf:/conf', './data:/data']}}", "conf", "a=1")
	elsewhere := Machine{Read: func(path string) (File, error) {
		if filepath.Base(path) == "conf" {
			return File{Content: []byte("a=1")}, nil
		}
		return File{}, fs.ErrNotExist
	}}
	if _, err := Convert(load(t, dir, "compose.yaml"), elsewhere); err == nil || strings.Contains(why(err), "/conf of") || !strings.Contains(why(err), "/data of this machine") {
		t.Error(why(err))
	}
}

// The table has every field of the specification exactly once.
func TestFieldsAreThoseOfTheSpecification(t *testing.T) {
	rows := map[string]Field{}
	for _, f := range Fields {
		for _, path := range f.Paths() {
			if _, twice := rows[path]; twice {
				t.Errorf("%s is twice in the table", path)
			}
			rows[path] = f
		}
	}
	known := map[string]bool{}
	for _, path := range schema.AttributePaths() {
		known[string(path)] = true
	}
	for path := range rows {
		if !known[path] {
			t.Errorf("%s is not in the specification", path)
		}
	}
	for path := range known {
		if strings.HasSuffix(path, "*") || rows[path].Effect != "" || covered(rows, path) {
			continue
		}
		t.Errorf("the table does not say what %s does", path)
	}
}

// covered reports whether a field above path has no effect, so that path has none either.
func covered(rows map[string]Field, path string) bool {
	for above := path; above != ""; {
		above = above[:max(0, strings.LastIndexByte(above, '.'))]
		if f, there := rows[above]; there && f.Effect != Works {
			return true
		}
	}
	return false
}

const page = "../../.github/COMPOSE.md"

// The page for users has the same table.
func TestPageShowsTheTable(t *testing.T) {
	raw, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	const begin, end = "<!-- fields: begin -->\n", "<!-- fields: end -->"
	before, rest, _ := strings.Cut(string(raw), begin)
	_, after, ok := strings.Cut(rest, end)
	if !ok {
		t.Fatal("the page has no place for the table")
	}
	want := before + begin + table() + end + after
	if *update {
		if err := os.WriteFile(page, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	} else if want != string(raw) {
		t.Error("the table is outdated: go test ./cmd/compose -run TestPageShowsTheTable -update")
	}
}

// table renders Fields, a section for each object.
func table() string {
	var b strings.Builder
	section := "-"
	for _, f := range Fields {
		if top, _, _ := strings.Cut(f.In, "."); top != section {
			section = top
			title := map[string]string{"": "Top level"}[top]
			if title == "" {
				title = strings.ToUpper(top[:1]) + top[1:]
			}
			fmt.Fprintf(&b, "\n### %s\n\n| field | | |\n|---|---|---|\n", title)
		}
		var names []string
		for _, path := range f.Paths() {
			path = strings.TrimPrefix(strings.ReplaceAll(path, ".[]", ""), section+".")
			names = append(names, "`"+strings.ReplaceAll(strings.TrimPrefix(path, "*."), ".*", "")+"`")
		}
		fmt.Fprintf(&b, "| %s | %s | %s |\n", strings.Join(names, " "), f.Effect, f.Note)
	}
	return b.String() + "\n"
}

// popular has the fields that 100 files of real projects use, and how many use each.
func TestPopularFieldsAreSupported(t *testing.T) {
	raw, err := os.ReadFile("testdata/popular.json")
	if err != nil {
		t.Fatal(err)
	}
	var popular map[string]int
	if err := json.Unmarshal(raw, &popular); err != nil {
		t.Fatal(err)
	}
	refused := map[string]bool{}
	for _, f := range Fields {
		for _, path := range f.Paths() {
			refused[path] = f.Effect == Refused && f.Fine == nil
		}
	}
	for path, n := range popular {
		if refused[path] && n > 2 {
			t.Errorf("%d of 100 files have %s, which is refused", n, path)
		}
	}
}

// Whatever a file has, it is converted or refused.
func FuzzConvert(f *testing.F) {
	for _, seed := range []string{
		"services: {web: {image: web, ports: ['80:8000', 53:53/udp, 8000-8002:8000-8002], expose: [1-3], environment: [A=b:80]}, b: {image: b, restart: 'no'}}",
		"services: {db: {image: db, volumes: ['a:/a', './b:/b:ro', '/c', {type: tmpfs, target: /d}], tmpfs: '/e:size=1k', secrets: [s], configs: [c]}}\nvolumes: {a: }\nsecrets: {s: {file: x}}\nconfigs: {c: {content: x}}",
		"services: {j: {image: j, deploy: {replicas: 3, placement: {constraints: [node.labels.a==b], max_replicas_per_node: 1}, update_config: {parallelism: 2, order: stop-first, monitor: 10m}, resources: {limits: {cpus: 0.5, memory: 1g, pids: -1}}}}}",
		"services: {h: {image: h, healthcheck: {test: [CMD, x], interval: 1m, retries: 99, start_period: 1h}, ulimits: {nofile: 9, nproc: {soft: 1, hard: 2}}, extra_hosts: ['a:1.2.3.4', b=host-gateway], x-appliance: {instances: 2}}}",
	} {
		f.Add(seed)
	}
	dir := f.TempDir()
	f.Fuzz(func(t *testing.T, text string) {
		path := filepath.Join(dir, fmt.Sprintf("%d.yaml", os.Getpid())) // the fuzzer runs several processes
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		l, err := Load(context.Background(), Options{Files: []string{path}})
		if err != nil {
			return
		}
		p, err := Convert(l, here)
		if err != nil {
			return
		}
		for _, s := range p.Services {
			raw, err := s.Document()
			if err == nil {
				_, err = model.ParseSpec(raw, model.DecodeStrict)
			}
			if err != nil {
				t.Errorf("%s cannot be sent: %v", s.Name, err)
			}
		}
	})
}

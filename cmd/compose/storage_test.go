package compose

import (
	"errors"
	"fmt"
	"os"
	"reflect"
	"strings"
	"testing"

	"appliance/raft/model"
)

func TestWhoSharesAVolume(t *testing.T) {
	const job = `other: {image: x, restart: "no", volumes: ["data:/v"]}`
	for _, c := range []struct {
		name, db, other      string
		older, shared, warns bool
	}{
		{name: "a job", other: job},
		{name: "a job in an older cluster", other: job, older: true, shared: true, warns: true},
		{name: "a job and replicas", db: "scale: 2", other: job, shared: true},
		{name: "a job and no pause", db: "deploy: {update_config: {order: start-first}}", other: job, shared: true},
		{name: "a job and instances of the extension", db: "x-appliance: {instances: 2}", other: job, shared: true},
		{name: "scaled by hand", other: job, shared: true},
		{name: "no job after all", other: `other: {image: x, restart: "no", volumes: ["data:/v"], x-appliance: {once: false}}`, shared: true, warns: true},
		{name: "a sidecar", other: `other: {image: x, volumes: ["data:/v"]}`, shared: true, warns: true},
	} {
		dir := write(t, "compose.yaml", fmt.Sprintf(`{name: p, services: {db: {image: x, volumes: ["data:/v"], %s}, %s}, volumes: {data: {}}}`, c.db, c.other))
		p, err := Convert(load(t, dir, "compose.yaml"), Machine{Older: c.older, Scaled: map[string]bool{"p/db": c.name == "scaled by hand"}})
		if err != nil {
			t.Fatal(why(err))
		}
		db, other := p.Services[0].Spec.Volumes[0], p.Services[1].Spec.Volumes[0]
		if db.Shared != c.shared || !other.Shared || strings.Contains(fmt.Sprint(p.Warnings), "several writers") != c.warns {
			t.Errorf("%s: %+v, %+v, %q", c.name, db, other, p.Warnings)
		}
	}
}

func TestOwnersOfFiles(t *testing.T) {
	const key = `volumes: ["./key:/key:ro"], `
	for _, c := range []struct {
		service  string
		mode     uint32
		older    bool
		uid, gid *uint32
	}{
		{service: key, mode: 0o600, uid: new(uint32(999))},
		{service: key + "user: postgres, cap_drop: [ALL]", mode: 0o640, uid: new(uint32(999)), gid: new(uint32(70))},
		{service: key, mode: 0o644},
		{service: key, mode: 0o600, older: true},
		{service: key + `user: "1234"`, mode: 0o600},
		{service: key + "cap_drop: [ALL]", mode: 0o600},
		{service: `secrets: [{source: s, uid: "0", gid: "5"}]`, mode: 0o444, uid: new(uint32(0)), gid: new(uint32(5))},
		{service: `configs: [{source: c, uid: "7", mode: 0400}]`, mode: 0o400, uid: new(uint32(7))},
	} {
		dir := write(t, "compose.yaml", fmt.Sprintf(`{services: {db: {image: x, %s}}, secrets: {s: {file: ./key}}, configs: {c: {content: a}}}`, c.service))
		p, err := Convert(load(t, dir, "compose.yaml"), Machine{Older: c.older, Read: func(string) (File, error) { return File{[]byte("key"), c.mode, 999, 70}, nil }})
		if err != nil {
			t.Fatal(why(err))
		}
		if f := p.Services[0].Spec.Container.Files[0]; f.Mode != c.mode || !reflect.DeepEqual(f.UID, c.uid) || !reflect.DeepEqual(f.GID, c.gid) {
			t.Errorf("%+v: %+v", c, f)
		}
	}
}

func TestOptionsOfMounts(t *testing.T) {
	services, p := convert(t, `
services:
  web: {image: x, read_only: true, tmpfs: "/run:mode=1777", volumes: ["photos:/photos", "memory:/memory", "/cache", ".:/app", "/app/node_modules"]}
volumes:
  photos: {driver_opts: {type: none, o: "bind,ro", device: /srv/no-such-photos}}
  memory: {driver_opts: {type: tmpfs, device: tmpfs, o: "size=100m,uid=1000,mode=755"}}
`)
	spec := services["web"].Spec
	want := []model.Tmpfs{{Path: "/memory", Size: 100}, {Path: "/run", Mode: 0o1777}}
	if !spec.Volumes[0].ReadOnly || !reflect.DeepEqual(spec.Container.Tmpfs, want) {
		t.Errorf("%+v, %+v", spec.Volumes, spec.Container.Tmpfs)
	}
	for _, text := range []string{"uid=1000 has no effect on the tmpfs /memory", "cannot write to /cache", "in what is mounted at /app,"} {
		if !strings.Contains(fmt.Sprint(p.Warnings), text) {
			t.Errorf("no %q in %q", text, p.Warnings)
		}
	}
}

// Numbers that YAML would print in another way are quoted, see verbatim. They still are numbers.
func TestNumbersInEveryNotation(t *testing.T) {
	t.Setenv("COUNT", "2")
	for written, want := range map[string]uint32{"0755": 0o755, "0o700": 0o700, `"0750"`: 0o750, `"750"`: 0o750, "493": 0o755, "0x1ed": 0o755, `"${UNSET:-0711}"`: 0o711} {
		services, p := convert(t, strings.ReplaceAll(`
x-shared: &file {path: /f, content: 1.10, mode: MODE}
include: [more.yaml]
services:
  web:
    image: x
    volumes: [{type: tmpfs, target: /t, tmpfs: {mode: MODE}}]
    secrets: [{source: s, mode: MODE}]
    configs: [{source: c, mode: MODE}]
    build: {context: ., secrets: [{source: s, mode: MODE}]}
  extended:
    image: x
    x-appliance: {instances: "${COUNT}", resources: {cpus: 0.50}, env: {ZIP: 01234}, killGrace: 1.50, container: {init: True, files: [*file]}}
secrets: {s: {file: more.yaml}}
configs: {c: {content: a}}
`, "MODE", written), "more.yaml", "services: {more: {image: x, volumes: [{type: tmpfs, target: /t, tmpfs: {mode: 01777}}]}}")
		web, extended := services["web"].Spec.Container, services["extended"].Spec
		for i, got := range []uint32{web.Tmpfs[0].Mode, web.Files[0].Mode, web.Files[1].Mode, extended.Container.Files[0].Mode} {
			if got != want {
				t.Errorf("%s: mode %d is %#o", written, i, got)
			}
		}
		if extended.Instances != 2 || extended.Resources.CPUs != 0.5 || extended.Env["ZIP"] != "01234" || !extended.Container.Init || extended.Container.Files[0].Content != "1.10" {
			t.Errorf("%+v, %+v", extended, extended.Container)
		}
		if got := services["more"].Spec.Container.Tmpfs[0].Mode; got != 0o1777 || len(p.Warnings) > 0 {
			t.Errorf("%#o, %q", got, p.Warnings)
		}
	}
}

// A file that travels cannot be written, which the user must know unless the mount says so.
func TestWritableFileOfAMachineWithoutApps(t *testing.T) {
	dir := write(t, "compose.yaml", "services: {web: {image: x, volumes: ['./a:/written', './a:/read:ro']}}")
	for _, mode := range []uint32{0o644, 0o600} {
		p, err := Convert(load(t, dir, "compose.yaml"), Machine{Read: func(string) (File, error) { return File{Content: []byte("a"), Mode: mode}, nil }})
		if err != nil {
			t.Fatal(why(err))
		}
		if len(p.Warnings) != 1 || !strings.Contains(p.Warnings[0], "cannot write to /written") {
			t.Errorf("%#o: %q", mode, p.Warnings)
		}
	}
}

// Docker takes paths in any spelling, and the cluster only clean ones.
func TestPathsAreCleaned(t *testing.T) {
	for _, mount := range []string{
		`tmpfs: ["%s"]`, `tmpfs: ["%s:size=1m"]`, `volumes: [{type: tmpfs, target: "%s"}]`, `volumes: ["memory:%s"]`, `volumes: ["data:%s"]`,
		`volumes: ["./s:%s:ro"]`, `volumes: [".:%s"]`, `secrets: [{source: s, target: "%s"}]`, `configs: [{source: c, target: "%s"}]`,
	} {
		for _, at := range []string{"/etc/a/", "/etc//a", "//etc/./b/../a"} {
			mount := fmt.Sprintf(mount, at)
			services, _ := convert(t, `{services: {web: {image: x, `+mount+`}}, secrets: {s: {file: s}}, configs: {c: {content: c}},
  volumes: {data: {}, memory: {driver_opts: {type: tmpfs, device: tmpfs}}}}`, "s", "s")
			if got := new(services["web"].Spec).MountPoints(); !reflect.DeepEqual(got, []string{"/etc/a"}) {
				t.Errorf("%s: %q", mount, got)
			}
		}
	}
}

// The cluster would refuse these, too, but by the names that its own fields have.
func TestImpossibleSecrets(t *testing.T) {
	t.Setenv("LARGE", strings.Repeat("x", model.MaxSecret+1))
	for _, c := range []struct{ service, want string }{
		{"secrets: [empty]", "web: needs the secret empty, whose file "},
		{"secrets: [large]", "web: needs the secret large, which has more than 64 KiB"},
		{"secrets: [{source: s, target: /run/secrets/db/pw}]", "web: cannot have the file /run/secrets/db/pw: /run/secrets cannot have directories"},
		{"secrets: [{source: s, target: db/pw}]", "/run/secrets/db/pw"},
		{"secrets: [{source: s, target: .env}]", "/run/secrets/.env"},
		{"configs: [{source: c, target: /run/secrets/db/c}]", "/run/secrets/db/c"},
		{"secrets: [{source: s, target: /run/db/pw}, {source: s, target: pw}]", "<nil>"},
		{"secrets: [{source: s, target: /etc/..}]", `web: cannot mount anything at "/": write an absolute path below /`},
		{"tmpfs: [tmp]", `web: cannot mount anything at "tmp"`},
		{"secrets: [{source: s, target: /run//secrets/db/pw}]", "/run/secrets cannot have directories"},
		{"secrets: [s], tmpfs: /run/secrets/", "web: nothing can be mounted at /run/secrets"},
		{"secrets: [s], tmpfs: /run/secrets", "web: nothing can be mounted at /run/secrets"},
		{`volumes: ["./s:/a/b:ro", "./other:/a-b:ro"]`, "web: needs the private file /a-b, and the cluster would store it as p-web-a-b, like another"},
		{`volumes: ["./s:/ä.pem:ro", "./other:/ö.pem:ro"]`, "the private file /ö.pem"},
		{`volumes: ["./s:/db/key:ro"]}, web-db: {image: x, volumes: ["./other:/key:ro"]`, "as p-web-db-key"},
		{`volumes: ["./other:/key:ro"], secrets: [web-key]`, "web: needs the secret web-key, and the cluster would store it as p-web-key"},
		{`volumes: ["./s:/a/b:ro", "./s:/a-b:ro"]`, "<nil>"},
		{`volumes: ["./s:/` + strings.Repeat("x", 128) + `:ro"]`, "the cluster cannot store it"},
	} {
		dir := write(t, "empty", "", "s", "s", "other", "other", "compose.yaml", fmt.Sprintf(`{name: p, services: {web: {image: x, %s}},
  secrets: {s: {file: s}, web-key: {file: s}, empty: {file: empty}, large: {environment: LARGE}}, configs: {c: {content: c}}}`, c.service))
		if err := errors.Join(os.Chmod(dir+"/s", 0o600), os.Chmod(dir+"/other", 0o600)); err != nil {
			t.Fatal(err)
		}
		if _, err := Convert(load(t, dir, "compose.yaml"), here); !strings.Contains(why(err), c.want) {
			t.Errorf("%s: %s, want %s", c.service, why(err), c.want)
		}
	}
}

func TestDecimalModesOfFilesGetAWarning(t *testing.T) {
	_, p := convert(t, `
services:
  web: {image: x, secrets: [{source: s, mode: 400}], configs: [{source: c, mode: 0440}]}
  db: {image: x, x-appliance: {container: {files: [{path: /a, content: a, mode: 440}]}}}
secrets: {s: {file: s}}
configs: {c: {content: c}}
`, "s", "s")
	if want := []string{"db: mode 440 of /a is a decimal number, and means -rw-rwx---: write 0440",
		"web: mode 400 of /run/secrets/s is a decimal number, and means -rw--w----: write 0400"}; !reflect.DeepEqual(p.Warnings, want) {
		t.Errorf("%q", p.Warnings)
	}
}

func TestExternalVolumesAreThoseThatAreMounted(t *testing.T) {
	services, _ := convert(t, `
services:
  db: {image: x, volumes: ["own:/own", "plain:/plain", "named:/named:ro"]}
  replaced: {image: x, volumes: ["plain:/plain"], x-appliance: {volumes: [{name: other, path: /plain}]}}
volumes: {own: {name: mine}, plain: {external: true}, named: {external: true, name: "old-{env}"}}
`)
	if db, replaced := services["db"].External, services["replaced"].External; !reflect.DeepEqual(db, []string{"plain", "old-{env}"}) || replaced != nil {
		t.Errorf("%q, %q", db, replaced)
	}
}

func TestSettingsOfVolumes(t *testing.T) {
	t.Setenv("SIZE", "50")
	services, p := convert(t, `
services:
  db: {image: x, volumes: ["data:/data", "both:/both"]}
  reader: {image: x, volumes: ["data:/data:ro", "both:/both"]}
volumes:
  data: {x-appliance: {size: "${SIZE}", local: True, shared: false}}
  both: {x-appliance: {shared: true}}
`)
	both := model.VolumeMount{Name: "shop-both-{env}", Path: "/both", Shared: true}
	for name, want := range map[string][]model.VolumeMount{
		"db":     {{Name: "shop-data-{env}", Path: "/data", Size: 50, Local: true}, both},
		"reader": {{Name: "shop-data-{env}", Path: "/data", ReadOnly: true, Size: 50, Local: true}, both}, // it may start first
	} {
		if got := services[name].Spec.Volumes; !reflect.DeepEqual(got, want) || len(p.Warnings) > 0 {
			t.Errorf("%s: %+v, %q", name, got, p.Warnings)
		}
	}
}

func TestExtensionIsNotIgnoredInSilence(t *testing.T) {
	const mount = `volumes: ["data:/v"], `
	for _, c := range []struct{ service, volume, rest, want string }{
		{service: mount, volume: "x-appliance: {sise: 50}", want: `cannot run here as it is: x-appliance of the volume data is not valid: json: unknown field "sise"`},
		{service: mount, volume: "x-appliance: {size: 10G}", want: "size has a text where a whole number is expected; it may have size (in MiB)"},
		{service: mount, volume: "driver_opts: {type: tmpfs}, x-appliance: {size: 50}", want: "is only for volumes of the cluster"},
		{service: mount + "scale: 2", volume: "x-appliance: {shared: false}", want: "web: is not the only writer of the volume at /v"},
		{service: `volumes: ["data:/v:ro"]`, volume: "x-appliance: {size: 50}", want: "the size of the volume data has no effect"},
		{service: mount + "x-appliance: {volumes: [{name: w, path: /w}]}", want: "web: /v is not mounted, because x-appliance replaces"},
		{service: mount + "x-appliance: {volumes: [{name: w, path: /v}]}", volume: "x-appliance: {local: true}", want: "web: x-appliance of the volume data has no effect"},
		{service: mount + "x-appliance: {volumes: [{name: w, path: /v}]}"},
		{service: "tmpfs: /t, x-appliance: {container: {init: true}}", want: "web: /t is not mounted"},
		{service: "configs: [c], x-appliance: {container: {init: true}}", rest: "configs: {c: {content: c}}", want: "web: /c is not mounted"},
		{service: "deploy: {x-appliance: {instances: 2}}", want: "web: deploy.x-appliance has no effect"},
		{service: "volumes: [{type: volume, source: data, target: /v, x-appliance: {size: 50}}]", want: "web: volumes.x-appliance has no effect"},
		{service: "networks: [n]", rest: "networks: {n: {x-appliance: {a: b}}}", want: "n: networks.x-appliance has no effect"},
		{service: "labels: {x-appliance: a}, deploy: {x-other: a}"},
	} {
		dir := write(t, "compose.yaml", fmt.Sprintf(`{services: {web: {image: x, %s}}, volumes: {data: {%s}}, %s}`, c.service, c.volume, c.rest))
		p, err := Convert(load(t, dir, "compose.yaml"), here)
		got := why(err)
		if err == nil {
			got = strings.Join(p.Warnings, "\n")
		}
		if !strings.Contains(got, c.want) || c.want == "" && got != "" {
			t.Errorf("%+v: %s", c, got)
		}
	}
}

func TestServicesWithALocalVolumeShareTheirNode(t *testing.T) {
	dir := write(t, "compose.yaml", `{services: {
  a: {image: x, volumes: ["logs:/logs:ro"]},
  db: {image: x, volumes: ["data:/data", "logs:/logs", "files:/files"]},
  dump: {image: x, volumes: ["data:/data:ro", "./dumps:/dumps"]},
  web: {image: x, volumes: ["files:/files:ro"]}},
volumes: {data: {x-appliance: {local: true}}, logs: {x-appliance: {local: true}}, files: {}}}`)
	p, err := Convert(load(t, dir, "compose.yaml"), here)
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range p.Services {
		if node := s.Spec.PinnedTo(); (node == here.Node) != (s.Name != "web") {
			t.Errorf("%s runs on %q", s.Name, node)
		}
	}
}

// As a decimal number it would be 03361, and the app could not use the directory.
func TestTmpfsModeWithoutItsZero(t *testing.T) {
	services, _ := convert(t, "services: {web: {image: x, volumes: [{type: tmpfs, target: /t, tmpfs: {mode: 1777}}]}}")
	if got := services["web"].Spec.Container.Tmpfs[0].Mode; got != 0o1777 {
		t.Errorf("%#o", got)
	}
}

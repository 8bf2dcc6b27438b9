package agent

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"reflect"
	"slices"
	"strings"
	"syscall"
	"testing"

	"appliance/raft/model"
	"appliance/raft/needs"
	"appliance/sched/runtime"

	"golang.org/x/sys/unix"
)

// withFiles writes the files of a container, and returns what the runtime gets.
func withFiles(t *testing.T, c *container) runtime.ContainerSpec {
	t.Helper()
	secrets, err := c.secretMounts(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	spec, err := c.complete(secrets)
	if err != nil {
		t.Fatal(err)
	}
	return spec
}

func TestFilesOfTheAppFile(t *testing.T) {
	cfg := Config{Dir: t.TempDir(), SecretDir: needs.Disk(t, "1m"), Secrets: func(context.Context, string) (map[string][]byte, error) {
		return map[string][]byte{"db": []byte("s3cret")}, nil
	}}
	c := &container{cfg: cfg, task: model.Task{ID: "test_web.abc"}, spec: model.AppSpec{User: "1234", Container: &model.ContainerOptions{Init: true,
		Files: []model.ContainerFile{
			{Secret: "db"},
			{Secret: "db", Path: "/etc/password", Mode: 0o440},
			{Content: "in memory", Path: "/run/secrets/text"},
			{Content: "#!/bin/sh\n", Path: "/docker-entrypoint-initdb.d/a.sh", Mode: 0o555},
		}}}}
	spec := withFiles(t, c)
	if !reflect.DeepEqual(spec.Wrap, []string{initPath}) { // no secret is a variable
		t.Errorf("the app runs below %v", spec.Wrap)
	}
	source := map[string]string{}
	for _, m := range spec.Mounts {
		source[m.Destination] = m.Source
		if !m.ReadOnly {
			t.Errorf("%s can be written", m.Destination)
		}
	}
	if len(source) != 4 {
		t.Errorf("mounts: %v", source)
	}
	for _, f := range []struct {
		path, content string
		mode          os.FileMode
	}{
		{source["/run/secrets"] + "/db", "s3cret", 0o400},
		{source["/run/secrets"] + "/text", "in memory", 0o400},
		{source["/etc/password"], "s3cret", 0o440},
		{source["/docker-entrypoint-initdb.d/a.sh"], "#!/bin/sh\n", 0o555},
	} {
		raw, err := os.ReadFile(f.path)
		var st unix.Stat_t
		if err = errors.Join(err, unix.Stat(f.path, &st)); err != nil || string(raw) != f.content || os.FileMode(st.Mode).Perm() != f.mode || st.Uid != 1234 {
			t.Errorf("%s has %q, mode %o, owner %d: %v", f.path, raw, st.Mode, st.Uid, err)
		}
		if f.content == "s3cret" && !strings.HasPrefix(f.path, cfg.SecretDir) {
			t.Errorf("a secret is on disk: %s", f.path)
		}
	}
}

func TestFilesHaveTheirOwners(t *testing.T) {
	cfg := Config{Dir: t.TempDir(), SecretDir: needs.Disk(t, "1m"), Secrets: func(context.Context, string) (map[string][]byte, error) {
		return map[string][]byte{"key": []byte("s3cret")}, nil
	}}
	c := &container{cfg: cfg, task: model.Task{ID: "test_web.abc"}, spec: model.AppSpec{User: "1234", Container: &model.ContainerOptions{Files: []model.ContainerFile{
		{Secret: "key", Path: "/key", UID: new(uint32(999))},
		{Content: "text", Path: "/text", UID: new(uint32(0)), GID: new(uint32(70))},
	}}}}
	spec := withFiles(t, c)
	got := map[string][2]uint32{}
	for _, m := range spec.Mounts {
		var st unix.Stat_t
		if err := unix.Stat(m.Source, &st); err != nil {
			t.Fatal(err)
		}
		got[m.Destination] = [2]uint32{st.Uid, st.Gid}
	}
	if got["/key"] != [2]uint32{999, 0} || got["/text"] != [2]uint32{0, 70} {
		t.Errorf("owners: %v", got)
	}
}

func TestOptionsReachTheEngine(t *testing.T) {
	o := &model.ContainerOptions{ReadOnly: true, StopSignal: "SIGINT", CapAdd: []string{"cap_net_admin"}, CapDrop: []string{"all"}, Pids: 7, ShmSize: 2,
		Ulimits: map[string]model.Ulimit{"nproc": {Soft: 1, Hard: 2}, "core": {Soft: 0, Hard: -1}}, Sysctls: map[string]string{"net.core.somaxconn": "9"},
		Tmpfs: []model.Tmpfs{{Path: "/a", Size: 1, Mode: 0o1777}}, Hosts: map[string]string{"b": model.HostGateway, "a": "10.0.0.1"}}
	got := containerSpec(Config{}, model.Task{}, model.AppSpec{Container: o}, nil)
	want := runtime.ContainerSpec{ReadOnlyRootFS: true, StopSignal: syscall.SIGINT, CapAdd: []string{"NET_ADMIN"}, CapDrop: []string{"ALL"},
		Resources: runtime.Resources{Pids: 7}, ShmBytes: 2 << 20, Sysctls: o.Sysctls, Tmpfs: []runtime.Tmpfs{{Path: "/a", Bytes: 1 << 20, Mode: 0o1777}},
		Ulimits:    []runtime.Ulimit{{Name: "core", Hard: -1}, {Name: "nproc", Soft: 1, Hard: 2}},
		ExtraHosts: []runtime.HostEntry{{IP: "10.0.0.1", Names: []string{"a"}}, {IP: runtime.HostGateway, Names: []string{"b"}}}}
	got.ID, got.Image, got.Env, got.Hostname, got.Labels, got.LogDir, got.Network = "", "", nil, "", nil, "", ""
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got\n%+v\nwant\n%+v", got, want)
	}
}

// Many programs take HOST for the address to listen on, so only Marathon's apps have it.
func TestHostIsForMarathonOnly(t *testing.T) {
	for _, marathon := range []string{"", "{}"} {
		spec := model.AppSpec{Marathon: json.RawMessage(marathon)}
		if got := slices.Contains(environment(Config{Name: "ms1"}, model.Task{App: "/test/web"}, spec), "HOST=ms1"); got != (marathon != "") {
			t.Errorf("document %q: HOST is there: %v", marathon, got)
		}
	}
}

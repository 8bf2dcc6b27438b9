package runtimetest

import (
	"errors"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"appliance/raft/needs"
	"appliance/sched/runtime"
)

var kernelTests = map[string]func(*testing.T, *suite){
	"MemoryLimit":  testMemoryLimit,
	"OwnLimits":    testOwnLimits,
	"CPULimit":     testCPULimit,
	"Confinement":  testConfinement,
	"ProcessLimit": testProcessLimit,
	"Options":      testOptions,
	"Stats":        testStats,
	"Update":       testUpdate,
}

func testMemoryLimit(t *testing.T, s *suite) {
	s.needs(t, s.info.Features.MemoryLimit, "memory limit")
	spec := s.spec(t, "hog", "200")
	spec.Resources.MemoryBytes = 48 << 20
	exit, _, _ := s.run(t, spec)
	if !exit.Known || !exit.OOM || exit.Code != 137 {
		t.Errorf("%+v, want killed for lack of memory", exit)
	}
}

// Runtimes such as Node.js size their heaps by the limits that they find in the container.
func testOwnLimits(t *testing.T, s *suite) {
	s.needs(t, s.info.Features.MemoryLimit, "memory limit")
	node := needs.Node(t)
	spec := s.spec(t, "-p", "process.constrainedMemory()")
	spec.Entrypoint, spec.Resources.MemoryBytes = []string{node}, 256<<20
	for _, path := range []string{"/usr", "/lib", "/lib64", node} {
		if _, err := os.Stat(path); err == nil {
			spec.Mounts = append(spec.Mounts, runtime.Mount{Source: path, Destination: path, ReadOnly: true})
		}
	}
	if exit, out, errw := s.run(t, spec); out != "268435456\n" {
		t.Errorf("Node.js finds %q, %v, %s", out, exit, errw)
	}
	id := s.start(t, s.spec(t, "run"))
	if _, out, _ := s.exec(t, id, "read", "/proc/mounts"); !strings.Contains(out, " /sys/fs/cgroup") || strings.Contains(out, "cgroup rw,") {
		t.Errorf("the cgroups can be changed: %s", out)
	}
}

func testCPULimit(t *testing.T, s *suite) {
	s.needs(t, s.info.Features.CPULimit, "CPU limit")
	// The share is exact only over whole periods, and time that a hypervisor takes
	// away without telling the machine counts as used; a free core gives 1000 each time.
	var used []string
	for range 3 {
		spec := s.spec(t, "spin", "1000")
		spec.Resources.CPULimit = 0.25
		_, out, _ := s.run(t, spec)
		if ms, err := strconv.Atoi(strings.TrimSpace(out)); err == nil && ms <= 500 {
			return
		}
		used = append(used, out)
	}
	t.Errorf("used %q ms of CPU in a second, allowed a quarter", used)
}

func testConfinement(t *testing.T, s *suite) {
	s.needs(t, s.info.Features.Processes, "processes")
	spec := s.spec(t, "run")
	id := s.start(t, spec)
	_, out, _ := s.exec(t, id, "read", "/proc/1/status")
	fields := map[string]string{}
	for line := range strings.SplitSeq(out, "\n") {
		k, v, _ := strings.Cut(line, ":")
		fields[k] = strings.TrimSpace(v)
	}
	want := map[string]string{"NoNewPrivs": "1", "CapEff": "00000000a80425fb"} // Docker's fourteen capabilities
	if s.info.Features.Seccomp {
		want["Seccomp"] = "2"
	}
	for k, v := range want {
		if fields[k] != v {
			t.Errorf("%s is %q, want %q", k, fields[k], v)
		}
	}
	if code, _, _ := s.exec(t, id, "write", "/proc/sys/kernel/hostname", "x"); code == 0 {
		t.Error("/proc/sys is writable")
	}
	if code, _, _ := s.exec(t, id, "read", "/proc/kcore"); code == 0 {
		if _, out, _ := s.exec(t, id, "read", "/proc/kcore"); out != "" {
			t.Error("/proc/kcore is readable")
		}
	}
}

func testProcessLimit(t *testing.T, s *suite) {
	s.needs(t, s.info.Features.Processes, "processes")
	file := map[string]string{"v1": "/sys/fs/cgroup/pids/pids.max", "v2": "/sys/fs/cgroup/pids.max"}[s.info.Cgroup]
	for limit, want := range map[int64]string{0: strconv.Itoa(runtime.DefaultPids), 77: "77", -1: "max"} {
		spec := s.spec(t, "run")
		spec.Resources.Pids = limit
		if _, got, errw := s.exec(t, s.start(t, spec), "read", file); strings.TrimSpace(got) != want {
			t.Errorf("with %d the limit is %q (%s), want %s", limit, got, errw, want)
		}
	}
}

func testOptions(t *testing.T, s *suite) {
	s.needs(t, s.info.Features.Bridge, "bridge network")
	spec := s.spec(t, "run")
	spec.Network, spec.ReadOnlyRootFS, spec.ShmBytes = runtime.NetworkBridge, true, 16<<20
	spec.CapDrop, spec.CapAdd = []string{"ALL"}, []string{"NET_BIND_SERVICE", "SYS_NICE"}
	spec.Ulimits = []runtime.Ulimit{{Name: "memlock", Soft: 1000, Hard: 2000}, {Name: "core", Soft: 0, Hard: -1}}
	spec.Sysctls = map[string]string{"net.ipv4.ip_default_ttl": "77", "kernel.msgmax": "8000"}
	spec.Tmpfs = []runtime.Tmpfs{{Path: "/scratch", Bytes: 1 << 20, Mode: 0o1773}}
	spec.ExtraHosts = []runtime.HostEntry{{IP: "10.0.0.9", Names: []string{"db"}}, {IP: runtime.HostGateway, Names: []string{"host.docker.internal"}}}
	id := s.start(t, spec)
	if code, _, _ := s.exec(t, id, "write", "/tmp/x", "x"); code == 0 {
		t.Error("the image's files can be changed")
	}
	if code, _, errw := s.exec(t, id, "write", "/scratch/x", "x"); code != 0 {
		t.Error("the tmpfs cannot be written:", errw)
	}
	if code, _, errw := s.exec(t, id, "write", "/keep/here/x", "x"); code != 0 {
		t.Error("a VOLUME of the image cannot be written:", errw)
	}
	for _, c := range []struct{ file, has string }{
		{"/proc/1/status", "CapEff:\t0000000000800400\n"},
		{"/proc/1/limits", "Max locked memory         1000                 2000 "},
		{"/proc/1/limits", "Max core file size        0                    unlimited "},
		{"/proc/sys/net/ipv4/ip_default_ttl", "77\n"},
		{"/proc/sys/kernel/msgmax", "8000\n"},
		{"/proc/sys/net/ipv4/ip_unprivileged_port_start", "0\n"},
		{"/proc/mounts", "size=16384k"}, // /dev/shm
		{"/proc/mounts", "size=1024k"},  // /scratch
		{"/proc/mounts", "mode=1773"},
		{"/etc/hosts", "10.0.0.9\tdb\n"},
		{"/etc/hosts", ".1\thost.docker.internal\n"},
	} {
		if _, out, errw := s.exec(t, id, "read", c.file); !strings.Contains(out, c.has) {
			t.Errorf("%s has no %q: %s %s", c.file, c.has, out, errw)
		}
	}
}

func testStats(t *testing.T, s *suite) {
	spec := s.spec(t, "hog", "20")
	spec.Resources.MemoryBytes = 128 << 20
	id := s.start(t, spec)
	s.ready(t, id, "ready")
	st, err := s.rt.Stats(ctx(t), id)
	if err != nil {
		t.Fatal(err)
	}
	if st.At.IsZero() || st.MemoryLimit != 128<<20 || st.Pids == 0 {
		t.Errorf("%+v", st)
	}
	if s.info.Features.Processes && (st.MemoryBytes < 20<<20 || st.CPU <= 0 || st.CPU > time.Minute) {
		t.Errorf("%+v, after touching 20 MB", st)
	}
	if err := s.rt.Stop(ctx(t), id, 0); err != nil {
		t.Fatal(err)
	}
	s.wait(t, id)
	if _, err := s.rt.Stats(ctx(t), id); !errors.Is(err, runtime.ErrNotRunning) {
		t.Errorf("stats after the exit: %v, want ErrNotRunning", err)
	}
}

func testUpdate(t *testing.T, s *suite) {
	spec := s.spec(t, "run")
	spec.Resources.MemoryBytes = 64 << 20
	id := s.start(t, spec)
	if err := s.rt.Update(ctx(t), id, runtime.Resources{CPUs: 0.5, CPULimit: 1, MemoryBytes: 96 << 20}); err != nil {
		t.Fatal(err)
	}
	st, err := s.rt.Stats(ctx(t), id)
	if err != nil || st.MemoryLimit != 96<<20 {
		t.Errorf("%+v, %v", st, err)
	}
	s.create(t, spec) // an update does not change the spec
}

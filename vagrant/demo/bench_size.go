package demo

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"appliance/raft/sleep"
	"appliance/vagrant"
)

func (b *Bench) binary(context.Context) error {
	info, err := os.Stat(b.s.o.Binary)
	if err != nil {
		return err
	}
	note := ""
	if !stripped(b.s.o.Binary) {
		note = "not a release build: it has debug information"
	}
	b.less("release binary with embedded containerd and runc", "MB", float64(info.Size())/1e6, 60, 45, note)
	return nil
}

const (
	// idleTime is the wait until nodes without requests are at rest, and have returned
	// the memory that only their start needed (raft/trim).
	idleTime = 30 * time.Second
	// restTime is for how long their processor time is measured.
	restTime = 10 * time.Second
)

// rest measures the nodes' processor time before any app runs.
func (b *Bench) rest(ctx context.Context) error {
	if err := sleep.For(ctx, time.Until(b.started.Add(idleTime))); err != nil {
		return err
	}
	st, err := b.s.status(ctx, b.s.cluster.Machines[0].Name)
	if err != nil {
		return err
	}
	var pids []int
	for _, m := range b.s.cluster.Machines {
		pid, err := b.s.hostPid(ctx, m.Name)
		if err != nil {
			return err
		}
		pids = append(pids, pid)
	}
	used, err := cpuShares(ctx, pids...)
	if err != nil {
		return err
	}
	var leader, follower, holder, agent float64 // the most of each kind
	for i, m := range b.s.cluster.Machines {
		kind := &agent
		switch {
		case m.Name == st.Leader:
			kind = &leader
		case m.Name == st.VIPNode:
			kind = &holder
		case m.Master():
			kind = &follower
		}
		*kind = max(*kind, used[i])
	}
	b.less("processor time at rest, leader", "%", leader, 7.2, 1, "of a core")
	b.less("processor time at rest, follower", "%", follower, 4.3, 0.7, fmt.Sprintf("%.1f %% with the virtual address", holder))
	b.less("processor time at rest, agent", "%", agent, 1.9, 0.3, "the one that takes most")
	return nil
}

// cpuShares returns the processor time of processes during restTime, in percent of a core.
func cpuShares(ctx context.Context, pids ...int) ([]float64, error) {
	used, began := make([]float64, len(pids)), time.Now()
	for i, pid := range pids {
		used[i] = cpuTime(pid).Seconds()
	}
	err := sleep.For(ctx, restTime)
	for i, pid := range pids {
		used[i] = 100 * (cpuTime(pid).Seconds() - used[i]) / time.Since(began).Seconds()
	}
	return used, err
}

// memory measures the nodes' memory before any app runs.
func (b *Bench) memory(ctx context.Context) error {
	if err := sleep.For(ctx, time.Until(b.started.Add(idleTime))); err != nil {
		return err
	}
	worst := map[string]memory{}
	for _, m := range b.s.cluster.Machines {
		pid, err := b.s.hostPid(ctx, m.Name)
		if err != nil {
			return err
		}
		mem, err := memoryOf(pid)
		if err != nil {
			return err
		}
		if mem.total > worst[m.Role].total {
			worst[m.Role] = mem
		}
	}
	for _, r := range []struct {
		role        string
		floor, goal float64
	}{{vagrant.RoleAgent, 60, 35}, {vagrant.RoleMaster, 90, 50}} {
		m := worst[r.role]
		b.less("idle RSS, "+r.role, "MB", m.total, r.floor, r.goal,
			fmt.Sprintf("%.1f MB of it anonymous; the rest is the program file, which the nodes of a lab share", m.anon))
	}
	return nil
}

type memory struct{ total, anon float64 } // MB

// memoryOf reads VmRSS and RssAnon of /proc/PID/status (proc(5)).
func memoryOf(pid int) (memory, error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return memory{}, err
	}
	field := func(name string) float64 {
		_, rest, _ := strings.Cut(string(text), "\n"+name+":")
		line, _, _ := strings.Cut(rest, "\n")
		kb, _ := strconv.ParseFloat(strings.TrimSpace(strings.TrimSuffix(line, "kB")), 64)
		return kb * 1024 / 1e6
	}
	return memory{field("VmRSS"), field("RssAnon")}, nil
}

// hostPid returns the host's pid of a machine's service: of the process in the
// machine's pid namespace that has the service's pid there.
func (s *Demo) hostPid(ctx context.Context, machine string) (int, error) {
	st, err := s.lab.Status(ctx)
	if err != nil {
		return 0, err
	}
	for _, m := range st.Machines {
		if m.Name == machine && m.Service != nil {
			return s.findPid(ctx, machine, func(pid int) bool { return innerPid(pid) == m.Service.Pid })
		}
	}
	return 0, fmt.Errorf("the service of %s does not run", machine)
}

// findPid returns the host's pid of a process in a machine's pid namespace.
func (s *Demo) findPid(ctx context.Context, machine string, is func(pid int) bool) (int, error) {
	st, err := s.lab.Status(ctx)
	if err != nil {
		return 0, err
	}
	for _, m := range st.Machines {
		if m.Name != machine {
			continue
		}
		space, err := os.Readlink(fmt.Sprintf("/proc/%d/ns/pid", m.Pid))
		if err != nil {
			return 0, err
		}
		links, _ := filepath.Glob("/proc/[0-9]*/ns/pid")
		for _, link := range links {
			pid, _ := strconv.Atoi(strings.Split(link, "/")[2])
			if here, err := os.Readlink(link); err == nil && here == space && is(pid) {
				return pid, nil
			}
		}
	}
	return 0, fmt.Errorf("the process does not run on %s", machine)
}

// innerPid is the pid of a process in its own pid namespace.
func innerPid(pid int) int {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return 0
	}
	_, rest, _ := strings.Cut(string(text), "\nNSpid:")
	line, _, _ := strings.Cut(rest, "\n")
	f := strings.Fields(line)
	if len(f) == 0 {
		return 0
	}
	n, _ := strconv.Atoi(f[len(f)-1])
	return n
}

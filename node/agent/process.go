package agent

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/sched/runtime"
)

// process runs a command task of an external framework that names no image, as
// Mesos' own containerizer does: on the node's file system, in a sandbox
// directory. It is neither isolated nor limited; only operators may admit
// frameworks.
//
// The command's parent is a small process, the warden (this binary, as an
// applet). It writes the exit status to disk, so that it is known after a
// restart of the agent, and becomes the parent of the task's orphans.
type process struct {
	dir  string // sandbox
	job  job
	task model.Task
}

// job is the warden's input, as JSON.
type job struct {
	Dir  string   `json:"dir"`
	Args []string `json:"args"`
	Path string   `json:"path"`
	Env  []string `json:"env"`
	Out  string   `json:"out"` // directory of stdout and stderr
}

// AppletEnv is the variable with the name of an applet that the binary runs
// instead of the command line.
const AppletEnv = "APPLIANCE_APPLET"

const wardenApplet = "task-warden"

// poll is how often the agent checks for the exit file.
const poll = 50 * time.Millisecond

func newProcess(cfg Config, t model.Task, spec model.AppSpec) *process {
	logs, dir := LogDir(cfg.Dir, t.ID), sandboxDir(cfg, t)
	p := &process{dir: dir, task: t}
	p.job = job{Dir: dir, Out: logs, Env: append(environment(cfg, t, spec),
		"MESOS_SANDBOX="+dir, "MESOS_DIRECTORY="+dir, "PATH="+os.Getenv("PATH"))}
	switch {
	case spec.Shell != "":
		p.job.Path, p.job.Args = "/bin/sh", []string{"sh", "-c", spec.Shell}
	case len(spec.Command) > 0:
		p.job.Path, p.job.Args = spec.Command[0], append([]string{spec.Command[0]}, spec.Args...)
	}
	return p
}

// sandboxDir returns the working directory of a framework's task, with its
// artifacts.
func sandboxDir(cfg Config, t model.Task) string {
	return filepath.Join(filepath.Dir(LogDir(cfg.Dir, t.ID)), "sandbox")
}

func (p *process) file(name string) string { return filepath.Join(filepath.Dir(p.dir), name) }

func (p *process) start(ctx context.Context) error {
	if p.job.Path == "" {
		return runtime.Fail(runtime.ErrInvalid, errors.New("the task has neither an image nor a command"), "start task")
	}
	for _, d := range []string{p.dir, p.job.Out} {
		if err := os.MkdirAll(d, 0o700); err != nil {
			return err
		}
	}
	if _, err := os.Stat(p.file(wardenFile)); err == nil {
		return nil // started before a crash of the agent
	}
	if err := fetch(ctx, p.dir, p.task.Foreign.URIs); err != nil {
		return err
	}
	raw, err := json.Marshal(p.job)
	if err != nil {
		return err
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	in, out, err := os.Pipe()
	if err != nil {
		return err
	}
	defer out.Close()
	cmd := exec.Command(self) // not CommandContext: it must outlive the agent
	cmd.Env = append(os.Environ(), AppletEnv+"="+wardenApplet)
	cmd.Stdin = in
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	err = cmd.Start()
	in.Close()
	if err != nil {
		return runtime.Fail(runtime.ErrCommand, err, "start task")
	}
	if _, err := out.Write(raw); err != nil {
		return err
	}
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }() // reaps the warden if it ends before the agent
	for {                               // until then it would count as lost, or miss its SIGTERM
		if pid, _ := p.recorded(commandFile); pid != 0 {
			return nil
		}
		select {
		case <-ended:
			return nil // wait reports how
		case <-time.After(time.Millisecond):
		}
		if ctx.Err() != nil && p.pid() != 0 { // before that neither remove nor the next agent would find the warden
			return ctx.Err()
		}
	}
}

type exitRecord struct {
	Code int       `json:"code"`
	At   time.Time `json:"at"`
	Err  string    `json:"err,omitempty"`
}

func (p *process) wait(ctx context.Context) (runtime.Exit, error) {
	for ctx.Err() == nil {
		raw, err := os.ReadFile(p.file("exit.json"))
		var rec exitRecord
		if err == nil && json.Unmarshal(raw, &rec) == nil {
			if rec.Err != "" {
				return runtime.Exit{}, errors.New(rec.Err)
			}
			return runtime.Exit{Known: true, Code: rec.Code, At: rec.At}, nil
		}
		if p.pid() == 0 {
			if _, err := os.Stat(p.file("exit.json")); err != nil {
				return runtime.Exit{}, nil // the warden ended with the machine
			}
		}
		sleep.For(ctx, poll)
	}
	return runtime.Exit{}, ctx.Err()
}

// pid returns that of the warden, 0 if it does not run. After a reboot another process may have it.
func (p *process) pid() int {
	pid, born := p.recorded(wardenFile)
	if pid <= 1 || syscall.Kill(pid, 0) != nil || born != "" && born != birth(pid) {
		return 0
	}
	return pid
}

// The files in which the warden writes a pid and its birth.
const wardenFile, commandFile = "warden.pid", "command.pid"

// recorded reads one of these files; older releases write no birth.
func (p *process) recorded(name string) (pid int, born string) {
	raw, _ := os.ReadFile(p.file(name))
	_, _ = fmt.Sscan(string(raw), &pid, &born)
	return pid, born
}

func (p *process) ip(context.Context) string { return "" }

func (p *process) listeners(context.Context) []netip.AddrPort { return nil } // it uses the node's network

func (p *process) endIdle(context.Context) bool { return false }

func (p *process) exec(ctx context.Context, args []string) (int, error) {
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Dir, cmd.Env = p.dir, p.job.Env
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	err := cmd.Run()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return exit.ExitCode(), nil
	}
	return 0, err
}

// stopFile exists during the grace period. The warden then waits for all processes, not only for the command.
const stopFile = "stopping"

// stop signals all processes of the task; the warden itself ignores
// SIGTERM and reports the exit. If ctx ends, the next agent continues.
func (p *process) stop(ctx context.Context, grace time.Duration) error {
	pid := p.pid()
	if pid <= 0 {
		return runtime.ErrNotFound
	}
	_ = os.WriteFile(p.file(stopFile), nil, 0o600) // the task must end on a full disk, too
	terminate(append([]int{pid}, offspring(pid)...))
	waiting, cancel := context.WithTimeout(ctx, grace)
	defer cancel()
	if _, _ = p.wait(waiting); ctx.Err() != nil || waiting.Err() == nil || p.pid() == 0 {
		return ctx.Err()
	}
	err := os.RemoveAll(p.file(stopFile)) // first, so that the warden kills those that are started meanwhile
	kill(offspring(pid))
	return err
}

// remove kills what still runs. The sandbox is kept for its output.
func (p *process) remove(context.Context) error {
	if _, err := os.Stat(p.file("exit.json")); err == nil {
		return nil
	}
	var leaders []int
	if command, born := p.recorded(commandFile); command > 1 && born != "" && born == birth(command) {
		leaders = append(leaders, command)
	}
	// If the warden was killed, its pid may be that of another process by now, unless its session still has a member.
	own := func(pid int) bool { return slices.Contains(leaders, pid) || p.started(pid) }
	warden, _ := p.recorded(wardenFile)
	if warden > 1 && (p.pid() != 0 || birth(warden) == "" && slices.ContainsFunc(offspring(warden), own)) {
		leaders = append(leaders, warden)
	}
	killFamilies(leaders, warden)
	return nil
}

// started reports whether a process has the task's sandbox in its environment.
func (p *process) started(pid int) bool {
	env, _ := os.ReadFile(fmt.Sprintf("/proc/%d/environ", pid))
	return slices.Contains(strings.Split(string(env), "\x00"), "MESOS_SANDBOX="+p.dir)
}

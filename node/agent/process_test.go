package agent

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/sleep"
)

// pidIn waits for a pid file of the task, and returns the pid and the rest of the file.
func (b *bench) pidIn(p *process, name string) (pid int, rest string) {
	b.t.Helper()
	b.until(name, func() bool {
		raw, _ := os.ReadFile(p.file(name))
		rest = strings.TrimLeft(string(raw), "0123456789")
		pid, _ = strconv.Atoi(strings.TrimSuffix(string(raw), rest))
		return pid > 1
	})
	return pid, rest
}

// launch starts an agent, and the task f-1 with a shell command.
func launch(t *testing.T, shell string, grace time.Duration) (*bench, *process) {
	b := newBench(t)
	b.start()
	task := model.Task{ID: "f-1", Framework: "f", Node: "n1",
		Foreign: &model.ForeignTask{TaskID: "1", Shell: true, Value: shell, KillWait: model.Duration(grace)}}
	b.do(&command.PutFramework{Framework: model.Framework{ID: "f"}})
	b.do(&command.LaunchTasks{Tasks: []model.Task{task}})
	return b, newProcess(Config{Dir: b.dir}, task, model.AppSpec{})
}

func TestCommandTaskIsLostWithItsMachine(t *testing.T) {
	for _, name := range []string{"its pids are used again", "its pid files were not synced"} {
		t.Run(name, func(t *testing.T) {
			b, p := launch(t, "exec sleep 30", time.Minute)
			b.state("f-1", model.TaskRunning)
			b.stop()
			b.pidIn(p, "command.pid")
			warden, _ := b.pidIn(p, "warden.pid")
			time.Sleep(20 * time.Millisecond) // the kernel counts start times in hundredths of a second
			other := exec.Command("sleep", "30")
			other.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
			if err := errors.Join(syscall.Kill(-warden, syscall.SIGKILL), other.Start()); err != nil {
				t.Fatal(err)
			}
			defer func() {
				_ = other.Process.Signal(syscall.SIGALRM)
				if err := other.Wait(); other.ProcessState.Sys().(syscall.WaitStatus).Signal() != syscall.SIGALRM {
					t.Errorf("another process has got a %v", err)
				}
			}()
			for _, file := range []string{"warden.pid", "command.pid"} {
				var content string
				if _, rest := b.pidIn(p, file); strings.Contains(name, "again") {
					content = strconv.Itoa(other.Process.Pid) + rest
				}
				if err := os.WriteFile(p.file(file), []byte(content), 0o600); err != nil {
					t.Fatal(err)
				}
			}
			_ = p.stop(t.Context(), 0) // there is nothing to stop
			b.start()
			b.state("f-1", model.TaskLost)
		})
	}
}

// A task that is stopped while it starts gets no stop signal: it is only removed.
func TestCommandTaskThatIsStoppedWhileItStartsEnds(t *testing.T) {
	b := newBench(t)
	task := model.Task{ID: "f-1", Framework: "f", Node: "n1", Foreign: &model.ForeignTask{TaskID: "1", Shell: true, Value: "exec sleep 30"}}
	b.do(&command.PutFramework{Framework: model.Framework{ID: "f"}})
	b.do(&command.LaunchTasks{Tasks: []model.Task{task}})
	p := newProcess(Config{Dir: b.dir}, task, foreignSpec(task.Foreign))
	if err := p.start(t.Context()); err != nil { // by the previous agent
		t.Fatal(err)
	}
	pid, _ := b.pidIn(p, "command.pid")
	b.do(&command.StopTasks{Tasks: []string{"f-1"}, Why: "killed by its framework"})
	b.start()
	b.state("f-1", model.TaskKilled)
	b.ended(pid)
}

// The request to stop cancels the start, which may have left a warden that has not written its pid yet.
func TestCommandWhoseStartIsCanceledIsRemoved(t *testing.T) {
	p := newProcess(Config{Dir: t.TempDir()}, model.Task{ID: "f-1", Foreign: &model.ForeignTask{}}, model.AppSpec{Shell: "exec sleep 30"})
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := p.start(ctx); err != nil && !errors.Is(err, context.Canceled) {
		t.Fatal(err)
	}
	if p.pid() == 0 {
		t.Error("the warden cannot be found")
	}
	removeAll(t, p)
}

func TestRemovalFindsChildrenThatStartMeanwhile(t *testing.T) {
	for _, c := range []struct {
		escape     string
		wardenEnds bool
	}{{"", false}, {"setsid ", false}, {"", true}} {
		shell := "for i in $(seq 2000); do " + c.escape + "sleep 100 & [ $i = 20 ] && touch busy; done; wait"
		p := newProcess(Config{Dir: t.TempDir()}, model.Task{ID: "f-1", Foreign: &model.ForeignTask{}}, model.AppSpec{Shell: shell})
		if err := p.start(t.Context()); err != nil {
			t.Fatal(err)
		}
		for _, err := os.Stat(p.dir + "/busy"); err != nil && p.pid() != 0; _, err = os.Stat(p.dir + "/busy") {
			time.Sleep(time.Millisecond)
		}
		if warden := p.pid(); c.wardenEnds && warden != 0 {
			kill([]int{warden})
			_, _ = p.wait(t.Context())
		}
		removeAll(t, p)
	}
}

// removeAll removes a task, and waits until none of its processes is left.
func removeAll(t *testing.T, p *process) {
	t.Helper()
	if err := p.remove(t.Context()); err != nil {
		t.Error(err)
	}
	for end := time.Now().Add(20 * time.Second); ; time.Sleep(10 * time.Millisecond) {
		left := slices.DeleteFunc(offspring(0), func(pid int) bool { return !p.started(pid) })
		if len(left) == 0 && p.pid() == 0 {
			return
		} else if time.Now().After(end) {
			kill(left)
			t.Fatalf("%d processes still run: %s", len(left), p.job.Args)
		}
	}
}

// escapes are the ways in which a program gets out of the group of its task, or hides that it belongs there.
var escapes = []string{"", "timeout 100 ", "setsid ", "env -i "}

const stubborn = `sh -c 'trap "" TERM; echo $$ >../child.pid; exec sleep 100'`

func TestChildrenEndWithTheirCommand(t *testing.T) {
	const started = " & until [ -s ../child.pid ]; do sleep 0.01; done; "
	for _, escape := range escapes {
		child := escape + stubborn
		for name, c := range map[string]struct {
			shell string
			want  model.TaskState
		}{
			"left behind": {child + started + "exit 0", model.TaskFinished},
			"child":       {child + started + "wait", model.TaskKilled},
			"orphan":      {"(" + child + " &); exec sleep 100", model.TaskKilled},
			"command":     {"exec " + child, model.TaskKilled},
		} {
			t.Run(escape+name, func(t *testing.T) {
				t.Parallel()
				b, p := launch(t, c.shell, 300*time.Millisecond)
				pid, _ := b.pidIn(p, "child.pid")
				if c.want == model.TaskKilled {
					b.state("f-1", model.TaskRunning)
					b.do(&command.StopTasks{Tasks: []string{"f-1"}, Why: "killed by its framework"})
				}
				b.state("f-1", c.want)
				b.ended(pid)
			})
		}
	}
}

// A FIFO as its output holds the warden up. A SIGTERM at that time would reach no command.
func TestTaskDoesNotRunBeforeItsCommand(t *testing.T) {
	p := newProcess(Config{Dir: t.TempDir()}, model.Task{ID: "f-1", Foreign: &model.ForeignTask{}}, model.AppSpec{Shell: "true"})
	if err := errors.Join(os.MkdirAll(p.job.Out, 0o700), syscall.Mkfifo(p.job.Out+"/stdout", 0o600)); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	var watch sync.WaitGroup
	watch.Go(func() {
		for p.pid() == 0 && sleep.For(ctx, time.Millisecond) == nil {
		}
		time.Sleep(2 * poll)
		cancel()
	})
	if err := p.start(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("it has started: %v", err)
	}
	cancel()
	watch.Wait()
	if err := p.remove(t.Context()); err != nil {
		t.Error(err)
	}
}

// The shell of a command ends at once on SIGTERM, while the program that it has started still saves its data.
func TestChildrenHaveTheGracePeriod(t *testing.T) {
	const program = `sh -c 'trap "echo $$ >../saving.pid; until [ -e ../go ]; do sleep 0.01; done; touch ../saved; exit" TERM
		echo $$ >../child.pid; while :; do sleep 0.01; done'`
	for name, c := range map[string]struct {
		shell   string
		restart bool
	}{
		"the command itself":   {shell: "exec " + program},
		"its child":            {shell: program + "; true"},
		"the agent is stopped": {shell: "exec " + program, restart: true},
		"in its own session":   {shell: "setsid " + program + "; true"},
		"a child that it starts then": {shell: `sh -c 'trap "(echo $$ >../saving.pid; until [ -e ../go ]; do sleep 0.01; done; touch ../saved) & exit" TERM
			echo $$ >../child.pid; while :; do sleep 0.01; done'; true`},
	} {
		t.Run(name, func(t *testing.T) {
			b, p := launch(t, c.shell, time.Hour)
			b.pidIn(p, "child.pid")
			b.state("f-1", model.TaskRunning)
			b.do(&command.StopTasks{Tasks: []string{"f-1"}, Why: "killed by its framework"})
			b.pidIn(p, "saving.pid")
			if c.restart {
				b.stop()
				b.start()
			}
			time.Sleep(4 * poll)
			b.state("f-1", model.TaskKilling)
			if err := os.WriteFile(p.file("go"), nil, 0o600); err != nil {
				t.Fatal(err)
			}
			b.state("f-1", model.TaskKilled)
			if _, err := os.Stat(p.file("saved")); err != nil {
				t.Error("the program was killed:", err)
			}
		})
	}
}

func TestCommandEndsWithItsWarden(t *testing.T) {
	for _, escape := range escapes {
		t.Run(escape, func(t *testing.T) {
			b, p := launch(t, "exec "+escape+"sh -c 'sleep 100 & echo $! >../child.pid; wait'", time.Hour)
			child, _ := b.pidIn(p, "child.pid")
			warden, _ := b.pidIn(p, "warden.pid")
			b.state("f-1", model.TaskRunning)
			if err := syscall.Kill(warden, syscall.SIGKILL); err != nil {
				t.Fatal(err)
			}
			b.state("f-1", model.TaskLost)
			b.ended(child)
		})
	}
}

// A daemon is in a session whose leader has ended, like a command without its warden.
func TestSessionWithThePidOfAnEndedWardenIsNotKilled(t *testing.T) {
	p := newProcess(Config{Dir: t.TempDir()}, model.Task{ID: "f-1"}, model.AppSpec{})
	leader := exec.Command("sh", "-c", "exec 3<&0; cat <&3 &")
	leader.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	in, errIn := leader.StdinPipe()
	out, errOut := leader.StdoutPipe()
	if err := errors.Join(errIn, errOut, os.MkdirAll(p.dir, 0o700), leader.Start()); err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	defer out.Close()
	err := record(p.file(wardenFile), leader.Process.Pid)
	_, ended := leader.Process.Wait()
	if err := errors.Join(err, ended, p.remove(t.Context())); err != nil {
		t.Fatal(err)
	}
	_, err = in.Write([]byte{1})
	if _, read := out.Read(make([]byte, 1)); err != nil || read != nil {
		t.Errorf("the daemon does not answer: %v, %v", err, read)
	}
}

// A command that has left the session does not keep the pid of its killed warden from being used again. That may be by an
// agent, whose checks have the environment of the task.
func TestProcessWithThePidOfAKilledWardenIsNotKilled(t *testing.T) {
	p := newProcess(Config{Dir: t.TempDir()}, model.Task{ID: "f-1"}, model.AppSpec{})
	own, other := exec.Command("sleep", "30"), exec.Command("sh", "-c", "MESOS_SANDBOX=$0 sleep 30 & exec sleep 30", p.dir)
	own.SysProcAttr, other.SysProcAttr = &syscall.SysProcAttr{Setsid: true}, &syscall.SysProcAttr{Setsid: true}
	if err := errors.Join(os.MkdirAll(p.dir, 0o700), own.Start(), other.Start()); err != nil {
		t.Fatal(err)
	}
	defer syscall.Kill(-other.Process.Pid, syscall.SIGKILL)
	for !slices.ContainsFunc(offspring(other.Process.Pid), p.started) {
		time.Sleep(time.Millisecond)
	}
	if err := errors.Join(record(p.file(commandFile), own.Process.Pid), writeFile(p.file(wardenFile), []byte(strconv.Itoa(other.Process.Pid)+" earlier")),
		p.remove(t.Context())); err != nil {
		t.Error(err)
	}
	for cmd, want := range map[*exec.Cmd]syscall.Signal{own: syscall.SIGKILL, other: syscall.SIGALRM} {
		_ = cmd.Process.Signal(syscall.SIGALRM)
		if err := cmd.Wait(); cmd.ProcessState.Sys().(syscall.WaitStatus).Signal() != want {
			t.Errorf("%v, want %v", err, want)
		}
	}
}

func TestChildrenOfACheckEndWithItsTime(t *testing.T) {
	b, p := launch(t, "exec sleep 100", time.Hour)
	b.state("f-1", model.TaskRunning)
	ctx, cancel := context.WithCancel(t.Context())
	var check sync.WaitGroup
	check.Go(func() { _, _ = p.exec(ctx, []string{"sh", "-c", "sleep 100 & echo $! >../child.pid; wait"}) })
	child, _ := b.pidIn(p, "child.pid")
	cancel()
	check.Wait()
	b.do(&command.StopTasks{Tasks: []string{"f-1"}, Why: "killed by its framework"})
	b.state("f-1", model.TaskKilled)
	b.ended(child)
}

func (b *bench) ended(pid int) {
	b.t.Helper()
	b.until("the process has ended", func() bool {
		args, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/cmdline") // a zombie has none
		return len(args) == 0
	})
}

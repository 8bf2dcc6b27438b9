package agent

import (
	"errors"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"appliance/raft/command"
	"appliance/raft/model"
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

func TestCommandTaskIsLostWithItsMachine(t *testing.T) {
	for _, name := range []string{"its pids are used again", "its pid files were not synced"} {
		t.Run(name, func(t *testing.T) {
			b := newBench(t)
			b.start()
			task := model.Task{ID: "f-1", Framework: "f", Node: "n1", Foreign: &model.ForeignTask{TaskID: "1", Shell: true, Value: "exec sleep 30"}}
			b.do(&command.PutFramework{Framework: model.Framework{ID: "f"}})
			b.do(&command.LaunchTasks{Tasks: []model.Task{task}})
			b.state("f-1", model.TaskRunning)
			b.stop()
			p := newProcess(Config{Dir: b.dir}, task, model.AppSpec{})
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
	b.until("the command has ended", func() bool {
		args, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/cmdline") // a zombie has none
		return len(args) == 0
	})
}

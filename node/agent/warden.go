package agent

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Applet runs the applet that this execution of the binary is for, if any, and
// then does not return. Call it first in main.
func Applet() bool {
	switch os.Args[0] {
	case wrapperPath:
		err := withSecrets(os.Args[1:])
		fmt.Fprintln(os.Stderr, "the app cannot be started:", err)
		os.Exit(notFound)
	case initPath:
		os.Exit(asInit(os.Args[1:]))
	}
	if os.Getenv(AppletEnv) != wardenApplet {
		return false
	}
	if err := warden(); err != nil {
		fmt.Fprintln(os.Stderr, "task-warden:", err)
	}
	// What the command has left ends with it, as in a container.
	for kill(offspring(os.Getpid())); awaitChild(); kill(offspring(os.Getpid())) {
		reap(0)
	}
	os.Exit(0) // the result is in a file
	return true
}

func warden() error {
	var j job
	if err := json.NewDecoder(os.Stdin).Decode(&j); err != nil {
		return err
	}
	base := filepath.Dir(j.Dir)
	// They are for the command, which would inherit that they are ignored, but not that they are caught.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP)
	if err := errors.Join(unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0), record(filepath.Join(base, wardenFile), os.Getpid())); err != nil {
		return err
	}
	rec := exitRecord{}
	if err := runJob(j, base, &rec); err != nil {
		rec.Err = err.Error()
	}
	for stopping(base) && awaitChild() { // a shell ends on SIGTERM before its program does
		reap(0)
	}
	rec.At = time.Now()
	raw, err := json.Marshal(rec)
	if err != nil {
		return err
	}
	return writeFile(filepath.Join(base, "exit.json"), raw)
}

func stopping(base string) bool {
	_, err := os.Stat(filepath.Join(base, stopFile))
	return err == nil
}

func runJob(j job, base string, rec *exitRecord) error {
	open := func(name string) (*os.File, error) {
		return os.OpenFile(filepath.Join(j.Out, name), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	}
	stdout, err := open("stdout")
	if err != nil {
		return err
	}
	stderr, err := open("stderr")
	if err != nil {
		return err
	}
	cmd := exec.Command(j.Path)
	cmd.Args, cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr = j.Args, j.Dir, j.Env, stdout, stderr
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("start %s: %w", j.Path, err)
	}
	if err := record(filepath.Join(base, commandFile), cmd.Process.Pid); err != nil {
		return err
	}
	for ended := false; !ended && awaitChild(); {
		rec.Code, ended = reap(cmd.Process.Pid)
	}
	return nil
}

// awaitChild waits until there is a child to reap. It returns false if this process has none.
func awaitChild() bool {
	for {
		if err := unix.Waitid(unix.P_ALL, 0, new(unix.Siginfo), unix.WEXITED|unix.WNOWAIT, nil); err != unix.EINTR {
			return err == nil
		}
	}
}

// record writes what process.recorded reads.
func record(path string, pid int) error { return writeFile(path, fmt.Appendln(nil, pid, birth(pid))) }

// writeFile replaces a file atomically.
func writeFile(path string, data []byte) error {
	if err := os.WriteFile(path+".tmp", data, 0o600); err != nil {
		return err
	}
	return os.Rename(path+".tmp", path)
}

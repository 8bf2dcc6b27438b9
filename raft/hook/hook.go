// Package hook runs programs of the operator: for DNS records, or an address in a cloud.
package hook

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"appliance/raft/model"
)

// maxError limits what is kept of a program's error output, in bytes.
const maxError = 400

// Run runs a program as the node's user, without a shell and with PATH as its only
// variable, until it or ctx ends, which kills the programs that it has started, too. If it
// fails, the error has the last line of its error output.
func Run(ctx context.Context, program string, args ...string) error {
	if err := Check(program); err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Dir, cmd.Env, cmd.WaitDelay = "/", []string{"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"}, time.Second
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	var out tail
	cmd.Stderr = &out
	err := cmd.Start()
	if err == nil {
		_ = syscall.Setpriority(syscall.PRIO_PROCESS, cmd.Process.Pid, 0) // it inherits the node's; gone if this fails
		err = cmd.Wait()
	}
	if err != nil {
		return fmt.Errorf("the hook %s failed (%w): %s", program, err, out.line())
	}
	return nil
}

// Check refuses a program that others than root can replace, also by way of a
// directory or a symbolic link.
func Check(program string) error {
	wrong := func(why string, args ...any) error {
		return model.Errorf(model.CodeInvalid, "the hook %s cannot be used", program).Because(why, args...).
			Try("every master needs it at that path, owned by root and writable by root only")
	}
	if !filepath.IsAbs(program) {
		return wrong("its path is not absolute")
	}
	path, err := filepath.EvalSymlinks(program)
	if errors.Is(err, fs.ErrNotExist) {
		return wrong("this master does not have it")
	}
	if err != nil {
		return wrong("%v", err)
	}
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() || info.Mode()&0o100 == 0 {
		return wrong("it is no program")
	}
	for _, path := range []string{filepath.Clean(program), path} {
		for ; path != "/"; path = filepath.Dir(path) {
			if err := onlyRoot(path); err != nil {
				return wrong("%v", err)
			}
		}
	}
	return nil
}

// onlyRoot returns an error if others can replace a file or link, or what a directory has.
// In a sticky one, such as /tmp, they cannot replace what is not theirs.
func onlyRoot(path string) error {
	info, err := os.Lstat(path)
	if err != nil {
		return err
	}
	st, _ := info.Sys().(*syscall.Stat_t)
	if st == nil || st.Uid != 0 && int(st.Uid) != os.Geteuid() {
		return fmt.Errorf("%s does not belong to root", path)
	}
	if info.Mode()&0o022 != 0 && info.Mode()&os.ModeSymlink == 0 && !(info.IsDir() && info.Mode()&os.ModeSticky != 0) {
		return fmt.Errorf("others than root can write to %s", path)
	}
	return nil
}

// tail keeps the end of what is written to it.
type tail struct{ end []byte }

func (t *tail) Write(b []byte) (int, error) {
	t.end = append(t.end, b...)
	t.end = bytes.Clone(t.end[max(0, len(t.end)-maxError):])
	return len(b), nil
}

func (t *tail) line() string {
	text := strings.TrimSpace(string(t.end))
	return text[strings.LastIndexByte(text, '\n')+1:]
}

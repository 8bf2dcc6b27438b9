package docker

import (
	"context"
	"errors"
	"io"
	"time"

	"github.com/containerd/errdefs"
	"github.com/docker/docker/api/types"
	"github.com/docker/docker/api/types/container"

	"appliance/raft/sleep"
	"appliance/sched/runtime"
)

// detachKeys replace Ctrl-P Ctrl-Q, since the engine cannot do without any. It holds the first one back until the next key.
const detachKeys = "ctrl-^,ctrl-@,ctrl-_,ctrl-],ctrl-@,ctrl-^"

// exitTime is how long after the end of its output the engine may still call a command running.
const exitTime = 2 * time.Second

// Exec runs one more process.
func (r *Runtime) Exec(ctx context.Context, id string, spec runtime.ExecSpec) (int, error) {
	if len(spec.Args) == 0 {
		return 0, runtime.Fail(runtime.ErrInvalid, nil, "exec in container %s: no command", id)
	}
	if _, st, err := r.inspect(ctx, id); err != nil {
		return 0, err
	} else if st.State != runtime.StateRunning {
		return 0, runtime.Fail(runtime.ErrNotRunning, nil, "exec in container %s", id)
	}
	created, err := r.api.ContainerExecCreate(ctx, id, container.ExecOptions{Cmd: spec.Args, Env: spec.Env, WorkingDir: spec.WorkDir,
		User: spec.User, Tty: spec.TTY, AttachStdin: spec.Stdin != nil, AttachStdout: true, AttachStderr: true, DetachKeys: detachKeys})
	if err != nil {
		if errdefs.IsConflict(err) {
			return 0, runtime.Fail(runtime.ErrNotRunning, nil, "exec in container %s", id)
		}
		return 0, wrap(err, "exec in container %s", id)
	}
	conn, err := r.api.ContainerExecAttach(ctx, created.ID, container.ExecAttachOptions{Tty: spec.TTY})
	if err != nil {
		if ctx.Err() != nil {
			r.killExec(created.ID) // the engine may have got the request
		}
		return 0, wrap(err, "exec in container %s", id)
	}
	defer conn.Close()
	if err := r.pump(ctx, created.ID, conn, spec); err != nil {
		return 0, wrap(err, "exec in container %s", id)
	}
	end, err := r.api.ContainerExecInspect(ctx, created.ID)
	for began := time.Now(); err == nil && end.Running && time.Since(began) < exitTime; { // it has no exit code yet, which reads as 0
		if err = sleep.For(ctx, 10*time.Millisecond); err == nil {
			end, err = r.api.ContainerExecInspect(ctx, created.ID)
		}
	}
	if err != nil || end.Running {
		r.killExec(created.ID)
	}
	if err != nil {
		return 0, wrap(err, "exec in container %s", id)
	}
	if end.Running {
		return 0, runtime.Fail(runtime.ErrUnavailable, errors.New("the engine closed the connection before the command had ended"), "exec in container %s", id)
	}
	return end.ExitCode, nil
}

// pump copies input and output until the process has closed its output.
func (r *Runtime) pump(ctx context.Context, exec string, conn types.HijackedResponse, spec runtime.ExecSpec) error {
	if spec.Stdin != nil {
		// This ends with the input or, when the connection is closed, with the
		// process. If the reader never returns, the caller must close it.
		go func() {
			_, _ = io.Copy(conn.Conn, spec.Stdin)
			_ = conn.CloseWrite()
		}()
	}
	if spec.Resize != nil {
		resizeCtx, stop := context.WithCancel(ctx)
		defer stop()
		go r.resize(resizeCtx, exec, spec.Resize)
	}
	copied := make(chan error, 1)
	go func() { copied <- output(conn.Reader, spec) }()
	select {
	case err := <-copied:
		return err
	case <-ctx.Done():
		r.killExec(exec)
		conn.Close()
		<-copied
		return ctx.Err()
	}
}

func output(from io.Reader, spec runtime.ExecSpec) error {
	out, errw := orDiscard(spec.Stdout), orDiscard(spec.Stderr)
	if spec.TTY {
		_, err := io.Copy(out, from)
		return err
	}
	return eachFrame(from, func(stream byte, data []byte) error {
		w := out
		if stream == streamErr {
			w = errw
		}
		_, err := w.Write(data)
		return err
	})
}

// killExec kills a process by the pid that the engine reports, because the API
// has no call for it. It waits for one that the engine is still starting.
func (r *Runtime) killExec(exec string) {
	ctx, cancel := context.WithTimeout(context.Background(), pingTimeout)
	defer cancel()
	st, err := r.api.ContainerExecInspect(ctx, exec)
	for err == nil && st.Pid == 0 && st.ExitCode == 0 && sleep.For(ctx, 10*time.Millisecond) == nil { // it may run already
		st, err = r.api.ContainerExecInspect(ctx, exec)
	}
	if err != nil || !st.Running || st.Pid <= 0 || !r.local() {
		return
	}
	if err := runtime.KillExec(st.Pid); err != nil {
		r.cfg.Log.Warn("cannot kill a cancelled exec", "container", st.ContainerID, "pid", st.Pid, "err", err)
	}
}

func (r *Runtime) resize(ctx context.Context, exec string, sizes <-chan runtime.WindowSize) {
	for {
		select {
		case <-ctx.Done():
			return
		case s, ok := <-sizes:
			if !ok {
				return
			}
			_ = r.api.ContainerExecResize(ctx, exec, container.ResizeOptions{Width: uint(s.Width), Height: uint(s.Height)}) // an error is harmless
		}
	}
}

func orDiscard(w io.Writer) io.Writer {
	if w == nil {
		return io.Discard
	}
	return w
}

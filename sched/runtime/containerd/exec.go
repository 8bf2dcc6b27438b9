package containerd

import (
	"context"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/containerd/containerd/v2/client"
	"github.com/containerd/containerd/v2/pkg/cio"
	"github.com/containerd/containerd/v2/pkg/oci"
	specs "github.com/opencontainers/runtime-spec/specs-go"

	"appliance/sched/runtime"
)

var execCount atomic.Uint64

// Exec runs a process with the container's user, limits and seccomp filter.
func (r *Runtime) Exec(ctx context.Context, id string, spec runtime.ExecSpec) (int, error) {
	if len(spec.Args) == 0 {
		return 0, runtime.Fail(runtime.ErrInvalid, nil, "exec in container %s: no command", id)
	}
	nsctx := r.ctx(ctx)
	c, task, err := r.running(nsctx, id)
	if err != nil {
		return 0, err
	}
	proc, err := r.execProcess(nsctx, c, spec)
	if err != nil {
		return 0, err
	}
	// Unique also after a restart of this process: the shim keeps the names.
	name := fmt.Sprintf("x%x-%d", time.Now().UnixNano(), execCount.Add(1))
	stdin := newStdin(spec.Stdin)
	out := new(execOutput)
	p, err := task.Exec(nsctx, name, proc, cio.NewCreator(r.streams(spec, stdin, out)...))
	if err != nil {
		return 0, wrap(err, "exec in container %s", id)
	}
	cleanup := context.WithoutCancel(nsctx)
	defer deleteExec(cleanup, p, out)
	exited, err := p.Wait(cleanup)
	if err != nil {
		return 0, wrap(err, "exec in container %s", id)
	}
	if err := startExec(nsctx, p); err != nil {
		if ctx.Err() != nil {
			return 0, ctx.Err()
		}
		return 0, startError(err, id)
	}
	defer stdin.onEOF(func() { _ = p.CloseIO(cleanup, client.WithStdinCloser) })() // it may have ended
	if spec.Resize != nil {
		resizeCtx, stop := context.WithCancel(nsctx)
		defer stop()
		go resize(resizeCtx, p, spec.Resize)
	}
	return waitExec(ctx, cleanup, p, exited, out)
}

// startGrace is how long a start goes on after its context has ended.
const startGrace = 2 * time.Second

// startExec starts a command. That may run, and have children, before the answer arrives with the id to kill them by.
func startExec(ctx context.Context, p client.Process) error {
	longer, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(startGrace, cancel) })()
	return p.Start(longer)
}

// deleteExec deletes a command and ends its output. After an error it is deleted with the container.
func deleteExec(ctx context.Context, p client.Process, out *execOutput) {
	if out.leftOpen { // the shim would wait 10 s for the end of the output; it deletes the command when this call ends, too
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Second)
		defer cancel()
	}
	if _, err := p.Delete(ctx, client.WithProcessKill); err != nil && out.leftOpen {
		_ = p.IO().Close() // nothing is written to these
		p.IO().Wait()
	}
}

func waitExec(ctx, cleanup context.Context, p client.Process, exited <-chan client.ExitStatus, out *execOutput) (int, error) {
	var st client.ExitStatus
	select {
	case st = <-exited:
	case <-ctx.Done():
		_ = runtime.KillExec(int(p.Pid()))   // the shim kills no group; it may have the right to kill where we have none
		_ = p.Kill(cleanup, syscall.SIGKILL) // it may have ended
		<-exited
		return 0, ctx.Err()
	}
	if err := st.Error(); err != nil {
		return 0, runtime.Fail(nil, err, "exec")
	}
	return int(st.ExitCode()), out.await(ctx, p.IO())
}

const (
	// outputGrace is how long a command waits after its end for the output of processes that it has started, as with Docker.
	outputGrace = 2 * time.Second
	outputPoll  = 20 * time.Millisecond
)

// execOutput knows how many streams of a command are being written to their receiver.
type execOutput struct {
	writing  atomic.Int32
	leftOpen bool // by other processes, when await returned
}

type stream struct {
	io.Writer
	of *execOutput
}

func (s stream) Write(p []byte) (int, error) {
	s.of.writing.Add(1)
	defer s.of.writing.Add(-1)
	return s.Writer.Write(p)
}

// await returns when all output has been written, or after outputGrace. Time that a slow receiver takes does not count.
func (o *execOutput) await(ctx context.Context, streams cio.IO) error {
	done := make(chan struct{})
	go func() { streams.Wait(); close(done) }() // until the process is deleted
	tick := time.NewTicker(outputPoll)
	defer tick.Stop()
	for left := outputGrace; left > 0; {
		select {
		case <-done:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		case <-tick.C:
			if o.writing.Load() == 0 {
				left -= outputPoll
			}
		}
	}
	o.leftOpen = true
	return nil
}

func (r *Runtime) execProcess(ctx context.Context, c client.Container, spec runtime.ExecSpec) (*specs.Process, error) {
	s, err := c.Spec(ctx)
	if err != nil {
		return nil, wrap(err, "exec in container %s", c.ID())
	}
	if spec.User != "" {
		info, err := c.Info(ctx)
		if err != nil {
			return nil, wrap(err, "exec in container %s", c.ID())
		}
		if err := r.withUsers(oci.WithUser(spec.User))(ctx, r.client, &info, s); err != nil {
			return nil, runtime.Fail(runtime.ErrInvalid, err, "exec in container %s as %s", c.ID(), spec.User)
		}
	}
	if err := oci.WithEnv(spec.Env)(ctx, r.client, nil, s); err != nil {
		return nil, err
	}
	p := s.Process
	p.Args, p.Terminal = spec.Args, spec.TTY
	if spec.WorkDir != "" {
		p.Cwd = spec.WorkDir
	}
	return p, nil
}

// stdin detects the end of the input. The shim must be told of it, because it
// keeps the other end of the pipe open.
type stdin struct {
	io.Reader
	eof  chan struct{}
	once sync.Once
}

func newStdin(r io.Reader) *stdin { return &stdin{Reader: r, eof: make(chan struct{})} }

func (s *stdin) Read(p []byte) (int, error) {
	n, err := s.Reader.Read(p)
	if err != nil {
		s.once.Do(func() { close(s.eof) })
	}
	return n, err
}

// onEOF calls f at the end of the input; stop ends the wait.
func (s *stdin) onEOF(f func()) (stop func()) {
	done, stopped := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(stopped)
		select {
		case <-s.eof:
			f()
		case <-done:
		}
	}()
	return func() {
		close(done)
		<-stopped
	}
}

func (r *Runtime) streams(spec runtime.ExecSpec, in *stdin, of *execOutput) []cio.Opt {
	out, errw := spec.Stdout, spec.Stderr
	if out == nil {
		out = io.Discard
	}
	if errw == nil {
		errw = io.Discard
	}
	var reader io.Reader // a nil interface means no input
	if spec.Stdin != nil {
		reader = in
	}
	opts := []cio.Opt{cio.WithStreams(reader, stream{out, of}, stream{errw, of}), cio.WithFIFODir(r.cfg.fifos())}
	if spec.TTY {
		opts = append(opts, cio.WithTerminal)
	}
	return opts
}

func resize(ctx context.Context, p client.Process, sizes <-chan runtime.WindowSize) {
	for {
		select {
		case <-ctx.Done():
			return
		case s, ok := <-sizes:
			if !ok {
				return
			}
			_ = p.Resize(ctx, uint32(s.Width), uint32(s.Height)) // an error is harmless
		}
	}
}

package handover

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"syscall"
	"time"

	"appliance/raft/model"

	"golang.org/x/sys/unix"
)

const (
	// envLink has the number of the inherited link.
	envLink = "APPLIANCE_HANDOVER"
	// envNotify has the socket of the service manager (sd_notify(3)).
	envNotify = "NOTIFY_SOCKET"

	// prepareTime limits the start of the program, and the reading of its configuration.
	prepareTime = 20 * time.Second
	// readyTime limits the start of the node. It is longer than waitTime.
	readyTime = 90 * time.Second
	// endTime is how long a successor that is not needed may take to end by itself.
	endTime = 10 * time.Second
	// settleTime limits the wait until the successor holds the virtual address.
	settleTime = 10 * time.Second
	// notifyTime limits the wait for the service manager.
	notifyTime = 5 * time.Second
)

// manager is the socket of the service manager, "" without one. It is not left in the
// environment, since runc would pass it on to containers.
var manager string

// Successor is the process that shall continue for this one. Its methods must be called
// in the order in which they stand here.
type Successor struct {
	Version string
	pid     int
	link    link
}

// Start starts a program with the arguments of this process, and returns when it is
// prepared to take over. Until then, and after an error, nothing has changed, except that it
// may have renewed the unit of systemd.
func Start(program string) (*Successor, error) {
	if manager == "" {
		return nil, model.Errorf(model.CodeConflict, "this node cannot hand over to another process").
			Because("its service manager would not follow: the unit has no NotifyAccess=main, or the service was started before it had").
			Try("restart it: systemctl restart appliance")
	}
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	l, err := newLink(fds[0])
	if err != nil {
		unix.Close(fds[1])
		return nil, err
	}
	const at = 3 // after the standard files
	pid, err := syscall.ForkExec(program, os.Args, &syscall.ProcAttr{
		Env:   append(os.Environ(), envLink+"="+strconv.Itoa(at), envNotify+"="+manager),
		Files: []uintptr{0, 1, 2, uintptr(fds[1])},
		// It must be a child of the service manager, which only then waits for its end.
		Sys: &syscall.SysProcAttr{Cloneflags: unix.CLONE_PARENT},
	})
	unix.Close(fds[1]) // so that the link ends with the successor
	if err != nil {
		l.Close()
		return nil, refused(fmt.Errorf("start %s: %w", program, err))
	}
	s := &Successor{pid: pid, link: l}
	ctx, cancel := context.WithTimeout(context.Background(), prepareTime)
	defer cancel()
	m, err := s.expect(ctx, prepared)
	if err != nil {
		s.End()
		return nil, refused(err)
	}
	s.Version = m.Version
	return s, nil
}

// refused explains why a successor could not start.
func refused(err error) error {
	if e, ok := errors.AsType[*model.Error](err); ok {
		return e
	}
	if errors.Is(err, io.EOF) {
		err = errors.New("it has ended without a message; the log may have one")
	}
	return model.Errorf(model.CodeConflict, "the new binary does not start").Because("%v", err).
		Try("install another one; if this one is of an older version, restart the service: systemctl restart appliance")
}

// Begin has the successor open the node's data, which this process must have closed, and
// returns when it can serve visitors.
func (s *Successor) Begin(ctx context.Context) error {
	if err := s.link.send(message{Step: begin}); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, readyTime)
	defer cancel()
	_, err := s.expect(ctx, ready)
	return err
}

// Yield makes the successor the main process of the service, and gives it the sockets for
// visitors. vip is the virtual address, if this node holds it; then this process must hold
// it, too, until Yield returns.
func (s *Successor) Yield(files map[string]*os.File, vip string) error {
	defer s.link.Close()
	if err := notify("MAINPID=" + strconv.Itoa(s.pid)); err != nil {
		return err
	}
	if err := s.link.sendAll(files); err != nil {
		return err
	}
	if err := s.link.send(message{Step: over, VIP: vip}); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), settleTime)
	defer cancel()
	_, _ = s.expect(ctx, "") // it closes the link
	return nil
}

// End ends a successor that shall not take over, and returns when it has ended.
func (s *Successor) End() {
	defer s.link.Close()
	_ = s.link.CloseWrite() // it ends when it notices that
	ctx, cancel := context.WithTimeout(context.Background(), endTime)
	defer cancel()
	for {
		if _, err := s.expect(ctx, ""); ctx.Err() != nil {
			_ = syscall.Kill(s.pid, syscall.SIGKILL) // the link is open, so the process is still this one
			return
		} else if errors.Is(err, io.EOF) {
			return
		}
	}
}

// expect waits for a message with a step. It returns io.EOF if the successor has ended.
func (s *Successor) expect(ctx context.Context, want step) (message, error) {
	stop := context.AfterFunc(ctx, func() { _ = s.link.SetReadDeadline(time.Unix(1, 0)) })
	defer func() {
		stop()
		_ = s.link.SetReadDeadline(time.Time{})
	}()
	m, _, err := s.link.receive()
	switch {
	case ctx.Err() != nil:
		return m, fmt.Errorf("it was not %s in time: %w", want, ctx.Err())
	case errors.Is(err, syscall.ECONNRESET):
		return m, io.EOF
	case err != nil:
		return m, err
	case m.Step == failed && m.Error != nil:
		return m, m.Error
	case m.Step != want:
		return m, fmt.Errorf("it was %q instead of %q", m.Step, want)
	}
	return m, nil
}

// notify sends a message to the service manager, and returns when that has read it
// (sd_notify(3), sd_notify_barrier(3)).
func notify(state string) error {
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	limit := unix.NsecToTimeval(int64(notifyTime))
	if err := unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_SNDTIMEO, &limit); err != nil {
		return err
	}
	to := &unix.SockaddrUnix{Name: manager}
	if err := unix.Sendmsg(fd, []byte(state), nil, to, 0); err != nil {
		return fmt.Errorf("tell the service manager: %w", err)
	}
	// It closes the file that comes with this message when it has read all before.
	r, w, err := os.Pipe()
	if err != nil {
		return err
	}
	defer r.Close()
	err = unix.Sendmsg(fd, []byte("BARRIER=1"), unix.UnixRights(int(w.Fd())), to, 0)
	w.Close()
	if err == nil {
		_ = r.SetReadDeadline(time.Now().Add(notifyTime))
		_, _ = r.Read(make([]byte, 1)) // an old one may not
	}
	return err
}

// IsSuccessor reports whether this process was started to take over from another. Call it before Inherited.
func IsSuccessor() bool { return os.Getenv(envLink) != "" }

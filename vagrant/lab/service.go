package lab

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// restartWait is the pause before a restart, as RestartSec=1 in the systemd
	// unit of real machines.
	restartWait = time.Second
	// stopGrace is the time between SIGTERM and SIGKILL. It is longer than a node takes.
	stopGrace = 30 * time.Second
	// maxLog is the size in bytes above which a restart empties the log: a service
	// that crashes for days must not fill the host's disk.
	maxLog = 64 << 20
)

// ServiceStatus is the state of a machine's supervised service.
type ServiceStatus struct {
	State    string    `json:"state"` // running, stopped, waiting (for the restart)
	Pid      int       `json:"pid,omitempty"`
	Since    time.Time `json:"since"`
	Restarts int       `json:"restarts"` // starts after exits that were not requested
	LastExit string    `json:"last_exit,omitempty"`
}

// service supervises one command like systemd with Restart=always, KillMode=process
// and NotifyAccess=main: its containers outlive it, and it can name another process that
// continues. Only run starts the command and waits for it; the other methods set wanted
// and send signals.
type service struct {
	reaper *reaper
	argv   []string
	env    []string
	output *os.File
	kick   chan struct{}                    // wanted has changed
	main   chan (<-chan syscall.WaitStatus) // exit of another main process

	mu     sync.Mutex
	wanted bool
	status ServiceStatus
	exited chan struct{} // closed when the running process has ended
}

func newService(r *reaper, argv, env []string, output *os.File) *service {
	return &service{reaper: r, argv: argv, env: env, output: output, kick: make(chan struct{}, 1), main: make(chan (<-chan syscall.WaitStatus)),
		status: ServiceStatus{State: "stopped", Since: time.Now()}}
}

// run is the supervisor's loop; it never returns.
func (s *service) run() {
	for {
		for !s.isWanted() {
			<-s.kick
		}
		s.once()
		if !s.isWanted() {
			s.set("stopped")
			continue
		}
		s.set("waiting")
		select {
		case <-time.After(restartWait):
		case <-s.kick:
		}
		s.mu.Lock()
		if s.wanted {
			s.status.Restarts++
		} else {
			s.status.State = "stopped"
		}
		s.mu.Unlock()
	}
}

// once runs the command to its end.
func (s *service) once() {
	null, err := os.OpenFile(os.DevNull, os.O_RDONLY, 0)
	if err != nil {
		s.failed(err)
		return
	}
	defer null.Close()
	if st, err := s.output.Stat(); err == nil && st.Size() > maxLog {
		_ = s.output.Truncate(0) // if it fails, the log keeps growing
	}
	s.mu.Lock()
	if !s.wanted {
		s.mu.Unlock()
		return
	}
	pid, exit, err := s.reaper.start(s.argv, s.env, "/", []*os.File{null, s.output, s.output})
	if err != nil {
		s.mu.Unlock()
		s.failed(err)
		return
	}
	exited := make(chan struct{})
	s.exited = exited
	s.status.State, s.status.Pid, s.status.Since = "running", pid, time.Now()
	s.mu.Unlock()
	status := s.wait(exit)
	s.mu.Lock()
	s.status.Pid, s.status.LastExit = 0, describe(status)
	s.exited = nil
	s.mu.Unlock()
	close(exited)
}

// wait returns the exit of the main process, which may change meanwhile.
func (s *service) wait(exit <-chan syscall.WaitStatus) syscall.WaitStatus {
	for {
		select {
		case status := <-exit:
			return status
		case exit = <-s.main:
		}
	}
}

// notifySocket is where the command can send messages, see sd_notify(3). It is abstract,
// so it belongs to the machine's network namespace.
const notifySocket = "@appliance-lab/notify"

func listenNotify() (*net.UnixConn, error) {
	c, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: notifySocket, Net: "unixgram"})
	if err != nil {
		return nil, err
	}
	raw, err := c.SyscallConn()
	if err == nil {
		cerr := raw.Control(func(fd uintptr) { err = syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_PASSCRED, 1) })
		err = errors.Join(err, cerr)
	}
	return c, err
}

// notified handles the messages of the command. Only MAINPID= of the main process counts.
func (s *service) notified(c *net.UnixConn) {
	text, oob := make([]byte, 4096), make([]byte, 256)
	for {
		n, oobn, _, _, err := c.ReadMsgUnix(text, oob)
		if err != nil {
			return
		}
		if pid, ok := strings.CutPrefix(string(text[:n]), "MAINPID="); ok {
			if pid, err := strconv.Atoi(pid); err == nil {
				s.follow(senderOf(oob[:oobn]), pid)
			}
		}
		files, _ := openFiles(oob[:oobn])
		closeAll(files) // the sender waits for that after BARRIER=1
	}
}

func senderOf(oob []byte) int {
	messages, _ := syscall.ParseSocketControlMessage(oob)
	for _, m := range messages {
		if cred, err := syscall.ParseUnixCredentials(&m); err == nil {
			return int(cred.Pid)
		}
	}
	return 0
}

// follow makes another process the main one.
func (s *service) follow(from, pid int) {
	s.mu.Lock()
	exited := s.exited
	known := exited != nil && from == s.status.Pid
	if known {
		s.status.Pid, s.status.Since = pid, time.Now()
	}
	s.mu.Unlock()
	if !known {
		return
	}
	select {
	case s.main <- s.reaper.adopt(pid):
	case <-exited: // of the previous one, which did not wait for this
	}
}

func (s *service) failed(err error) {
	fmt.Fprintf(s.output, "supervisor: %v\n", err)
	s.mu.Lock()
	s.status.LastExit = err.Error()
	s.mu.Unlock()
}

func describe(w syscall.WaitStatus) string {
	if w.Signaled() {
		return "killed by " + cmp.Or(unix.SignalName(w.Signal()), w.Signal().String())
	}
	return fmt.Sprintf("exit %d", w.ExitStatus())
}

func (s *service) isWanted() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.wanted
}

func (s *service) set(state string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.status.State, s.status.Since = state, time.Now()
}

func (s *service) want(on bool) {
	s.mu.Lock()
	s.wanted = on
	s.mu.Unlock()
	select {
	case s.kick <- struct{}{}:
	default:
	}
}

func (s *service) snapshot() ServiceStatus {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.status
}

// signal sends sig to the running process, if any, and returns a channel that
// is closed when that process has ended.
func (s *service) signal(sig syscall.Signal) <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.exited == nil {
		ended := make(chan struct{})
		close(ended)
		return ended
	}
	_ = syscall.Kill(s.status.Pid, sig) // fails only if it has just ended
	return s.exited
}

// stop ends the service and keeps it stopped.
func (s *service) stop() {
	s.want(false)
	select {
	case <-s.signal(syscall.SIGTERM):
	case <-time.After(stopGrace):
		<-s.signal(syscall.SIGKILL)
	}
}

// kill simulates a crash: SIGKILL, then a restart unless stay is set.
func (s *service) kill(stay bool) {
	if stay {
		s.want(false)
	}
	<-s.signal(syscall.SIGKILL)
}

package restic

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/pkg/sftp"
)

// sshDir is a Storage in a directory of another machine, which must exist. The program ssh connects: it knows the
// user's keys, known hosts, and ~/.ssh/config.
type sshDir struct {
	args []string // of ssh
	dir  string
	mu   sync.Mutex // for one call at a time
	conn *sshConn   // nil: none yet, or the last one was lost
}

// sshName is what a user or host may be. Commands in ~/.ssh/config can contain them.
var sshName = regexp.MustCompile(`^[A-Za-z0-9_:][A-Za-z0-9_.:@%-]*$`)

// sshPort matches a path that begins with what was meant as a port.
var sshPort = regexp.MustCompile(`^\d+:`)

// SFTP returns the Storage at an address as restic writes it: sftp:USER@HOST:PATH or sftp://USER@HOST[:PORT]/PATH.
// In both, the path begins in the user's home directory if it does not begin with a slash of its own.
func SFTP(address string) (Storage, error) {
	args, dir, err := splitSFTP(address)
	if err != nil {
		return nil, err
	}
	return &remote{Storage: &sshDir{args: args, dir: dir}}, nil
}

// splitSFTP returns the arguments of ssh and the directory for an address.
func splitSFTP(address string) (args []string, dir string, err error) {
	var user, host, port string
	if strings.HasPrefix(address, "sftp://") {
		u, err := parseURL(address)
		if err != nil {
			return nil, "", err
		}
		user, host, port, dir = u.User.Username(), u.Hostname(), u.Port(), strings.TrimPrefix(u.Path, "/")
	} else if sshPassword.MatchString(address) {
		return nil, "", errLogin
	} else {
		host, dir, _ = strings.Cut(strings.TrimPrefix(address, "sftp:"), ":")
		if before, after, ok := strings.CutLast(host, "@"); ok {
			user, host = before, after
		}
	}
	if dir == "" || port == "" && sshPort.MatchString(dir) || !sshName.MatchString(host) || user != "" && !sshName.MatchString(user) {
		return nil, "", errors.New("it is not like sftp:USER@HOST:/PATH or, with a port or an IPv6 address in brackets, sftp://USER@HOST:PORT//PATH")
	}
	args = []string{"-o", "BatchMode=yes", "-o", "StrictHostKeyChecking=yes", "-o", "ConnectTimeout=15", "-o", "ServerAliveInterval=15",
		"-o", "ControlMaster=no"} // nobody must rely on a connection that is killed
	if user != "" {
		args = append(args, "-l", user)
	}
	if port != "" {
		args = append(args, "-p", port)
	}
	return append(args, "-s", "--", host, "sftp"), path.Clean(dir), nil
}

// sshConn is a running program ssh.
type sshConn struct {
	*sftp.Client
	cmd  *exec.Cmd
	said LastWords
	kill func() // ends it and its children, and all calls
}

// LastWords keeps the last 1,000 bytes of what is written, for errors.
type LastWords []byte

// Write implements io.Writer.
func (l *LastWords) Write(p []byte) (int, error) {
	*l = append(*l, p...)
	*l = (*l)[max(0, len(*l)-1000):]
	return len(p), nil
}

// String returns them as one line. ssh and progress bars end theirs with a carriage return.
func (l *LastWords) String() string { return strings.Join(strings.Fields(string(*l)), " ") }

// ErrNoSFTP is for a server that accepts the login, but then does not speak SFTP.
var ErrNoSFTP = errors.New("the login has worked, but SFTP has not started")

// ErrHostKey is for a server whose key has changed.
var ErrHostKey = errors.New("the host key of the server is not the known one")

// keyFacts matches the new key and the place of the known one in the long warning of ssh.
var keyFacts = regexp.MustCompile(`SHA256:[\w+/]+|Offending .*?:\d+`)

func dialSSH(ctx context.Context, args []string) (*sshConn, error) {
	c := &sshConn{cmd: exec.Command("ssh", args...)}
	c.cmd.Stderr, c.cmd.WaitDelay = &c.said, time.Second
	c.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	in, err := c.cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	out, err := c.cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := c.cmd.Start(); err != nil {
		return nil, err
	}
	c.kill = sync.OnceFunc(func() { // after Wait the number may be another's
		_ = syscall.Kill(-c.cmd.Process.Pid, syscall.SIGKILL) // also the ssh for a jump host
		_, _ = in.Close(), out.Close()                        // an ssh that shares its connection has the other ends, too
	})
	defer context.AfterFunc(ctx, c.kill)()
	if c.Client, err = sftp.NewClientPipe(out, in, sftp.UseConcurrentWrites(true)); err != nil {
		said := cmp.Or(c.end(), err.Error())
		switch {
		case strings.Contains(err.Error(), "packet too long"): // any text, read as a length
			return nil, fmt.Errorf("%w: the server has sent text instead", ErrNoSFTP)
		case strings.Contains(said, "has changed and you have requested strict checking"):
			return nil, fmt.Errorf("%w: it has sent %s", ErrHostKey, strings.Join(keyFacts.FindAllString(said, 2), ". "))
		case strings.Contains(said, "subsystem request failed"):
			return nil, fmt.Errorf("%w: %s", ErrNoSFTP, said)
		}
		return nil, fmt.Errorf("ssh has not connected: %s", said)
	}
	return c, nil
}

// end ends the program, and returns what it has reported.
func (c *sshConn) end() string {
	c.kill()
	if c.Client != nil {
		_ = c.Close()
	}
	_ = c.cmd.Wait()
	return c.said.String()
}

// with calls fn with a connection, which ends if ctx does. op and name are for errors: servers say only "failure".
func (s *sshDir) with(ctx context.Context, op, name string, fn func(*sftp.Client) error) (err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.conn == nil {
		if s.conn, err = dialSSH(ctx, s.args); err != nil {
			return temporary{err}
		}
	}
	defer context.AfterFunc(ctx, s.conn.kill)()
	if err = fn(s.conn.Client); err == nil {
		return nil
	}
	if _, lost := s.conn.Getwd(); lost == nil || errors.Is(lost, fs.ErrPermission) { // a refusal is a response, too
		return &fs.PathError{Op: op, Path: s.path(name), Err: err}
	}
	said := s.conn.end()
	s.conn = nil
	return temporary{fmt.Errorf("the connection was lost: %w: %s", err, said)}
}

func (s *sshDir) path(name string) string { return path.Join(s.dir, name) }

// Save implements Storage.
func (s *sshDir) Save(ctx context.Context, name string, data []byte) error {
	return s.with(ctx, "write", name, func(c *sftp.Client) error {
		err := write(c, s.path(name), data)
		if !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if _, err := c.Stat(s.dir); err != nil {
			return err // it may be a file system that is not mounted
		}
		if err := c.MkdirAll(path.Dir(s.path(name))); err != nil {
			return orFull(c, s.dir, len(data), err)
		}
		if err := write(c, s.path(name), data); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return errDiscarded
	})
}

// errDiscarded is for a file that is gone right after it was written. See findings/proftpd-quota-discards-upload.sh.
var errDiscarded = fmt.Errorf("the server has discarded the file, as ProFTPD does with one that exceeds a quota: %w", syscall.ENOSPC)

func write(c *sftp.Client, name string, data []byte) error {
	f, err := c.OpenFile(name+".new", os.O_WRONLY|os.O_CREATE|os.O_TRUNC)
	if err != nil {
		return orFull(c, path.Dir(name), len(data), err)
	}
	_, err = f.Write(data)
	if _, ok := c.HasExtension("fsync@openssh.com"); ok && err == nil {
		err = f.Sync()
	}
	if err := errors.Join(err, f.Close()); err != nil {
		err = orFull(c, path.Dir(name), len(data), err)
		_ = c.Remove(name + ".new") // one that stays is ignored
		return err
	}
	if err = rename(c, name+".new", name); err != nil {
		_ = c.Remove(name + ".new")
	}
	return err
}

// saysFull matches the messages of servers for a full disk or quota. OpenSSH has none.
var saysFull = regexp.MustCompile(`(?i)no space left|out of disk space|quota exceeded`)

// orFull adds ENOSPC to an error if its message says so, or if the disk of dir lacks the blocks or the inode for a file of some size.
// Version 3 of SFTP has no such error.
func orFull(c *sftp.Client, dir string, size int, err error) error {
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) {
		return err
	}
	if disk, asked := c.StatVFS(dir); saysFull.MatchString(err.Error()) || asked == nil && (disk.Frsize*disk.Bavail < uint64(size) || disk.Files > 0 && disk.Favail == 0) {
		return fmt.Errorf("%w: %w", syscall.ENOSPC, err)
	}
	return err
}

// rename replaces a file. The request of SFTP itself refuses that (draft-ietf-secsh-filexfer-02, section 6.5), so without
// OpenSSH's extension the old file is missing for a moment. Names are hardly ever used twice.
func rename(c *sftp.Client, old, name string) error {
	if _, ok := c.HasExtension("posix-rename@openssh.com"); ok {
		return c.PosixRename(old, name)
	}
	err := c.Rename(old, name)
	if err == nil || errors.Is(err, fs.ErrPermission) {
		return err
	}
	if _, gone := c.Stat(old); gone != nil || c.Remove(name) != nil { // gone: another writer of this name has renamed it
		return err
	}
	return c.Rename(old, name)
}

// Load implements Storage.
func (s *sshDir) Load(ctx context.Context, name string, offset, length int64) (out []byte, err error) {
	err = s.with(ctx, "read", name, func(c *sftp.Client) error {
		f, err := c.Open(s.path(name))
		if err != nil {
			return err
		}
		defer f.Close()
		if length == 0 {
			info, err := f.Stat()
			if err != nil {
				return err
			}
			if length = info.Size(); length > maxDocument {
				return fmt.Errorf("%s has %d bytes", name, length)
			}
		}
		out = make([]byte, length)
		_, err = io.ReadFull(io.NewSectionReader(f, offset, length), out)
		if st, ok := errors.AsType[*sftp.StatusError](err); ok && st.FxCode() == sftp.ErrSSHFxFailure { // version 3 has no better code
			return fmt.Errorf("%w: %w", syscall.EIO, err)
		}
		return err
	})
	return out, err
}

// List implements Storage.
func (s *sshDir) List(ctx context.Context, dir string) (out []Entry, err error) {
	err = s.with(ctx, "list", dir, func(c *sftp.Client) error {
		if _, err := c.Stat(s.dir); err != nil {
			return err
		}
		out = nil
		for walk := c.Walk(s.path(dir) + "/"); walk.Step(); { // with the slash it may be a link
			if walk.Path() == s.path(lostDir) {
				walk.SkipDir()
				continue
			}
			if err := walk.Err(); errors.Is(err, fs.ErrNotExist) {
				continue
			} else if err != nil {
				return err
			}
			if !walk.Stat().IsDir() {
				out = append(out, Entry{Name: strings.TrimPrefix(walk.Path(), strings.TrimSuffix(s.dir, "/")+"/"), Size: walk.Stat().Size()})
			}
		}
		return nil
	})
	return out, err
}

// Remove implements Storage.
func (s *sshDir) Remove(ctx context.Context, name string) error {
	return s.with(ctx, "remove", name, func(c *sftp.Client) error {
		if err := c.Remove(s.path(name)); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return nil
	})
}

// Close implements Storage.
func (s *sshDir) Close() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.conn != nil {
		s.conn.end()
		s.conn = nil
	}
	return nil
}

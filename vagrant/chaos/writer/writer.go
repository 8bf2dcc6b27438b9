// Package writer is the app through which package chaos writes to volumes. It runs in
// a container, and takes requests on a unix socket:
//
//	PUT /FILE?at=OFFSET          locks that range, writes the body, calls fsync and unlocks
//	GET /FILE?at=OFFSET&size=N   locks that range, reads it and unlocks
//	DELETE /FILE                 closes and removes the file
//
// Files stay open between requests, like those of a database. The status 500 says that
// a system call has failed.
package writer

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// SocketEnv is the variable that makes a process a writer. It has the path of the socket.
	SocketEnv = "APPLIANCE_CHAOS_WRITER"
	// ProcessHeader is in each response, and differs for each process.
	ProcessHeader = "Process"

	maxBody = 1 << 20
	maxOpen = 16 // files
)

// Applet runs this process as a writer if the environment says so, and then does not
// return. Otherwise it returns false.
func Applet() bool {
	socket := os.Getenv(SocketEnv)
	if socket == "" {
		return false
	}
	_ = os.Remove(socket) // that of the previous writer, if there was one
	l, err := net.Listen("unix", socket)
	if err == nil {
		err = (&http.Server{Handler: New("/"), ReadHeaderTimeout: time.Minute}).Serve(l)
	}
	fmt.Fprintln(os.Stderr, err)
	os.Exit(1)
	return true
}

type writer struct {
	root, process string

	mu   sync.Mutex
	open map[string]*os.File // by path
}

// New returns a writer of the files below root.
func New(root string) http.Handler {
	return &writer{root: root, process: rand.Text(), open: map[string]*os.File{}}
}

func (w *writer) ServeHTTP(out http.ResponseWriter, r *http.Request) {
	out.Header().Set(ProcessHeader, w.process)
	path := filepath.Join(w.root, filepath.Clean("/"+r.URL.Path))
	data, err := io.ReadAll(http.MaxBytesReader(out, r.Body, maxBody))
	at, bad := strconv.ParseInt(r.URL.Query().Get("at"), 10, 64)
	size, _ := strconv.Atoi(r.URL.Query().Get("size"))
	switch {
	case r.Method == http.MethodDelete:
		err = w.remove(path)
	case r.Method == http.MethodPut && err == nil && bad == nil:
		err = w.locked(path, unix.F_WRLCK, at, len(data), func(f *os.File) error { return commit(f, data, at) })
	case r.Method == http.MethodGet && bad == nil && size > 0 && size <= maxBody:
		err = w.locked(path, unix.F_RDLCK, at, size, func(f *os.File) (err error) {
			data, err = io.ReadAll(io.NewSectionReader(f, at, int64(size)))
			return err
		})
		if err == nil {
			_, _ = out.Write(data) // the client has gone
		}
	default:
		http.Error(out, "the requests are PUT /FILE?at=OFFSET, GET /FILE?at=OFFSET&size=N and DELETE /FILE", http.StatusBadRequest)
		return
	}
	if err != nil {
		http.Error(out, err.Error(), http.StatusInternalServerError)
	}
}

// locked uses a file under a lock. Unlike a write, that waits for the grace period of a server. After an error the file
// is closed with its lock, and the next request opens it again.
func (w *writer) locked(path string, kind int16, at int64, size int, use func(*os.File) error) (err error) {
	f := w.take(path)
	if f == nil {
		if f, err = os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o644); err != nil {
			return err
		}
	}
	lock := func(kind int16) error {
		return os.NewSyscallError("fcntl", unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLKW, &unix.Flock_t{Type: kind, Start: at, Len: int64(size)}))
	}
	if err = lock(kind); err == nil {
		err = use(f)
	}
	if err == nil {
		err = lock(unix.F_UNLCK)
	}
	if err != nil || !w.keep(path, f) {
		return errors.Join(err, f.Close())
	}
	return nil
}

func commit(f *os.File, data []byte, at int64) error {
	if _, err := f.WriteAt(data, at); err != nil {
		return err
	}
	return f.Sync()
}

func (w *writer) remove(path string) (err error) {
	if f := w.take(path); f != nil {
		err = f.Close()
	}
	if e := os.Remove(path); !errors.Is(e, fs.ErrNotExist) {
		err = errors.Join(err, e)
	}
	return err
}

// take returns a file that was kept open, or nil.
func (w *writer) take(path string) *os.File {
	w.mu.Lock()
	defer w.mu.Unlock()
	f := w.open[path]
	delete(w.open, path)
	return f
}

// keep reports whether there was room for the file.
func (w *writer) keep(path string, f *os.File) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.open) >= maxOpen || w.open[path] != nil {
		return false
	}
	w.open[path] = f
	return true
}

package ingress

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"appliance/lb"
	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/raft/state"
	"appliance/raft/wire"
	"appliance/sched/runtime"
	"appliance/sched/runtime/logs"

	"golang.org/x/sys/unix"
)

// PathAccess is where every node with ingress returns its access log.
const PathAccess = "/rpc/ingress/access"

const (
	// maxAccess is the size of a file; a node keeps two.
	maxAccess = 32 << 20
	// maxTail limits the lines that are kept in memory for a request.
	maxTail = 10000
	// maxAccessLine is longer than any line: the head of a request is limited.
	maxAccessLine = 1 << 20
)

// AccessLogs keeps the access log of this node's proxy, and reads those of all nodes.
type AccessLogs struct {
	Log    *lb.AccessLog // nil: this node has no ingress
	Dir    string        // for the files, which have the form of package logs
	Store  *state.Store
	Client *http.Client // to other nodes, for long answers
	Self   string
	Alive  func(node string) bool
}

// accessQuery chooses lines.
type accessQuery struct {
	app    string // id of an app or a project; "": all
	tail   int    // lines from the end; 0: all
	follow bool   // only new ones, as they come
}

// Run writes the log until ctx ends. A disk that is full or damaged costs lines only.
func (l *AccessLogs) Run(ctx context.Context) error {
	return l.Log.Run(ctx, &accessFile{path: filepath.Join(l.Dir, logs.Stdout)})
}

// accessFile is a file that begins again when it is full. Followers notice that, see logs.Copy.
type accessFile struct {
	path string
	file *os.File
	size int64
}

func (f *accessFile) Write(lines []byte) (n int, err error) {
	if f.file != nil && f.size+int64(len(lines)) > maxAccess {
		f.file.Close()
		f.file = nil
		if err := os.Rename(f.path, f.path+".1"); err != nil {
			return 0, err
		}
	}
	if f.file == nil {
		if err := os.MkdirAll(filepath.Dir(f.path), 0o750); err != nil {
			return 0, err
		}
		if f.file, err = os.OpenFile(f.path, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o640); err != nil {
			return 0, err
		}
		if f.size, err = f.file.Seek(0, io.SeekEnd); err != nil {
			return 0, err
		}
	}
	// All or nothing, on file systems that can reserve space: the next line would continue a part of one.
	if end, err := f.file.Seek(0, io.SeekEnd); err == nil {
		if err := unix.Fallocate(int(f.file.Fd()), unix.FALLOC_FL_KEEP_SIZE, end, int64(len(lines))); err == unix.ENOSPC || err == unix.EDQUOT {
			return 0, err
		}
	}
	n, err = f.file.Write(lines)
	f.size += int64(n)
	return n, err
}

// ServeHTTP returns the lines of this node.
func (l *AccessLogs) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	q := r.URL.Query()
	tail, _ := strconv.Atoi(q.Get("tail"))
	_ = http.NewResponseController(w).Flush() // the first line may be hours away
	if l.local(r.Context(), accessQuery{app: q.Get("app"), tail: tail, follow: q.Has("follow")}, wire.Flushing(w)) != nil {
		panic(http.ErrAbortHandler)
	}
}

// local copies the lines of this node to w.
func (l *AccessLogs) local(ctx context.Context, q accessQuery, w io.Writer) error {
	if l.Log == nil {
		return nil
	}
	out := &lineWriter{w: w, app: q.app, tail: q.tail}
	o := runtime.LogOptions{Stdout: out}
	if q.follow {
		o.Follow, o.Tail, out.tail = true, -1, 0
	}
	if err := logs.Copy(ctx, l.Dir, o, nil); err != nil {
		return err
	}
	return out.flush()
}

// lineWriter passes on the lines of one app, or the last of them.
type lineWriter struct {
	w    io.Writer
	app  string
	tail int
	part []byte // begin of a line
	last [][]byte
}

func (lw *lineWriter) Write(p []byte) (int, error) {
	lw.part = append(lw.part, p...)
	end := bytes.LastIndexByte(lw.part, '\n') + 1
	var wanted []byte
	for line := range bytes.Lines(lw.part[:end]) {
		switch {
		case lw.app != "" && !lw.isOf(line):
		case lw.tail > 0:
			if lw.last = append(lw.last, bytes.Clone(line)); len(lw.last) > min(lw.tail, maxTail) {
				lw.last = lw.last[1:]
			}
		default:
			wanted = append(wanted, line...)
		}
	}
	lw.part = append(lw.part[:0], lw.part[end:]...)
	if len(wanted) > 0 {
		if _, err := lw.w.Write(wanted); err != nil {
			return 0, err
		}
	}
	return len(p), nil
}

// isOf reports whether a request was for the app, or for one of the project. Dropped lines may have been.
func (lw *lineWriter) isOf(line []byte) bool {
	if bytes.Contains(line, []byte(`,"dropped":`)) {
		return lw.tail == 0 // they could displace all requests
	}
	_, rest, ok := bytes.Cut(line, []byte(`"service":"`+lw.app))
	return ok && len(rest) > 0 && bytes.IndexByte([]byte(`"#/`), rest[0]) >= 0 // the end, a port, a service
}

// flush writes the last lines.
func (lw *lineWriter) flush() error {
	if len(lw.last) == 0 {
		return nil
	}
	_, err := lw.w.Write(bytes.Join(lw.last, nil))
	return err
}

// followAgain is how long Read tries to follow a node again, which may restart. After that it fails.
const followAgain = time.Minute

// Read copies the lines of all nodes to w: those that exist in the order of their times, or with
// follow new ones as they come. App "" means all; tail is the number of lines from the end, 0 all.
// The error names the nodes that are lost. With follow a line does, and they are followed when they return.
func (l *AccessLogs) Read(ctx context.Context, app string, tail int, follow bool, w io.Writer) error {
	q := accessQuery{app, tail, follow}
	ctx, fail := context.WithCancelCause(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer fail(nil)
	var sources []*bufio.Reader
	var lost []string
	for n := range state.Nodes.All(l.Store.Snapshot()) {
		if !n.Ingress || n.Status == model.NodeLeft {
			continue
		}
		if !q.follow && l.lost(n.ID) {
			lost = append(lost, n.Name)
			continue
		}
		r, feed := io.Pipe()
		defer r.Close()
		wg.Go(func() {
			var err error
			for last := time.Now(); ; {
				if q.follow && l.lost(n.ID) {
					fmt.Fprintf(feed, `{"time":%q,"node":%q,"missing":"the node does not answer"}`+"\n", time.Now().UTC().Format(time.RFC3339Nano), n.Name)
					for l.lost(n.ID) && sleep.For(ctx, time.Second) == nil {
					}
					last = time.Now()
				}
				var answered bool
				if answered, err = l.from(ctx, n, q, &lineWriter{w: feed}); answered { // whole lines only
					last = time.Now()
				}
				if !q.follow || time.Since(last) >= followAgain || sleep.For(ctx, time.Second) != nil {
					break
				}
			}
			if err != nil && ctx.Err() == nil {
				err = model.Errorf(model.CodeUnavailable, "the access log of node %s is missing", n.Name).Because("%v", err)
			}
			if q.follow {
				fail(err) // first: Read returns the cause when the last feed has ended
			}
			feed.CloseWithError(err)
		})
		sources = append(sources, bufio.NewReaderSize(r, 64<<10))
	}
	if q.follow {
		together(sources, w, fail)
		return context.Cause(ctx)
	}
	out := &lineWriter{w: w, tail: q.tail}
	err := errors.Join(sorted(sources, out), out.flush())
	if len(lost) == 0 {
		return err
	}
	slices.Sort(lost)
	missing := model.Errorf(model.CodeUnavailable, "the access log of %s is missing", strings.Join(lost, ", ")).
		Because("there is no answer from there").Try("see what is wrong: appliance doctor")
	if err != nil { // clients get one error only
		missing.Why += "; also, " + err.Error()
	}
	return missing
}

// lost reports whether another node cannot be asked.
func (l *AccessLogs) lost(id string) bool {
	n := state.Nodes.Get(l.Store.Snapshot(), id)
	return id != l.Self && (n == nil || n.Status != model.NodeReady || !l.Alive(id))
}

// from copies the lines of one node. answered says that another node has begun to send them.
func (l *AccessLogs) from(ctx context.Context, n *model.Node, q accessQuery, w io.Writer) (answered bool, err error) {
	if n.ID == l.Self {
		return false, l.local(ctx, q, w)
	}
	values := url.Values{"app": {q.app}, "tail": {strconv.Itoa(q.tail)}}
	if q.follow {
		values.Set("follow", "1")
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+wire.WithPort(n.Addr)+PathAccess+"?"+values.Encode(), nil)
	if err != nil {
		return false, err
	}
	resp, err := l.Client.Do(req)
	if err != nil {
		return false, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return false, fmt.Errorf("it has an older version")
	}
	_, err = io.Copy(w, resp.Body)
	return true, err
}

// together copies lines as they come, until all sources have ended. It calls fail if a line cannot be written.
func together(sources []*bufio.Reader, w io.Writer, fail func(error)) {
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, r := range sources {
		wg.Go(func() {
			for line, _ := readLine(r); len(line) > 0; line, _ = readLine(r) { // who feeds it reports its errors
				mu.Lock()
				if _, err := w.Write(line); err != nil {
					fail(err)
				}
				mu.Unlock()
			}
		})
	}
	wg.Wait()
}

// sorted merges lines, which begin with their time.
func sorted(sources []*bufio.Reader, w io.Writer) error {
	next := make([][]byte, len(sources))
	var errs []error
	read := func(i int) {
		var err error
		if next[i], err = readLine(sources[i]); err != nil {
			errs = append(errs, err)
		}
	}
	for i := range sources {
		read(i)
	}
	for {
		first := -1
		for i, line := range next {
			if len(line) > 0 && (first < 0 || bytes.Compare(line, next[first]) < 0) {
				first = i
			}
		}
		if first < 0 {
			return errors.Join(errs...)
		}
		if _, err := w.Write(next[first]); err != nil {
			return err
		}
		read(first)
	}
}

// readLine returns the next line, empty at the end.
func readLine(r *bufio.Reader) (line []byte, err error) {
	for {
		part, err := r.ReadSlice('\n')
		line = append(line, part...)
		switch {
		case err == nil:
			return line, nil
		case errors.Is(err, io.EOF):
			return nil, nil // a node that ended in the middle of a line
		case !errors.Is(err, bufio.ErrBufferFull):
			return nil, err
		case len(line) > maxAccessLine:
			return nil, errors.New("a line is too long")
		}
	}
}

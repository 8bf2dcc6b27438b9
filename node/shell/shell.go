// Package shell carries a command in a container over one HTTP request: its body is the input, the answer's
// body the output. Both are sequences of frames, read and written at the same time. A frame is its kind (one
// byte), the length of its data (four bytes, big-endian) and the data.
package shell

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync"
	"syscall"
	"time"

	"appliance/raft/model"
	"appliance/raft/wire"
	"appliance/sched/runtime"
)

type kind byte

const (
	begin    kind = iota // the first of a request: the Command as JSON
	input                // the data may be empty: the end of the input
	resize               // the terminal's width and height, two bytes each
	output               // to standard output
	errorOut             // to standard error
	exitCode             // the last frame: four bytes
	failure              // the last frame: a model.Error as JSON
)

// maxFrame is the maximum length of a frame's data in bytes.
const maxFrame = 32 << 10

// Command is what to run, and how.
type Command struct {
	Args []string `json:"args"`
	// Do names what the node does itself; empty: it runs Args in the container.
	Do  Action `json:"do,omitempty"`
	TTY bool   `json:"tty,omitempty"` // with a terminal; all output is standard output then
	// Size is the terminal's at the start.
	Size    runtime.WindowSize `json:"size,omitzero"`
	User    string             `json:"user,omitempty"`
	WorkDir string             `json:"workDir,omitempty"`
	Env     []string           `json:"env,omitempty"` // added to those of the container, NAME=VALUE
}

// Streams are the input and output of a command on the side of the caller. In may be nil.
type Streams struct {
	In       io.Reader
	Out, Err io.Writer
	Resize   <-chan runtime.WindowSize
}

// frames writes frames. Safe for concurrent use.
type frames struct {
	mu sync.Mutex
	to io.Writer
}

func (f *frames) write(k kind, data []byte) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	frame := binary.BigEndian.AppendUint32([]byte{byte(k)}, uint32(len(data)))
	_, err := f.to.Write(append(frame, data...))
	return err
}

// stream is a writer of frames of one kind.
type stream struct {
	*frames
	kind kind
}

func (s stream) Write(p []byte) (int, error) {
	done := 0
	for done < len(p) {
		n := min(len(p)-done, maxFrame)
		if err := s.write(s.kind, p[done:done+n]); err != nil {
			return done, err
		}
		done += n
	}
	return done, nil
}

func read(from io.Reader) (kind, []byte, error) {
	var head [5]byte
	if _, err := io.ReadFull(from, head[:]); err != nil {
		return 0, nil, err
	}
	n := binary.BigEndian.Uint32(head[1:])
	if n > maxFrame {
		return 0, nil, fmt.Errorf("a frame of %d bytes", n)
	}
	data := make([]byte, n)
	_, err := io.ReadFull(from, data)
	return kind(head[0]), data, err
}

// Answer handles a request that Run has sent: it executes the command by run, and ends it when the caller is gone. An
// error of run is sent to the caller. With HTTP/1 the handler must be wrapped by Duplex.
func Answer(w http.ResponseWriter, r *http.Request, run func(context.Context, Command, runtime.ExecSpec) (int, error)) error {
	k, data, err := read(r.Body)
	var c Command
	if err == nil && k == begin {
		err = json.Unmarshal(data, &c)
	}
	if err != nil || len(c.Args) == 0 && c.Do != ActionStats {
		return model.Errorf(model.CodeInvalid, "the request names no command").Because("%v", err).Try("use the same version of appliance here and there")
	}
	open(w).serve(r.Context(), c, r.Body, run)
	return nil
}

// lingerTime limits how long input is discarded after the answer.
const lingerTime = 30 * time.Second

// Duplex lets a handler answer a request of Run before the end of its input, as HTTP/2 always can. The caller must be able
// to tell the end of the answer without the end of the response: by its last frame, or by Content-Length.
//
// A connection of HTTP/1 stays open until the caller has ended its input (RFC 9112, 9.6). If it were closed before, the
// caller's next write would fail, and net/http would report that instead of the answer. It is not used again: net/http
// panics at the next request if the body has ended after the handler.
func Duplex(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.ProtoMajor != 1 {
			next.ServeHTTP(w, r)
			return
		}
		rc := http.NewResponseController(w)
		_ = rc.EnableFullDuplex()
		w.Header().Set("Connection", "close")
		var wait time.Duration
		defer func() { // also if the handler aborts: net/http would wait for more input before it closes
			if rc.SetReadDeadline(time.Now().Add(wait)) == nil {
				_, _ = io.Copy(io.Discard, r.Body)
			}
		}()
		next.ServeHTTP(w, r)
		if rc.Flush() == nil {
			wait = lingerTime
		}
	})
}

// open begins the response to a request whose body is still being received.
func open(w http.ResponseWriter) *frames {
	rc := http.NewResponseController(w)
	_ = rc.SetReadDeadline(time.Time{})  // a user at a terminal may pause for any time
	_ = rc.SetWriteDeadline(time.Time{}) // and so may the command
	w.Header().Set("Content-Type", "application/octet-stream")
	w.WriteHeader(http.StatusOK)
	_ = rc.Flush() // the caller waits for it before it reads
	return &frames{to: wire.Flushing(w)}
}

// serve runs a command and writes the answer, all of it.
func (f *frames) serve(ctx context.Context, c Command, in io.Reader, run func(context.Context, Command, runtime.ExecSpec) (int, error)) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var probe sync.WaitGroup
	probe.Go(func() { f.probe(ctx, cancel) })
	stdin, feed := io.Pipe()
	defer stdin.Close()
	sizes := make(chan runtime.WindowSize, 1)
	if c.Size != (runtime.WindowSize{}) {
		sizes <- c.Size
	}
	go func() {
		err := receiveInput(ctx, in, feed, sizes)
		if c.Do != "" { // a process would take the error for the end of its input, and could act on that before it is killed
			feed.CloseWithError(err)
		}
		cancel() // the caller is gone
	}()
	spec := runtime.ExecSpec{Args: c.Args, Env: c.Env, User: c.User, WorkDir: c.WorkDir, TTY: c.TTY,
		Stdin: stdin, Stdout: stream{f, output}, Stderr: stream{f, errorOut}, Resize: sizes}
	code, err := run(ctx, c, spec)
	cancel()
	probe.Wait()
	if err != nil {
		f.refuse(err)
		return
	}
	_ = f.write(exitCode, binary.BigEndian.AppendUint32(nil, uint32(code)))
}

// callerProbe is how often the connection to a command's caller is tested.
const callerProbe = 2 * time.Second

// probe writes empty frames, and calls gone if one fails. A lost connection is also noticed when the input is read, but
// not while a command does not read it.
func (f *frames) probe(ctx context.Context, gone func()) {
	tick := time.NewTicker(callerProbe)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			if f.write(output, nil) != nil {
				gone()
				return
			}
		case <-ctx.Done():
			return
		}
	}
}

// refuse sends the reason why a command did not run, or did not run to its end.
func (f *frames) refuse(err error) {
	var e *model.Error
	if !errors.As(err, &e) {
		e = model.Errorf(model.CodeInternal, "the command has failed").Because("%v", err)
	}
	data, _ := json.Marshal(e)
	_ = f.write(failure, data[:min(len(data), maxFrame)]) // the caller may be gone
}

// receiveInput forwards the input until the caller is gone. After the end of the input it only waits for that.
func receiveInput(ctx context.Context, in io.Reader, stdin *io.PipeWriter, sizes chan<- runtime.WindowSize) error {
	for {
		k, data, err := read(in)
		switch {
		case err != nil:
			return err
		case k == input && len(data) == 0:
			stdin.Close()
		case k == input:
			_, _ = stdin.Write(data) // the command may have closed its input
		case k == resize && len(data) == 4:
			select {
			case sizes <- runtime.WindowSize{Width: binary.BigEndian.Uint16(data), Height: binary.BigEndian.Uint16(data[2:])}:
			case <-ctx.Done():
				return ctx.Err()
			}
		default:
			return fmt.Errorf("a frame of kind %d from the caller", k)
		}
	}
}

// Run sends a request for a command, whose body it provides, and returns the command's exit code. When the command has
// ended, one more read of s.In may be in progress, and its data is lost.
func Run(ctx context.Context, c Command, s Streams, send func(ctx context.Context, body io.Reader) (*http.Response, error)) (code int, err error) {
	first, err := json.Marshal(c)
	if err != nil || len(first) > maxFrame {
		return 0, model.Errorf(model.CodeInvalid, "the command is longer than %d bytes", maxFrame).Try("give what is long as input, or as a file")
	}
	body, w := io.Pipe()
	defer w.Close()                                                        // the node waits for the end of the request
	defer context.AfterFunc(ctx, func() { w.CloseWithError(ctx.Err()) })() // and net/http for that of a read
	to, unread := &frames{to: w}, make(chan error, 1)
	defer func() {
		if len(unread) > 0 {
			code, err = 0, fmt.Errorf("the command was ended, because its input cannot be read: %w", <-unread)
		}
	}()
	go func() {
		if to.write(begin, first) != nil {
			return // send fails, too
		}
		go to.writeSizes(s.Resize)
		if s.In != nil {
			// Actions know an early end by themselves. ErrClosedPipe is the end of the request, EBADF the input of nohup(1).
			if _, err := io.Copy(stream{to, input}, s.In); err != nil && c.Do == "" && !errors.Is(err, io.ErrClosedPipe) && !errors.Is(err, syscall.EBADF) {
				unread <- err
				w.CloseWithError(err)
			}
		}
		_ = to.write(input, nil)
	}()
	resp, err := send(ctx, body)
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()
	if code, err = receiveOutput(resp.Body, s); err != nil && errors.Is(ctx.Err(), context.Canceled) {
		return 0, ctx.Err() // the caller has ended the connection
	}
	return code, err
}

// writeSizes writes the sizes of the terminal until the caller ends them or the request has ended.
func (f *frames) writeSizes(sizes <-chan runtime.WindowSize) {
	if sizes == nil {
		return
	}
	for size := range sizes {
		data := binary.BigEndian.AppendUint16(binary.BigEndian.AppendUint16(nil, size.Width), size.Height)
		if f.write(resize, data) != nil {
			return
		}
	}
}

// lost is the error for an answer that ends before its last frame.
func lost(why error) error {
	return model.Errorf(model.CodeUnavailable, "the connection to the node was lost before it had finished").Because("%v", why).
		Try("see whether it still runs and can be reached: appliance doctor. What it has done so far is not undone")
}

// receiveOutput forwards the output from the response's body and returns the exit code of the command.
func receiveOutput(body io.Reader, s Streams) (code int, err error) {
	for {
		k, data, err := read(body)
		switch {
		case err != nil:
			return 0, lost(err)
		case k == output:
			_, err = s.Out.Write(data)
		case k == errorOut:
			_, err = s.Err.Write(data)
		case k == exitCode && len(data) == 4:
			return int(binary.BigEndian.Uint32(data)), nil
		case k == failure:
			e := &model.Error{}
			if json.Unmarshal(data, e) != nil {
				e = model.Errorf(model.CodeInternal, "the command has failed").Because("%s", data)
			}
			return 0, e
		default:
			return 0, fmt.Errorf("a frame of kind %d from the node: run the same version of appliance here and there", k)
		}
		if err != nil {
			return 0, err
		}
	}
}

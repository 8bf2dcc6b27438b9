package shell

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"strings"
	"syscall"
	"testing"
	"time"

	"appliance/raft/model"
	"appliance/sched/runtime"
)

// readTimeout is that of the servers: a shell may be silent for longer.
const readTimeout = 2 * time.Second

// server answers each request by a command, as a node does, over HTTP/1.1 or 2.
func server(t *testing.T, http2 bool, run func(context.Context, Command, runtime.ExecSpec) (int, error)) *httptest.Server {
	srv := httptest.NewUnstartedServer(Duplex(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if err := Answer(w, r, run); err != nil {
			t.Error(err)
		}
	})))
	protocols := new(http.Protocols)
	protocols.SetHTTP1(!http2)
	protocols.SetUnencryptedHTTP2(http2)
	srv.Config.Protocols, srv.Config.ReadTimeout = protocols, readTimeout
	var said bytes.Buffer
	srv.Config.ErrorLog = log.New(&said, "", 0)
	t.Cleanup(func() {
		if said.Len() > 0 {
			t.Error("the server:", &said)
		}
	})
	srv.Start()
	srv.Client().Transport.(*http.Transport).Protocols = protocols
	t.Cleanup(srv.Close)
	return srv
}

func call(ctx context.Context, srv *httptest.Server, s Streams) (int, error) {
	c := Command{Args: []string{"sh"}, TTY: true, Size: runtime.WindowSize{Width: 300, Height: 50}}
	return Run(ctx, c, s, func(ctx context.Context, body io.Reader) (*http.Response, error) {
		req, err := http.NewRequestWithContext(ctx, http.MethodPost, srv.URL, body)
		if err != nil {
			return nil, err
		}
		return srv.Client().Do(req)
	})
}

func TestCommand(t *testing.T) {
	for _, http2 := range []bool{false, true} {
		t.Run(fmt.Sprintf("http2 %v", http2), func(t *testing.T) {
			t.Parallel()
			srv := server(t, http2, func(_ context.Context, _ Command, spec runtime.ExecSpec) (int, error) {
				size := <-spec.Resize
				fmt.Fprintf(spec.Stdout, "%v %dx%d\n", spec.Args, size.Width, size.Height)
				time.Sleep(readTimeout + 500*time.Millisecond)
				n, err := io.Copy(spec.Stdout, spec.Stdin)
				fmt.Fprintf(spec.Stderr, "%d bytes, %v", n, err)
				return 42, nil
			})
			in := strings.Repeat("0123456789", 20_000)
			var out, errw bytes.Buffer
			code, err := call(t.Context(), srv, Streams{In: strings.NewReader(in), Out: &out, Err: &errw})
			if code != 42 || err != nil || errw.String() != "200000 bytes, <nil>" || out.String() != "[sh] 300x50\n"+in {
				t.Errorf("%d, %v, %d bytes of output, %q", code, err, out.Len(), errw.String())
			}
		})
	}
}

// What is typed arrives while the command runs, and its answer comes back.
func TestDialogue(t *testing.T) {
	srv := server(t, false, func(_ context.Context, _ Command, spec runtime.ExecSpec) (int, error) {
		<-spec.Resize
		fmt.Fprint(spec.Stdout, (<-spec.Resize).Width)
		_, err := io.Copy(spec.Stdout, spec.Stdin)
		return 0, err
	})
	typed, keys := io.Pipe()
	screen, out := io.Pipe()
	sizes := make(chan runtime.WindowSize)
	defer close(sizes)
	go func() { sizes <- runtime.WindowSize{Width: 123} }()
	done := make(chan error, 1)
	go func() {
		_, err := call(t.Context(), srv, Streams{In: typed, Out: out, Resize: sizes})
		out.CloseWithError(err)
		done <- err
	}()
	for _, word := range []string{"123", "one", "two"} {
		if word != "123" {
			fmt.Fprint(keys, word)
		}
		got := make([]byte, len(word))
		if _, err := io.ReadFull(screen, got); err != nil || string(got) != word {
			t.Fatalf("%q, %v", got, err)
		}
	}
	keys.Close()
	if err := <-done; err != nil {
		t.Error(err)
	}
}

func TestFailureIsTold(t *testing.T) {
	want := model.Errorf(model.CodeNotFound, "there is no sh in the container").Try("use another one")
	srv := server(t, false, func(context.Context, Command, runtime.ExecSpec) (int, error) { return 0, want })
	if _, err := call(t.Context(), srv, Streams{}); err == nil || err.Error() != want.Error() {
		t.Errorf("got %v", err)
	}
}

// Also one that does not read what its caller sends.
func TestCommandEndsWithItsCaller(t *testing.T) {
	for _, http2 := range []bool{false, true} {
		for _, typed := range []int{0, 1 << 20} {
			t.Run(fmt.Sprintf("http2 %v, %d bytes typed", http2, typed), func(t *testing.T) {
				t.Parallel()
				started, ended := make(chan struct{}), make(chan struct{})
				srv := server(t, http2, func(ctx context.Context, _ Command, _ runtime.ExecSpec) (int, error) {
					close(started)
					<-ctx.Done()
					close(ended)
					return 0, ctx.Err()
				})
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				in, keys := io.Pipe()
				defer keys.Close()
				go func() { _, _ = keys.Write(make([]byte, typed)) }()
				done := make(chan error, 1)
				go func() { _, err := call(ctx, srv, Streams{In: in, Out: io.Discard}); done <- err }()
				select {
				case <-started:
				case err := <-done:
					t.Fatal(err)
				}
				cancel()
				select {
				case <-ended:
				case <-time.After(20 * time.Second):
					t.Fatal("it goes on")
				}
				if err := <-done; !errors.Is(err, context.Canceled) {
					t.Errorf("%v, want the context's error", err)
				}
			})
		}
	}
}

// process returns a command that succeeds at the end of its input, which for a process is any error, too. To kill it takes a moment.
func process(killed chan<- bool) func(context.Context, Command, runtime.ExecSpec) (int, error) {
	return func(ctx context.Context, _ Command, spec runtime.ExecSpec) (int, error) {
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			_, _ = io.Copy(spec.Stdout, spec.Stdin)
		}()
		select {
		case <-ended:
		case <-ctx.Done():
			select {
			case <-ended:
			case <-time.After(50 * time.Millisecond):
				killed <- true
				return 0, ctx.Err()
			}
		}
		killed <- false
		return 0, nil
	}
}

// A database would commit a part of a dump.
func TestLostCallerIsNotTheEndOfInput(t *testing.T) {
	for _, http2 := range []bool{false, true} {
		killed := make(chan bool, 1)
		srv := server(t, http2, process(killed))
		ctx, interrupt := context.WithCancel(t.Context())
		rest, more := io.Pipe()
		screen, out := io.Pipe()
		go func() {
			_, _ = io.ReadFull(screen, make([]byte, len("part")))
			interrupt()
		}()
		_, err := call(ctx, srv, Streams{In: io.MultiReader(strings.NewReader("part"), rest), Out: out})
		if !<-killed || err == nil {
			t.Errorf("http2 %v: the command has seen the end of its input; the caller got %v", http2, err)
		}
		more.Close()
	}
}

// A command must not take the part that could be read for all of its input. But nohup gives one that is not open for reading.
func TestUnreadableInputIsAnError(t *testing.T) {
	for _, http2 := range []bool{false, true} {
		for cause, fails := range map[error]bool{syscall.EIO: true, syscall.EBADF: false} {
			in, typed := io.Pipe() // fails once the command runs: before that, the server may not learn of it at all
			srv := server(t, http2, func(ctx context.Context, c Command, spec runtime.ExecSpec) (int, error) {
				_, _ = io.WriteString(typed, "part")
				typed.CloseWithError(cause)
				return process(make(chan bool, 1))(ctx, c, spec)
			})
			_, err := call(t.Context(), srv, Streams{In: in, Out: io.Discard})
			if (err != nil) != fails || fails && !errors.Is(err, cause) {
				t.Errorf("http2 %v, %v: the result is %v", http2, cause, err)
			}
		}
	}
}

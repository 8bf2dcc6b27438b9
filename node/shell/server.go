package shell

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"sync"

	"appliance/raft/model"
	"appliance/raft/state"
	"appliance/raft/wire"
	"appliance/sched/runtime"
)

// PathExec is where every agent runs commands in its containers for masters, see ServeHTTP.
const PathExec = "/rpc/exec"

// Server runs commands in containers, on whichever node they are. Masters reach all nodes; an agent reaches its
// own containers only.
type Server struct {
	Node   string // id of this one
	Master bool
	Store  *state.Store
	Client *http.Client // to other nodes, for long answers
	// Run runs a command in a container of this node.
	Run func(ctx context.Context, t *model.Task, spec runtime.ExecSpec) (int, error)
	// Save waits until a task's changes to its volumes are durable; may be nil. See agent.Agent.Save.
	Save func(ctx context.Context, t *model.Task) error
	// Runtime has the containers of this node; nil if it runs none.
	Runtime runtime.Runtime
}

// Exec answers a request that Run has sent, for a task on any node.
func (s *Server) Exec(w http.ResponseWriter, r *http.Request, t *model.Task) error {
	node := state.Nodes.Get(s.Store.Snapshot(), t.Node)
	switch {
	case t.Status.State != model.TaskRunning || node == nil:
		return model.Errorf(model.CodeConflict, "%s does not run", t.ID).Because("its state is %s", t.Status.State).Try("see: appliance ps")
	case t.Node == s.Node:
		return s.here(w, r, t)
	case !s.Master:
		return model.Errorf(model.CodeDenied, "%s runs on %s", t.ID, node.Name).Because("an agent reaches its own containers only").
			Try("run it on %s or on a master", node.Name)
	}
	Forward(w, r, func(ctx context.Context, body io.Reader) (*http.Response, error) { return s.post(ctx, node, t, body) })
	return nil
}

// Forward answers a request that Run has sent with the answer of another node.
func Forward(w http.ResponseWriter, r *http.Request, send func(ctx context.Context, body io.Reader) (*http.Response, error)) {
	answer := open(w)
	resp, err := send(r.Context(), Interruptible(r.Body))
	if err != nil {
		answer.refuse(err)
		return
	}
	defer resp.Body.Close()
	for {
		k, data, err := read(resp.Body)
		if err != nil {
			answer.refuse(lost(err)) // the caller waits for a last frame
			return
		}
		if answer.write(k, data) != nil || k == exitCode || k == failure {
			return
		}
	}
}

// Interruptible returns in as the body of a request whose Close ends a Read that waits. The HTTP/2 client of net/http
// reports neither a failure nor the end of a response before that Read has returned, and a user may type nothing for
// hours. From the first Read on a goroutine reads in, until a read fails or returns after Close.
func Interruptible(in io.Reader) io.ReadCloser {
	r, w := io.Pipe()
	return &interruptible{r, sync.OnceFunc(func() {
		go func() {
			_, err := io.Copy(w, in)
			w.CloseWithError(err)
		}()
	})}
}

type interruptible struct {
	*io.PipeReader
	start func()
}

func (b *interruptible) Read(p []byte) (int, error) {
	b.start()
	return b.PipeReader.Read(p)
}

// post sends the request of Run to the node of a task.
func (s *Server) post(ctx context.Context, node *model.Node, t *model.Task, body io.Reader) (*http.Response, error) {
	return Post(ctx, s.Client, node, PathExec+"?"+url.Values{"task": {t.ID}}.Encode(), body)
}

// Post sends the request of Run to a node. The client must allow long answers.
func Post(ctx context.Context, client *http.Client, node *model.Node, path string, body io.Reader) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://"+wire.WithPort(node.Addr)+path, body)
	if err != nil {
		return nil, err
	}
	resp, err := client.Do(req)
	if err != nil {
		return nil, model.SilentNode(node.Name, err)
	}
	if resp.StatusCode != http.StatusOK {
		defer resp.Body.Close()
		why, _ := io.ReadAll(io.LimitReader(resp.Body, 4<<10))
		return nil, model.Errorf(model.CodeUnavailable, "node %s did not run the command", node.Name).Because("%s", why)
	}
	return resp, nil
}

// Command runs a hook of a backup in a task on any node, without input, and returns its exit code. An earlier one that still
// runs there is killed. epoch is the caller's of model.HookLease: nothing runs while a later one is held. Only masters can.
func (s *Server) Command(ctx context.Context, t *model.Task, epoch uint64, args []string, stderr io.Writer) (int, error) {
	env := []string{hookEnv, fmt.Sprintf(epochEnv, epoch)}
	if t.Node == s.Node {
		return s.run(ctx, t, runtime.ExecSpec{Args: args, Env: env, Stdout: io.Discard, Stderr: stderr})
	}
	node := state.Nodes.Get(s.Store.Snapshot(), t.Node)
	if node == nil {
		return 0, model.Errorf(model.CodeConflict, "the node of %s has left", t.ID)
	}
	return Run(ctx, Command{Args: args, Env: env}, Streams{Out: io.Discard, Err: stderr}, func(ctx context.Context, body io.Reader) (*http.Response, error) {
		return s.post(ctx, node, t, body)
	})
}

// ServeHTTP runs a command in one of this node's containers. Only masters may reach it.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	t := state.Tasks.Get(s.Store.Snapshot(), r.URL.Query().Get("task"))
	if t == nil || t.Node != s.Node {
		http.Error(w, "there is no such task here", http.StatusNotFound)
		return
	}
	if err := s.here(w, r, t); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
	}
}

func (s *Server) here(w http.ResponseWriter, r *http.Request, t *model.Task) error {
	return Answer(w, r, func(ctx context.Context, c Command, spec runtime.ExecSpec) (code int, err error) {
		switch {
		case c.Do == "":
			code, err = s.run(ctx, t, spec)
		case s.Runtime == nil:
			err = model.Errorf(model.CodeConflict, "%s has no container on this node", t.ID)
		default:
			err = s.act(ctx, t, c, spec)
		}
		switch {
		case errors.Is(err, runtime.ErrCommand):
			return 0, model.Errorf(model.CodeNotFound, "%s cannot be run in %s", spec.Args[0], t.ID).Because("%v", err).
				Try("images without a shell have only their own program; name one that the image has")
		case errors.Is(err, runtime.ErrNotRunning), errors.Is(err, runtime.ErrNotFound):
			return 0, model.Errorf(model.CodeConflict, "%s does not run any more", t.ID).Because("%v", err).Try("see: appliance ps")
		}
		return code, err
	})
}

// Package tasklogs reads the output of tasks on all nodes.
package tasklogs

import (
	"context"
	"io"
	"net/http"
	"net/url"
	"strconv"

	"appliance/node/agent"
	"appliance/raft/model"
	"appliance/raft/state"
	"appliance/raft/wire"
	"appliance/sched/runtime"
	"appliance/sched/runtime/logs"
)

// PathLogs is the path of ServeHTTP on every node.
const PathLogs = "/rpc/logs"

// failureTrailer has the text of an error after the first output.
const failureTrailer = "Appliance-Logs-Failure"

// Reader reads the output of tasks for one node.
type Reader struct {
	Node   string // id
	Dir    string // of this node's agent
	Store  *state.Store
	Client *http.Client // to other nodes, for long answers
}

// Logs copies a task's output from the node that has it; stream is "stdout" or "stderr".
func (r *Reader) Logs(ctx context.Context, t *model.Task, stream string, follow bool, tail int, w io.Writer) error {
	if t.Node == "" {
		return model.Errorf(model.CodeConflict, "task %s has not started", t.ID).Because("no node was chosen for it yet")
	}
	if t.Node == r.Node {
		return r.copy(ctx, t.ID, stream, runtime.LogOptions{Follow: follow, Tail: tail}, w)
	}
	node := state.Nodes.Get(r.Store.Snapshot(), t.Node)
	if node == nil {
		return model.Errorf(model.CodeNotFound, "the node of task %s is gone", t.ID)
	}
	q := url.Values{"task": {t.ID}, "stream": {stream}, "tail": {strconv.Itoa(tail)}}
	if follow {
		q.Set("follow", "1")
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+wire.WithPort(node.Addr)+PathLogs+"?"+q.Encode(), nil)
	if err != nil {
		return err
	}
	resp, err := r.Client.Do(req)
	if err != nil {
		return model.SilentNode(node.Name, err)
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		why, _ := io.ReadAll(io.LimitReader(resp.Body, 4<<10))
		return model.Errorf(model.CodeNotFound, "node %s has no output of task %s", node.Name, t.ID).Because("%s", why)
	}
	if _, err = io.Copy(w, resp.Body); err != nil && ctx.Err() == nil {
		return model.SilentNode(node.Name, err)
	}
	if why := resp.Trailer.Get(failureTrailer); why != "" {
		return model.Errorf(model.CodeInternal, "node %s cannot read all output of task %s", node.Name, t.ID).Because("%s", why)
	}
	return err
}

// ServeHTTP answers other nodes with the output of this node's tasks.
func (r *Reader) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	q := req.URL.Query()
	tail, _ := strconv.Atoi(q.Get("tail"))
	out := &wire.WatchedWriter{Writer: wire.Flushing(w)}
	err := r.copy(req.Context(), q.Get("task"), q.Get("stream"), runtime.LogOptions{Follow: q.Has("follow"), Tail: tail}, out)
	if err != nil && out.Used.Load() {
		w.Header().Set(http.TrailerPrefix+failureTrailer, err.Error())
	} else if err != nil {
		http.Error(w, err.Error(), http.StatusNotFound)
	}
}

// copy copies the output of a task of this node. The arguments may come from another
// node: LogDir makes a safe name of every id.
func (r *Reader) copy(ctx context.Context, task, stream string, o runtime.LogOptions, w io.Writer) error {
	switch stream {
	case "stdout":
		o.Stdout = w
	case "stderr":
		o.Stderr = w
	default:
		return model.Errorf(model.CodeInvalid, "a task has no stream %q", stream)
	}
	ended := make(chan struct{})
	watch, stop := context.WithCancel(ctx)
	defer stop()
	go func() { defer close(ended); r.awaitEnd(watch, task) }()
	return logs.Copy(ctx, agent.LogDir(r.Dir, task), o, ended)
}

// awaitEnd returns when the task or ctx has ended.
func (r *Reader) awaitEnd(ctx context.Context, task string) {
	for {
		snap := r.Store.Snapshot()
		if t := state.Tasks.Get(snap, task); t == nil || !t.Live() {
			return
		}
		if snap.Wait(ctx, state.Tasks.Name) != nil {
			return
		}
	}
}

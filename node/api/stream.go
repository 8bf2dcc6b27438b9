package api

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"time"

	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/raft/state"
	"appliance/raft/wire"
)

// keepAlive is how often a stream without changes repeats its last line, so
// that both sides notice a dead connection.
const keepAlive = 5 * time.Second

// watch streams the progress of a deployment as JSON lines: one at once, then
// one at every change. The last has done set.
func (s *Server) watch(w http.ResponseWriter, r *http.Request) error {
	id := r.PathValue("id")
	snap, err := s.having(r.Context(), "deployment "+id, "appliance status", func(snap *state.Snapshot) bool { return state.Deployments.Get(snap, id) != nil })
	if err != nil {
		return err
	}
	rc := http.NewResponseController(w)
	enc := json.NewEncoder(w)
	w.Header().Set("Content-Type", "application/x-ndjson")
	for ; ; snap = s.Store.Snapshot() {
		p := progress(snap, id)
		if p == nil {
			return nil // removed from the history meanwhile
		}
		p.Deployment = s.quoted(r, p.Deployment)
		if err := enc.Encode(p); err != nil {
			return nil // the reader is gone
		}
		if rc.Flush() != nil || p.Done {
			return nil
		}
		wait, cancel := context.WithTimeout(r.Context(), keepAlive)
		_ = snap.Wait(wait, state.Tasks.Name, state.Deployments.Name, state.Waiting.Name)
		cancel()
		if r.Context().Err() != nil {
			return nil
		}
	}
}

func progress(snap *state.Snapshot, id string) *Progress {
	d := state.Deployments.Get(snap, id)
	if d == nil {
		return nil
	}
	p := &Progress{Deployment: d, Done: d.State != model.DeploymentRunning, Waiting: named(snap, state.Waiting.Get(snap, d.App))}
	for t := range state.Tasks.By(snap, "app", d.App) {
		if t.Live() || t.Status.At.After(d.StartedAt) {
			p.Tasks = append(p.Tasks, taskView(snap, t))
		}
	}
	slices.SortFunc(p.Tasks, func(x, y TaskView) int { return x.CreatedAt.Compare(y.CreatedAt) })
	if a := state.Apps.Get(snap, d.App); a != nil {
		if w := explain(snap, a, time.Now()); !w.Healthy {
			p.Why = w
		}
	}
	return p
}

// task returns the task that the path of r names.
func (s *Server) task(r *http.Request) (*model.Task, error) {
	id := r.PathValue("task")
	if t := state.Tasks.Get(s.Store.Snapshot(), id); t != nil && t.Status.State.Rank() < model.TaskRunning.Rank() {
		s.Cluster.Confirm(r.Context()) // other nodes may know that it has started; without a leader this state must do
	}
	snap, err := s.having(r.Context(), "task "+id, "appliance ps --all", func(snap *state.Snapshot) bool { return state.Tasks.Get(snap, id) != nil })
	if err != nil {
		return nil, err
	}
	return state.Tasks.Get(snap, id), nil
}

// TailNone as the parameter tail skips all earlier output. 0, or no parameter,
// returns all of it.
const TailNone = "-1"

func (s *Server) logs(w http.ResponseWriter, r *http.Request) error {
	t, err := s.task(r)
	if err != nil {
		return err
	}
	if err := s.Authorize(r, readApps(t.Env)); err != nil {
		return err
	}
	q := r.URL.Query()
	stream := q.Get("stream")
	if stream == "" {
		stream = "stdout"
	}
	if stream != "stdout" && stream != "stderr" {
		return model.Errorf(model.CodeInvalid, "a task has no stream %q", stream).Try("use stdout or stderr")
	}
	tail, _ := strconv.Atoi(q.Get("tail"))
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	return streamed(w, r, func(to io.Writer) error { return s.Cluster.Logs(r.Context(), t, stream, q.Has("follow"), tail, to) })
}

// accessLog needs the right to read the app, or all apps.
func (s *Server) accessLog(w http.ResponseWriter, r *http.Request) error {
	q := r.URL.Query()
	app, env := q.Get("app"), "*"
	if app != "" {
		env = envOf(app, "")
	}
	if err := s.Authorize(r, readApps(env)); err != nil {
		return err
	}
	tail, _ := strconv.Atoi(q.Get("tail"))
	w.Header().Set("Content-Type", "application/x-ndjson")
	return streamed(w, r, func(to io.Writer) error { return s.AccessLog(r.Context(), app, tail, q.Has("follow"), to) })
}

// FailureTrailer has the Failure of an answer that had begun, as JSON.
const FailureTrailer = "Appliance-Failure"

// streamed answers with what write writes. If that is nothing for a while, it sends the head: clients would take the
// node for dead. An error after that is sent in FailureTrailer.
func streamed(w http.ResponseWriter, r *http.Request, write func(io.Writer) error) error {
	out := &begun{to: wire.Flushing(w)}
	ctx, stop := context.WithCancel(r.Context())
	var head sync.WaitGroup
	head.Go(func() {
		if sleep.For(ctx, keepAlive) == nil {
			_, _ = out.Write(nil) // fails if the client is gone
		}
	})
	err := write(out)
	stop()
	head.Wait()
	if err == nil || !out.yes {
		return err
	}
	text, _ := json.Marshal(Failure{Error: explained(err)})
	w.Header().Set(http.TrailerPrefix+FailureTrailer, string(text))
	return nil
}

// begun notes whether it was written to. Safe for concurrent use.
type begun struct {
	mu  sync.Mutex
	to  io.Writer
	yes bool
}

func (b *begun) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.yes = true
	return b.to.Write(p)
}

// exec needs the permission to deploy: whoever has that can read the same secrets and change the same data anyway.
func (s *Server) exec(w http.ResponseWriter, r *http.Request) error {
	t, err := s.task(r)
	if err != nil {
		return err
	}
	if err := s.Authorize(r, Need{Write: true, Private: true, Deploy: t.Env}); err != nil {
		return err
	}
	s.Log.Info("a command runs in a container", "task", t.ID, "from", r.RemoteAddr)
	return s.Cluster.Exec(w, r, t)
}

package api

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/state"
	"appliance/sched"
)

// Why is the answer of GET /why: what is wrong with an app, and what to do.
type Why struct {
	App     string `json:"app"`
	Healthy bool   `json:"healthy"`
	Summary string `json:"summary"`        // the cause
	Fix     string `json:"fix,omitempty"`  // the smallest change that would help
	Next    string `json:"next,omitempty"` // a command that shows more
	// Waiting has for every node why it cannot take another instance.
	Waiting *model.Waiting `json:"waiting,omitempty"`
	Failed  []TaskView     `json:"failed,omitempty"` // instances that have ended by themselves or fail their checks
	Task    string         `json:"task,omitempty"`   // the task of Output
	Output  string         `json:"output,omitempty"` // the end of its output, if the sender may read logs
	// FailedDeployment is the last deployment, if it failed.
	FailedDeployment *model.Deployment `json:"givenUp,omitempty"`
}

func (s *Server) why(r *http.Request, snap *state.Snapshot) (any, error) {
	id := r.URL.Query().Get("app")
	a := state.Apps.Get(snap, id)
	if a == nil {
		return nil, unknownApp(snap, id)
	}
	return s.explained(r, snap, a), nil
}

// explained returns what the sender of r may know about an app's state.
func (s *Server) explained(r *http.Request, snap *state.Snapshot, a *model.App) *Why {
	out := explain(snap, a, time.Now())
	if nodes := s.silentNodes(snap, a); len(nodes) > 0 && out.Fix == "" {
		out.Summary += "; that may be out of date: there is no answer from " + strings.Join(nodes, ", ")
		out.Fix = "find out what is wrong there; instances cannot use cluster volumes while the service on their node is stopped or hangs"
		out.Next = "appliance doctor"
	}
	out.FailedDeployment = s.quoted(r, out.FailedDeployment)
	if t := state.Tasks.Get(snap, out.Task); t != nil && s.Authorize(r, readApps(a.Env)) == nil {
		out.Output = LogEnd(r.Context(), s.Cluster, t)
	}
	if d := out.FailedDeployment; d != nil && out.Healthy {
		out.Task, out.Output = d.Task, d.Output
	}
	return out
}

// silentNodes returns the sorted names of the nodes with an instance of the app for which onSilentNode holds.
func (s *Server) silentNodes(snap *state.Snapshot, a *model.App) (names []string) {
	for t := range state.Tasks.By(snap, "app", a.ID) {
		if s.onSilentNode(t) {
			names = append(names, state.NodeName(snap, t.Node))
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// explain finds out why an app has too few ready instances. It does not read
// any output.
func explain(snap *state.Snapshot, a *model.App, now time.Time) *Why {
	out := &Why{App: a.ID, Waiting: named(snap, state.Waiting.Get(snap, a.ID)), FailedDeployment: failedDeployment(snap, a)}
	ready, completed := 0, 0
	var unreachable []*model.Task
	var failed, unchecked *model.Task
	for t := range state.Tasks.By(snap, "app", a.ID) {
		v := taskView(snap, t)
		if v.Ready && t.Release == a.Release {
			ready++
		}
		if v.Completed && t.Status.State == model.TaskFinished {
			completed++
		}
		if t.Unreachable() {
			unreachable = append(unreachable, t)
		}
		if t.Status.State == model.TaskRunning && !v.Ready && !t.Stop && t.Release == a.Release {
			unchecked = t
		}
		if !unhealthy(snap, t) {
			continue
		}
		out.Failed = append(out.Failed, v)
		if t.Status.Reason == model.ReasonNFSAway && (v.Ready || t.Unreachable()) {
			continue // that is not why instances are missing
		}
		if t.Release == a.Release && (failed == nil || t.ModifyIndex > failed.ModifyIndex) {
			failed = t
		}
	}
	slices.SortFunc(out.Failed, func(x, y TaskView) int { return x.CreatedAt.Compare(y.CreatedAt) })
	out.Healthy = ready+completed >= a.Instances && (out.Waiting == nil || !keepsWaiting(snap, a, a.Instances))
	counted, all := fmt.Sprintf("%d of %d instances are ready", ready, a.Instances), "all instances are ready"
	if completed > 0 {
		counted, all = fmt.Sprintf("%d of %d instances have completed", completed, a.Instances), "all instances have completed"
	}
	if i := slices.IndexFunc(out.Failed, waitsForNFS); i >= 0 && out.Healthy {
		cause, fix, _ := strings.Cut(out.Failed[i].Status.Message, "; ")
		all, out.Fix = fmt.Sprintf("%s, but %s is %s", all, out.Failed[i].ID, cause), fix
	}
	switch {
	case out.Healthy && out.FailedDeployment != nil:
		d := out.FailedDeployment
		out.Summary = fmt.Sprintf("%s; release %d failed: %s", all, d.To, d.Why)
		if d.State == model.DeploymentFailed && d.To == a.Release { // it stays in use
			out.Summary = fmt.Sprintf("%s; the last deployment of release %d failed, but it stays in use: %s", all, d.To, d.Why)
		}
	case out.Healthy:
		out.Summary = all
	case out.Waiting != nil && !Failing(out.Waiting):
		out.noPlace(snap, a, now)
	case failed != nil:
		cause, fix, _ := strings.Cut(failed.Status.Message, "; ")
		out.Summary, out.Task = counted+": "+cause, failed.ID
		out.Fix = fix
		if fix == "" {
			out.Fix = "correct the error that its output shows, and deploy again"
		}
		out.Next = "appliance logs " + failed.ID + " --stderr"
	case len(unreachable) > 0:
		out.noAnswer(snap, counted, unreachable)
	case unchecked != nil:
		out.Summary = fmt.Sprintf("%s: %s runs, but has not passed its health checks yet", counted, unchecked.ID)
		out.Next = "appliance logs " + unchecked.ID
	default:
		out.Summary = counted
		out.Next = "appliance ps --app " + a.ID
	}
	return out
}

func (w *Why) noAnswer(snap *state.Snapshot, counted string, unreachable []*model.Task) {
	w.Fix, w.Next = "find out what is wrong with the nodes; instances that may still run are replaced slowly, a tenth of all per minute", "appliance doctor"
	var nodes []string
	for _, t := range unreachable {
		node := state.NodeName(snap, t.Node)
		nodes = append(nodes, node)
		for _, c := range command.Claims(snap, t) {
			if state.IsLocal(snap, c.Volume) {
				w.Fix = fmt.Sprintf("bring %s back: volume %s is on its disk, so that instance cannot run elsewhere", node, c.Volume)
			}
		}
	}
	slices.Sort(nodes)
	w.Summary = fmt.Sprintf("%s: %d cannot be reached, because there is no answer from %s", counted, len(unreachable), strings.Join(slices.Compact(nodes), ", "))
}

func waitsForNFS(t TaskView) bool { return t.Status.Reason == model.ReasonNFSAway && !t.Unreachable() }

func (w *Why) noPlace(snap *state.Snapshot, a *model.App, now time.Time) {
	w.Summary, w.Next = NoPlace(w.Waiting.Tasks), "appliance nodes"
	e := sched.ExplainApp(snap, a.ID, now)
	if e == nil {
		return // a node can take it now
	}
	w.Summary += ": " + e.Cause
	w.Fix = e.Fix
	if fit := a.Instances - w.Waiting.Tasks; fit > 0 {
		_, name := model.SplitAppID(a.ID)
		w.Summary = fmt.Sprintf("%d of %d instances fit: %s", fit, a.Instances, e.Cause)
		if !keepsWaiting(snap, a, fit) {
			w.Fix += fmt.Sprintf(", or run fewer: appliance scale %s --env %s %d", name, a.Env, fit)
		}
	}
}

// keepsWaiting reports whether one of the instances without a node stays if the app has so many. If each has a volume of its
// own, those with the lowest numbers stay, and one that runs may be stopped instead.
func keepsWaiting(snap *state.Snapshot, a *model.App, instances int) bool {
	rel := state.Releases.Get(snap, model.ReleaseKey(a.ID, a.Release))
	if rel == nil || !slices.ContainsFunc(rel.Spec.Volumes, model.VolumeMount.PerInstance) {
		return false
	}
	for t := range state.Tasks.By(snap, "app", a.ID) {
		if t.Node == "" && t.Live() && !t.Stop && t.Instance < instances {
			return true
		}
	}
	return false
}

// Failing reports whether nodes refuse an app because its tasks keep failing;
// then more room would not help.
func Failing(w *model.Waiting) bool {
	return slices.ContainsFunc(w.Refusals, func(r model.Refusal) bool { return r.Code == model.RefusedBackoff })
}

// unhealthy reports whether a task has failed, fails a check, or cannot be started yet.
func unhealthy(snap *state.Snapshot, t *model.Task) bool {
	alive := t.Status.State == model.TaskRunning || t.Status.State == model.TaskStarting
	return failed(snap, t) || alive && !t.Stop && t.Status.Message != ""
}

// failed reports whether a task has ended by itself and should not have: the
// exit code 0 is a success only if instances of its app run once.
func failed(snap *state.Snapshot, t *model.Task) bool {
	switch t.Status.State {
	case model.TaskFailed, model.TaskError:
		return true
	case model.TaskFinished:
		rel := state.Releases.Get(snap, model.ReleaseKey(t.App, t.Release))
		return rel != nil && !rel.Spec.Once
	}
	return false
}

// failedDeployment returns the last deployment of a release if it failed. The
// revert that follows belongs to it; scaling does not count.
func failedDeployment(snap *state.Snapshot, a *model.App) *model.Deployment {
	var last *model.Deployment
	for d := range state.Deployments.By(snap, "app", a.ID) {
		if d.Kind != "revert" && d.Kind != "scale" && (last == nil || d.CreateIndex > last.CreateIndex) {
			last = d
		}
	}
	if last == nil || last.State != model.DeploymentFailed && last.State != model.DeploymentReverted {
		return nil
	}
	return last
}

// NoPlace says how many instances cannot be placed.
func NoPlace(n int) string {
	if n == 1 {
		return "1 instance has no place"
	}
	return strconv.Itoa(n) + " instances have no place"
}

const (
	endTimeout = time.Second // to read the end of a log from its node
	endLines   = 10
	endBytes   = 4 << 10
)

// Logs reads the output of tasks from any node, see Cluster.
type Logs interface {
	Logs(ctx context.Context, task *model.Task, stream string, follow bool, tail int, w io.Writer) error
}

// LogEnd returns the end of a task's stderr, or of its stdout if stderr is
// empty. It returns "" if the node does not answer in time.
func LogEnd(ctx context.Context, l Logs, t *model.Task) string {
	ctx, cancel := context.WithTimeout(ctx, endTimeout)
	defer cancel()
	for _, stream := range []string{"stderr", "stdout"} {
		var end lastBytes
		if err := l.Logs(ctx, t, stream, false, endLines, &end); err == nil && len(end) > 0 {
			return strings.ToValidUTF8(string(bytes.TrimSpace(end)), "?")
		}
	}
	return ""
}

// lastBytes keeps the last endBytes written to it.
type lastBytes []byte

func (b *lastBytes) Write(p []byte) (int, error) {
	all := append(*b, p...)
	*b = append((*b)[:0], all[max(0, len(all)-endBytes):]...)
	return len(p), nil
}

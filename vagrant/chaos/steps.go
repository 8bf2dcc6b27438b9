package chaos

import (
	"context"
	"fmt"
	"strings"
	"time"

	"appliance/raft/model"
	"appliance/raft/sleep"
)

// stepKey identifies a step of a scenario.
type stepKey struct {
	scenario string
	at       time.Duration
	do, on   string
}

// stepResult counts the executions of a step in a run.
type stepResult struct {
	done    int
	refusal string // the last error
}

// recordStep records the result of a step.
func (r *run) recordStep(scenario string, st Step, err error) {
	k := stepKey{scenario, st.At, st.Do, st.On}
	if r.steps == nil {
		r.steps = map[stepKey]*stepResult{}
	}
	t := r.steps[k]
	if t == nil {
		t = &stepResult{}
		r.steps[k] = t
		r.stepOrder = append(r.stepOrder, k)
	}
	if err == nil {
		t.done++
	} else {
		t.refusal = err.Error()
	}
}

// neverDone returns the first step that never succeeded, with its last error, or "":
// without it its scenario has tested nothing.
func (r *run) neverDone() string {
	for _, k := range r.stepOrder {
		if t := r.steps[k]; t.done == 0 {
			return fmt.Sprintf("%s of %s: %s", strings.TrimSpace(k.do+" "+k.on), k.scenario, t.refusal)
		}
	}
	return ""
}

const (
	// retryTime limits the retries of a refused step, except for losses: the machine of an earlier
	// step may just be starting, or a leader being elected.
	retryTime  = 3 * time.Second
	retryPause = 500 * time.Millisecond
)

// retryStep carries out a step, and retries it while it is refused.
func (r *run) retryStep(ctx context.Context, st Step) (Active, error) {
	patience := retryTime
	if st.Replaced || st.Bypassed { // these have no timetable, and all must be counted
		patience = settleTime
	}
	for ends := time.Now().Add(patience); ; sleep.For(ctx, retryPause) {
		next, nextM := r.next, r.nextM
		a, err := r.runStep(ctx, st)
		if err == nil || ctx.Err() != nil || !refused(err) || time.Now().After(ends) {
			return a, err
		}
		r.next, r.nextM = next, nextM // the same machine again
	}
}

// refused says whether a step was refused because of the cluster's current state.
func refused(err error) bool {
	code := model.CodeOf(err)
	return code == model.CodeConflict || code == model.CodeUnavailable
}

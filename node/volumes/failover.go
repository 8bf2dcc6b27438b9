package volumes

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"appliance/node/shell"
	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/raft/state"
	"appliance/sched/runtime"
)

const (
	// failoverTime is the longest that a volume with copies is without a master that serves it.
	failoverTime = 10 * time.Second
	// maxMoves limits how many further masters a command tries.
	maxMoves = 2
	// cutOffSyncs is how many calls of sync in a row fail only if that is more than an election.
	cutOffSyncs = 3
)

// actionTidy removes a temporary file of a copy. Only masters ask for it.
const actionTidy shell.Action = "tidy"

var errCutOff = errors.New("this master has lost contact with the majority of the masters")

// whileReachable returns a context that ends, with the reason as its cause, when a volume leaves its primary, or when a copy
// is stalled for so many calls of sync that fail. The caller must call stop.
func (v *Service) whileReachable(ctx context.Context, vol *model.Volume, syncs int, stalled func() bool) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	var watching sync.WaitGroup
	watching.Go(func() { cancel(v.awaitDeparture(ctx, vol)) })
	watching.Go(func() { cancel(v.awaitCutOff(ctx, syncs, stalled)) })
	return ctx, func() { cancel(nil); watching.Wait() }
}

// departure returns why a volume is not with its primary any more, nil if it is.
func departure(snap *state.Snapshot, vol *model.Volume) error {
	switch now := identified(snap, vol.Identity()); {
	case now == nil:
		return fmt.Errorf("volume %s was deleted or restored", vol.Name)
	case now.Primary != vol.Primary:
		return fmt.Errorf("volume %s has moved to another master, from %s to %s", vol.Name, state.NodeName(snap, vol.Primary), state.NodeName(snap, now.Primary))
	}
	return nil
}

// awaitDeparture returns the error of departure, or that ctx has ended.
func (v *Service) awaitDeparture(ctx context.Context, vol *model.Volume) (err error) {
	for err == nil {
		snap := v.Store.Snapshot()
		if err = departure(snap, vol); err == nil {
			err = snap.Wait(ctx, state.Volumes.Name)
		}
	}
	return err
}

// awaitCutOff returns when a copy is stalled and this master reaches no leader, or when ctx has ended. Such a master
// learns of no departure, and the copy waits for writes that no other master confirms.
func (v *Service) awaitCutOff(ctx context.Context, syncs int, stalled func() bool) error {
	for failed := 0; failed < syncs; {
		if err := sleep.For(ctx, watchEvery); err != nil {
			return err
		}
		if failed++; !stalled() || v.sync(ctx) {
			failed = 0
		}
	}
	return errCutOff
}

// follow calls attempt with the current row of a volume until it succeeds, or says that it must not be repeated. It gives up
// if no other master takes over in time.
func (v *Service) follow(ctx context.Context, vol *model.Volume, attempt func(*model.Volume) (again bool, err error)) error {
	for end, moves := time.Now().Add(failoverTime), 0; ; {
		again, err := attempt(vol)
		if err == nil || !again || sleep.For(ctx, redialEvery) != nil {
			return err
		}
		now := identified(v.Store.Snapshot(), vol.Identity())
		if now != nil && now.Primary != vol.Primary && moves < maxMoves {
			moves++
		} else if now == nil || len(now.InSync) < 2 || time.Now().After(end) {
			return err
		}
		vol = now
	}
}

func unavailable(err error) bool { return err != nil && model.CodeOf(err) == model.CodeUnavailable }

// transfer is the input and output of an action on files, for all attempts.
type transfer struct {
	in        io.Reader
	out       io.Writer
	began     atomic.Bool // data may have passed, so the action cannot be repeated
	temporary lastWrite   // the file that the primary has begun last, see act
}

func (t *transfer) Write(p []byte) (int, error) {
	if len(p) > 0 {
		t.began.Store(true)
	}
	return t.out.Write(p)
}

type lastWrite string

func (w *lastWrite) Write(p []byte) (int, error) {
	*w = lastWrite(p)
	return len(p), nil
}

// later is an input that waits for the reader that it shall read. It is empty if the channel is closed instead.
type later struct {
	get <-chan io.Reader
	in  io.Reader
}

func (l *later) Read(p []byte) (int, error) {
	if l.in == nil {
		if l.in = <-l.get; l.in == nil {
			return 0, io.EOF
		}
	}
	return l.in.Read(p)
}

// atPrimary has the primary of a volume do an action. It ends when another master has the volume: a connection takes longer to
// fail, and does not if only a disk hangs.
func (v *Service) atPrimary(ctx context.Context, vol *model.Volume, do shell.Action, at string, t *transfer) error {
	input := func() io.Reader {
		t.began.Store(do == shell.ActionUnpack)
		return t.in
	}
	if vol.Primary == v.Node.ID {
		v.awaitServed(ctx, vol.Identity()) // if not, the server says why
		return v.act(ctx, vol, do, at, runtime.ExecSpec{Stdin: input(), Stdout: t, Stderr: &t.temporary})
	}
	n := state.Nodes.Get(v.Store.Snapshot(), vol.Primary)
	if n == nil {
		return model.Errorf(model.CodeConflict, "the node with volume %s was removed", vol.Name).Try("see what is left: appliance doctor")
	}
	served, stop := v.whileReachable(ctx, vol, 1, func() bool { return false }) // the connection says if this master is cut off
	defer stop()
	accepted := make(chan io.Reader, 1) // the input stays for the next master until this one has answered
	defer close(accepted)
	streams := shell.Streams{In: &later{get: accepted}, Out: t, Err: &t.temporary}
	_, err := shell.Run(served, shell.Command{Do: do, Args: []string{at}}, streams, func(ctx context.Context, body io.Reader) (*http.Response, error) {
		resp, err := shell.Post(ctx, v.Dialer.BulkClient(), n, PathFiles+"?"+url.Values{"id": {vol.Identity()}, "do": {string(do)}}.Encode(), body)
		if err == nil && do == shell.ActionUnpack {
			context.AfterFunc(ctx, func() { resp.Body.Close() }) // net/http ignores ctx while it waits until it may send more
			accepted <- input()
		}
		return resp, err
	})
	if err != nil && served.Err() != nil && ctx.Err() == nil {
		return departed(v.Store.Snapshot(), vol)
	}
	return err
}

// interrupted explains an action that has failed with its primary. First it has the next one remove the temporary file.
func (v *Service) interrupted(ctx context.Context, vol *model.Volume, do shell.Action, t *transfer, cause error) error {
	left := string(t.temporary)
	if left != "" && (vol.Primary != v.Node.ID || departure(v.Store.Snapshot(), vol) != nil) { // else this master has tried it
		ctx, cancel := context.WithTimeout(ctx, failoverTime)
		defer cancel()
		err := v.follow(ctx, vol, func(now *model.Volume) (bool, error) {
			err := v.atPrimary(ctx, now, actionTidy, left, &transfer{out: io.Discard})
			return unavailable(err), err
		})
		if err == nil || model.CodeOf(err) == model.CodeNotFound {
			left = ""
		}
	}
	snap := v.Store.Snapshot()
	verb, why, fix := "read", "", "see whether it is down or cut off: appliance doctor; then "+repeatCopy+", on another master if only this one has the fault"
	if moved := departure(snap, vol); moved != nil {
		why, fix = moved.Error(), repeatCopy
	} else if e, _ := errors.AsType[*model.Error](cause); e != nil {
		why = strings.TrimSuffix(e.What+": "+e.Why, ": ")
	}
	if do == shell.ActionUnpack {
		verb = "written"
	}
	if do == shell.ActionUnpack && t.began.Load() {
		fix += ". Until then the volume has only a part of the copy, whose last file may be incomplete"
	}
	if left != "" {
		fix += ", and maybe the temporary file " + left
	}
	return model.Errorf(model.CodeUnavailable, "volume %s could not be %s on %s", vol.Name, verb, state.NodeName(snap, vol.Primary)).Because("%s", why).Try("%s", fix)
}

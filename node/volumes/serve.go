package volumes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"appliance/nfs/server"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/raft/state"
)

// serve has this master serve the volumes whose primary it is, and no others, until ctx ends. Each has a worker, since one
// may wait for the disk or its copies for a long time.
func (v *Service) serve(ctx context.Context) error {
	defer v.server.Close()
	var all sync.WaitGroup
	defer all.Wait()
	opening := make(chan struct{}, maxAtOnce)
	var working sync.Map // by identity
	for ctx.Err() == nil {
		snap := v.Store.Snapshot()
		for vol := range served(snap) {
			if vol.Primary != v.Node.ID {
				continue
			}
			if _, has := working.LoadOrStore(vol.Identity(), true); !has {
				all.Go(func() {
					defer working.Delete(vol.Identity())
					(&worker{v: v, identity: vol.Identity(), opening: opening}).run(ctx)
				})
			}
		}
		wait, cancel := context.WithTimeout(ctx, sweepEvery)
		_ = snap.Wait(wait, state.Volumes.Name)
		cancel()
	}
	return nil
}

// worker opens and closes one volume whose primary this master is, or has been.
type worker struct {
	v        *Service
	identity string
	opening  chan struct{}        // has a value for each volume of the master that is being opened
	fenced   map[string]time.Time // node id -> its StatusSince when it was fenced
}

// run returns when the volume was removed, or ctx ends.
func (w *worker) run(ctx context.Context) {
	for ctx.Err() == nil {
		snap, every := w.v.Store.Snapshot(), sweepEvery
		if !w.reconcile(ctx, snap) {
			every = retryEvery
		}
		if identified(snap, w.identity) == nil {
			return
		}
		w.fence(snap)
		wait, cancel := context.WithTimeout(ctx, every)
		_ = snap.Wait(wait, state.Volumes.Name, state.Nodes.Name)
		cancel()
	}
}

// reconcile serves the volume, hands it over or gives it up, as a state says. It returns false if that must be tried again.
func (w *worker) reconcile(ctx context.Context, snap *state.Snapshot) (done bool) {
	v := w.v
	v.busy.Store(w.identity, time.Now())
	defer v.busy.Delete(w.identity)
	vol := identified(snap, w.identity)
	w.yield(vol)
	if v.shallServe(vol) && !v.server.Serves(w.identity) {
		w.opening <- struct{}{}
		defer func() { <-w.opening }()
		if !v.sync(ctx) { // an old state may say that this node is the primary, or that no copies count
			return false
		}
		vol = identified(v.Store.Snapshot(), w.identity)
	}
	if !v.shallServe(vol) {
		return true
	}
	err := v.lead(vol)
	v.noteFailure(w.identity, err)
	switch {
	case err != nil:
		v.Log.Error("cannot serve volume", "volume", w.identity, "err", err)
		err = v.replace(ctx, vol, "its data on "+v.Node.Name+" cannot be used")
	case vol.Next == "" || vol.Next == v.Node.ID:
		return true
	default:
		if err = v.hand(ctx, vol, "as it was asked for", vol.Next); err == nil {
			return true
		}
		err = v.keep(ctx, w.identity, err)
	}
	if err != nil && ctx.Err() == nil {
		v.Log.Warn("no other master can serve a volume yet", "volume", w.identity, "err", err)
	}
	return false
}

// shallServe gets nil for a volume that was removed.
func (v *Service) shallServe(vol *model.Volume) bool {
	return vol != nil && vol.Primary == v.Node.ID && !v.leaving.Load()
}

// yield closes the volume if it is not this master's any more, or has to be opened again.
func (w *worker) yield(vol *model.Volume) {
	v := w.v
	switch {
	case !v.server.Serves(w.identity):
		return
	case vol == nil || vol.Primary != v.Node.ID:
		v.Log.Info("another master serves a volume now", "volume", w.identity)
	case len(vol.Members) < 2 && len(vol.InSync) < 2 && v.server.HasSpaceAgain(w.identity): // with copies, another master takes its place
		v.Log.Info("the disk has space again for a volume that had stopped", "volume", w.identity)
	default:
		return
	}
	if err := v.server.Yield(w.identity, true); err != nil {
		v.Log.Debug("the volume had stopped", "volume", w.identity, "err", err) // also if a request waited for copies
	}
}

// watchDisk reports volumes that this master cannot serve any more, and has others serve them, until ctx ends.
func (v *Service) watchDisk(ctx context.Context) error {
	if v.Node.Role != model.RoleMaster {
		return nil
	}
	var all sync.WaitGroup
	defer all.Wait()
	all.Go(func() {
		for sleep.For(ctx, sleep.Next(watchEvery)) == nil {
			v.server.Probe()
		}
	})
	var moving sync.Map // by identity; a move may wait for the same disk, in this master's copy of the cluster's log
	for sleep.For(ctx, sleep.Next(watchEvery)) == nil {
		snap := v.Store.Snapshot()
		faults := v.faults(snap)
		v.faulty.Store(&faults)
		for vol := range served(snap) {
			if vol.Primary != v.Node.ID || len(vol.InSync) < 2 || v.wasReplaced(vol) {
				continue
			}
			id := vol.Identity()
			cause := v.server.Err(id)
			if _, moves := moving.Load(id); cause == nil || moves {
				continue
			}
			moving.Store(id, true)
			all.Go(func() {
				defer moving.Delete(id)
				if err := v.replace(ctx, vol, fmt.Sprintf("%s cannot serve it: %v", v.Node.Name, cause)); err != nil {
					v.Log.Warn("no other master can serve a volume yet", "volume", id, "err", err)
				}
			})
		}
	}
	return nil
}

var errUnfit = errors.New("a copy that counts as complete cannot take over")

// hand stops serving a volume, and then has the first of some masters serve it that has a complete copy.
func (v *Service) hand(ctx context.Context, vol *model.Volume, why string, candidates ...string) (unfit error) {
	own, _ := v.server.Stats(vol.Identity()) // zero if it is not served any more
	if err := v.server.Yield(vol.Identity(), false); err != nil {
		return err
	}
	if !v.sync(ctx) { // a copy may have been late
		return errors.New("the newest state is not available")
	}
	now := identified(v.Store.Snapshot(), vol.Identity())
	for _, to := range candidates {
		if now == nil || now.Primary != v.Node.ID || !slices.Contains(now.InSync, to) {
			continue
		}
		// Without writes, nobody has noticed if that master is gone or has an older disk.
		if at, err := v.position(ctx, v.Store.Snapshot(), to, now); err != nil || at.LSN < own.LSN {
			unfit = fmt.Errorf("%w: node %s: %w", errUnfit, to, cmp.Or(err, errors.New("it lacks changes")))
			continue
		}
		return v.move(ctx, &command.MoveVolume{Name: now.Name, Epoch: now.Epoch, Primary: to, InSync: others(now.InSync, v.Node.ID), Members: now.Members, Why: why, Handed: true})
	}
	return unfit
}

// keep serves a volume again after hand has failed with err. A master that is unfit is not tried again.
func (v *Service) keep(ctx context.Context, identity string, err error) error {
	vol := identified(v.Store.Snapshot(), identity) // a copy may have become complete meanwhile
	if vol == nil || vol.Primary != v.Node.ID {
		return nil
	}
	if errors.Is(err, errUnfit) {
		err = errors.Join(err, v.move(ctx, &command.MoveVolume{Name: vol.Name, Epoch: vol.Epoch, Primary: vol.Primary, InSync: vol.InSync, Members: vol.Members}))
	}
	return errors.Join(err, v.lead(vol))
}

// leaveTime limits Leave.
const leaveTime = 3 * time.Second

// Leave hands the volumes that this node serves to other masters, before the node stops. What still waits for the
// disk when it returns ends with the process.
func (v *Service) Leave() {
	ctx, cancel := context.WithTimeout(context.Background(), leaveTime)
	defer cancel()
	v.leaving.Store(true)
	snap := v.Store.Snapshot()
	var all errgroup.Group
	for _, id := range v.server.Serving() {
		vol := identified(snap, id)
		if vol == nil {
			continue
		}
		if to := slices.DeleteFunc(others(vol.InSync, v.Node.ID), v.Lost); len(to) > 0 {
			all.Go(func() error { return v.hand(ctx, vol, v.Node.Name+" stops", to...) })
		}
	}
	handed := make(chan error, 1)
	go func() { handed <- all.Wait() }()
	err := context.DeadlineExceeded
	select {
	case err = <-handed:
	case <-ctx.Done():
	}
	if err != nil {
		v.Log.Warn("a volume is not available until another master notices that this one has stopped", "err", err)
	}
}

// others returns the nodes without one.
func others(nodes []string, without string) []string {
	return slices.DeleteFunc(slices.Clone(nodes), func(n string) bool { return n == without })
}

// lead serves a volume, or changes which copies it shall have.
func (v *Service) lead(vol *model.Volume) error {
	id := vol.Identity()
	if !slices.Contains(v.server.Volumes(), id) {
		if vol.Term > 0 || len(others(vol.InSync, v.Node.ID)) > 0 || v.had(id) {
			return v.gone(vol)
		}
		if err := v.server.CreateVolume(id, server.VolumeOptions{Mode: cmp.Or(vol.Mode, 0o777), UID: vol.UID, GID: vol.GID}); err != nil {
			return err
		}
	}
	v.remember(id)
	return v.server.Lead(id, server.Term{Epoch: vol.Term, Handed: vol.Handed, InSync: others(vol.InSync, v.Node.ID), Wanted: others(vol.Members, v.Node.ID),
		MaxBytes: vol.MaxBytes})
}

package volumes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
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
	var all sync.WaitGroup
	defer all.Wait()
	defer v.server.Close() // first: without a majority, nothing else ends a worker's wait for a lost copy
	opening := make(chan struct{}, maxAtOnce)
	for ctx.Err() == nil {
		snap := v.Store.Snapshot()
		for vol := range served(snap) {
			if vol.Primary != v.Node.ID {
				continue
			}
			w := &worker{v: v, identity: vol.Identity(), opening: opening}
			if _, has := v.workers.LoadOrStore(w.identity, w); !has {
				all.Go(func() {
					defer v.workers.Delete(w.identity)
					ctx, cancel := context.WithCancel(ctx)
					defer cancel()
					all.Go(func() { w.watchWriters(ctx) })
					w.run(ctx)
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
	opening  chan struct{}             // limits how many volumes the master opens at a time, for a while
	fenced   map[string]absence        // by node id
	busy     atomic.Pointer[time.Time] // since when reconcile has not succeeded; nil: it has

	mu       sync.Mutex // held while the volume is opened, closed or handed over
	claimed  bool       // claim has succeeded, and the volume was not opened since
	began    bool       // it has tried to open the volume
	replayed bool       // Replay has opened the volume, and it has not been claimed since
}

// run returns when the volume was removed, or ctx ends.
func (w *worker) run(ctx context.Context) {
	for ctx.Err() == nil {
		snap, began, every := w.v.Store.Snapshot(), time.Now(), retryEvery
		w.busy.CompareAndSwap(nil, &began)
		if w.reconcile(ctx, snap) {
			w.busy.Store(nil)
			every = sweepEvery
		}
		if identified(snap, w.identity) == nil {
			return
		}
		w.fence()
		wait, cancel := context.WithDeadline(ctx, began.Add(every))
		_ = snap.Wait(wait, state.Volumes.Name, state.Nodes.Name)
		cancel()
	}
}

// reconcile serves the volume, hands it over or gives it up, as a state says. It returns false if that must be tried again.
func (w *worker) reconcile(ctx context.Context, snap *state.Snapshot) (done bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	v, vol := w.v, identified(snap, w.identity)
	w.yield(vol)
	switch {
	case !v.shallServe(vol):
		return true
	case !v.server.Serves(w.identity):
		return w.open(ctx, false)
	case vol.Next == "" || vol.Next == v.Node.ID:
		return w.lead(ctx, vol)
	}
	err := v.hand(ctx, vol, cmp.Or(v.reasonToLeave(vol), "as it was asked for"), vol.Next)
	if err != nil {
		v.Log.Warn("cannot hand a volume over", "volume", w.identity, "err", err)
		w.open(ctx, errors.Is(err, errUnfit))
	}
	return err == nil
}

// open begins to serve the volume if the newest state says so; an old one may name another primary or fewer copies. With
// stay, a move that was asked for is given up. It returns false if that must be tried again.
func (w *worker) open(ctx context.Context, stay bool) (done bool) {
	v := w.v
	select {
	case w.opening <- struct{}{}:
		defer func() { <-w.opening }()
	case <-time.After(watchEvery): // the others are slow
	}
	if !w.began { // later, a copy that counts as complete may be known to be unfit
		w.began = true
		w.replay(ctx)
	}
	if !v.sync(ctx) {
		return false
	}
	vol := identified(v.Store.Snapshot(), w.identity)
	if !v.shallServe(vol) {
		return true
	}
	if w.replayed && v.isBehind(ctx, vol) {
		v.passOn(ctx, vol, "another master has later changes than "+v.Node.Name)
		return false
	}
	if err := w.claim(ctx, vol, stay); err != nil {
		v.Log.Info("cannot begin to serve a volume yet", "volume", w.identity, "err", err)
		return false
	}
	w.replayed = false
	w.fenced = nil // leases that have ended are not in the log
	return w.lead(ctx, vol)
}

// replayTime is how long apps wait for a primary that replays its log, before a complete copy takes its place.
const replayTime = time.Second

// replay opens the volume's log. If that takes long, a master whose copy is open gets the volume meanwhile: one that is back soon
// after a crash was never lost. A closed copy may have lost records in its own crash, which only a comparison with this log shows.
func (w *worker) replay(ctx context.Context) {
	v := w.v
	replaying, done := context.WithCancel(ctx)
	var all sync.WaitGroup
	defer all.Wait()
	all.Go(func() {
		defer done()
		w.replayed = v.server.Replay(w.identity)
	})
	for sleep.For(replaying, replayTime) == nil {
		if !v.sync(replaying) {
			continue
		}
		vol := identified(v.Store.Snapshot(), w.identity)
		if !v.shallServe(vol) {
			return
		}
		open := *vol // only an open copy tells its space
		open.InSync = slices.DeleteFunc(others(vol.InSync, v.Node.ID), func(id string) bool { return v.spaceOn(replaying, id, w.identity) == 0 })
		v.passOn(ctx, &open, v.Node.Name+" has started again, and still replays its log")
	}
}

// passOn is replace for the primary itself, which tries again after an error.
func (v *Service) passOn(ctx context.Context, vol *model.Volume, why string) {
	if err := v.replace(ctx, vol, why); err != nil && ctx.Err() == nil {
		v.Log.Warn("no other master can serve a volume yet", "volume", vol.Identity(), "err", err)
	}
}

// isBehind reports whether a complete copy that answers has a longer log than this master. After a crash those are
// changes that nobody waits for. But this disk may also have an earlier state, as that of a snapshot.
func (v *Service) isBehind(ctx context.Context, vol *model.Volume) bool {
	own, err := v.position(ctx, v.Store.Snapshot(), v.Node.ID, vol)
	if err != nil {
		return false // lead finds out why
	}
	var all sync.WaitGroup
	var behind atomic.Bool
	for _, id := range others(vol.InSync, v.Node.ID) {
		if !v.Alive(id) || v.Lost(id) {
			continue
		}
		asked := *vol
		asked.Primary = id // so that the copy does not refuse this master afterwards
		all.Go(func() {
			if at, err := v.position(ctx, v.Store.Snapshot(), id, &asked); err == nil && at.After(own) {
				behind.Store(true)
			}
		})
	}
	all.Wait()
	return behind.Load()
}

// claim raises the epoch of a volume's row. So no change can be stored any more that this node has proposed while it last
// served the volume, maybe before a restart: that would call a copy complete for which nobody waits, or let the next primary
// believe that this one has stopped.
func (w *worker) claim(ctx context.Context, vol *model.Volume, stay bool) error {
	if w.claimed || len(vol.Members) < 2 && len(vol.InSync) < 2 {
		return nil
	}
	c := command.NewMoveVolume(w.v.Store.Snapshot(), vol)
	if stay {
		c.Next = ""
	}
	ctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	_, err := command.Do(ctx, w.v.Proposer, c)
	w.claimed = err == nil
	return err
}

// lead reports whether Service.lead succeeds. If the data cannot be used, it has another master serve the volume.
func (w *worker) lead(ctx context.Context, vol *model.Volume) bool {
	v := w.v
	err := v.lead(vol)
	if errors.Is(err, server.ErrTermOver) {
		w.claimed = false
		return false
	}
	if v.noteFailure(w.identity, err); err == nil {
		w.claimed = false
		return true
	}
	if ctx.Err() != nil { // the server may be closed
		return false
	}
	v.Log.Error("cannot serve volume", "volume", w.identity, "err", err)
	v.passOn(ctx, vol, "its data on "+v.Node.Name+" cannot be used")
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
	all.Go(func() { v.watchPlaces(ctx) })
	all.Go(func() { v.watchPrimaries(ctx) })
	var moving sync.Map // by identity; a move may wait for the same disk, in this master's copy of the cluster's log
	for sleep.For(ctx, sleep.Next(watchEvery)) == nil {
		snap := v.Store.Snapshot()
		v.server.DisconnectFailed(func(identity string) bool {
			vol := identified(snap, identity)
			return vol != nil && slices.Contains(vol.InSync, v.Node.ID)
		})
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
				v.passOn(ctx, vol, fmt.Sprintf("%s cannot serve it: %v", v.Node.Name, cause))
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
		if v.Lost(to) { // it may answer, and yet never learn that it shall serve the volume
			unfit = fmt.Errorf("%w: node %s does not answer, is cut off, or cannot write its log", errUnfit, to)
			continue
		}
		// Without writes, nobody has noticed if that master is gone or has an older disk.
		if at, err := v.position(ctx, v.Store.Snapshot(), to, now); err != nil || at.LSN < own.LSN {
			unfit = fmt.Errorf("%w: node %s: %w", errUnfit, to, cmp.Or(err, errors.New("it lacks changes")))
			continue
		}
		c := command.NewMoveVolume(v.Store.Snapshot(), now)
		c.Primary, c.InSync, c.Next, c.Why, c.Handed = to, others(now.InSync, v.Node.ID), "", why, true
		return v.move(ctx, c)
	}
	return unfit
}

// leaveTime limits Leave.
const leaveTime = 3 * time.Second

// Leave hands the volumes that this node serves to other masters, before the node stops. What still waits for the
// disk when it returns ends with the process.
func (v *Service) Leave() {
	ctx, cancel := context.WithTimeout(context.Background(), leaveTime)
	defer cancel()
	v.leaving.Store(true)
	before := v.Store.Snapshot()
	var all errgroup.Group
	for _, w := range v.workers.Range {
		all.Go(func() error { return w.(*worker).leave(ctx) })
	}
	if v.isNeededForMajority(before) {
		all.Go(func() error { return v.resign(ctx) })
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
	if v.sharesWhatItServes(before) {
		_ = sleep.For(ctx, reclaimTime)
	}
}

// isNeededForMajority reports whether the other masters could not change the cluster's log without this node.
func (v *Service) isNeededForMajority(snap *state.Snapshot) bool {
	all, rest := 0, 0
	for n := range state.Masters(snap) {
		if all++; n.ID != v.Node.ID && v.Alive(n.ID) {
			rest++
		}
	}
	return v.Node.Role == model.RoleMaster && rest > 0 && rest <= all/2
}

// resign returns when the other masters need this one no more for their volumes: none counts a copy here as complete, and
// each has claimed those that it was handed. Without a majority they could store neither, and apps would wait.
func (v *Service) resign(ctx context.Context) error {
	needs := func(vol *model.Volume) bool {
		if vol.Primary == v.Node.ID { // it is being handed over, if it can be
			return slices.ContainsFunc(others(vol.InSync, v.Node.ID), v.Alive)
		}
		return v.Alive(vol.Primary) && (slices.Contains(vol.InSync, v.Node.ID) || vol.Handed && vol.Epoch == vol.Term)
	}
	v.resigning.Store(true)
	for ctx.Err() == nil {
		v.server.DisconnectCopies()
		if sleep.For(ctx, lookEvery) == nil && !slices.ContainsFunc(slices.Collect(served(v.Store.Snapshot())), needs) {
			return nil
		}
	}
	return ctx.Err()
}

// reclaimTime is how long a node that stops lets its own mounts reach the next primary. Else other nodes would wait for them.
const reclaimTime = 500 * time.Millisecond

// sharesWhatItServes reports whether this node is the primary of a volume that its own tasks and those of another node mount.
func (v *Service) sharesWhatItServes(snap *state.Snapshot) bool {
	for name, held := range command.Holders(snap) {
		if vol := state.Volumes.Get(snap, name); vol != nil && vol.Primary == v.Node.ID && len(vol.InSync) > 1 {
			if own := len(claims(snap, vol.Identity(), v.Node.ID)); own > 0 && own < len(held) {
				return true
			}
		}
	}
	return false
}

func (w *worker) leave(ctx context.Context) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	v := w.v
	vol := identified(v.Store.Snapshot(), w.identity)
	if vol == nil || !v.server.Serves(w.identity) {
		return nil
	}
	if to := slices.DeleteFunc(others(vol.InSync, v.Node.ID), v.Lost); len(to) > 0 {
		return v.hand(ctx, vol, v.Node.Name+" stops", to...)
	}
	return nil
}

// others returns the nodes without one.
func others(nodes []string, without string) []string {
	return slices.DeleteFunc(slices.Clone(nodes), func(n string) bool { return n == without })
}

// lead serves a volume, or changes which copies it shall have.
func (v *Service) lead(vol *model.Volume) error {
	if v.diskPending.Load() {
		if err := v.adoptDisk(); err != nil {
			return err
		}
	}
	id := vol.Identity()
	if !slices.Contains(v.server.Volumes(), id) {
		if vol.Term > 0 || len(others(vol.InSync, v.Node.ID)) > 0 || v.had(id) || v.restored(id) {
			return v.gone(vol)
		}
		if err := v.server.CreateVolume(id, server.VolumeOptions{Mode: cmp.Or(vol.Mode, 0o777), UID: vol.UID, GID: vol.GID}); err != nil {
			return err
		}
	}
	v.remember(id)
	spare := slices.ContainsFunc(others(vol.InSync, v.Node.ID), func(node string) bool {
		n := state.Nodes.Get(v.Store.Snapshot(), node)
		return n != nil && n.Status == model.NodeReady
	})
	over := func() bool { now := identified(v.Store.Snapshot(), id); return now == nil || now.Term != vol.Term }
	err := v.server.Lead(id, server.Term{Epoch: vol.Term, Handed: vol.Handed, InSync: others(vol.InSync, v.Node.ID), Wanted: others(vol.Members, v.Node.ID),
		Spare: spare, MaxBytes: vol.MaxBytes, Over: over})
	if errors.Is(err, server.ErrTermOver) {
		return err
	}
	return explainOpen(vol, err)
}

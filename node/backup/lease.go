package backup

import (
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/raft/state"
)

// hookLeaseTTL is that of model.HookLease. Its holder is a random word, and the tasks in which the commands run (wordsFor). So
// the cluster knows them if the master is lost, and no other backup lets an app go on that this one has frozen, or replaces
// its dump.
const hookLeaseTTL = 15 * time.Second

// wordsFor returns the words for a task: its id, APP#INSTANCE and @RELEASE, since the state may have forgotten it when they are
// read. Older releases write only the first or two, and take the others for unknown tasks.
func wordsFor(t *model.Task) []string {
	return []string{t.ID, instanceName(t.App, t.Instance), "@" + strconv.FormatUint(t.Release, 10)}
}

// tasksOf returns the tasks for words of wordsFor. Those that the state has forgotten have only ID, App, Instance and Release.
func tasksOf(snap *state.Snapshot, words []string) (tasks []*model.Task) {
	padded := append(slices.Clone(words), "", "")
	for i, id := range words {
		app, number, _ := strings.Cut(padded[i+1], "#")
		if t := state.Tasks.Get(snap, id); t != nil {
			tasks = append(tasks, t)
		} else if instance, err := strconv.Atoi(number); err == nil {
			release, _ := strconv.ParseUint(strings.TrimPrefix(padded[i+2], "@"), 10, 64) // 0: unknown
			tasks = append(tasks, &model.Task{ID: id, App: app, Instance: instance, Release: release})
		}
	}
	return tasks
}

// hold is model.HookLease while it is extended.
type hold struct {
	*Service
	holder string
	over   time.Time // it takes the lease from another holder only if that has ended by this time
	stop   func()    // ends the extensions

	latest atomic.Uint64 // epoch; not the first if others have had the lease meanwhile

	mu    sync.Mutex
	epoch uint64
	until time.Time // nobody else has had the lease before this time
}

// onlyReleased is a time before the end of every lease that is not released.
var onlyReleased = time.Unix(0, 0).UTC()

// hold takes model.HookLease for some tasks, if it is released or has ended by the time over. One that has expired later
// names other tasks, which may be frozen. The caller must call release or stop.
func (s *Service) hold(ctx context.Context, tasks []string, over time.Time) (*hold, error) {
	h := &hold{Service: s, holder: rand.Text() + " " + strings.Join(tasks, " "), over: over}
	if err := h.take(ctx); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx)) // commands after the copy run after an interruption, too
	var extending sync.WaitGroup
	extending.Go(func() {
		for sleep.For(ctx, hookLeaseTTL/5) == nil {
			_ = h.take(ctx) // kept says whether it has mattered
		}
	})
	h.stop = func() { cancel(); extending.Wait() }
	return h, nil
}

func (h *hold) take(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, recordTime)
	defer cancel()
	now := time.Now()
	take := &command.TakeLease{Name: model.HookLease, Holder: h.holder, At: now.UTC(), TTL: hookLeaseTTL}
	until := take.HeldUntil(now)
	take.At, take.TTL = h.over, take.At.Add(take.TTL).Sub(h.over) // the same end
	res, err := command.Do(ctx, h.Proposer, take)
	if err != nil {
		return err
	}
	var lease model.Lease
	if err := res.Decode(&lease); err != nil {
		return err
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.latest.Store(max(h.latest.Load(), lease.Epoch))
	if h.epoch == 0 || h.epoch == lease.Epoch {
		h.epoch, h.until = lease.Epoch, until
	}
	return nil
}

// kept returns an error if another master may have run commands in the tasks meanwhile.
func (h *hold) kept() error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if time.Now().After(h.until) {
		return errors.New("this master has lost contact with the cluster, so others may have run the app's commands during the copy")
	}
	if l := state.Leases.Get(h.Store.Snapshot(), model.HookLease); l != nil && l.Epoch > h.epoch {
		return errors.New("another master has taken this one for lost, and may have run the app's commands during the copy; compare their clocks: appliance net")
	}
	return nil
}

// lost reports whether the lease is known to have another holder now.
func (h *hold) lost(ctx context.Context) bool {
	return h.kept() != nil && model.CodeOf(h.take(ctx)) == model.CodeConflict
}

func (h *hold) release(ctx context.Context) {
	h.stop()
	ctx, cancel := context.WithTimeout(ctx, recordTime)
	defer cancel()
	if _, err := command.Do(ctx, h.Proposer, &command.ReleaseLease{Name: model.HookLease, Holder: h.holder}); err != nil {
		h.Log.Warn("the cluster does not know that the commands after a backup have run, and will repeat them", "err", err)
	}
}

// holdInTurn is hold after other backups have run their commands.
func (w *writer) holdInTurn(ctx context.Context, tasks []string) (*hold, error) {
	waiting := sync.OnceFunc(func() { w.report("waiting for the commands of another backup") })
	for {
		if w.settle(ctx, w.Store.Snapshot()) {
			if h, err := w.hold(ctx, tasks, onlyReleased); model.CodeOf(err) != model.CodeConflict {
				return h, err
			}
		}
		waiting()
		if err := sleep.For(ctx, time.Second); err != nil {
			return nil, err
		}
	}
}

// Lead runs the commands after the copy for backups whose master is lost, until ctx ends. The leader calls it.
func (s *Service) Lead(ctx context.Context) {
	for ctx.Err() == nil {
		if snap := s.Store.Snapshot(); s.settle(ctx, snap) {
			_ = snap.Wait(ctx, state.Leases.Name)
		}
		_ = sleep.For(ctx, time.Second)
	}
}

// settle reports whether model.HookLease is released. If it has expired instead, settle does what its holder has left undone.
func (s *Service) settle(ctx context.Context, snap *state.Snapshot) (released bool) {
	lease := state.Leases.Get(snap, model.HookLease)
	if lease == nil || lease.Expires.IsZero() {
		return true
	}
	if left := time.Until(lease.Expires); left > 0 {
		if left > hookLeaseTTL+command.LeaseSkew {
			s.expireUnextended(ctx, lease)
		}
		return false
	}
	_, ids, _ := strings.Cut(lease.Holder, " ")
	words := strings.Fields(ids)
	h, err := s.hold(ctx, words, lease.Expires)
	if err != nil {
		return false // another master does it, or the next attempt
	}
	var all sync.WaitGroup
	var mu sync.Mutex
	var frozen []string
	for _, t := range tasksOf(snap, words) {
		if hooks := hooksOf(snap, t); hooks != nil && len(hooks.After) > 0 {
			all.Go(func() {
				if err := h.after(ctx, t, hooks); err == nil {
					s.Log.Warn("the master of a backup was lost, so this one has run the command after the copy", "app", t.App)
				} else if ctx.Err() == nil {
					s.Log.Warn("the master of a backup was lost, and the command after the copy has failed on this one", "app", t.App, "err", err)
					mu.Lock()
					defer mu.Unlock()
					frozen = append(frozen, frozenName(snap, t))
				}
			})
		}
	}
	if all.Wait(); len(frozen) > 0 {
		s.record(ctx, &command.RecordBackup{At: time.Now().UTC(), Where: "progress", Failed: "its master was lost; " + stillFrozen(strings.Join(frozen, " and "))})
	}
	if ctx.Err() != nil {
		h.stop() // the lease expires again
	} else {
		h.release(ctx)
	}
	return false
}

// expireUnextended lets a lease expire if it stays the same for hookLeaseTTL. With a clock that was ahead its end may be years away.
func (s *Service) expireUnextended(ctx context.Context, lease *model.Lease) {
	if sleep.For(ctx, hookLeaseTTL) != nil {
		return
	}
	if now := state.Leases.Get(s.Store.Snapshot(), lease.Name); now == nil || !now.Expires.Equal(lease.Expires) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, recordTime)
	defer cancel()
	batch, err := command.NewBatch( // after an extension, the first does nothing, and the second does not shorten it
		&command.ReleaseLease{Name: lease.Name, Holder: lease.Holder, Expires: lease.Expires},
		&command.TakeLease{Name: lease.Name, Holder: lease.Holder, At: time.Now().UTC()})
	if err == nil {
		_, _ = command.Do(ctx, s.Proposer, batch) // else the next attempt does it
	}
}

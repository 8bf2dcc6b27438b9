package recovery

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"appliance/node/config"
	"appliance/raft"
	"appliance/raft/durable"
	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/raft/wire"
)

// RiskLoseQuorum accepts a resync although the other masters cannot readmit
// this one now.
const RiskLoseQuorum = "lose-quorum"

// lookTime limits the wait for a leader of the other masters, since an election
// may be in progress.
const lookTime = 6 * time.Second

// OrderResync has this master copy everything from the other masters at its next
// start, which a running node begins at once. The present log is moved away and
// kept.
// It is refused if the others cannot readmit this master now, unless accept is
// set: then the master waits for that. from adds addresses of masters to the
// known ones.
func OrderResync(ctx context.Context, data, run string, from []string, accept bool) (time.Time, error) {
	c, err := config.Load(data, run)
	if err != nil {
		return time.Time{}, err
	}
	addrs := otherMasters(c, from)
	if len(addrs) == 0 {
		return time.Time{}, model.Errorf(model.CodeInvalid, "the addresses of the other masters are unknown").Because("the log that has them cannot be read").
			Try("give one: appliance recover --resync --from ADDRESS; %s", lastResort(data))
	}
	if !accept {
		if err := awaitReadmitters(ctx, c, addrs); err != nil {
			return time.Time{}, err
		}
	}
	o := &order{Kind: orderResync, At: time.Now().UTC(), Masters: addrs}
	return o.At, withOrderLock(c, func() error {
		if c.Role != model.RoleMaster {
			o.Kind = orderRefeed
		} else if old, _ := readOrder(c); old != nil && old.Kind != orderRecover { // that one may have moved the log away
			o.Kept, o.Before = old.Kept, old.Before
			o.SetAside = old.SetAside && old.Kind == orderResync // an undo may have put the log back
		}
		return o.save(c)
	})
}

func otherMasters(c config.Config, from []string) []string {
	addrs := config.FirstMasters(c)
	for _, a := range from {
		addrs = append(addrs, wire.WithPort(a))
	}
	if c.Role == model.RoleMaster {
		for _, s := range raft.Peers(c.Raft(nil, slog.New(slog.DiscardHandler))) {
			addrs = append(addrs, s.Addr)
		}
	}
	addrs = slices.DeleteFunc(addrs, func(a string) bool { return a == c.Addr() })
	slices.Sort(addrs)
	return slices.Compact(addrs)
}

// lastResort is what to do when no master has an intact log.
func lastResort(data string) string {
	return "if no master has an intact log, create a new cluster with appliance init on another machine and copy the newest file of " +
		filepath.Join(data, config.SnapshotDir) + " there; then run: appliance snapshot restore FILE --accept-risk=other-cluster"
}

// awaitReadmitters waits until the masters at addrs, and others that they know,
// can readmit this node.
func awaitReadmitters(ctx context.Context, c config.Config, addrs []string) error {
	client, err := clientOf(c)
	if err != nil {
		return err
	}
	for ends := time.Now().Add(lookTime); ; sleep.For(ctx, time.Second) {
		all := survey(ctx, client, addrs)
		for _, s := range all {
			for _, m := range s.Position.Servers {
				if m.ID != c.ID && !slices.Contains(addrs, m.Addr) {
					addrs = append(addrs, m.Addr)
				}
			}
		}
		refused := canReadmit(c, all)
		if refused == nil {
			return nil
		}
		if time.Now().After(ends) || ctx.Err() != nil {
			return refused
		}
	}
}

// survey asks all addresses at once and returns the answers.
func survey(ctx context.Context, client *http.Client, addrs []string) []observation {
	answers, errs := make([]observation, len(addrs)), make([]error, len(addrs))
	var wg sync.WaitGroup
	for i, addr := range addrs {
		wg.Go(func() { answers[i], errs[i] = ask(ctx, client, addr) })
	}
	wg.Wait()
	var out []observation
	for i := range answers {
		if errs[i] == nil {
			out = append(out, answers[i])
		}
	}
	return out
}

// canReadmit returns an error if the masters that answer cannot readmit this
// one: they need a leader, and a majority without it.
func canReadmit(c config.Config, all []observation) error {
	all = slices.DeleteFunc(slices.Clone(all), func(s observation) bool { return s.ID == c.ID || s.Role != model.RoleMaster })
	refused := func(what, why, fix string) error {
		return model.Errorf(model.CodeConflict, "nothing was changed: %s", what).Because("%s", why).Try("%s", fix)
	}
	if len(all) == 0 {
		return refused("no other master answers", "without its log this master cannot vote, and the cluster would have no majority",
			"start the others first; if they are lost for ever and this master's log is intact: appliance recover --plan; "+lastResort(c.Data))
	}
	best := slices.MaxFunc(all, func(a, b observation) int {
		return cmp.Or(cmp.Compare(a.Generation.Number, b.Generation.Number), cmp.Compare(a.Position.LastTerm, b.Position.LastTerm), cmp.Compare(a.Position.Last, b.Position.Last))
	})
	if c.Role != model.RoleMaster { // the others do not need an agent's vote
		if best.Leader == "" {
			return refused("the masters have no leader", "without one this agent cannot copy the state", "try again when there is one: appliance status")
		}
		return nil
	}
	voters, answering, leads := 0, 0, false
	for _, m := range best.Position.Servers {
		if !m.Voter {
			continue
		}
		voters++
		i := slices.IndexFunc(all, func(s observation) bool { return s.ID == m.ID && s.Generation.Number == best.Generation.Number })
		if i >= 0 {
			answering++
			leads = leads || all[i].Leader != ""
		}
	}
	switch {
	case answering <= voters/2:
		return model.Errorf(model.CodeConflict, "nothing was changed: the other masters have no majority without this one").
			Because("%d of %d answer, and a master without its log cannot vote", answering, voters).
			Try("start another one first; if those that do not answer are lost for ever, run appliance recover on %s, and then this command again", best.Name)
	case !leads:
		return refused("the other masters have no leader", "only a leader can readmit this one", "try again in some seconds; on another master, see who leads: appliance status")
	}
	return nil
}

// OrderUndo orders to use the log again that a resync in progress has moved
// away.
func OrderUndo(data, run string) (time.Time, error) {
	c, err := loadMaster(data, run)
	if err != nil {
		return time.Time{}, err
	}
	now := time.Now().UTC()
	return now, withOrderLock(c, func() error {
		old, err := readOrder(c)
		if err != nil {
			return err
		}
		if old == nil || old.Kind != orderResync && old.Kind != orderUndo {
			return errNoResync
		}
		o := *old
		o.Kind, o.At = orderUndo, now
		if old.Kind == orderResync {
			o.Undoes = old.At
		}
		if !o.SetAside && o.Kept == "" { // not started, or a crash came in between
			o.Kept = old.keepDir(c, asideName)
		}
		return o.save(c)
	})
}

var errNoResync = model.Errorf(model.CodeConflict, "there is no resync to undo").
	Because("this master does not wait to be readmitted; after that its old log must not be used any more").Try("see its state: appliance status")

// asideName ends the name of the directory to which a resync moves the log.
const asideName = "raft-before-resync"

const (
	// readmitWait limits one attempt.
	readmitWait  = 20 * time.Second
	readmitPause = 2 * time.Second
)

// resync makes a master without a log a member again. It does not know any more
// how it voted. So it neither votes nor accepts entries until the leader has
// removed it from the configuration and added it as new. It waits for that
// without a limit.
func (r *Service) resync(ctx context.Context, o *order) error {
	if !o.SetAside {
		if err := r.setAside(o); err != nil {
			return err
		}
	}
	r.Log.Warn("this master has no log; it waits to be readmitted by the others and does not vote", "kept", o.Kept, "masters", o.Masters)
	term, err := r.readmit(ctx, o)
	if err != nil {
		return err
	}
	if later, _ := r.Fence.Heard(); later.Number > r.Generation.Number {
		r.Generation = config.Generation{Generation: later, At: time.Now().UTC()}
		if err := r.Generation.Save(r.Node); err != nil {
			return err
		}
	}
	if err := raft.Renew(r.Node.Raft(nil, r.Log), term); err != nil {
		return err
	}
	if err := o.done(r.Node, nil); err != nil {
		return err
	}
	r.Log.Info("this master was readmitted", "term", term, "generation", r.Generation.Number)
	return nil
}

// setAside moves the log under the lock, so that a later order learns where it is.
func (r *Service) setAside(o *order) error {
	return o.unlessReplaced(r.Node, func() error {
		if g, err := config.ReadGeneration(r.Node); err == nil && o.Before.Number == 0 {
			o.Before = g
		}
		dir := cmp.Or(o.Kept, o.keepDir(r.Node, asideName)) // an interrupted undo may have left a part there
		kept, err := r.Node.Raft(nil, r.Log).SetAside(dir)
		if err != nil {
			return err
		}
		if kept {
			o.Kept = dir
		}
		o.SetAside = true
		return o.save(r.Node)
	})
}

func (r *Service) readmit(ctx context.Context, o *order) (term uint64, err error) {
	if r.Keys.Expired(time.Now()) {
		if err := renewLeaf(r.Node, r.Keys); err != nil {
			return 0, err
		}
	}
	remote := raft.NewRemote(r.Replica, r.Dialer.Client(), func() []string { return o.Masters })
	defer remote.Close()
	var last string
	for ctx.Err() == nil {
		if o.replaced(r.Node) {
			return 0, errNewOrder
		}
		try, cancel := context.WithTimeout(ctx, readmitWait)
		term, err = remote.Readmit(try, r.Node.ID, r.Node.Addr())
		cancel()
		if err == nil {
			return term, nil
		}
		if err.Error() != last {
			r.Log.Warn("not readmitted yet: the other masters need a majority without this one", "err", err)
		}
		last = err.Error()
		sleep.For(ctx, readmitPause)
	}
	return 0, ctx.Err()
}

// undo puts back the log that a resync has moved away. The master never ran
// without it, so the log still has all its votes, whether the others have
// readmitted it meanwhile or not.
func (r *Service) undo(o *order) error {
	if d := lastDone(r.Node); d != nil && d.Kind == orderResync && d.At.Equal(o.Undoes) && d.Err == nil {
		return o.done(r.Node, errNoResync)
	}
	kept := o.Kept
	o.Kept = ""
	err := r.Node.Raft(nil, r.Log).PutBack(kept, o.keepDir(r.Node, "raft-before-undo"))
	if errors.Is(err, fs.ErrNotExist) {
		// The resync continues: a master without a log must not start as if it
		// had never had one.
		back := &order{Kind: orderResync, At: o.Undoes, Masters: o.Masters, SetAside: true}
		if err := o.unlessReplaced(r.Node, func() error { return back.save(r.Node) }); err != nil {
			return err
		}
		return cmp.Or(o.note(r.Node, model.Errorf(model.CodeConflict, "there is no old log to put back").Because("%v", err).
			Try("this master still waits to be readmitted by the others")), error(errNewOrder))
	}
	if err != nil {
		return err
	}
	if o.Before.Number != 0 && o.Before.Number != r.Generation.Number {
		r.Generation = o.Before
		if err := r.Generation.Save(r.Node); err != nil {
			return err
		}
	}
	r.Log.Warn("this master uses its old log again", "from", kept)
	return o.done(r.Node, nil)
}

// refeed removes an agent's state, which the agent then copies from the
// masters.
func (r *Service) refeed(o *order) error {
	dir := o.keepDir(r.Node, config.FeedDir)
	err := os.MkdirAll(filepath.Dir(dir), 0o700)
	if err == nil {
		err = os.Rename(r.Node.Dir(config.FeedDir), dir)
	}
	switch {
	case err == nil:
		o.Kept = dir
		err = errors.Join(durable.SyncDir(filepath.Dir(dir)), durable.SyncDir(r.Node.Data))
	case errors.Is(err, fs.ErrNotExist):
		err = nil
	}
	if err != nil {
		return err
	}
	r.Log.Info("this agent copies the state from the masters", "kept", o.Kept)
	return o.done(r.Node, nil)
}

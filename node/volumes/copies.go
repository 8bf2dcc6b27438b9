package volumes

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"appliance/nfs/copies"
	"appliance/nfs/rpc"
	"appliance/nfs/server"
	"appliance/nfs/store"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/raft/state"
	"appliance/raft/wire"
)

const (
	// maxCopies is how many masters have a volume, if there are so many.
	maxCopies = 3
	// PathPosition is the path of ServePosition on every master.
	PathPosition = "/rpc/volume/position"

	lookEvery     = 100 * time.Millisecond
	watchEvery    = time.Second
	positionTime  = time.Second      // for the answer of one master
	helloTime     = 5 * time.Second  // for a connection to a copy
	maxAtOnce     = 16               // volumes that get another primary
	recordTimeout = 10 * time.Second // for one entry of the cluster's log
)

// Lead chooses the masters that have copies of volumes, and the next primary of volumes whose primary is lost,
// until ctx ends. Only the leader may call it.
func (v *Service) Lead(ctx context.Context) {
	for ctx.Err() == nil {
		snap := v.Store.Snapshot()
		if command.ClusterLevel(snap) < command.LevelVolumeCopies {
			_ = sleep.For(ctx, retryEvery)
			continue
		}
		if err := v.assign(ctx, snap); err != nil && ctx.Err() == nil {
			v.Log.Warn("cannot change which masters have a volume", "err", err)
		}
		v.awaitChange(ctx, snap)
	}
}

// awaitChange returns when volumes or nodes differ from the snapshot, a primary is lost, or some time has passed.
func (v *Service) awaitChange(ctx context.Context, snap *state.Snapshot) {
	primaries := map[string]bool{}
	for vol := range served(snap) {
		primaries[vol.Primary] = true
	}
	every := lookEvery
	if len(primaries) == 0 {
		every = sweepEvery
	}
	for began := time.Now(); time.Since(began) < sweepEvery && ctx.Err() == nil; {
		wait, cancel := context.WithTimeout(ctx, every)
		changed := snap.Wait(wait, state.Volumes.Name, state.Nodes.Name) == nil
		cancel()
		if changed || v.anyLost(primaries) {
			return
		}
	}
}

func (v *Service) anyLost(nodes map[string]bool) bool {
	for id := range nodes {
		if v.Lost(id) {
			return true
		}
	}
	return false
}

// assign does what Lead does, once.
func (v *Service) assign(ctx context.Context, snap *state.Snapshot) error {
	load := map[string]int{} // copies by master
	for vol := range served(snap) {
		for _, id := range vol.Members {
			load[id]++
		}
	}
	masters := slices.Collect(state.Masters(snap))
	var all errgroup.Group
	all.SetLimit(maxAtOnce)
	for vol := range served(snap) {
		if v.Lost(vol.Primary) {
			all.Go(func() error { return v.replace(ctx, vol, "its master does not answer") })
		} else if want := v.members(masters, load, vol); !slices.Equal(want, vol.Members) {
			all.Go(func() error {
				return v.move(ctx, &command.MoveVolume{Name: vol.Name, Epoch: vol.Epoch, Primary: vol.Primary, InSync: vol.InSync, Members: want, Next: vol.Next})
			})
		}
	}
	return all.Wait()
}

// members returns the masters that shall have a volume: those that have it, and others if they are too few.
func (v *Service) members(masters []*model.Node, load map[string]int, vol *model.Volume) []string {
	var ready, away []string
	for _, n := range masters {
		switch {
		case n.ID == vol.Primary:
		case n.Status == model.NodeReady && (slices.Contains(vol.Members, n.ID) || v.Alive(n.ID)):
			ready = append(ready, n.ID)
		case slices.Contains(vol.Members, n.ID):
			away = append(away, n.ID) // it may return, and is replaced only if there is another one
		}
	}
	cost := func(id string) int {
		if slices.Contains(vol.Members, id) {
			return -1
		}
		return load[id]
	}
	slices.SortStableFunc(ready, func(a, b string) int { return cost(a) - cost(b) })
	out := append([]string{vol.Primary}, slices.Concat(ready, away)...)
	out = out[:min(len(out), maxCopies)]
	slices.Sort(out)
	return out
}

// replace has another master serve a volume: of those whose copy is complete the one with the longest log,
// so that the others need not be copied again. Without any, the volume waits for its primary.
func (v *Service) replace(ctx context.Context, vol *model.Volume, why string) error {
	snap := v.Store.Snapshot()
	best, at := "", store.Position{}
	found := make(chan func(), len(vol.InSync))
	asked := 0
	for _, id := range vol.InSync {
		if id == vol.Primary || !v.Alive(id) {
			continue
		}
		asked++
		go func() {
			got, err := v.position(ctx, snap, id, vol)
			found <- func() {
				if errors.Is(err, errReplaced) {
					v.replaced.Store(vol.Identity(), vol.Term)
				} else if err != nil {
					v.Log.Warn("a master with a copy of a volume does not answer", "volume", vol.Name, "node", id, "err", err)
				} else if best == "" || got.Epoch > at.Epoch || got.Epoch == at.Epoch && got.LSN > at.LSN {
					best, at = id, got
				}
			}
		}()
	}
	for range asked {
		(<-found)()
	}
	if best == "" {
		return nil
	}
	return v.move(ctx, &command.MoveVolume{Name: vol.Name, Epoch: vol.Epoch, Primary: best, InSync: []string{best}, Members: vol.Members, Why: why})
}

// move stores a change of a volume. A conflict is no error: somebody else was faster.
func (v *Service) move(ctx context.Context, c *command.MoveVolume) error {
	ctx, cancel := context.WithTimeout(ctx, recordTimeout)
	defer cancel()
	c.At = time.Now().UTC()
	_, err := command.Do(ctx, v.Proposer, c)
	var known *model.Error
	if errors.As(err, &known) && (known.Code == model.CodeConflict || known.Code == model.CodeNotFound) {
		return nil
	}
	return err
}

var errReplaced = errors.New("another master serves the volume already")

// position returns the end of the log of a master's copy, which does not change for a while then.
func (v *Service) position(ctx context.Context, snap *state.Snapshot, node string, vol *model.Volume) (at store.Position, err error) {
	if node == v.Node.ID {
		return v.server.Position(vol.Identity())
	}
	n := state.Nodes.Get(snap, node)
	if n == nil {
		return at, errors.New("it was removed")
	}
	ctx, cancel := context.WithTimeout(ctx, positionTime)
	defer cancel()
	query := url.Values{"id": {vol.Identity()}, "term": {strconv.FormatUint(vol.Term, 10)}}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://"+wire.WithPort(n.Addr)+PathPosition+"?"+query.Encode(), nil)
	if err != nil {
		return at, err
	}
	resp, err := v.Dialer.Client().Do(req)
	if err != nil {
		return at, err
	}
	defer resp.Body.Close()
	if resp.StatusCode == http.StatusConflict {
		return at, errReplaced
	}
	if resp.StatusCode != http.StatusOK {
		return at, fmt.Errorf("it answers %s", resp.Status)
	}
	return at, json.NewDecoder(http.MaxBytesReader(nil, resp.Body, 1<<10)).Decode(&at)
}

// HasCopy returns an error unless a master answers and has data of a volume, which may be outdated.
func (v *Service) HasCopy(ctx context.Context, vol *model.Volume, node string) error {
	_, err := v.position(ctx, v.Store.Snapshot(), node, vol)
	return err
}

// ServePosition answers position. It does not stop its copy for a master with an outdated state: one whose disk is
// full cannot store that it was replaced, and would interrupt the next primary's copies again and again.
func (v *Service) ServePosition(w http.ResponseWriter, r *http.Request) {
	id := r.URL.Query().Get("id")
	term, err := strconv.ParseUint(r.URL.Query().Get("term"), 10, 64) // older releases send none
	if vol := identified(v.Store.Snapshot(), id); err == nil && vol != nil && vol.Term > term {
		http.Error(w, errReplaced.Error(), http.StatusConflict)
		return
	}
	at, err := v.server.Position(id)
	if err != nil {
		http.Error(w, err.Error(), http.StatusNotFound)
		return
	}
	_ = json.NewEncoder(w).Encode(at) // the leader asks again
}

// ServeCopy keeps this master's copy of a volume while the primary sends records.
func (v *Service) ServeCopy(c net.Conn, p wire.Peer) {
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(helloTime))
	identity, err := rpc.ReadHello(c)
	if err != nil {
		return
	}
	if vol := identified(v.Store.Snapshot(), identity); vol == nil || vol.Primary != p.ID {
		v.sync(context.Background())
		if vol = identified(v.Store.Snapshot(), identity); vol == nil || vol.Primary != p.ID {
			_ = rpc.WriteHelloReply(c, errors.New("you do not serve this volume"))
			return
		}
	}
	if rpc.WriteHelloReply(c, nil) != nil {
		return
	}
	_ = c.SetDeadline(time.Time{})
	if err := v.server.Receive(c, p.ID, identity); err != nil {
		v.Log.Debug("the connection of a volume's primary has ended", "volume", identity, "peer", p.Name, "err", err)
	}
}

// copies implements server.Options.Copies.
func (v *Service) copies(identity string) copies.Config {
	return copies.Config{
		Dial:    func(ctx context.Context, node string) (net.Conn, error) { return v.dialCopy(ctx, identity, node) },
		Record:  func(ctx context.Context, inSync []string) error { return v.record(ctx, identity, inSync) },
		Compare: func() bool { return command.ClusterLevel(v.Store.Snapshot()) >= command.LevelVolumeChunks },
		Log:     v.Log.With("volume", identity),
	}
}

func (v *Service) dialCopy(ctx context.Context, identity, node string) (net.Conn, error) {
	n := state.Nodes.Get(v.Store.Snapshot(), node)
	if n == nil {
		return nil, errors.New("it was removed")
	}
	ctx, cancel := context.WithTimeout(ctx, helloTime)
	defer cancel()
	c, err := v.Dialer.Dial(ctx, wire.WithPort(n.Addr), wire.Copies)
	if err != nil {
		return nil, err
	}
	_ = c.SetDeadline(time.Now().Add(helloTime))
	if err = rpc.WriteHello(c, identity); err == nil {
		err = rpc.ReadHelloReply(c)
	}
	if err != nil {
		c.Close()
		return nil, err
	}
	return c, c.SetDeadline(time.Time{})
}

// record implements copies.Config.Record.
func (v *Service) record(ctx context.Context, identity string, inSync []string) error {
	vol := identified(v.Store.Snapshot(), identity)
	if vol == nil || vol.Primary != v.Node.ID {
		return copies.ErrMoved
	}
	ctx, cancel := context.WithTimeout(ctx, recordTimeout)
	defer cancel()
	_, err := command.Do(ctx, v.Proposer, &command.MoveVolume{Name: vol.Name, Epoch: vol.Epoch, Primary: vol.Primary,
		InSync: append([]string{vol.Primary}, inSync...), Members: vol.Members, Next: vol.Next})
	if err != nil {
		v.sync(ctx) // another change may have been faster
	}
	return err
}

// serve has this master serve the volumes whose primary it is, and no others, until ctx ends. It fences lost
// nodes there.
func (v *Service) serve(ctx context.Context) error {
	defer v.server.Close()
	for ctx.Err() == nil {
		snap := v.Store.Snapshot()
		every := sweepEvery
		if !v.adopt(ctx, snap) {
			every = retryEvery
		}
		v.fence(snap)
		wait, cancel := context.WithTimeout(ctx, every)
		_ = snap.Wait(wait, state.Volumes.Name, state.Nodes.Name)
		cancel()
	}
	return nil
}

// adopt does that once. It returns false if something has failed.
func (v *Service) adopt(ctx context.Context, snap *state.Snapshot) (done bool) {
	for _, id := range v.server.Serving() { // with copies, another master takes its place
		if vol := identified(snap, id); vol != nil && len(vol.Members) < 2 && len(vol.InSync) < 2 && v.server.HasSpaceAgain(id) {
			v.Log.Info("the disk has space again for a volume that had stopped", "volume", id)
			_ = v.server.Yield(id, true) // returns why it had stopped; it is opened below, as after a restart
		}
	}
	serving := v.server.Serving()
	for _, id := range serving {
		if vol := identified(snap, id); vol == nil || vol.Primary != v.Node.ID {
			v.Log.Info("another master serves a volume now", "volume", id)
			if err := v.server.Yield(id, true); err != nil {
				v.Log.Debug("the volume had stopped", "volume", id, "err", err) // a request waited for copies
			}
		}
	}
	known := true
	for vol := range served(snap) {
		known = known && (vol.Primary != v.Node.ID || slices.Contains(serving, vol.Identity()))
	}
	if !known { // an old state may say that this node is the primary, or that no copies count
		if !v.sync(ctx) {
			return false
		}
		snap = v.Store.Snapshot()
	}
	var failed atomic.Bool
	var all errgroup.Group
	all.SetLimit(maxAtOnce)
	for vol := range served(snap) {
		if vol.Primary != v.Node.ID || v.leaving.Load() {
			continue
		}
		all.Go(func() error {
			err := v.lead(vol)
			v.noteFailure(vol.Identity(), err)
			if err == nil && vol.Next != "" && vol.Next != v.Node.ID {
				if err = v.hand(ctx, vol, "as it was asked for", vol.Next); err != nil {
					failed.Store(true) // it is tried again
					return v.keep(ctx, vol.Identity(), err)
				}
			}
			if err == nil {
				return nil
			}
			failed.Store(true)
			v.Log.Error("cannot serve volume", "volume", vol.Identity(), "err", err)
			return v.replace(ctx, vol, "its data on "+v.Node.Name+" cannot be used")
		})
	}
	if err := all.Wait(); err != nil && ctx.Err() == nil {
		v.Log.Warn("no other master can serve a volume yet", "err", err)
	}
	return !failed.Load()
}

// watchDisk reports volumes that this master cannot serve any more, and has others serve them, until ctx ends.
func (v *Service) watchDisk(ctx context.Context) error {
	if v.Node.Role != model.RoleMaster {
		return nil
	}
	for sleep.For(ctx, sleep.Next(watchEvery)) == nil {
		snap := v.Store.Snapshot()
		faults := v.faults(snap)
		v.faulty.Store(&faults)
		for _, id := range v.server.Serving() {
			vol, err := identified(snap, id), v.server.Err(id)
			if vol == nil || vol.Primary != v.Node.ID || err == nil || len(vol.InSync) < 2 || v.wasReplaced(vol) {
				continue
			}
			if err = v.replace(ctx, vol, fmt.Sprintf("%s cannot serve it: %v", v.Node.Name, err)); err != nil {
				v.Log.Warn("no other master can serve a volume yet", "volume", id, "err", err)
			}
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

// Leave hands the volumes that this node serves to other masters, before the node stops.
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
	if err := all.Wait(); err != nil {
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

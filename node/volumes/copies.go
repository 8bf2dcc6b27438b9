package volumes

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sync/errgroup"

	"appliance/nfs/copies"
	"appliance/nfs/rpc"
	"appliance/nfs/store"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/pki"
	"appliance/raft/sleep"
	"appliance/raft/state"
	"appliance/raft/wire"
)

const (
	// maxCopies is how many masters have a volume, if there are so many.
	maxCopies = 3
	// PathPosition is the path of ServePosition on every master.
	PathPosition = "/rpc/volume/position"

	// rebootTime is how long a master that is down keeps its copies: to catch up is much faster than to make new ones.
	rebootTime = 5 * time.Minute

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
	primaries, limit := map[string]bool{}, sweepEvery
	possible := min(maxCopies, len(slices.Collect(state.Masters(snap))))
	for vol := range served(snap) {
		primaries[vol.Primary] = true
		if len(vol.Members) < possible { // a proposal has failed, or a master did not answer
			limit = watchEvery
		}
	}
	every := lookEvery
	if len(primaries) == 0 {
		every = sweepEvery
	}
	for began := time.Now(); time.Since(began) < limit && ctx.Err() == nil; {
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
			all.Go(func() error {
				return v.replace(ctx, vol, "its master does not answer, is cut off, has left, or its disk fails")
			})
		} else if want := v.members(masters, load, vol); !slices.Equal(want, vol.Members) {
			all.Go(func() error {
				c := command.NewMoveVolume(snap, vol)
				c.Members = want
				return v.move(ctx, c)
			})
		}
	}
	return all.Wait()
}

// members returns the masters that shall have a volume: those that have it, and others if they are too few.
func (v *Service) members(masters []*model.Node, load map[string]int, vol *model.Volume) []string {
	safe := slices.ContainsFunc(others(vol.InSync, vol.Primary), v.Alive) // it would survive the loss of its primary
	var ready, away, full []string
	for _, n := range masters {
		member := slices.Contains(vol.Members, n.ID)
		up := n.Status == model.NodeReady && (member || v.Alive(n.ID))
		reboots := member && safe && n.Status == model.NodeDown && time.Since(n.StatusSince) < rebootTime
		switch {
		case n.ID == vol.Primary:
		case reboots, up && (slices.Contains(vol.InSync, n.ID) || !v.BadDisk(n.ID)):
			ready = append(ready, n.ID)
		case member:
			away = append(away, n.ID) // it may return, and is replaced only if there is another one
		case up:
			full = append(full, n.ID)
		}
	}
	cost := func(id string) int {
		if slices.Contains(vol.Members, id) {
			return -1
		}
		return load[id]
	}
	slices.SortStableFunc(ready, func(a, b string) int { return cost(a) - cost(b) })
	out := append([]string{vol.Primary}, slices.Concat(ready, away, full)...)
	out = out[:min(len(out), maxCopies)]
	slices.Sort(out)
	return out
}

// replace has another master serve a volume: of those whose copy is complete the one with the longest log,
// so that the others need not be copied again. Those with the same log stay complete. Without any,
// the volume waits for its primary.
func (v *Service) replace(ctx context.Context, vol *model.Volume, why string) error {
	snap := v.Store.Snapshot()
	var best []string
	var at store.Position
	found := make(chan func(), len(vol.InSync))
	asked := 0
	warned, _ := v.warned.Load(vol.Identity())
	for _, id := range vol.InSync {
		if id == vol.Primary || !v.Alive(id) || v.Lost(id) {
			continue
		}
		asked++
		go func() {
			got, err := v.position(ctx, snap, id, vol)
			found <- func() {
				if errors.Is(err, errReplaced) {
					v.replaced.Store(vol.Identity(), vol.Term)
				} else if err != nil {
					if v.warned.Store(vol.Identity(), vol.Epoch); warned != vol.Epoch {
						v.Log.Warn("a master with a copy of a volume does not answer", "volume", vol.Name, "node", id, "err", err)
					}
				} else if best == nil || got.After(at) {
					best, at = []string{id}, got
				} else if got == at {
					best = append(best, id)
				}
			}
		}()
	}
	for range asked {
		(<-found)()
	}
	if best == nil {
		return nil
	}
	c := command.NewMoveVolume(v.Store.Snapshot(), vol)
	c.Primary, c.InSync, c.Next, c.Why = best[max(0, slices.Index(best, vol.Next))], best, "", why
	return v.move(ctx, c)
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

var (
	errReplaced  = errors.New("another master serves the volume already")
	errOtherNode = errors.New("another node has its address")
	errLeaving   = errors.New("this master stops")
)

// position returns the end of the log of a master's copy, which does not change for a while then.
func (v *Service) position(ctx context.Context, snap *state.Snapshot, node string, vol *model.Volume) (at store.Position, err error) {
	ctx, cancel := context.WithTimeout(ctx, positionTime)
	defer cancel()
	if node == v.Node.ID {
		return v.ownPosition(ctx, vol.Identity(), vol.Primary)
	}
	n := state.Nodes.Get(snap, node)
	if n == nil {
		return at, errors.New("it was removed")
	}
	query := url.Values{"id": {vol.Identity()}, "term": {strconv.FormatUint(vol.Term, 10)}, "primary": {vol.Primary}}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://"+wire.WithPort(n.Addr)+PathPosition+"?"+query.Encode(), nil)
	if err != nil {
		return at, err
	}
	resp, err := v.Dialer.Client().Do(req)
	if err != nil {
		return at, err
	}
	defer resp.Body.Close()
	if who, err := pki.IdentityOf(resp.TLS.PeerCertificates[0]); err != nil || who.ID != node {
		return at, cmp.Or(err, errOtherNode)
	}
	if resp.StatusCode == http.StatusConflict {
		return at, errReplaced
	}
	if resp.StatusCode != http.StatusOK {
		why, _ := io.ReadAll(io.LimitReader(resp.Body, 1<<10)) // or only the status is known
		return at, fmt.Errorf("it answers %s: %s", resp.Status, bytes.TrimSpace(why))
	}
	return at, json.NewDecoder(http.MaxBytesReader(nil, resp.Body, 1<<10)).Decode(&at)
}

// ownPosition fails after Leave, so that this master is not chosen as the next primary.
func (v *Service) ownPosition(ctx context.Context, identity, primary string) (store.Position, error) {
	if v.leaving.Load() {
		return store.Position{}, errLeaving
	}
	return v.server.Position(ctx, identity, primary)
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
	at, err := v.ownPosition(r.Context(), id, r.URL.Query().Get("primary"))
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
	if v.server.DiskFault() != nil || v.resigning.Load() { // the only refusal after which the primary gives this copy up
		_ = rpc.WriteHelloReply(c, rpc.ErrBadDisk)
		return
	}
	if !v.current.Load() && !v.sync(context.Background()) { // an old state may name a primary that would replace a newer copy
		_ = rpc.WriteHelloReply(c, errors.New("this master has no current state yet"))
		return
	}
	if !v.leads(identity, p.ID) {
		v.sync(context.Background())
		if !v.leads(identity, p.ID) {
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

// leads implements server.Options.Leads.
func (v *Service) leads(identity, node string) bool {
	vol := identified(v.Store.Snapshot(), identity)
	return vol != nil && vol.Primary == node
}

// copies implements server.Options.Copies.
func (v *Service) copies(identity string) copies.Config {
	return copies.Config{
		Dial:    func(ctx context.Context, node string) (net.Conn, error) { return v.dialCopy(ctx, identity, node) },
		Record:  func(ctx context.Context, inSync []string) error { return v.record(ctx, identity, inSync) },
		Compare: func() bool { return command.ClusterLevel(v.Store.Snapshot()) >= command.LevelVolumeChunks },
		Dense:   v.dense,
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
	keep := context.AfterFunc(ctx, func() { c.Close() }) // a volume that moves waits for this call
	if err = isNode(c, node); err == nil {
		err = rpc.WriteHello(c, identity)
	}
	if err == nil {
		err = rpc.ReadHelloReply(c)
	}
	if !keep() || err != nil {
		c.Close()
		return nil, cmp.Or(ctx.Err(), err)
	}
	return c, nil
}

// isNode returns an error unless the peer of a connection has that id. A new master may have the address of a lost one.
func isNode(c net.Conn, id string) error {
	p, err := wire.PeerOf(c)
	if err == nil && p.ID != id {
		err = errOtherNode
	}
	return err
}

// record implements copies.Config.Record.
func (v *Service) record(ctx context.Context, identity string, inSync []string) error {
	vol := identified(v.Store.Snapshot(), identity)
	if vol == nil || vol.Primary != v.Node.ID {
		return copies.ErrMoved
	}
	drops := slices.ContainsFunc(others(vol.InSync, v.Node.ID), func(id string) bool { return !slices.Contains(inSync, id) })
	if drops && (v.server.Err(identity) != nil || v.server.DiskFault() != nil || v.Lost(v.Node.ID)) { // the search for the next primary has ended their connections
		return errors.New("a master with a bad disk gives up no copy")
	}
	ctx, cancel := context.WithTimeout(ctx, recordTimeout)
	defer cancel()
	c := command.NewMoveVolume(v.Store.Snapshot(), vol)
	c.InSync = append([]string{vol.Primary}, inSync...)
	_, err := command.Do(ctx, v.Proposer, c)
	if err != nil {
		v.sync(ctx) // another change may have been faster
	}
	return err
}

// Package volumes manages a node's part of the shared volumes. It serves those
// whose primary the node is, gives access only to nodes whose tasks mount them,
// and mounts the volumes that its own tasks use.
package volumes

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/singleflight"

	"appliance/nfs/mount"
	"appliance/nfs/server"
	"appliance/nfs/store"
	"appliance/nfs/tunnel"
	"appliance/node/config"
	"appliance/node/doctor"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/pki"
	"appliance/raft/state"
	"appliance/raft/wire"
)

// Service serves and mounts volumes on a node.
type Service struct {
	Config
	server   *server.Server
	listener net.Listener  // for this node's own mounts
	tunnel   tunnel.Tunnel // has their connections

	current atomic.Bool // the state was current at least once since the start

	damage      atomic.Pointer[[]doctor.Damage]      // see Damaged
	faulty      atomic.Pointer[[]doctor.VolumeFault] // see Faults
	quotas      atomic.Pointer[[]doctor.Quota]       // see Quotas
	copying     atomic.Int32                         // requests for files, see Files
	diskPending atomic.Bool                          // the last adoptDisk has failed
	resigning   atomic.Bool                          // no copy is kept any more
	leaving     atomic.Bool                          // no volume is served any more

	workers  sync.Map // identity -> *worker
	failures sync.Map // identity -> why this master could not begin to serve the volume
	replaced sync.Map // identity -> a term of which other masters have said that it is over
	terms    sync.Map // identity -> the latest term that other masters have named, see watchPrimaries
	warned   sync.Map // identity -> the epoch for which replace has logged why copies cannot take over

	mountLocks sync.Map // identity -> *sync.Mutex, see lockMount
	writers    sync.Map // identity -> id of the last task here that was its only writer

	mounting   singleflight.Group // of other NFS servers
	unmounting sync.Mutex         // held while unused ones are unmounted
	sizing     sync.Mutex         // held while the file system of a local volume is made, mounted, enlarged or removed

	orphans sync.Map // identity of a volume in unlisted -> the time after which the state cannot get it any more
}

// Config is what a Service needs.
type Config struct {
	Node     config.Config
	Store    *state.Store
	Proposer command.Proposer
	Dialer   *wire.Dialer
	Alive    func(node string) bool
	Lost     func(node string) bool      // it has not answered, or learnt of no change, for so long that others take its place
	BadDisk  func(node string) bool      // it has been full or failing for so long that others get its copies
	CutFrom  func(node string) []string  // the running nodes that cannot connect to it
	Leader   func() string               // node id
	Holder   func() string               // node id of the VIP's holder
	Sync     func(context.Context) error // returns when the local state is current
	Log      *slog.Logger
	// Generation is that of a master's log: it grows when the cluster is recovered from the loss of most masters.
	Generation uint64
}

// diskOf returns a directory on the disk with a node's volumes, which may be one of their own.
func diskOf(node config.Config) string {
	if _, err := os.Stat(node.Dir("volumes")); err != nil {
		return node.Data
	}
	return node.Dir("volumes")
}

// Open opens the volumes on this node's disk, and the socket for the node's own
// mounts.
func Open(c Config) (*Service, error) {
	v := &Service{Config: c}
	v.findOrphans()
	_ = requireDisk(c.Node, "local") // only to record it; a task that needs it gets the error
	disk, err := doctor.ReadDisk(diskOf(c.Node))
	if err != nil {
		return nil, err
	}
	v.server, err = server.Open(c.Node.Dir("volumes"), server.Options{Log: c.Log, Reserve: reserve(disk.Size), Authorize: v.authorize, Users: v.users, Alive: c.Alive, Writes: v.writes, Copies: v.copies, Leads: v.leads, Blocks: v.blocks,
		CheckDisk: v.adoptDisk,
		Delegate: func() bool {
			return command.ClusterLevel(c.Store.Snapshot()) >= command.LevelVolumeDelegations
		}})
	if err != nil {
		return nil, err
	}
	if err := v.server.Recovered(c.Generation); err != nil {
		return nil, err
	}
	if err := os.Remove(v.socket()); err != nil && !os.IsNotExist(err) {
		return nil, err
	}
	v.listener, err = net.Listen("unix", v.socket())
	return v, err
}

// reserve returns how many bytes volumes leave free on a disk: masters have the cluster's log and images there, too.
func reserve(disk uint64) uint64 { return max(store.DefaultReserve, min(disk/20, 1<<30)) }

// Serve handles another node's connection until it ends.
func (v *Service) Serve(c net.Conn, p wire.Peer) {
	if err := v.server.Serve(context.Background(), c, p.ID); err != nil { // an error ends only this connection
		v.Log.Debug("volume connection ended", "peer", p.Name, "err", err)
	}
}

// ServeMounts connects this node's mounts to the masters that serve them, until ctx ends.
func (v *Service) ServeMounts(ctx context.Context) error {
	v.tunnel.Dial, v.tunnel.Local, v.tunnel.Log = v.dial, v.serveLocal, v.Log
	return v.tunnel.Serve(ctx, v.listener)
}

// Run runs the background work until ctx ends.
func (v *Service) Run(ctx context.Context) error {
	all, ctx := errgroup.WithContext(ctx)
	all.Go(func() error { return v.run(ctx) })
	all.Go(func() error { return v.serve(ctx) })
	all.Go(func() error { return v.watchDisk(ctx) })
	all.Go(func() error { return v.discard(ctx) })
	all.Go(func() error { return v.watchDamage(ctx) })
	all.Go(func() error { return v.watchQuotas(ctx) })
	all.Go(func() error { return v.scrub(ctx) })
	return all.Wait()
}

func (v *Service) socket() string   { return filepath.Join(v.Node.Run, "volumes.sock") }
func (v *Service) targets() string  { return v.Node.Dir("mounts") }
func (v *Service) stateDir() string { return filepath.Join(v.Node.Run, "mounts") }

// identified returns the volume with that identity, nil if there is none.
func identified(snap *state.Snapshot, identity string) *model.Volume {
	if vol := state.Volumes.Get(snap, model.VolumeName(identity)); vol != nil && vol.Identity() == identity {
		return vol
	}
	return nil
}

// Mount implements agent.Volumes.
func (v *Service) Mount(ctx context.Context, wanted string) (string, error) {
	name := model.VolumeName(wanted)
	find := identified
	if wanted == name {
		find = state.Volumes.Get
	}
	// A master that has just started has an old state, or none. It would create a local volume again that was removed.
	if vol := find(v.Store.Snapshot(), wanted); vol == nil || vol.Local && !v.current.Load() && !v.had(vol.Identity()) {
		wait, cancel := context.WithTimeout(ctx, syncTimeout)
		defer cancel()
		if err := v.Sync(wait); err != nil {
			return "", model.Errorf(model.CodeUnavailable, "volume %s cannot be mounted", name).Because("this node has no current state: %v", err)
		}
	}
	snap := v.Store.Snapshot()
	vol := find(snap, wanted)
	if vol == nil {
		return "", model.Errorf(model.CodeUnavailable, "volume %s does not exist", name).Because("it was removed").
			Try("deploy the app again: that creates a new, empty volume")
	}
	if vol.Local {
		return v.makeLocal(ctx, vol)
	}
	spec := v.spec(vol.Identity())
	defer v.lockMount(spec.Volume)()
	v.reconnectForWriter(snap, spec.Volume)
	if err := mount.Mount(ctx, spec); err != nil {
		fix := "the node that serves it must be alive; see which one it is: appliance volumes"
		if env, n := state.Environments.Get(snap, vol.Env), state.Nodes.Get(snap, v.Node.ID); env != nil && n != nil && !env.Selects(n) {
			fix = fmt.Sprintf("only nodes of %s may mount it; use another name, or a copy: appliance volumes clone %s NAME --env ENV", env.Name, name)
		}
		return "", model.Errorf(model.CodeUnavailable, "volume %s cannot be mounted", name).Because("%v", err).Try("%s", fix)
	}
	return spec.Target, nil
}

// MountLost implements agent.Volumes.
func (v *Service) MountLost(name string, pid int) bool {
	vol := state.Volumes.Get(v.Store.Snapshot(), name)
	return vol != nil && !vol.Local && v.spec(vol.Identity()).LostBy(pid)
}

// Save implements agent.Volumes. It leaves out the mounts of earlier volumes of that name, but only by a state that has been
// current: just after the node's start it may lack the volume.
func (v *Service) Save(ctx context.Context, name string) error {
	var vol *model.Volume
	if v.current.Load() {
		vol = state.Volumes.Get(v.Store.Snapshot(), name)
	}
	mounts, err := mount.List(v.stateDir())
	for _, m := range mounts {
		if model.VolumeName(m.Volume) == name && (vol == nil || vol.Identity() == m.Volume) {
			err = errors.Join(err, m.Save(ctx))
		}
	}
	return err
}

// clientEnv is a variable of the node's environment. With "kernel" volumes are
// mounted with the kernel's NFS client, if there is one.
const clientEnv = "APPLIANCE_VOLUME_CLIENT"

// spec mounts each volume in its own directory, so that a container never sees
// a removed volume of the same name.
func (v *Service) spec(identity string) mount.Spec {
	return mount.Spec{Volume: identity, Target: filepath.Join(v.targets(), identity), Endpoint: v.socket(), Kernel: os.Getenv(clientEnv) == "kernel", ClientID: v.Node.ID, StateDir: v.stateDir()}
}

// syncTimeout limits the wait for the newest state.
const syncTimeout = 5 * time.Second

const (
	sweepEvery = 30 * time.Second // how long an unused mount may stay
	retryEvery = 5 * time.Second  // after an error
)

// run removes unused mounts, until ctx ends.
func (v *Service) run(ctx context.Context) error {
	for ctx.Err() == nil {
		snap := v.Store.Snapshot()
		if !v.current.Load() {
			v.sync(ctx) // if this fails, later rounds and authorize try again
		}
		if err := mount.Revive(ctx, v.stateDir()); err != nil {
			v.Log.Warn("cannot start the process of a mount again; its users wait", "err", err)
		}
		v.release(ctx)
		v.sweep(ctx)
		v.sweepExports(ctx)
		wait, cancel := context.WithTimeout(ctx, sweepEvery)
		_ = snap.Wait(wait, state.Volumes.Name)
		cancel()
	}
	return nil
}

// sync waits until the local state has all that was committed before the call.
// It returns false if that fails.
func (v *Service) sync(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	if v.Sync(ctx) != nil {
		return false
	}
	v.current.Store(true)
	return true
}

// discard deletes this node's data of removed volumes, until ctx ends.
//
// Data is deleted only if the newest state lists its volume as removed. A
// directory of an unknown volume stays: the state may have been restored from
// before the volume was created.
func (v *Service) discard(ctx context.Context) error {
	for began := time.Now(); ctx.Err() == nil; {
		snap := v.Store.Snapshot()
		every := sweepEvery
		if !v.deleteRemoved(ctx, snap) {
			every = retryEvery
		}
		if time.Since(began) >= sweepEvery { // at first it is not known which masters are lost
			v.deleteUnwanted(ctx, snap)
		}
		v.deleteOrphans(ctx, time.Now())
		wait, cancel := context.WithTimeout(ctx, every)
		_ = snap.Wait(wait, state.RemovedVolumes.Name)
		cancel()
	}
	return nil
}

// deleteRemoved deletes them once and reports whether all are deleted.
func (v *Service) deleteRemoved(ctx context.Context, snap *state.Snapshot) (done bool) {
	done = true
	for row := range state.RemovedVolumes.All(snap) {
		if !slices.Contains(row.Nodes, v.Node.ID) {
			continue
		}
		if err := v.delete(ctx, row.Identity); err != nil {
			v.Log.Warn("cannot delete removed volume yet", "volume", row.Identity, "err", err)
			done = false
		}
	}
	return done
}

// deleteUnwanted deletes copies for which other masters have been chosen, when those are complete.
func (v *Service) deleteUnwanted(ctx context.Context, snap *state.Snapshot) {
	unwanted := func(snap *state.Snapshot, id string) bool {
		vol := identified(snap, id)
		return vol != nil && len(vol.Members) > 1 && len(vol.InSync) >= len(vol.Members) && !slices.Contains(slices.Concat(vol.Members, vol.InSync), v.Node.ID) &&
			!slices.ContainsFunc(vol.InSync, v.Lost) // the row does not change when all of them are lost
	}
	for _, id := range append(v.server.Volumes(), v.server.Unfinished()...) {
		if !unwanted(snap, id) || !v.sync(ctx) || !unwanted(v.Store.Snapshot(), id) {
			continue
		}
		if _, err := v.server.RemoveVolume(id); err != nil {
			v.Log.Warn("cannot delete a copy of a volume that is not wanted any more", "volume", id, "err", err)
		}
	}
}

func (v *Service) delete(ctx context.Context, identity string) error {
	if !v.sync(ctx) {
		return errors.New("the newest state is not available to confirm the removal")
	}
	snap := v.Store.Snapshot()
	if state.RemovedVolumes.Get(snap, identity) == nil || identified(snap, identity) != nil {
		return nil
	}
	if w, ok := v.workers.Load(identity); ok { // with the state from before, it may be about to create the volume
		w.(*worker).mu.Lock()
		defer w.(*worker).mu.Unlock()
	}
	if err := RequireDisks(v.Node); err != nil { // or its data would stay there for good
		return err
	}
	freed, err := v.server.RemoveVolume(identity)
	if err == nil {
		var more uint64
		more, err = v.removeLocal(identity)
		freed += more
	}
	if err == nil {
		err = v.forget(identity)
	}
	if err != nil {
		return err
	}
	_, err = command.Do(ctx, v.Proposer, &command.VolumeFreed{Identity: identity, Node: v.Node.ID, Bytes: freed, At: time.Now().UTC()})
	return err
}

// releaseTime limits how long one round waits for servers that do not answer.
const releaseTime = 5 * time.Second

// release ends the sessions of mounts from before a reboot that were not
// mounted again: their target directories are still on disk.
func (v *Service) release(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, releaseTime)
	defer cancel()
	targets, _ := os.ReadDir(v.targets()) // an error means that nothing was ever mounted
	snap := v.Store.Snapshot()            // read after that: a target is created after its volume
	for _, t := range targets {
		if identified(snap, t.Name()) == nil {
			_ = os.Remove(filepath.Join(v.targets(), t.Name())) // there is no server to inform; fails while it is mounted
			continue
		}
		if err := mount.Release(ctx, v.spec(t.Name())); err != nil {
			v.Log.Warn("cannot end the session with a volume yet; its server may wait for this node", "volume", t.Name(), "err", err)
		}
	}
}

// sweep unmounts volumes that no task uses. It needs the newest state: a node
// that has just started may not know its tasks yet, and a container does not
// get a volume back that was unmounted below it.
func (v *Service) sweep(ctx context.Context) {
	mounts, err := mount.List(v.stateDir())
	if err != nil || len(mounts) == 0 {
		return
	}
	if !v.sync(ctx) {
		return // later
	}
	for _, m := range mounts {
		if err := v.unmountUnused(ctx, m.Spec); err != nil && !errors.Is(err, mount.ErrBusy) {
			v.Log.Warn("cannot unmount an unused volume", "volume", m.Volume, "err", err)
		}
	}
}

// unmountUnused checks and unmounts under one lock. A task is in the state before its volumes are mounted, so it is
// either seen here, or gets a new mount afterwards.
func (v *Service) unmountUnused(ctx context.Context, m mount.Spec) error {
	defer v.lockMount(m.Volume)()
	snap, name := v.Store.Snapshot(), model.VolumeName(m.Volume)
	if vol := state.Volumes.Get(snap, name); vol == nil || vol.Identity() == m.Volume {
		for t := range state.Tasks.By(snap, "node", v.Node.ID) {
			if t.Live() && slices.ContainsFunc(command.Claims(snap, t), func(c model.Claim) bool { return c.Volume == name }) {
				return nil
			}
		}
	}
	v.writers.Delete(m.Volume)
	return mount.Unmount(ctx, v.stateDir(), m.Target)
}

// UnmountAll unmounts the volumes that masters serve, when no task runs any more. So other nodes need not wait for the leases
// of this one. It may take long while a server is away.
func (v *Service) UnmountAll() error {
	mounts, err := mount.List(v.stateDir())
	var all errgroup.Group
	for _, m := range mounts {
		all.Go(func() error {
			defer v.lockMount(m.Volume)()
			return mount.Unmount(context.Background(), v.stateDir(), m.Target) // a deadline would end the process with unsent changes
		})
	}
	return errors.Join(err, all.Wait())
}

// lockMount locks the mount of one volume: to unmount it may take seconds, for which others shall not wait.
func (v *Service) lockMount(identity string) (unlock func()) {
	entry, _ := v.mountLocks.LoadOrStore(identity, new(sync.Mutex))
	mu := entry.(*sync.Mutex)
	mu.Lock()
	return mu.Unlock
}

// Ensure creates a volume if it does not exist. The leader calls it for the
// scheduler.
func (v *Service) Ensure(ctx context.Context, name, env string) error {
	snap := v.Store.Snapshot()
	if state.Volumes.Get(snap, name) != nil {
		return nil
	}
	vol := model.Volume{Name: name, Env: env}
	if command.ClusterLevel(snap) >= command.LevelVolumeCopies { // owners came with copies
		vol.UID, vol.GID = firstOwner(snap, name)
	}
	_, err := v.create(ctx, vol)
	return err
}

// firstOwner returns the owner of a new volume: the user of a task that will write to it, if that is a number, else
// root. Everybody may write there, but programs such as initdb also change the directory's mode.
func firstOwner(snap *state.Snapshot, volume string) (uid, gid uint32) {
	for t := range state.Tasks.All(snap) {
		if !t.Live() || !slices.ContainsFunc(command.Claims(snap, t), func(c model.Claim) bool { return c.Volume == volume && !c.ReadOnly }) {
			continue
		}
		if uid, gid, _ = model.UserIDs(state.Releases.Get(snap, model.ReleaseKey(t.App, t.Release)).Spec.User); uid != 0 {
			return uid, gid
		}
	}
	return 0, 0
}

// Create creates a volume with these settings, and chooses its place. If one has
// its name, nothing changes, and the error has CodeConflict.
func (v *Service) Create(ctx context.Context, vol model.Volume) error {
	made, err := v.create(ctx, vol)
	if err == nil && !made {
		return taken(vol.Name)
	}
	return err
}

// create is Create, but only returns false if the name is taken.
func (v *Service) create(ctx context.Context, vol model.Volume) (made bool, err error) {
	snap := v.Store.Snapshot()
	masters := v.candidates(snap)
	if len(masters) == 0 {
		return false, model.Errorf(model.CodeUnplaceable, "no master is available to serve volume %s", vol.Name)
	}
	vol.Primary = v.FirstWithSpace(ctx, masters) // if that cannot create it, there is no copy to take over
	vol = begin(snap, vol)
	res, err := command.Do(ctx, v.Proposer, &command.PutVolume{Volume: vol})
	if err != nil {
		return false, err
	}
	var row model.Volume
	err = res.Decode(&row)
	return row.ID == vol.ID, err
}

// begin returns the row of a new volume, which only its primary has.
func begin(snap *state.Snapshot, vol model.Volume) model.Volume {
	vol.InSync, vol.Members = []string{vol.Primary}, []string{vol.Primary}
	vol.CreatedAt, vol.ID = time.Now().UTC(), pki.ShortID()
	if command.ClusterLevel(snap) < command.LevelVolumeIdentity { // not all nodes know identities yet
		vol.ID = ""
	}
	return vol
}

// candidates returns the masters that may serve a new volume, the best first: neither the leader nor the VIP's holder, so
// that the loss of one machine affects one of them only, and of the rest the one with the fewest volumes.
func (v *Service) candidates(snap *state.Snapshot) (out []string) {
	const busy = 1000 // more than any number of volumes
	cost := map[string]int{v.Leader(): busy}
	cost[v.Holder()] += busy
	for vol := range served(snap) {
		cost[vol.Primary]++
	}
	for n := range state.Masters(snap) {
		if n.Status == model.NodeReady && v.Alive(n.ID) {
			out = append(out, n.ID)
		}
	}
	slices.SortStableFunc(out, func(a, b string) int { return cost[a] - cost[b] })
	return out
}

// Abandon lets the users of mounted volumes end, when the node has stopped for ever.
func Abandon(c config.Config) error {
	return mount.Abandon((&Service{Node: c}).stateDir())
}

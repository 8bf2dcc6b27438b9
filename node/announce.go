package node

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"strings"
	"time"

	"appliance/node/config"
	"appliance/node/recovery"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/raft/state"
)

// announce writes this node to the state at every start, and retries until that is
// committed.
func (n *Node) announce(ctx context.Context) error {
	for ctx.Err() == nil {
		founding := n.founding() // read first: the entry of a new cluster's first node may be written meanwhile
		try, cancel := context.WithTimeout(ctx, 10*time.Second)
		self := n.self(try)
		_, err := command.Do(try, n.proposer, &command.UpdateNode{Node: self, At: time.Now().UTC()})
		cancel()
		var e *model.Error
		switch {
		case err == nil:
			n.certifyAddress(ctx) // masters sign for the address that the state has now
			if self.Apps == n.cfg.Apps {
				<-ctx.Done()
				return nil
			}
			n.awaitLevel(ctx, config.LevelApps)
			continue
		case errors.As(err, &e) && e.Code == model.CodeNotFound && !founding && n.expelled(ctx):
			return recovery.Removed(err.Error())
		}
		sleep.For(ctx, 500*time.Millisecond)
	}
	return nil
}

// awaitLevel waits until the cluster has a protocol level, or ctx ends.
func (n *Node) awaitLevel(ctx context.Context, level int) {
	for snap := n.store.Snapshot(); command.ClusterLevel(snap) < level; snap = n.store.Snapshot() {
		if snap.Wait(ctx, state.Clusters.Name) != nil {
			return
		}
	}
}

// expelled reports whether this node was certainly removed from the cluster. Operators may
// delete its data because of that, so it takes a state that has the cluster's first
// entry and is current.
func (n *Node) expelled(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	if n.core.Linearize(ctx) != nil || n.members.Cluster().ID == "" {
		return false
	}
	return state.Nodes.Get(n.store.Snapshot(), n.cfg.ID) == nil
}

// boot returns the kernel's boot id. It returns "" while the cluster's level is too low
// for it; since this node may just have started, it waits for the current state.
func (n *Node) boot(ctx context.Context) string {
	if n.core.Linearize(ctx) != nil || command.ClusterLevel(n.store.Snapshot()) < 3 {
		return ""
	}
	id, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return "" // then the missing containers show that there was a reboot
	}
	return strings.TrimSpace(string(id))
}

// goodbye prepares an orderly stop: it ends the node's backups, and hands its volumes to other masters. Containers keep
// running, unless the machine shuts down: then they are stopped while they still reach their volumes.
func (n *Node) goodbye() {
	if n.voter != nil {
		ctx, cancel := context.WithTimeout(context.Background(), endBackupsTime)
		defer cancel()
		n.api.EndBackups(ctx)
	}
	if n.agent != nil && shutsDown() {
		n.reportStop()
		n.stopTasks()
	} else {
		defer n.reportStop()
	}
	n.volumes.Leave()
}

// unmountTime limits how long stopTasks waits for the servers of volumes after the tasks have ended.
const unmountTime = 5 * time.Second

// stopTasks stops the tasks and unmounts their volumes. Once this process has ended, systemd would wait for each mount.
func (n *Node) stopTasks() {
	n.log.Info("the machine shuts down; stopping its tasks")
	n.agent.Shutdown()
	ctx, cancel := context.WithTimeout(context.Background(), unmountTime)
	defer cancel()
	if err := bounded(ctx, 0, n.volumes.UnmountAll); err != nil {
		n.log.Warn("cannot unmount all volumes before the machine shuts down", "err", err)
	}
}

// reportStop tells the cluster that this node stops normally, so that it gets no new tasks, and keeps its own for a while.
func (n *Node) reportStop() {
	if !n.cfg.RunsApps() || command.ClusterLevel(n.store.Snapshot()) < 3 {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), goodbyeTime)
	defer cancel()
	if _, err := command.Do(ctx, n.proposer, &command.SayGoodbye{Node: n.cfg.ID, At: time.Now().UTC()}); err != nil {
		n.log.Warn("the cluster does not know that this node was stopped normally; it replaces the tasks after a minute", "err", err)
	}
}

// shutsDown reports whether systemd is taking the machine down.
func shutsDown() bool {
	if _, err := os.Stat("/run/systemd/system"); err != nil {
		return false
	}
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	out, _ := exec.CommandContext(ctx, "systemctl", "is-system-running").Output() // all states but one are errors
	return strings.TrimSpace(string(out)) == "stopping"
}

// endBackupsTime limits the wait for backups to end. One that needs longer ends like one of a lost master.
const endBackupsTime = 3 * time.Second

// goodbyeTime limits the attempt, which fails without a leader.
const goodbyeTime = time.Second

// self describes this node for the state.
func (n *Node) self(ctx context.Context) model.Node {
	out := model.Node{ID: n.cfg.ID, Name: n.cfg.Name, Role: n.cfg.Role, Addr: n.cfg.Advertise, Attributes: n.cfg.Attributes,
		Version: n.version, Level: command.Speaks, Ingress: n.cfg.Ingress, StartedAt: time.Now().UTC(), Boot: n.boot(ctx)}
	out.Apps = n.cfg.Apps && command.ClusterLevel(n.store.Snapshot()) >= config.LevelApps // else the whole report would be refused
	if n.runtime != nil {
		out.Capacity = capacity(n.cfg)
		out.PortRange = [2]int{31000, 32000} // as Mesos agents offer
		out.Runtime = n.runtime.Name()
		if info, err := n.runtime.Info(ctx); err == nil {
			out.Runtime += " " + strings.TrimSuffix(info.Version, "+unknown") // a library has no commit
		}
	}
	return out
}

package node

import (
	"context"
	"slices"
	"time"

	"appliance/discovery/gossip"
	"appliance/node/archives"
	"appliance/node/checkup"
	"appliance/node/config"
	"appliance/node/core"
	"appliance/node/doctor"
	"appliance/node/health"
	"appliance/node/images"
	"appliance/node/pressure"
	"appliance/node/trust"
)

// openWatchdogs starts the watchdogs and the links, and serves the findings to the others.
func (n *Node) openWatchdogs(context.Context) error {
	n.checkup = &checkup.Service{ID: n.cfg.ID, Name: n.cfg.Name, Store: n.store, Proposer: n.proposer, Keys: n.keys,
		Gossip: n.gossip, Members: n.members, Watchdogs: n.watchdogs, Client: n.dialer.Client()}
	n.rpc.Handle("GET "+checkup.PathDoctor, n.checkup)
	if n.voter != nil {
		n.voter.OnLeadership(n.checkup.Lead)
	}

	n.links = health.NewLinks(n.cfg.ID, n.store, n.dialer.ProbeClient(), n.gossip, n.watchdogs.Alerts)
	n.rpc.Handle("GET "+health.PathPing, health.ServePing(n.cfg.ID))
	n.part("links", n.links.Run)

	n.watchdogs.Read, n.watchdogs.Leads, n.watchdogs.Unfit = n.readSample, n.leads, func(string, bool) {}
	if n.voter != nil {
		n.watchdogs.Unfit, n.watchdogs.DiskHangs = n.voter.Unfit, n.voter.DiskHangs
	}
	n.part("watchdogs", n.watchdogs.Run)
	return nil
}

func (n *Node) leads() bool { return n.core.LeaderID() == n.cfg.ID }

// readSample reads the figures that the doctor examines.
func (n *Node) readSample(s *doctor.Sample, all bool) {
	s.Node, s.Master, s.Version = n.cfg.Name, n.voter != nil, n.version
	if !n.checkup.Stuck(n.cfg.ID) { // else it has a leader, but gets nothing new
		n.ready.NoteLeader(time.Now())
	}
	if p, err := pressure.Read(); err == nil {
		s.Load.CPU, s.Load.IO = p.CPU, p.IO
	}
	s.Load.Late = n.lag.Worst()
	if disk, err := doctor.ReadDisk(n.cfg.Data); err == nil {
		s.Disk = disk
	}
	s.VolumeDisk, _ = doctor.ReadDisk(n.cfg.Dir("volumes")) // empty if there is no such directory
	s.VolumeDiskFault = n.volumes.DiskFault()
	if n.voter != nil {
		st := n.voter.Stats()
		s.Log = doctor.Log{Slow: max(st.LastWrite, st.WriteStuck), Failure: st.DiskError, Unfit: st.Unfit}
	}
	s.Clock.Ahead, s.Clock.Slack, s.Clock.Known = gossip.ClockError(n.links.Current())
	if f, ok := n.core.(*core.Follower); ok { // masters report a missing leader instead
		s.Stale, s.Contact = !f.Fresh(), f.Heard()
	}
	n.checkup.Sample(s, n.ready.Leader(), n.voters())
	n.watchdogs.Unfit("it is cut off from another master", n.checkup.Cuts.Unfit(n.cfg.ID))
	if all {
		n.readMore(s)
	}
}

// readMore reads the figures that cost more and change slowly.
func (n *Node) readMore(s *doctor.Sample) {
	if files, err := doctor.ReadFiles(); err == nil {
		s.Files = files
	}
	s.Memory = doctor.ReadMemory()
	leaf := n.keys.Leaf().Leaf
	s.Certs = doctor.Certs{LeafFrom: leaf.NotBefore, LeafTo: leaf.NotAfter, CATo: n.keys.CA().NotAfter}
	s.Conflict = ""
	if err := n.gossip.Conflict(); err != nil {
		s.Conflict = err.Error()
	}
	s.Damaged, s.Unserved = slices.Clone(n.volumes.Damaged()), n.volumes.Faults()
	s.Quotas, s.NoImage, s.NoKey = n.volumes.Quotas(), nil, nil
	if n.leads() {
		s.NoImage = images.Lacking(n.store.Snapshot(), n.blobs.Lost())
		s.NoKey = trust.Unreadable(n.store.Snapshot())
	}
	if n.voter != nil {
		at, index := archives.Newest(n.cfg.Dir(config.SnapshotDir))
		s.Damaged = append(s.Damaged, n.archives.Damaged()...)
		s.Snapshot = doctor.Snapshot{Wanted: index != n.store.Index(), At: at, Started: n.started, Every: archives.SnapshotEvery}
	}
}

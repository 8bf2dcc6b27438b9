package checkup

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"appliance/discovery/gossip"
	"appliance/node/api"
	"appliance/node/doctor"
	"appliance/node/health"
	"appliance/raft/model"
	"appliance/raft/state"
)

// faults returns the broken links that the nodes have reported by gossip.
func (c *Service) faults(now time.Time) []gossip.Fault {
	return gossip.Faults(c.Gossip.Rows(), c.Gossip.RowAge(), now)
}

// Net returns the reachability matrix with the names of the nodes.
func (c *Service) Net() api.Net {
	now := time.Now()
	out := api.Net{Node: c.Name, Nodes: []api.NetNode{}, Links: []api.NetLink{}, Faults: []api.NetFault{}}
	rows, names := map[string]gossip.Row{}, map[string]string{}
	for _, r := range c.Gossip.Rows() {
		rows[r.From] = r
	}
	for m := range state.Nodes.All(c.Store.Snapshot()) {
		if m.Status == model.NodeLeft || m.StartedAt.IsZero() {
			continue
		}
		names[m.ID] = m.Name
		node := api.NetNode{Name: m.Name, Role: m.Role, Alive: c.Members.Answers(m.ID)}
		if row, ok := rows[m.ID]; ok {
			addRow(&node, row, now)
		}
		out.Nodes = append(out.Nodes, node)
	}
	for id, r := range rows {
		for _, l := range r.Links {
			if names[id] != "" && names[l.To] != "" {
				out.Links = append(out.Links, api.NetLink{From: names[id], To: names[l.To], OK: l.State == gossip.LinkOK, State: l.State.String(),
					Heard: l.Heard, Since: l.Since.Round(0), RTTMS: ms(l.RTT), MinMS: ms(l.Min), OffsetMS: ms(l.Offset), SlackMS: ms(l.Slack)})
			}
		}
	}
	for _, f := range c.faults(now) {
		if from, to := names[f.From], names[f.To]; from != "" && to != "" {
			out.Faults = append(out.Faults, api.NetFault{From: from, To: to, Kind: string(f.Kind), What: health.FaultText(f, from, to), Since: f.Since.Round(0)})
		}
	}
	slices.SortFunc(out.Nodes, func(a, b api.NetNode) int { // masters first
		return cmp.Or(cmp.Compare(b.Role, a.Role), cmp.Compare(a.Name, b.Name))
	})
	slices.SortFunc(out.Links, func(a, b api.NetLink) int { return strings.Compare(a.From+" "+a.To, b.From+" "+b.To) })
	return out
}

// addRow adds what a node has reported about its links.
func addRow(n *api.NetNode, row gossip.Row, now time.Time) {
	age := ms(now.Sub(row.At))
	n.AgeMS = &age
	if ahead, slack, ok := gossip.ClockError(row.Links); ok {
		clock := ms(ahead)
		n.ClockMS, n.SlackMS = &clock, ms(slack)
	}
}

func ms(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }

// Sample adds the other nodes and the links to a sample. leader is a node id, "" if
// unknown; voters are the ids of the masters that vote.
func (c *Service) Sample(s *doctor.Sample, leader string, voters []string) {
	snap := c.Store.Snapshot()
	s.Masters, s.Nodes, s.Leader, s.Links = nil, s.Nodes[:0], "", nil
	c.noteDisks(c.Gossip.Rows(), voters, c.Members.Answers)
	for m := range state.Nodes.All(snap) {
		if m.Status == model.NodeLeft {
			continue
		}
		member := doctor.Member{Name: m.Name, Version: m.Version, Alive: c.Members.Answers(m.ID), Down: m.Status == model.NodeDown}
		member.Hung = c.badLog(m.ID).hangs
		if m.ID != c.ID && !m.StartedAt.IsZero() {
			_, member.Since = c.Gossip.Alive(m.ID)
		}
		s.Nodes = append(s.Nodes, member)
		if slices.Contains(voters, m.ID) {
			s.Masters = append(s.Masters, member) // the loss of a standby stops nothing
		}
	}
	if n := present(snap, leader); n != nil {
		s.Leader = n.Name
	}
	s.Volumes, s.Backup = c.volumes(snap), c.backup(snap)
	s.LostLocal = lostVolumes(snap)
	faults := c.faults(s.Now)
	c.Cuts.note(faults, roles{leader: leader, voters: voters, answers: c.Members.Answers, master: func(id string) bool {
		n := present(snap, id)
		return n != nil && n.Role == model.RoleMaster
	}})
	for _, f := range faults {
		from, to := present(snap, f.From), present(snap, f.To)
		// If only one direction works, gossip may wrongly count a node as dead.
		alive := f.Kind == gossip.FaultOneWay || c.Members.Alive(f.From) && c.Members.Alive(f.To)
		if from != nil && to != nil && alive && !c.hasExpired(f) {
			s.Links = append(s.Links, doctor.Link{From: from.Name, To: to.Name, What: health.FaultText(f, from.Name, to.Name), Since: f.Since,
				Beats: f.Kind == gossip.FaultDatagrams, Masters: from.Role == model.RoleMaster && to.Role == model.RoleMaster})
		}
	}
}

// badLog is a master's report that the disk of its log hangs or refuses writes; zero: there is none.
type badLog struct {
	since time.Time // when the first such report was seen
	hangs bool
}

func (c *Service) badLog(id string) badLog {
	last, _ := c.badLogs.Load(id)
	disk, _ := last.(badLog)
	return disk
}

// noteDisks keeps the report of a bad disk until its node sends another: the row of a master that has stopped expires.
func (c *Service) noteDisks(rows []gossip.Row, voters []string, answers func(id string) bool) {
	for _, row := range rows {
		reports := func(code doctor.Code) bool {
			return slices.Contains(row.Alerts, gossip.Alert{Code: uint16(code), Error: true})
		}
		if hangs := reports(doctor.DiskHangs); hangs || reports(doctor.DiskRefuses) {
			c.badLogs.Store(row.From, badLog{cmp.Or(c.badLog(row.From).since, time.Now()), hangs})
		} else {
			c.badLogs.Delete(row.From)
		}
		if slices.ContainsFunc([]doctor.Code{doctor.DiskSpace, doctor.DiskInodes, doctor.DiskHangs, doctor.DiskRefuses, doctor.DiskFails}, reports) {
			c.badDisks.LoadOrStore(row.From, time.Now())
		} else {
			c.badDisks.Delete(row.From)
		}
	}
	good := 0
	for _, id := range voters {
		if answers(id) && c.badLog(id).since.IsZero() {
			good++
		}
	}
	c.quorum.Store(good > len(voters)/2)
}

// stuckTime is longer than the time between two samples, so that a short fault of a disk does not count.
const stuckTime = 1500 * time.Millisecond

// Stuck reports whether a master keeps reporting that it cannot write its log, while the others can go on without it. It
// still answers, but learns of no change of the cluster's state. Safe for concurrent use.
func (c *Service) Stuck(id string) bool {
	since := c.badLog(id).since
	return !since.IsZero() && time.Since(since) >= stuckTime && c.quorum.Load()
}

// Outdated says why a node learns of no change of the cluster's state although it runs, in words that follow "the node is";
// "" if no reason is known. Safe for concurrent use.
func (c *Service) Outdated(id string) string {
	switch {
	case c.Stuck(id):
		return "unable to write its log to disk"
	case c.Cuts.Isolated(id):
		return "cut off from the masters"
	}
	return ""
}

// BadDisk reports whether a node has been reporting for a minute that a disk is full or fails. Safe for concurrent use.
func (c *Service) BadDisk(id string) bool {
	since, ok := c.badDisks.Load(id)
	return ok && time.Since(since.(time.Time)) >= time.Minute
}

// present returns a node that has not left, or nil.
func present(snap *state.Snapshot, id string) *model.Node {
	if n := state.Nodes.Get(snap, id); n != nil && n.Status != model.NodeLeft {
		return n
	}
	return nil
}

func (c *Service) backup(snap *state.Snapshot) doctor.Backup {
	cluster := c.Members.Cluster()
	b := doctor.Backup{At: cluster.BackedUp, Every: cluster.BackupEvery.D(), Failed: cluster.BackupFailed, Scheduled: cluster.Scheduled}
	for row := range state.Volumes.All(snap) {
		if !row.Local && (b.Since.IsZero() || row.CreatedAt.Before(b.Since)) {
			b.Since = row.CreatedAt
		}
	}
	return b
}

func (c *Service) volumes(snap *state.Snapshot) (out []doctor.Volume) {
	_, possible := c.Members.CountMasters()
	for row := range state.Volumes.All(snap) {
		if row.Local { // no copies are expected
			continue
		}
		v := doctor.Volume{Name: row.Name, Possible: possible, Wanted: len(row.Members), Dir: "volumes/" + row.Identity()}
		primary := present(snap, row.Primary)
		v.Orphaned = primary == nil || primary.Status == model.NodeDown
		for _, id := range row.Members {
			if n := present(snap, id); n != nil && c.Members.Answers(id) && !slices.Contains(row.InSync, id) {
				v.Behind = append(v.Behind, n.Name)
			}
		}
		for _, id := range row.InSync {
			if n := present(snap, id); n != nil {
				v.Complete = append(v.Complete, n.Name)
				if c.Members.Answers(id) && (id == row.Primary || c.Outdated(id) == "") { // else it cannot take over
					v.Alive++
				}
			}
		}
		out = append(out, v)
	}
	return out
}

// lostVolumes returns the local volumes whose node was removed.
func lostVolumes(snap *state.Snapshot) (names []string) {
	for row := range state.Volumes.All(snap) {
		if row.Local && present(snap, row.Primary) == nil {
			names = append(names, row.Name)
		}
	}
	return names
}

// hasExpired reports whether a link is broken because a certificate at one end has
// expired: the doctor has a finding for that.
func (c *Service) hasExpired(f gossip.Fault) bool {
	return (f.Kind == gossip.FaultPort || f.Kind == gossip.FaultUnclear) &&
		(slices.ContainsFunc(c.alerts(f.From, ""), isExpired) || slices.ContainsFunc(c.alerts(f.To, ""), isExpired))
}

package doctor

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"appliance/raft/model"
)

const (
	// A certificate is renewed at half of its lifetime; at three quarters
	// something is wrong.
	leafWarn = 0.75
	// caWarn leaves a year to plan the rotation of the CA, caError a month.
	caWarn, caError = 365 * 24 * time.Hour, 30 * 24 * time.Hour
	// leaderHold is longer than an election and a restart.
	leaderHold = 5 * time.Second
	// staleHold: an agent changes to another master's feed in about a second.
	staleHold = 5 * time.Second
	// silentHold allows a restart. snapshotTimes is how many intervals may pass
	// without a snapshot.
	silentHold    = 10 * time.Second
	snapshotTimes = 2
	// awayHold is longer than the change of a volume's master, copyHold than the copying of a small one.
	awayHold, copyHold = 10 * time.Second, time.Minute
	// A scheduled backup may be late by half its interval, within these limits: it counts when it has ended.
	minBackupLate, maxBackupLate = time.Hour, 48 * time.Hour
	// maxBackupAhead is how far the time of a backup may be in the future. Smaller differences of clocks hide no missing one for long.
	maxBackupAhead = 10 * time.Minute
	// backupWarn is for clusters with volumes and no schedule.
	backupWarn = 7*24*time.Hour + maxBackupLate
	// versionHold allows a slow rolling upgrade.
	versionHold = 30 * time.Minute
	// linkHold allows restarts and short losses.
	linkHold = 5 * time.Second
	// beatHold allows a node that starts without masters to meet the others.
	beatHold = 30 * time.Second
	partHold = 5 * time.Second
	// keyHold allows masters to fetch a key and report it.
	keyHold = 30 * time.Second
)

func checkCerts(s *Sample, _ Previous) []Finding {
	var out []Finding
	if c := s.Certs; !c.LeafTo.IsZero() {
		left := c.LeafTo.Sub(s.Now)
		life := c.LeafTo.Sub(c.LeafFrom)
		f := Finding{Code: LeafCert, Fix: "the node renews it by itself when the masters answer again; see which do: appliance status; see this node's log: journalctl -u appliance"}
		switch {
		case left <= 0:
			f.Severity, f.What = Error, fmt.Sprintf("the node's certificate expired %s ago", Ago(-left))
			f.Why = "no master could renew it; other nodes refuse this one's connections; its apps, DNS and ingress continue to work"
			out = append(out, f)
		case left < time.Duration(float64(life)*(1-leafWarn)):
			f.Severity, f.What = Warning, fmt.Sprintf("the node's certificate expires in %s and was not renewed", Ago(left))
			f.Why = "it should have been renewed after half of its lifetime, but no master answered; when it expires, other nodes refuse this one's connections"
			out = append(out, f)
		}
	}
	if ca := s.Certs.CATo; !ca.IsZero() && ca.Sub(s.Now) < caWarn {
		sev := Warning
		if ca.Sub(s.Now) < caError {
			sev = Error
		}
		out = append(out, Finding{Code: CACert, Severity: sev, What: "the cluster's CA expires on " + ca.Format(time.DateOnly),
			Why: "after that day no node accepts another one's certificate", Fix: "replace it while the cluster runs: appliance ca rotate"})
	}
	return out
}

// Ago formats a duration for people.
func Ago(d time.Duration) string {
	switch {
	case d < time.Minute:
		return fmt.Sprintf("%ds", int(d.Seconds()))
	case d < time.Hour:
		return fmt.Sprintf("%dm", int(d.Minutes()))
	case d < 48*time.Hour:
		return fmt.Sprintf("%dh%dm", int(d.Hours()), int(d.Minutes())%60)
	}
	return fmt.Sprintf("%d days", int(d.Hours()/24))
}

const noLeader = "there is no leader among the masters: no changes are possible"

// checkMasters examines the masters as this node sees them.
func checkMasters(s *Sample, _ Previous) []Finding {
	total, alive := len(s.Masters), 0
	var away []string
	for _, m := range s.Masters {
		if m.Alive {
			alive++
		} else {
			away = append(away, m.Name)
		}
	}
	slices.Sort(away)
	need := total/2 + 1
	switch {
	case total == 0 && s.Master && s.Leader == "":
		return []Finding{{Code: MastersAway, Severity: Error, hold: leaderHold, What: "this master waits for a majority of the masters and does not know the cluster's state yet",
			Why: "it has started, and can use its log only after a leader was elected; until then no changes are possible",
			Fix: "start the other masters, on each: systemctl start appliance; if they are lost for ever: appliance recover --plan"}}
	case total == 0:
		return nil
	case alive < need:
		return []Finding{{Code: MastersAway, Severity: Error, hold: leaderHold,
			What: fmt.Sprintf("%d of %d masters answer: no changes are possible", alive, total),
			Why:  noAnswer(away) + "; running apps, DNS and ingress continue with the last known state, but apps may wait for volumes that have a copy there",
			Fix:  fmt.Sprintf("start masters until %d answer, on each: systemctl start appliance; if they are lost for ever, continue with one that is left: appliance recover --plan", need)}}
	case s.Leader == "":
		return []Finding{{Code: MastersAway, Severity: Error, hold: leaderHold, What: noLeader,
			Why: "a majority of the masters must reach each other to elect one", Fix: "see which links fail: appliance net"}}
	case total < 3:
		return []Finding{{Code: Tolerance, Severity: Warning, hold: silentHold, What: "the cluster has only " + count(total, "master") + ": the loss of one stops all changes",
			Fix: "join masters until there are three; a token for that: appliance token create --role master"}}
	case alive == need:
		return []Finding{{Code: Tolerance, Severity: Warning, hold: silentHold, What: fmt.Sprintf("%d of %d masters answer: the loss of one more stops all changes", alive, total),
			Why: noAnswer(away), Fix: "start it there: systemctl start appliance; if it is lost for ever, join another machine under its name: appliance join MASTER --token TOKEN --name NAME"}}
	case total%2 == 0:
		return []Finding{{Code: Tolerance, Severity: Warning, hold: silentHold, What: fmt.Sprintf("%d masters tolerate no more failures than %d", total, total-1),
			Why: fmt.Sprintf("changes need a majority, which is %d of %d", need, total), Fix: "join one more: appliance token create --role master; or remove one, on that machine: appliance leave"}}
	}
	return nil
}

func noAnswer(names []string) string { return "no answer from " + strings.Join(names, ", ") }

func count(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}

func checkState(s *Sample, _ Previous) []Finding {
	var out []Finding
	if s.Stale {
		why := "no master has answered since this node started"
		if !s.Contact.IsZero() {
			why = "no master has answered for " + Ago(s.Now.Sub(s.Contact))
		}
		out = append(out, Finding{Code: StaleState, Severity: Error, hold: staleHold, What: "the node has no contact with the masters and works with its last known state", Why: why,
			Fix: "see which links fail: appliance net"})
	}
	if s.Conflict != "" {
		out = append(out, Finding{Code: IDConflict, Severity: Error, What: "two nodes use the same identity", Why: s.Conflict, Fix: "on the machine that was copied, stop the service, delete its data directory and join it again: appliance join MASTER --token TOKEN"})
	}
	return out
}

func checkSnapshot(s *Sample, _ Previous) []Finding {
	sn := s.Snapshot
	last := sn.At
	if sn.Started.After(last) {
		last = sn.Started
	}
	if !sn.Wanted || s.Now.Sub(last) < snapshotTimes*sn.Every {
		return nil
	}
	why := "none was saved on it so far"
	if !sn.At.IsZero() {
		why = "the last one is " + Ago(s.Now.Sub(sn.At)) + " old"
	}
	return []Finding{{Code: OldSnapshot, Severity: Warning, What: "this master has no recent snapshot of the cluster's state", Why: why + "; if all masters are lost, so are the changes that no snapshot holds",
		Fix: "see why in this node's log: journalctl -u appliance; save one yourself: appliance snapshot save FILE"}}
}

func checkDamage(s *Sample, _ Previous) []Finding {
	var out []Finding
	for _, d := range s.Damaged {
		out = append(out, Finding{Code: DamagedFile, Severity: Error, Subject: d.File, What: d.File + " is damaged", Why: d.Why, Fix: d.Fix})
	}
	return out
}

func checkUnserved(s *Sample, _ Previous) []Finding {
	var out []Finding
	for _, v := range s.Unserved {
		out = append(out, Finding{Code: Unserved, Severity: Error, Subject: v.Name, hold: awayHold, What: "volume " + v.Name + " cannot be served, and apps that use it wait", Why: v.Why, Fix: v.Fix})
	}
	return out
}

func checkImages(s *Sample, _ Previous) []Finding {
	if len(s.NoImage) == 0 {
		return nil
	}
	return []Finding{{Code: LostImage, Severity: Error, hold: partHold, What: "no master has the whole image of " + count(len(s.NoImage), "app") + ": " + some(s.NoImage),
		Why: "the state was restored without the images, or their last copy is lost; such an app starts only on nodes that still have its image",
		Fix: "build or push each image again, unless it is of another registry; then deploy its app again"}}
}

func checkSecrets(s *Sample, _ Previous) []Finding {
	if len(s.NoKey) == 0 {
		return nil
	}
	return []Finding{{Code: LostKey, Severity: Error, hold: keyHold, What: "no master that answers has the key of " + count(len(s.NoKey), "secret") + ": " + some(s.NoKey),
		Why: "the state was restored without that key, or its only master is away; no instance that needs such a secret can start",
		Fix: "start that master, or copy pki/keys/seal-*.key from the data directory of a former one to that of a master; or store each secret again: appliance secret put NAME --env ENV"}}
}

func checkVolumes(s *Sample, _ Previous) []Finding {
	var out []Finding
	var few, stale []string // one finding for all: the loss of a master concerns most volumes
	for _, v := range s.Volumes {
		switch {
		case v.Alive == 0 || v.Orphaned:
			out = append(out, Finding{Code: VolumeAway, Severity: Error, Subject: v.Name, hold: awayHold, What: "volume " + v.Name + " is not available, and apps that use it wait",
				Why: "no master that answers has a complete copy that it can use", Fix: v.remedies()})
		case v.Alive == 1 && v.Possible > 1:
			out = append(out, Finding{Code: OneCopy, Severity: Warning, Subject: v.Name, hold: copyHold, What: "volume " + v.Name + " has one copy only: it is lost with the disk of its master",
				Why: "other masters are still copying it, or cannot", Fix: "see who has a copy: appliance volumes; see why in the logs of the masters: journalctl -u appliance"})
		case v.Alive < v.Wanted:
			few = append(few, fmt.Sprintf("%s (%d of %d)", v.Name, v.Alive, v.Wanted))
			for _, master := range v.Behind {
				stale = append(stale, v.Dir+" on "+master)
			}
		}
	}
	if len(few) > 0 {
		fix := "see who has a copy: appliance volumes; start the missing master or free its disk; if it is lost for ever, join another one: appliance token create --role master"
		if len(stale) > 0 { // two others are complete
			fix += ". A new copy must fit beside the outdated one: if a master logs that it has no space for it, stop that master, delete the outdated one from its data directory (" + some(stale) + "), and start it"
		}
		out = append(out, Finding{Code: FewCopies, Severity: Warning, hold: copyHold, What: "a copy is missing of " + count(len(few), "volume") + ": " + some(few),
			Why: "a master that shall have one does not answer, is still copying, or its disk is full or fails",
			Fix: fix})
	}
	return out
}

func checkLocalVolumes(s *Sample, _ Previous) []Finding {
	if len(s.LostLocal) == 0 {
		return nil
	}
	return []Finding{{Code: VolumeAway, Severity: Error, hold: awayHold, What: "the data of " + count(len(s.LostLocal), "local volume") + " is lost: " + some(s.LostLocal),
		Why: "the node that had it was removed; instances that use it wait", Fix: "have each begin empty: appliance volumes rm " + s.LostLocal[0]}}
}

// remedies says what to do if no complete copy can be reached.
func (v Volume) remedies() string {
	fix := "if its data is lost for ever: "
	if v.Alive > 0 {
		fix = "start the master that has served it, or see in the logs of the others why none takes over: journalctl -u appliance; " + fix
	} else if len(v.Complete) > 0 {
		fix = "start one of the masters that have one: " + strings.Join(v.Complete, ", ") + "; if they are lost for ever: "
	}
	if len(v.Behind) > 0 {
		fix += "continue with an older copy, if " + v.Behind[0] + " has one: appliance volumes move " + v.Name + " " + v.Behind[0] + " --accept-risk=lose-writes; or "
	}
	return fix + "get it back from a snapshot: appliance volumes restore NAME SNAPSHOT; a backup gives you one: appliance backup restore REPOSITORY --volume " +
		v.Name + "; or scale its apps to 0 and give it up: appliance volumes rm " + v.Name
}

// some lists the first names.
func some(names []string) string {
	if len(names) > 5 {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:5], ", "), len(names)-5)
	}
	return strings.Join(names, ", ")
}

func checkBackup(s *Sample, _ Previous) []Finding { return s.Backup.Findings(s.Now) }

// Findings returns what is wrong with the backups. All have the code OldBackup.
func (b Backup) Findings(now time.Time) []Finding {
	if out := judgeBackup(b, now); out != nil || b.Scheduled.Where == "" {
		return out
	}
	own := b.Scheduled
	out := judgeBackup(Backup{At: own.At, Every: b.Every, Failed: own.Failed}, now)
	for i := range out {
		out[i].What = "in " + own.Where + ", " + out[i].What
		out[i].Fix = strings.ReplaceAll(out[i].Fix, "REPOSITORY", own.Where)
	}
	return out
}

func judgeBackup(b Backup, now time.Time) []Finding {
	age := now.Sub(b.At)
	f := Finding{Code: OldBackup, Severity: Warning, What: LastBackup(b.At, now)}
	switch {
	case b.Failed != "":
		f.What, f.Why = "a backup has failed; "+f.What, b.Failed
		f.Fix = "remove the cause, then make another: appliance backup create REPOSITORY"
	case age < -maxBackupAhead:
		f.Why = "a clock is or was wrong, so its age is not known"
		f.Fix = "see whether the clocks are right, then make another: appliance backup create REPOSITORY"
	case b.Every > 0:
		if age < b.Every+min(max(b.Every/2, minBackupLate), maxBackupLate) {
			return nil
		}
		f.Why = "by the schedule, at most " + Ago(b.Every) + " are between two"
		f.Fix = "see why on the master that makes them: journalctl -u appliance-backup; if that one is gone: appliance backup schedule REPOSITORY"
	case b.Since.IsZero() || now.Sub(b.Since) < backupWarn || age < backupWarn:
		return nil
	default:
		f.Why = "copies on several masters do not help against deleted data, or the loss of all machines"
		f.Fix = "make one: appliance backup create DIRECTORY; or one each night: appliance backup schedule DIRECTORY"
	}
	return []Finding{f}
}

// LastBackup describes the time of the last backup that was complete and could be read.
func LastBackup(at, now time.Time) string {
	if at.IsZero() {
		return "this cluster has made no complete backup"
	}
	from := "the last complete backup is from " + at.Local().Format("2006-01-02 15:04 MST")
	if at.Sub(now) > maxBackupAhead {
		return from + ", which is in the future"
	}
	return from + ", " + Ago(max(0, now.Sub(at))) + " ago"
}

func checkVersions(s *Sample, _ Previous) []Finding {
	by := map[string][]string{}
	for _, n := range s.Nodes {
		if n.Version != "" && !n.Down {
			by[n.Version] = append(by[n.Version], n.Name)
		}
	}
	if len(by) < 2 {
		return nil
	}
	var parts []string
	for v, names := range by {
		slices.Sort(names)
		parts = append(parts, v+" on "+some(names))
	}
	slices.Sort(parts)
	return []Finding{{Code: OtherVersion, Severity: Warning, hold: versionHold, What: "the nodes run different versions", Why: strings.Join(parts, "; "),
		Fix: "finish the upgrade, features of the newer version are off until then; see what is missing: appliance upgrade"}}
}

func checkParts(s *Sample, _ Previous) []Finding {
	var out []Finding
	for _, p := range s.Parts {
		out = append(out, Finding{Code: PartDown, Severity: Warning, Subject: p.Name, hold: partHold, What: p.Name + " does not work", Why: p.Why, Fix: p.Fix})
	}
	return out
}

// Hanging is the finding that a node cannot examine itself, because a system
// call has not returned. since is when the examination began, lasts how long
// ago that is.
func Hanging(node string, since time.Time, lasts time.Duration) Finding {
	return Finding{Code: PartDown, Severity: Error, Node: node, Subject: "doctor", Since: since, What: "the node's examination of itself hangs",
		Why: fmt.Sprintf("it has waited for %s, most likely for the disk; other findings of this node are from before", Ago(lasts)),
		Fix: "see whether the disk works: dmesg; try to write a file to the node's data directory"}
}

func checkNodes(s *Sample, _ Previous) []Finding {
	var out []Finding
	away := awayMasters(s)
	for _, n := range s.Nodes {
		switch {
		case n.Alive, n.Since.IsZero() && n.Down: // a node that never started is not missed
			continue
		case slices.Contains(away, n.Name): // reported by checkMasters
			continue
		}
		f := Finding{Code: SilentNode, Severity: Warning, Subject: n.Name, hold: silentHold, Since: n.Since, What: n.Name + " does not answer",
			Why: "it is off, disconnected or overloaded; if that lasts, its apps move to other nodes", Fix: "check its power and network, then its service: systemctl status appliance; if it is lost for ever, join another machine under its name, or remove it: appliance nodes rm " + n.Name}
		if n.Down {
			f.Severity, f.What = Error, n.Name+" is down"
			f.Why = "it has not answered for so long that its apps were moved to other nodes, where they fit"
		}
		if n.Hung {
			f.hung, f.Why = true, "its last report was that its disk hangs; a master then stops, so that the others can go on"
			f.Fix = fixHung + "; if it is lost for ever, join another machine under its name"
		}
		out = append(out, f)
	}
	return out
}

// awayMasters returns the masters that do not answer if they are so many that
// no majority is left.
func awayMasters(s *Sample) (names []string) {
	for _, m := range s.Masters {
		if !m.Alive {
			names = append(names, m.Name)
		}
	}
	if len(s.Masters)-len(names) > len(s.Masters)/2 {
		return nil
	}
	return names
}

// linkArrow separates the two ends of a link in a finding's subject.
const linkArrow = " > "

func checkLinks(s *Sample, _ Previous) []Finding {
	var out []Finding
	for _, l := range s.Links {
		sev := Warning
		if l.Masters {
			sev = Error
		}
		hold := linkHold
		if l.Beats {
			sev, hold = Warning, beatHold
		}
		out = append(out, Finding{Code: BrokenLink, Severity: sev, Subject: l.From + linkArrow + l.To, hold: hold, What: l.What,
			Why: "both nodes run, but the network between them fails", Fix: "check cables, switch ports and firewall rules between them: ports " + model.BetweenNodes() + "; all ports: appliance ports show"})
	}
	return out
}

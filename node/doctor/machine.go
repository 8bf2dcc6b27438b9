package doctor

import (
	"fmt"
	"slices"
	"time"
)

const (
	mib = 1 << 20
	// Free disk space: a share of the disk, but at most diskEnough, since a
	// tenth of a large disk lasts for years, and at least diskLeast, a few of
	// the log's segments of 64 MiB.
	diskWarn   = 0.10
	diskError  = 0.03
	diskEnough = 5 << 30
	diskLeast  = 256 * mib
	// inodeWarn and inodeError are shares in use.
	inodeWarn, inodeError = 0.90, 0.98
	// A clock that is off by 250 ms confuses the order in logs of several
	// nodes; by 2 s, it makes tokens, leases and certificates expire at the
	// wrong time.
	clockWarn, clockError = 250 * time.Millisecond, 2 * time.Second
	// clockHold: a shorter offset may be an error of measurement.
	clockHold = 3 * time.Second
	// stepWarn is a jump that matters; stepShown is how long it is reported.
	stepWarn  = time.Second
	stepShown = 10 * time.Minute
	// Each connection and file needs a descriptor; at the limit no port accepts
	// connections.
	filesWarn, filesError = 0.70, 0.90
	// The kernel kills a process that reaches its limit. A node without a limit
	// of its own should leave most of the machine's memory to apps.
	memoryWarn, memoryError = 0.80, 0.95
	ownShareWarn            = 0.50
	freeWarn, freeError     = 0.92, 0.97 // of the machine's memory in use
	memoryHold              = 20 * time.Second
	// A durable write takes about 1 ms. 100 ms are noticed by users; 1 s is
	// close to the limits of leases and elections.
	writeWarn, writeError = 100 * time.Millisecond, time.Second
	writeHold             = 5 * time.Second
)

// Previous returns the severity until now of the findings with a code, for
// hysteresis.
type Previous func(Code) Severity

// checkDisks returns the worse finding of each kind for the disks of the data directory and of the volumes.
func checkDisks(s *Sample, previous Previous) []Finding {
	out := checkDisk(s.Disk, previous)
	volumes := s.VolumeDisk
	volumes.ReserveWanted = 0 // that file is for the log
	for _, f := range checkDisk(volumes, previous) {
		if i := slices.IndexFunc(out, func(o Finding) bool { return o.Code == f.Code }); i < 0 {
			out = append(out, f)
		} else if f.Severity == Error && out[i].Severity != Error {
			out[i] = f
		}
	}
	return out
}

func checkDisk(d Disk, previous Previous) []Finding {
	if d.Size == 0 {
		return nil
	}
	var out []Finding
	// As multiples of the free space that is wanted.
	warn := min(max(float64(d.Size)*diskWarn, diskLeast), diskEnough)
	bad := min(max(float64(d.Size)*diskError, diskLeast/2), diskEnough/4)
	free := max(float64(d.Free), 1)
	sev := Fine
	switch {
	case free <= slack(bad, Error, previous(DiskSpace)):
		sev = Error
	case free <= slack(warn, Warning, previous(DiskSpace)):
		sev = Warning
	}
	if sev != Fine {
		out = append(out, Finding{Code: DiskSpace, Severity: sev, What: fmt.Sprintf("only %s of %s are free on the disk of %s", size(d.Free), size(d.Size), d.Dir),
			Why: "on a full disk the node can write neither its log nor images and volumes",
			Fix: "free some space; images of the registry: appliance images; large directories: du -xh --max-depth=2 " + d.Dir})
	}
	if d.Inodes > 0 {
		used := 1 - float64(d.InodesFree)/float64(d.Inodes)
		if sev := (Level{inodeWarn, inodeError}).Severity(used, previous(DiskInodes)); sev != Fine {
			out = append(out, Finding{Code: DiskInodes, Severity: sev, What: fmt.Sprintf("only %d of %d inodes are free on the disk of %s", d.InodesFree, d.Inodes, d.Dir),
				Why: "each file needs one: without, none can be created, however much space is free", Fix: "delete many small files; directories with the most: du -x --inodes --max-depth=3 " + d.Dir + " | sort -n | tail"})
		}
	}
	if d.ReserveWanted > 0 && d.Reserve < d.ReserveWanted {
		why := "the disk was full, and the node deleted the file to go on writing its log; until it is back, a full disk stops the node"
		if d.ReserveErr != "" {
			why = "it could not be created or deleted: " + d.ReserveErr
		}
		out = append(out, Finding{Code: DiskReserve, Severity: Warning, What: fmt.Sprintf("the reserve file of %s in %s is missing", size(d.ReserveWanted), d.Dir),
			Why: why, Fix: "free some space on this disk; the node then creates the file again", hold: 5 * time.Second})
	}
	return out
}

// slack raises a threshold for free space that was crossed before, so that a
// figure near it does not flap.
func slack(threshold float64, of, previous Severity) float64 {
	if !of.Worse(previous) {
		return threshold / hysteresis
	}
	return threshold
}

func size(b uint64) string {
	if b >= 10<<30 {
		return fmt.Sprintf("%d GiB", b>>30)
	}
	return fmt.Sprintf("%d MiB", b>>20)
}

func checkLog(s *Sample, previous Previous) []Finding {
	if s.Log.Failure != "" {
		return []Finding{{Code: DiskRefuses, Severity: Error, What: "this master cannot write its log to disk", Why: s.Log.Failure + "; the other masters work without it",
			Fix: "free space or replace the disk: df -h " + s.Disk.Dir + "; dmesg; the master then rejoins by itself"}}
	}
	if sev := (Level{writeWarn.Seconds(), writeError.Seconds()}).Severity(s.Log.Slow.Seconds(), previous(DiskWrites)); sev != Fine {
		return []Finding{{Code: DiskWrites, Severity: sev, What: fmt.Sprintf("writing the log to disk takes %v", s.Log.Slow.Round(time.Millisecond)),
			Why: "every change waits until a majority of the masters has written it to disk", Fix: "see how busy the disk is: iostat -x 1; a separate disk for the data directory helps", hold: writeHold}}
	}
	return nil
}

// checkVolumeDisk is for a disk that has only volumes. If the log is on it, too, that has its own findings.
func checkVolumeDisk(s *Sample, _ Previous) []Finding {
	if s.VolumeDiskFault == "" || s.Log.Failure != "" || s.Load.HungAt.Equal(s.Now) {
		return nil
	}
	return []Finding{{Code: DiskFails, Severity: Error, What: DiskFails.Title(), Why: s.VolumeDiskFault + "; other masters serve the volumes of which they have a complete copy",
		Fix: "on that machine, see whether the disk works: dmesg, smartctl; if it has to be mounted again or replaced, restart the service afterwards"}}
}

const fixHung = "on that machine, see whether the disk works: dmesg, smartctl; the master goes on by itself when it does"

// HungDisk is the finding that a write to the disk of a master's log has not returned for seconds.
func HungDisk(node string) Finding {
	return Finding{Code: DiskHangs, Severity: Error, Node: node, What: DiskHangs.Title(), Fix: fixHung,
		Why: "a write has not returned for seconds; other masters go on without this one if they are a majority, otherwise changes wait"}
}

func checkClock(s *Sample, previous Previous) []Finding {
	var out []Finding
	if sure := s.Clock.Ahead.Abs() - s.Clock.Slack; s.Clock.Known && sure > 0 {
		if sev := (Level{clockWarn.Seconds(), clockError.Seconds()}).Severity(sure.Seconds(), previous(ClockOffset)); sev != Fine {
			side := "ahead of"
			if s.Clock.Ahead < 0 {
				side = "behind"
			}
			out = append(out, Finding{Code: ClockOffset, Severity: sev, hold: clockHold,
				What: fmt.Sprintf("the clock is %s %s that of the other nodes (give or take %s)", short(s.Clock.Ahead.Abs()), side, short(s.Clock.Slack)),
				Why:  "tokens, leases and certificates expire at the wrong time, and log times of different nodes do not match", Fix: "run a time service: timedatectl set-ntp true; with chrony, correct it at once: chronyc makestep"})
		}
	}
	if step := s.Clock.Step; step.Abs() >= stepWarn && s.Now.Sub(s.Clock.SteppedAt) < stepShown {
		dir := "forward"
		if step < 0 {
			dir = "back"
		}
		out = append(out, Finding{Code: ClockStep, Severity: Warning, Since: s.Clock.SteppedAt,
			What: fmt.Sprintf("the clock jumped %s by %s", dir, short(step.Abs())), Why: "somebody set it, or the machine was suspended; tokens, leases and certificates may expire at the wrong time",
			Fix: "let a time service adjust it in small steps: timedatectl set-ntp true"})
	}
	return out
}

func short(d time.Duration) string {
	switch {
	case d >= time.Minute:
		return d.Round(time.Second).String()
	case d >= time.Second:
		return d.Round(10 * time.Millisecond).String()
	case d >= 10*time.Millisecond:
		return d.Round(time.Millisecond).String()
	}
	return d.Round(10 * time.Microsecond).String()
}

func checkFiles(s *Sample, previous Previous) []Finding {
	if s.Files.Limit == 0 {
		return nil
	}
	share := float64(s.Files.Open) / float64(s.Files.Limit)
	sev := (Level{filesWarn, filesError}).Severity(share, previous(OpenFiles))
	if sev == Fine {
		return nil
	}
	return []Finding{{Code: OpenFiles, Severity: sev, What: fmt.Sprintf("%d of %d file descriptors are in use", s.Files.Open, s.Files.Limit),
		Why: "at the limit the node accepts no more connections and opens no files", Fix: "see which clients hold connections: ss -tnp; raise LimitNOFILE: systemctl edit appliance"}}
}

func checkMemory(s *Sample, previous Previous) []Finding {
	var out []Finding
	m := s.Memory
	limit, level, what := m.Total, Level{ownShareWarn, memoryError}, "of the machine's"
	if m.Limit > 0 && m.Limit < m.Total {
		limit, level, what = m.Limit, Level{memoryWarn, memoryError}, "of its allowed"
	}
	if limit > 0 {
		if sev := level.Severity(float64(m.RSS)/float64(limit), previous(OwnMemory)); sev != Fine {
			out = append(out, Finding{Code: OwnMemory, Severity: sev, hold: memoryHold, What: fmt.Sprintf("the node's process uses %s %s %s of memory", size(m.RSS), what, size(limit)),
				Why: "at the limit the kernel kills the process", Fix: "give the machine more memory; for a bug report, save a profile: curl --unix-socket /run/appliance/api.sock http://node/debug/pprof/heap > heap"})
		}
	}
	if m.Total > 0 && m.Available > 0 {
		used := 1 - float64(m.Available)/float64(m.Total)
		if sev := (Level{freeWarn, freeError}).Severity(used, previous(MachineMemory)); sev != Fine {
			out = append(out, Finding{Code: MachineMemory, Severity: sev, hold: memoryHold, What: fmt.Sprintf("only %s of %s of memory are available", size(m.Available), size(m.Total)),
				Why: "when none is left, the kernel kills processes", Fix: "limit the memory of the apps of this node or scale them down: appliance ps --node " + s.Node})
		}
	}
	return out
}

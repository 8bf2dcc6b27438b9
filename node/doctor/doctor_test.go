package doctor

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"appliance/raft/model"
	"appliance/sched"

	"pgregory.net/rapid"
)

var t0 = time.Date(2030, 1, 2, 3, 4, 5, 0, time.UTC)

// healthy returns a sample of a node in which nothing is wrong.
func healthy() *Sample {
	member := func(name string) Member { return Member{Name: name, Version: "v1", Alive: true, Since: t0} }
	return &Sample{Now: t0, Node: "mm1", Master: true, Leader: "mm1", Version: "v1",
		Disk:     Disk{Dir: "/d", Size: 100 << 30, Free: 50 << 30, Inodes: 1000, InodesFree: 900, Reserve: 64 * mib, ReserveWanted: 64 * mib},
		Log:      Log{Slow: time.Millisecond},
		Clock:    Clock{Known: true, Ahead: 3 * time.Millisecond, Slack: time.Millisecond},
		Files:    Files{Open: 100, Limit: 1000},
		Memory:   Memory{RSS: 100 * mib, Total: 1 << 30, Available: 500 * mib},
		Certs:    Certs{LeafFrom: t0.Add(-12 * time.Hour), LeafTo: t0.Add(12 * time.Hour), CATo: t0.Add(10 * 365 * 24 * time.Hour)},
		Masters:  []Member{member("mm1"), member("mm2"), member("mm3")},
		Nodes:    []Member{member("mm1"), member("mm2"), member("mm3"), member("ms1")},
		Snapshot: Snapshot{Wanted: true, At: t0.Add(-time.Hour), Started: t0.Add(-24 * time.Hour), Every: 6 * time.Hour}}
}

func noneOpen(Code) Severity { return Fine }

func codes(list []Finding) string {
	var out []string
	for _, f := range list {
		out = append(out, fmt.Sprintf("%s %s", f.Code, f.Severity))
	}
	slices.Sort(out)
	return strings.Join(out, ", ")
}

func TestExamine(t *testing.T) {
	cases := []struct {
		name   string
		change func(s *Sample)
		want   string
	}{
		{"nothing is wrong", func(*Sample) {}, ""},
		{"the disk of the volumes is full", func(s *Sample) { s.VolumeDisk = Disk{Size: 1 << 40, ReserveWanted: 1} }, "D001 error"},
		{"that is the only disk", func(s *Sample) { s.Disk.Free = 0; s.VolumeDisk = s.Disk }, "D001 error"},
		{"little space", func(s *Sample) { s.Disk.Free = 4 << 30 }, "D001 warning"},
		{"very little space", func(s *Sample) { s.Disk.Free = 1 << 30 }, "D001 error"},
		{"a tenth of a large disk is enough", func(s *Sample) { s.Disk.Size, s.Disk.Free = 4<<40, 6<<30 }, ""},
		{"a small disk", func(s *Sample) { s.Disk.Size, s.Disk.Free = 1<<30, 200*mib }, "D001 warning"},
		{"inodes", func(s *Sample) { s.Disk.InodesFree = 90 }, "D002 warning"},
		{"no inodes", func(s *Sample) { s.Disk.InodesFree = 3 }, "D002 error"},
		{"a file system without inodes", func(s *Sample) { s.Disk.Inodes, s.Disk.InodesFree = 0, 0 }, ""},
		{"reserve deleted", func(s *Sample) { s.Disk.Reserve = 0 }, "D003 warning"},
		{"slow log", func(s *Sample) { s.Log.Slow = 150 * time.Millisecond }, "D004 warning"},
		{"failing log", func(s *Sample) { s.Log.Failure = "no space" }, "D006 error"},
		{"late answers", func(s *Sample) { s.Load = Load{CPU: 0.9, Late: 2 * time.Second} }, "D023 warning"},
		{"answers too late for other nodes", func(s *Sample) { s.Load.Late = 4 * time.Second }, "D023 error"},
		{"busy, and in time", func(s *Sample) { s.Load = Load{CPU: 1, IO: 1, Late: 200 * time.Millisecond} }, ""},
		{"clock ahead", func(s *Sample) { s.Clock.Ahead = 300 * time.Millisecond }, "D010 warning"},
		{"clock far behind", func(s *Sample) { s.Clock.Ahead = -3 * time.Second }, "D010 error"},
		{"clock that may be right", func(s *Sample) { s.Clock.Ahead, s.Clock.Slack = 400*time.Millisecond, 300*time.Millisecond }, ""},
		{"clock without a measurement", func(s *Sample) { s.Clock.Ahead, s.Clock.Known = time.Hour, false }, ""},
		{"clock that jumped", func(s *Sample) { s.Clock.Step, s.Clock.SteppedAt = -time.Minute, t0.Add(-time.Minute) }, "D011 warning"},
		{"clock that jumped long ago", func(s *Sample) { s.Clock.Step, s.Clock.SteppedAt = -time.Minute, t0.Add(-time.Hour) }, ""},
		{"descriptors", func(s *Sample) { s.Files.Open = 950 }, "D020 error"},
		{"own memory of the machine", func(s *Sample) { s.Memory.RSS = 600 * mib }, "D021 warning"},
		{"own memory under a limit", func(s *Sample) { s.Memory.RSS, s.Memory.Limit = 99*mib, 100*mib }, "D021 error"},
		{"machine without memory", func(s *Sample) { s.Memory.Available = 20 * mib }, "D022 error"},
		{"leaf at half of its life", func(s *Sample) { s.Certs.LeafTo = t0.Add(11 * time.Hour) }, ""},
		{"leaf not renewed", func(s *Sample) { s.Certs.LeafTo = t0.Add(2 * time.Hour) }, "D030 warning"},
		{"leaf ran out", func(s *Sample) { s.Certs.LeafTo = t0.Add(-time.Hour) }, "D030 error"},
		{"CA within a year", func(s *Sample) { s.Certs.CATo = t0.Add(300 * 24 * time.Hour) }, "D031 warning"},
		{"CA within a month", func(s *Sample) { s.Certs.CATo = t0.Add(20 * 24 * time.Hour) }, "D031 error"},
		{"one master", func(s *Sample) { s.Masters = s.Masters[:1] }, "D040 warning"},
		{"a master is away", func(s *Sample) { s.Masters[2].Alive = false }, "D040 warning"},
		{"the majority is away", func(s *Sample) { s.Masters[1].Alive, s.Masters[2].Alive = false, false }, "D041 error"},
		{"no leader", func(s *Sample) { s.Leader = "" }, "D041 error"},
		{"no leader, and no state yet", func(s *Sample) { s.Masters, s.Leader, s.Master = nil, "", true }, "D041 error"},
		{"four masters", func(s *Sample) { s.Masters = append(s.Masters, s.Masters[0]) }, "D040 warning"},
		{"old state", func(s *Sample) { s.Stale = true }, "D042 error"},
		{"copied data", func(s *Sample) { s.Conflict = "twice" }, "D043 error"},
		{"no snapshot for a day", func(s *Sample) { s.Snapshot.At = t0.Add(-25 * time.Hour) }, "D050 warning"},
		{"no snapshot, but nothing to save", func(s *Sample) { s.Snapshot.At, s.Snapshot.Wanted = time.Time{}, false }, ""},
		{"no snapshot, but just started", func(s *Sample) { s.Snapshot.At, s.Snapshot.Started = time.Time{}, t0.Add(-time.Minute) }, ""},
		{"a damaged file", func(s *Sample) { s.Damaged = []Damage{{"/audit/1", "a bit", "copy it"}} }, "D051 error"},
		{"a volume that no copy takes over", func(s *Sample) {
			s.Volumes = []Volume{{Name: "notes", Complete: []string{"mm1", "mm2"}, Alive: 1, Possible: 2, Orphaned: true}}
		}, "D052 error"},
		{"a volume without its masters", func(s *Sample) { s.Volumes = []Volume{{Name: "notes", Complete: []string{"mm1"}, Possible: 2}} }, "D052 error"},
		{"a volume with one copy", func(s *Sample) {
			s.Volumes = []Volume{{Name: "notes", Complete: []string{"mm1"}, Alive: 1, Possible: 3}}
		}, "D053 warning"},
		{"two of three copies", func(s *Sample) {
			s.Volumes = []Volume{{Name: "notes", Alive: 2, Possible: 2, Wanted: 3}, {Name: "shop", Alive: 2, Possible: 2, Wanted: 3}}
		}, "D056 warning"},
		{"a local volume of a removed node", func(s *Sample) { s.LostLocal = []string{"db-0", "db-2"} }, "D052 error"},
		{"the disk of volumes fails", func(s *Sample) { s.VolumeDiskFault = "read-only file system" }, "D007 error"},
		{"so does the log on it", func(s *Sample) { s.VolumeDiskFault, s.Log.Failure = "read-only file system", "the same" }, "D006 error"},
		{"a lost image", func(s *Sample) { s.NoImage = []string{"/test/web"} }, "D058 error"},
		{"a lost key", func(s *Sample) { s.NoKey = []string{"test/db"} }, "D059 error"},
		{"a stopped volume", func(s *Sample) { s.Unserved = []VolumeFault{{"notes", "its data is gone", "put it back"}} }, "D055 error"},
		{"a volume of the only master", func(s *Sample) {
			s.Volumes = []Volume{{Name: "notes", Complete: []string{"mm1"}, Alive: 1, Possible: 1}}
		}, ""},
		{"no backup for weeks", func(s *Sample) {
			s.Backup = Backup{At: t0.Add(-20 * 24 * time.Hour), Since: t0.Add(-90 * 24 * time.Hour)}
		}, "D054 warning"},
		{"never a backup", func(s *Sample) { s.Backup.Since = t0.Add(-10 * 24 * time.Hour) }, "D054 warning"},
		{"a failed backup", func(s *Sample) { s.Backup = Backup{At: t0.Add(-time.Minute), Failed: "the disk is full"} }, "D054 warning"},
		{"a failed schedule, then a backup elsewhere", func(s *Sample) {
			s.Backup = Backup{At: t0, Every: time.Hour, Scheduled: model.Backups{Where: "sftp://far", At: t0, Failed: "no login"}}
		}, "D054 warning"},
		{"a late schedule, and backups elsewhere", func(s *Sample) {
			s.Backup = Backup{At: t0, Every: time.Hour, Scheduled: model.Backups{Where: "sftp://far", At: t0.Add(-3 * time.Hour)}}
		}, "D054 warning"},
		{"a schedule that works", func(s *Sample) {
			s.Backup = Backup{At: t0, Every: time.Hour, Scheduled: model.Backups{Where: "sftp://far", At: t0.Add(-time.Hour)}}
		}, ""},
		{"an hourly backup in progress", func(s *Sample) { s.Backup = Backup{At: t0.Add(-100 * time.Minute), Every: time.Hour} }, ""},
		{"an hourly backup is left out", func(s *Sample) { s.Backup = Backup{At: t0.Add(-3 * time.Hour), Every: time.Hour} }, "D054 warning"},
		{"a nightly backup is left out", func(s *Sample) { s.Backup = Backup{At: t0.Add(-37 * time.Hour), Every: 24 * time.Hour} }, "D054 warning"},
		{"a backup with a clock that was ahead", func(s *Sample) { s.Backup = Backup{At: t0.AddDate(1, 0, 0), Every: time.Hour} }, "D054 warning"},
		{"the same without a schedule", func(s *Sample) { s.Backup = Backup{At: t0.AddDate(1, 0, 0), Since: t0.AddDate(-1, 0, 0)} }, "D054 warning"},
		{"a backup with a clock that differs a little", func(s *Sample) { s.Backup = Backup{At: t0.Add(time.Minute), Every: time.Hour} }, ""},
		{"a monthly backup", func(s *Sample) {
			s.Backup = Backup{At: t0.Add(-20 * 24 * time.Hour), Since: t0.Add(-90 * 24 * time.Hour), Every: 31 * 24 * time.Hour}
		}, ""},
		{"never a backup, and no data", func(s *Sample) { s.Backup = Backup{} }, ""},
		{"a backup of last week", func(s *Sample) {
			s.Backup = Backup{At: t0.Add(-8 * 24 * time.Hour), Since: t0.Add(-90 * 24 * time.Hour)}
		}, ""},
		{"two versions", func(s *Sample) { s.Nodes[1].Version = "v2" }, "D060 warning"},
		{"a part", func(s *Sample) { s.Parts = []Part{{"DNS", "port in use", "free it"}} }, "D061 warning"},
		{"a link", func(s *Sample) { s.Links = []Link{{From: "mm1", To: "ms1", What: "cut"}} }, "D070 warning"},
		{"a link of masters", func(s *Sample) { s.Links = []Link{{From: "mm1", To: "mm2", What: "cut", Masters: true}} }, "D070 error"},
		{"a silent node", func(s *Sample) { s.Nodes[3].Alive = false }, "D071 warning"},
		{"a lost node", func(s *Sample) { s.Nodes[3].Alive, s.Nodes[3].Down = false, true }, "D071 error"},
		{"a node that never started", func(s *Sample) { s.Nodes[3] = Member{Name: "ms9", Down: true} }, ""},
		{"nothing is known yet", func(s *Sample) { *s = Sample{Now: t0} }, ""},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			s := healthy()
			c.change(s)
			got := Examine(s, noneOpen)
			if codes(got) != c.want {
				t.Fatalf("got %q, want %q\n%+v", codes(got), c.want, got)
			}
			for _, f := range got {
				if f.What == "" || f.Fix == "" || titles[f.Code] == "" || strings.Contains(f.Fix, "appliance help") {
					t.Errorf("an incomplete finding: %+v", f)
				}
			}
		})
	}
}

func TestThresholdsDoNotFlap(t *testing.T) {
	for _, c := range []struct {
		name string
		set  func(s *Sample, v float64) // v is a multiple of the threshold for a warning
		code Code
	}{
		{"space", func(s *Sample, v float64) { s.Disk.Free = uint64(diskEnough / v) }, DiskSpace},
		{"clock", func(s *Sample, v float64) {
			s.Clock.Ahead, s.Clock.Slack = time.Duration(v*float64(clockWarn)), 0
		}, ClockOffset},
		{"descriptors", func(s *Sample, v float64) { s.Files = Files{Open: uint64(v * 7000), Limit: 10000} }, OpenFiles},
		{"log", func(s *Sample, v float64) { s.Log.Slow = time.Duration(v * float64(writeWarn)) }, DiskWrites},
	} {
		t.Run(c.name, func(t *testing.T) {
			b, changes, now := NewBoard(), 0, t0
			for i := range 600 { // ten minutes at the threshold, give or take 10 %
				s := healthy()
				s.Disk.Size = 1 << 40
				s.Now = now
				c.set(s, []float64{1.1, 0.9}[i/10%2])
				changes += len(b.Update(now, Examine(s, b.Severity)))
				now = now.Add(time.Second)
			}
			if changes != 1 || b.Severity(c.code) != Warning {
				t.Errorf("%d changes, now %q", changes, b.Severity(c.code))
			}
			for range 60 {
				b.Update(now, Examine(healthy(), b.Severity))
				now = now.Add(time.Second)
			}
			if len(b.Open()) != 0 {
				t.Errorf("still open: %+v", b.Open())
			}
		})
	}
}

func TestFindingMustLast(t *testing.T) {
	b := NewBoard()
	f := Finding{Code: ClockOffset, Severity: Warning, hold: 3 * time.Second}
	var got []string
	for sec, there := range []bool{true, true, false, true, true, true, true, true, false, true, false, false} {
		var found []Finding
		if there {
			found = append(found, f)
		}
		for _, c := range b.Update(t0.Add(time.Duration(sec)*time.Second), found) {
			got = append(got, fmt.Sprintf("%d closed=%v", sec, c.Closed))
		}
	}
	for _, c := range b.Update(t0.Add(20*time.Second), nil) {
		got = append(got, fmt.Sprintf("20 closed=%v since %v", c.Closed, c.Since.Sub(t0)))
	}
	if want := "6 closed=false; 20 closed=true since 3s"; strings.Join(got, "; ") != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestBoardIsBounded(t *testing.T) {
	b := NewBoard()
	var found []Finding
	for i := range 3 * maxFindings {
		found = append(found, Finding{Code: BrokenLink, Severity: Warning, Subject: fmt.Sprint(i)})
	}
	b.Update(t0, found)
	if n := len(b.Open()); n != maxFindings {
		t.Errorf("%d findings", n)
	}
}

// A board reports each opening, change and closing once, in any sequence of
// findings.
func TestBoardReportsEachChangeOnce(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		b, now, open := NewBoard(), t0, map[Code]Severity{}
		for range rapid.IntRange(1, 60).Draw(t, "steps") {
			now = now.Add(time.Duration(rapid.IntRange(1, 15).Draw(t, "seconds")) * time.Second)
			var found []Finding
			for c := range Code(3) {
				if s := rapid.SampledFrom([]Severity{Fine, Warning, Error}).Draw(t, "severity"); s != Fine {
					found = append(found, Finding{Code: c, Severity: s, hold: time.Duration(c) * 4 * time.Second})
				}
			}
			for _, c := range b.Update(now, found) {
				switch {
				case c.Closed && open[c.Code] == Fine:
					t.Fatalf("%v is closed and was never opened", c.Code)
				case !c.Closed && open[c.Code] == c.Severity:
					t.Fatalf("%v is reported twice", c.Code)
				}
				open[c.Code] = c.Severity
				if c.Closed {
					delete(open, c.Code)
				}
			}
			if len(b.Open()) != len(open) {
				t.Fatalf("open %+v, reported %v", b.Open(), open)
			}
		}
	})
}

func TestReserve(t *testing.T) {
	for _, c := range []struct {
		name             string
		free, have, want uint64
		step             ReserveStep
	}{
		{"first start", 10 << 30, 0, 64 * mib, ReserveCreate},
		{"there and room", 10 << 30, 64 * mib, 64 * mib, ReserveKeep},
		{"the disk is full", 0, 64 * mib, 64 * mib, ReserveDelete},
		{"almost full", deleteBelow - 1, 64 * mib, 64 * mib, ReserveDelete},
		{"just deleted", 64 * mib, 0, 64 * mib, ReserveKeep},
		{"a little room", 300 * mib, 0, 64 * mib, ReserveKeep},
		{"room again", 400 * mib, 0, 64 * mib, ReserveCreate},
		{"small disk", 60 * mib, 0, ReserveWanted(1 << 30), ReserveCreate},
		{"full without a reserve", 0, 0, 64 * mib, ReserveKeep},
		{"tiny disk", 50 * mib, 0, ReserveWanted(64), ReserveKeep},
	} {
		t.Run(c.name, func(t *testing.T) {
			if got := Reserve(c.free, c.have, c.want); got != c.step {
				t.Errorf("got %v, want %v", got, c.step)
			}
		})
	}
}

func TestNewReserveIsNotDeletedAtOnce(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		want := rapid.Uint64Range(0, reserveMost).Draw(t, "want")
		free := rapid.Uint64Range(0, 1<<40).Draw(t, "free")
		switch Reserve(free, 0, want) {
		case ReserveCreate:
			if free < want || Reserve(free-want, want, want) != ReserveKeep {
				t.Fatal("created and deleted at once")
			}
		case ReserveDelete:
			t.Fatal("there is none to delete")
		}
	})
}

func TestCodesAreText(t *testing.T) {
	raw, err := json.Marshal(Finding{Code: ClockOffset, Severity: Error})
	if err != nil || !strings.Contains(string(raw), `"code":"D010"`) {
		t.Fatalf("%s %v", raw, err)
	}
	var f Finding
	if err := json.Unmarshal(raw, &f); err != nil || f.Code != ClockOffset {
		t.Errorf("%+v %v", f, err)
	}
	if json.Unmarshal([]byte(`{"code":"12"}`), &f) == nil {
		t.Error("a code without its letter is accepted")
	}
}

// Four of seven machines are overloaded. Of all findings of a node only that
// remains, and a full disk, which has another cause.
func TestStarvedClusterHasOneFinding(t *testing.T) {
	s := healthy()
	s.Node, s.Leader = "mm1", ""
	s.Load = Load{CPU: 0.97, Late: 4 * time.Second}
	s.Disk.Free = 1 << 30
	s.Log.Slow = 5 * time.Second
	s.Masters[0].Alive, s.Masters[1].Alive = false, false
	for i := range s.Nodes {
		s.Nodes[i].Alive = false
	}
	for _, from := range []string{"mm1", "mm2", "ms1"} {
		for _, to := range []string{"mm1", "mm2", "mm3", "ms1", "ms2"} {
			if from != to {
				s.Links = append(s.Links, Link{From: from, To: to, What: from + " does not reach " + to, Masters: true})
			}
		}
	}
	list := Examine(s, noneOpen)
	for _, name := range []string{"mm2", "mm3", "ms1"} {
		list = append(list, Finding{Code: Overload, Severity: Warning, Node: name, What: "the processors are overloaded: answers take 2s"},
			Finding{Code: NoAnswer, Severity: Error, Node: name, What: name + " does not send its findings"})
	}
	if len(list) < 20 {
		t.Fatalf("only %d findings to begin with", len(list))
	}
	got := Join(Roots(list, []string{"mm1", "mm2", "mm3"}))
	if codes(got) != "D001 error, D023 error" || got[0].What != "4 machines are overloaded: mm1, mm2, mm3, ms1" {
		t.Errorf("%d findings: %s\n%+v", len(got), codes(got), got)
	}
	if !strings.Contains(got[0].Why, "answers take 4s") || got[0].Hidden != len(list)-5 {
		t.Errorf("why: %s, %d hidden of %d", got[0].Why, got[0].Hidden, len(list))
	}
}

// An overload hides only findings that it can explain.
func TestOverloadHidesOnlyItsConsequences(t *testing.T) {
	load := Finding{Code: Overload, Severity: Warning, Node: "ms1", What: "the processors are overloaded: answers take 2s"}
	others := []Finding{
		{Code: MastersAway, Severity: Error, What: noLeader},
		{Code: Tolerance, Severity: Warning, What: "2 of 3 masters answer", Why: "no answer from mm2"},
		{Code: SilentNode, Severity: Error, Subject: "ms2", What: "ms2 is down"},
		{Code: BrokenLink, Severity: Error, Subject: "mm1 > mm2", What: "mm1 and mm2 do not reach each other"},
		{Code: DiskSpace, Severity: Error, Node: "ms1", What: "the disk is full"},
	}
	if got := Roots(append(others, load), []string{"mm1", "mm2", "mm3"}); len(got) != 6 || got[5].Hidden != 0 {
		t.Errorf("%+v", got)
	}
}

func TestConnectionAttemptExplainsSilence(t *testing.T) {
	f := Finding{Code: SilentNode, Subject: "ms1", What: "ms1 does not answer"}
	for sign, want := range map[sched.ProbeResult]string{sched.NotProbed: "ms1 does not answer", sched.HostUnreachable: "the machine of ms1 does not respond at all",
		sched.ProcessStopped: "the service on ms1 does not run", sched.ProcessUnresponsive: "ms1 does not answer in time, though its machine responds"} {
		if got := f.Explained(sign).What; got != want {
			t.Errorf("%v: %q, want %q", sign, got, want)
		}
	}
}

func TestOutdatedCopyIsNamed(t *testing.T) {
	s := &Sample{Volumes: []Volume{{Name: "notes", Alive: 2, Possible: 3, Wanted: 3, Dir: "volumes/notes@1", Behind: []string{"mm3"}}}}
	if f := checkVolumes(s, noneOpen); len(f) != 1 || !strings.Contains(f[0].Fix, "volumes/notes@1 on mm3") {
		t.Errorf("%+v", f)
	}
}

func TestHungDiskExplainsSilence(t *testing.T) {
	s := healthy()
	s.Nodes[1].Alive, s.Nodes[1].Hung = false, true
	for _, sign := range []sched.ProbeResult{sched.NotProbed, sched.ProcessStopped, sched.ProcessUnresponsive} {
		if f := checkNodes(s, noneOpen)[0].Explained(sign); !strings.Contains(f.Why, "disk hangs") || strings.Contains(f.Why+f.Fix, "processors") {
			t.Errorf("%v: %+v", sign, f)
		}
	}
}

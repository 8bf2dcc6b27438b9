package health

import (
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"appliance/discovery/gossip"
	"appliance/node/doctor"
)

func TestLeaderWithABadClockShouldNotLead(t *testing.T) {
	w := NewWatchdogs(slog.New(slog.DiscardHandler))
	ahead := time.Duration(0)
	unfit := map[string]bool{}
	w.Unfit = func(reason string, bad bool) { unfit[reason] = bad }
	w.Leads = func() bool { return true }
	w.Read = func(s *doctor.Sample, _ bool) { s.Node, s.Clock = "mm1", doctor.Clock{Known: true, Ahead: ahead} }
	now := time.Now()
	run := func(d time.Duration) {
		for range int(d / time.Second) {
			now = now.Add(time.Second)
			w.step(now)
		}
	}
	run(5 * time.Second)
	ahead = -3 * time.Second
	run(2 * time.Second)
	if unfit["its clock is off"] || len(w.Alerts()) > 0 {
		t.Fatal("one bad measurement counts")
	}
	run(5 * time.Second)
	if !unfit["its clock is off"] || !slices.Equal(w.Alerts(), []gossip.Alert{{Code: uint16(doctor.ClockOffset), Error: true}}) {
		t.Fatalf("unfit %v, alerts %v", unfit, w.Alerts())
	}
	ahead = 0
	run(12 * time.Second)
	if own, shared := w.Findings(); unfit["its clock is off"] || len(own)+len(shared) > 0 {
		t.Errorf("unfit %v, %v %v", unfit, own, shared)
	}
}

// When the disk is full the reserve is deleted, and the node must not lead
// until it is back.
func TestReserveIsDeletedOnAFullDisk(t *testing.T) {
	dir, free := t.TempDir(), uint64(10<<30)
	w := NewWatchdogs(slog.New(slog.DiscardHandler))
	unfit := map[string]bool{}
	w.Unfit = func(reason string, bad bool) { unfit[reason] = bad }
	w.Leads = func() bool { return false }
	w.Read = func(s *doctor.Sample, _ bool) {
		disk, err := doctor.ReadDisk(dir)
		if err != nil {
			t.Fatal(err)
		}
		disk.Size, disk.Free, disk.ReserveWanted = 100<<30, free, 1<<20
		s.Node, s.Disk = "mm1", disk
	}
	now := time.Now()
	step := func() { now = now.Add(time.Second); w.step(now) }
	step()
	step()
	if unfit[unfitReserve] || w.sample.Disk.Reserve != 1<<20 {
		t.Fatalf("reserve %+v", w.sample.Disk)
	}
	free = 0
	step()
	if !unfit[unfitReserve] || w.sample.Disk.Reserve != 0 {
		t.Fatalf("full: unfit %v, %+v", unfit, w.sample.Disk)
	}
	free = 10 << 30
	step()
	if unfit[unfitReserve] || w.sample.Disk.Reserve != 1<<20 {
		t.Errorf("room again: unfit %v, %+v", unfit, w.sample.Disk)
	}
}

// A disk that hangs stops the examination only: findings are still returned,
// with one for the examination that hangs.
func TestFindingsDoNotWaitForTheDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := NewWatchdogs(slog.New(slog.DiscardHandler))
		hangs, works := make(chan struct{}), make(chan struct{})
		close(works)
		disk := works
		w.Unfit, w.Leads = func(string, bool) {}, func() bool { return false }
		w.Read = func(s *doctor.Sample, _ bool) { s.Node = "ms1"; <-disk }
		w.step(time.Now())
		disk = hangs
		go w.step(time.Now())
		synctest.Wait()
		if own, shared := w.Findings(); len(own)+len(shared) != 0 {
			t.Errorf("an examination that lasts a moment: %v %v", own, shared)
		}
		w.Down("DNS", "the port is taken", "free it")
		time.Sleep(hangAfter)
		own, _ := w.Findings()
		if len(own) != 1 || own[0].Code != doctor.PartDown || own[0].Severity != doctor.Error || own[0].Node != "ms1" || own[0].Fix == "" {
			t.Errorf("an examination that hangs: %+v", own)
		}
		if a := w.Alerts(); len(a) != 1 || !a[0].Error {
			t.Errorf("alerts for other nodes: %v", a)
		}
		close(hangs)
		synctest.Wait()
		if own, _ := w.Findings(); len(own) != 0 {
			t.Errorf("when the disk works again: %+v", own)
		}
	})
}

func TestHungDiskExplainsLateAnswers(t *testing.T) {
	w, now := NewWatchdogs(slog.New(slog.DiscardHandler)), time.Now()
	w.Unfit, w.Leads = func(string, bool) {}, func() bool { return false }
	for _, c := range []struct {
		after time.Duration
		hangs bool
		cpu   float64
		want  string
	}{{0, true, 0.5, "disk"}, {time.Second, true, 0.97, "processors"}, {9 * time.Second, false, 0.5, "disk"}, {time.Minute, false, 0.5, "processors"}} {
		w.DiskHangs = func() bool { return c.hangs }
		w.Read = func(s *doctor.Sample, _ bool) { s.Node, s.Load.CPU, s.Load.Late = "mm1", c.cpu, 4*time.Second }
		w.step(now.Add(c.after))
		if own, _ := w.Findings(); (own[0].Code == doctor.DiskHangs) != c.hangs || !strings.Contains(own[len(own)-1].What, c.want) {
			t.Errorf("%+v: %+v", c, own)
		}
	}
}

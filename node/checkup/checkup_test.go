package checkup

import (
	"context"
	"io"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"appliance/node/config"
	"appliance/node/doctor"
	"appliance/node/health"
	"appliance/node/membership"
	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
)

// noFindings is a node that has none, and calls a function before it says so.
type noFindings func()

func (before noFindings) RoundTrip(*http.Request) (*http.Response, error) {
	before()
	return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(strings.NewReader("[]"))}, nil
}

// A node that was just lost gets its finding while it is asked. The request's failure is not reported then.
func TestCheckupHasFindingsThatAppearWhileItAsks(t *testing.T) {
	c, log := commandtest.New(), slog.New(slog.DiscardHandler)
	c.Must(&command.InitCluster{Cluster: model.Cluster{ID: "c", Name: "house", Level: command.Speaks}})
	c.Must(&command.RegisterNode{Node: model.Node{ID: "2", Name: "mm2", Role: model.RoleMaster, Status: model.NodeReady, Level: command.Speaks,
		Addr: "192.0.2.2", StartedAt: time.Now()}})
	var asked atomic.Bool
	s := &Service{ID: "1", Name: "mm1", Store: c.Store, Watchdogs: health.NewWatchdogs(log),
		Members: membership.New(config.Config{Data: t.TempDir()}, c.Store, log), Client: &http.Client{Transport: noFindings(func() { asked.Store(true) })}}
	s.Watchdogs.DiskHangs = asked.Load
	if got := s.Checkup(t.Context()).Findings; len(got) != 1 || got[0].Code != doctor.DiskHangs {
		t.Error(got)
	}
}

// People ask the doctor right after a backup. The board is examined only now and then, and closes findings late.
func TestFindingOfBackupsIsCurrent(t *testing.T) {
	c, log := commandtest.New(), slog.New(slog.DiscardHandler)
	c.Must(&command.InitCluster{Cluster: model.Cluster{ID: "c", Name: "house", Level: command.Speaks}})
	s := &Service{ID: "1", Name: "mm1", Store: c.Store, Watchdogs: health.NewWatchdogs(log), Members: membership.New(config.Config{Data: t.TempDir()}, c.Store, log)}
	s.Watchdogs.Unfit, s.Watchdogs.Leads = func(string, bool) {}, func() bool { return false }
	once, stop := context.WithCancel(t.Context())
	s.Watchdogs.Read = func(sample *doctor.Sample, _ bool) { sample.Backup = s.backup(c.Store.Snapshot()); stop() }
	c.Must(&command.RecordBackup{At: time.Now(), Where: "/mnt/backup", Failed: "what the board has"})
	_ = s.Watchdogs.Run(once) // never fails
	if _, shared := s.Watchdogs.Findings(); !slices.ContainsFunc(shared, func(f doctor.Finding) bool { return f.Code == doctor.OldBackup }) {
		t.Fatal("the board has only", shared)
	}
	for _, failed := range []string{"no login", "the disk is full", ""} {
		c.Must(&command.RecordBackup{At: time.Now(), Where: "/mnt/backup", Failed: failed})
		for _, found := range [][]doctor.Finding{s.Checkup(t.Context()).Findings, s.Findings()} {
			why := ""
			for _, f := range found {
				if f.Code == doctor.OldBackup {
					why += f.Why
				}
			}
			if why != failed {
				t.Errorf("%v, want %q", found, failed)
			}
		}
	}
}

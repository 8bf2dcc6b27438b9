package api_test

import (
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"appliance/node/api"
	"appliance/node/backup"
	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
	"appliance/raft/state"
)

func TestBackupSchedule(t *testing.T) {
	h := newFixture(t)
	change := func(body string, was, now time.Duration, failed string) {
		t.Helper()
		var out api.BackupSchedule
		resp := h.call(t, http.MethodPost, "/backups/schedule", body, &out)
		c := slices.Collect(state.Clusters.All(h.Store.Snapshot()))[0]
		if resp.StatusCode != http.StatusOK || out.Every != model.Duration(was) || c.BackupEvery != model.Duration(now) || c.BackupFailed != failed {
			t.Errorf("%s: status %d, it was %s and is %s, failed: %q", body, resp.StatusCode, out.Every, c.BackupEvery, c.BackupFailed)
		}
	}
	change(`{"every": "1h"}`, 0, 0, "") // during an upgrade
	raiseLevel(h)
	change(`{"every": "1h"}`, 0, time.Hour, "")
	h.Must(&command.RecordBackup{At: commandtest.Start, Where: "/mnt/backup", Failed: "it lacks volumes/shop"})
	change(`{"every": "1h"}`, time.Hour, time.Hour, "it lacks volumes/shop")
	change(`{"every": 0}`, time.Hour, 0, "")
	frozen := backup.Backup{Missing: []string{"after:/test/db", "after:/test/shard#1"}}.Advice()
	h.Must(&command.RecordBackup{At: commandtest.Start, Where: "/mnt/backup", Failed: "it was interrupted" + frozen})
	change(`{"every": 0}`, 0, 0, strings.TrimPrefix(frozen, "; "))
}

func TestBackupElsewhereDoesNotHideAFailedSchedule(t *testing.T) {
	h, first := newFixture(t), commandtest.Start
	raiseLevel(h)
	h.Must(&command.RecordBackup{At: first, Where: "sftp://far/b"})
	h.call(t, http.MethodPost, "/backups/schedule", `{"every": "1h", "where": "sftp://far/b"}`, nil)
	expect := func(want model.Backups) {
		t.Helper()
		if got := slices.Collect(state.Clusters.All(h.Store.Snapshot()))[0].Scheduled; got.Where != want.Where || !got.At.Equal(want.At) || got.Failed != want.Failed {
			t.Errorf("%+v, want %+v", got, want)
		}
		var told api.BackupSchedule
		if resp := h.call(t, http.MethodGet, "/backups/schedule", "", &told); resp.StatusCode != http.StatusOK || told.Where != want.Where {
			t.Errorf("GET: status %d, %+v, want %q", resp.StatusCode, told, want.Where)
		}
	}
	h.Must(&command.RecordBackup{At: first.Add(time.Hour), Where: "sftp://far/b", Failed: "no login"})
	h.Must(&command.RecordBackup{At: first.Add(2 * time.Hour), Where: "/mnt/near"})
	expect(model.Backups{Where: "sftp://far/b", At: first, Failed: "no login"})
	h.Must(&command.RecordBackup{At: first.Add(3 * time.Hour), Where: "sftp://far/b"})
	expect(model.Backups{Where: "sftp://far/b", At: first.Add(3 * time.Hour)})
	h.call(t, http.MethodPost, "/backups/schedule", `{"every": 0}`, nil)
	expect(model.Backups{})
}

// Masters of the previous release would stop at a field that they do not know.
func TestScheduleDuringAnUpgradeIsStoredWithoutItsRepository(t *testing.T) {
	h := newFixture(t)
	raiseLevelTo(h, command.LevelScheduledWhere-1)
	resp := h.call(t, http.MethodPost, "/backups/schedule", `{"every": "1h", "where": "sftp://far/b"}`, nil)
	c := slices.Collect(state.Clusters.All(h.Store.Snapshot()))[0]
	if resp.StatusCode != http.StatusOK || c.BackupEvery != model.Duration(time.Hour) || c.Scheduled != (model.Backups{}) {
		t.Errorf("status %d, every %s, %+v", resp.StatusCode, c.BackupEvery, c.Scheduled)
	}
}

// A master that stops still answers while it hands its volumes over. A backup that began then would leave its lock.
func TestNoBackupBeginsDuringAStop(t *testing.T) {
	h := newFixture(t)
	h.server.Backups = struct{ api.Backups }{} // a call panics
	h.server.EndBackups(t.Context())
	w := httptest.NewRecorder()
	h.server.Handler().ServeHTTP(w, httptest.NewRequest(http.MethodPost, "https://mm1"+api.Prefix+"/backups", strings.NewReader(`{"repository": "/mnt/backup"}`)))
	if w.Code != http.StatusServiceUnavailable || !strings.Contains(w.Body.String(), "being stopped") {
		t.Errorf("status %d: %s", w.Code, w.Body)
	}
}

func TestScheduleWithAPasswordIsNotStored(t *testing.T) {
	h := newFixture(t)
	raiseLevel(h)
	for _, where := range []string{"s3:http://id:/hunter2@host/bucket", "rest:https://me:hunter2@host/"} {
		resp := h.call(t, http.MethodPost, "/backups/schedule", `{"every": "1h", "where": "`+where+`"}`, nil)
		if c := slices.Collect(state.Clusters.All(h.Store.Snapshot()))[0]; resp.StatusCode == http.StatusOK || c.Scheduled.Where != "" {
			t.Errorf("status %d, %+v", resp.StatusCode, c.Scheduled)
		}
	}
}

package cli

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"appliance/node/api"
	"appliance/node/backup"
	"appliance/node/backup/restic"
	"appliance/raft/model"
	"appliance/raft/needs"

	"github.com/spf13/cobra"
)

func TestBackupUnits(t *testing.T) {
	needs.Tool(t, "systemd-analyze", "systemd")
	dir := t.TempDir()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		dir, at string
		keep    int
		ok      bool
	}{
		{"/mnt/backup", "03:00", 30, true},
		{"/mnt/backup", "hourly", 0, true},
		{"/mnt/backup", "Mon..Fri 22:00", 1, true},
		{"s3:https://host:9000/bucket/path", "weekly", 1, true},
		{"s3:https://host:9000/bucket/a%40b%2F%3F", "weekly", 1, true},
		{"sftp:me@host:/backup", "weekly", 1, true},
		{"/mnt/backup", "sometimes", 1, false},
		{"/mnt/backup", "2020-01-01", 1, false},
		{"/mnt/backup", "2020-01-01 03:00 UTC", 1, false},
		{"/mnt/backup", "", 1, false},
		{"/mnt/backup", "03:00\nOnBootSec=1", 1, false},
		{"/mnt/backup", "--help", 1, false},
		{"/mnt/my backup", "03:00", 1, false},
		{"/mnt/%h", "03:00", 1, false},
		{"/mnt/backup", "03:00", -1, false},
	} {
		_, err := checkSchedule(c.dir, c.at, c.keep)
		if (err == nil) != c.ok || err != nil && model.CodeOf(err) != model.CodeInvalid {
			t.Errorf("%+v: %v", c, err)
		}
		if err != nil {
			continue
		}
		for where, want := range map[string]bool{c.dir: true, c.dir + "/new": false, c.dir[1:]: false, backupEnv: false} {
			if namesRepository(backupServiceUnit(self, c.dir, c.keep), where) != want {
				t.Errorf("the unit for %s is for %s: %v", c.dir, where, !want)
			}
		}
		service, timer := filepath.Join(dir, backupUnit+".service"), filepath.Join(dir, backupUnit+".timer")
		if err := errors.Join(os.WriteFile(service, []byte(backupServiceUnit(self, c.dir, c.keep)), 0o600), os.WriteFile(timer, fmt.Appendf(nil, backupTimer, c.at), 0o600)); err != nil {
			t.Fatal(err)
		}
		if out, err := exec.Command("systemd-analyze", "verify", service, timer).CombinedOutput(); err != nil || len(out) > 0 {
			t.Errorf("%+v: %v\n%s", c, err, out)
		}
	}
}

// The command of the timer meets a node that is starting, then has no leader, and then lacks the master of a volume.
// It waits neither for a local volume nor for one that has failed.
func TestMissedBackupWaitsForTheCluster(t *testing.T) {
	var asked, listed, backups atomic.Int32
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/backups") {
			if backups.Add(1); asked.Load() < 3 {
				t.Error("the backup has begun without a leader")
			}
			if listed.Load() != 2 {
				t.Errorf("the backup has begun after %d looks at the volumes, want 2", listed.Load())
			}
			http.Error(w, "enough", http.StatusBadRequest)
		} else if strings.HasSuffix(r.URL.Path, "/volumes") {
			used := "null"
			if listed.Add(1) > 1 {
				used = "0"
			}
			fmt.Fprintf(w, `[{"name": "a", "local": true}, {"name": "b", "failed": "no data"}, {"name": "c", "usedBytes": %s}]`, used)
		} else if n := asked.Add(1); n == 1 {
			http.Error(w, "starting", http.StatusServiceUnavailable)
		} else {
			fmt.Fprintf(w, `{"fresh": %v}`, n > 2)
		}
	}))
	defer srv.Close()
	t.Setenv(passwordEnv, "long enough")
	_, line, _ := strings.Cut(backupServiceUnit("appliance", "/mnt/backup", 1), "ExecStart=appliance backup create")
	cmd := (&app{address: srv.URL, out: io.Discard, errOut: io.Discard}).backupCreateCmd()
	if err := execute(t, cmd, append(strings.Fields(line), "--password-file=")...); backups.Load() != 1 {
		t.Errorf("%d backups: %v", backups.Load(), err)
	}
}

// A new repository in an empty mount point would get all later backups of the timer, too.
func TestNoNewRepositoryInPlaceOfTheScheduledOne(t *testing.T) {
	t.Setenv(passwordEnv, "long enough")
	for _, c := range []struct {
		scheduled, args string
		existing        bool
	}{
		{"/mnt/backup", "/mnt/backup/", true},
		{"/mnt/backup", "/mnt/backup --existing=false", false},
		{"/mnt/backup", "/mnt/other", false},
		{"", "/mnt/backup", false}, // a master of an older version
	} {
		got := make(chan api.BackupRequest, 1)
		mux := http.NewServeMux()
		mux.HandleFunc("POST "+api.Prefix+"/backups", func(_ http.ResponseWriter, r *http.Request) {
			var req api.BackupRequest
			_ = json.NewDecoder(r.Body).Decode(&req) // the comparison fails
			got <- req
		})
		if c.scheduled != "" {
			mux.HandleFunc("GET "+api.Prefix+"/backups/schedule", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintf(w, `{"where": %q}`, c.scheduled) })
		}
		srv := httptest.NewServer(mux)
		err := execute(t, (&app{address: srv.URL}).backupCreateCmd(), strings.Fields(c.args)...)
		srv.Close()
		close(got)
		if req := <-got; req.Repository == "" || req.Existing != c.existing {
			t.Errorf("%+v: the master got %+v: %v", c, req, err)
		}
	}
}

// An earlier schedule may have kept those of a year.
func TestScheduleDeletesNoBackupsByDefault(t *testing.T) {
	mux := http.NewServeMux()
	mux.HandleFunc("GET "+api.Prefix+"/status", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, `{"id": "own"}`) })
	mux.HandleFunc("POST "+api.Prefix+"/backups/list", func(w http.ResponseWriter, _ *http.Request) {
		list, _ := json.Marshal([]backup.Backup{{ClusterID: "own"}, {ClusterID: "other"}, {ClusterID: "own"}}) // it has no other types
		_ = json.NewEncoder(w).Encode(api.Step{Result: list})                                                  // the client reports it
	})
	srv := httptest.NewServer(mux)
	defer srv.Close()
	a := &app{address: srv.URL}
	cmd := a.backupScheduleCmd()
	cmd.SetContext(t.Context())
	if err := a.checkKeep(cmd, api.BackupRequest{Keep: 1}); model.CodeOf(err) != model.CodeConflict {
		t.Error("with more backups than the default:", err)
	}
	if err := errors.Join(a.checkKeep(cmd, api.BackupRequest{Keep: 2}), cmd.Flags().Set("keep", "1"), a.checkKeep(cmd, api.BackupRequest{Keep: 1})); err != nil {
		t.Error(err)
	}
}

func TestEarlierUnitsAreRecognized(t *testing.T) {
	now := fmt.Sprintf(unit, "/bin/appliance")
	before := "[Unit]\nDescription=appliance node\nAfter=network-online.target\nWants=network-online.target\n" +
		strings.Replace(now[strings.Index(now, "\n[Service]"):], "TimeoutStopSec=120\n", "", 1)
	first := strings.Replace(before, "ExecReload=/bin/appliance upgrade install\nNotifyAccess=main\n", "", 1)
	for text, want := range map[string]bool{now: false, before: true, first: true, strings.Replace(before, "upgrade install", "status", 1): false} {
		if isEarlierUnit([]byte(text), []byte(now)) != want {
			t.Errorf("not %v for\n%s", want, text)
		}
	}
}

func TestTimerRunsTheBinaryOfTheNode(t *testing.T) {
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "appliance.service")
	for text, want := range map[string]string{
		fmt.Sprintf(unit, "/opt/appliance"):                     "/opt/appliance",
		"[Service]\nExecStart=/opt/appliance run --log debug\n": "/opt/appliance",
		"[Service]\nExecStart=/usr/bin/nice appliance run\n":    self,
		"": self,
	} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if got, err := nodeBinary(file); got != want || err != nil {
			t.Errorf("%q: %s, %v; want %s", text, got, err, want)
		}
	}
}

func execute(t *testing.T, cmd *cobra.Command, args ...string) error {
	cmd.SetArgs(args)
	cmd.SilenceUsage, cmd.SilenceErrors = true, true
	return cmd.ExecuteContext(t.Context())
}

func TestLongestTimeBetweenBackups(t *testing.T) {
	needs.Tool(t, "systemd-analyze", "systemd")
	for at, hours := range map[string]time.Duration{"03:00": 24, "hourly": 1, "weekly": 7 * 24, "monthly": 31 * 24, "Mon..Fri 22:00": 72, "Mon..Fri *:0/30": 48} {
		if every, err := checkSchedule("/mnt/backup", at, 1); err != nil || every.Truncate(time.Hour) != hours*time.Hour {
			t.Errorf("%s: %s, %v", at, every, err)
		}
	}
}

// What a schedule stores is what its backups read.
func TestS3Keys(t *testing.T) {
	for _, name := range []string{"AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "AWS_REGION", "AWS_DEFAULT_REGION", "AWS_CA_BUNDLE"} {
		t.Setenv(name, "")
	}
	if _, err := readS3Keys(""); model.CodeOf(err) != model.CodeInvalid {
		t.Errorf("no credentials: %v", err)
	}
	want := restic.S3Keys{ID: "AKIA", Secret: "a/b+c=", Region: "eu-central-1"}
	file := filepath.Join(t.TempDir(), "env")
	for _, text := range []string{s3File(&want), "# of the bucket\nexport AWS_ACCESS_KEY_ID=AKIA\nAWS_SECRET_ACCESS_KEY='a/b+c='\nAWS_DEFAULT_REGION=\"eu-central-1\"\n"} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if got, err := readS3Keys(file); err != nil || *got != want {
			t.Errorf("%+v, %v", got, err)
		}
	}
	want.CA, want.CAFile = "a certificate", file+".pem"
	wrote := errors.Join(os.WriteFile(want.CAFile, []byte(want.CA), 0o600), os.WriteFile(file, []byte(s3File(&want)), 0o600))
	if got, err := readS3Keys(file); err != nil || *got != want {
		t.Errorf("with a CA: %+v, %v, %v", got, err, wrote)
	}
	t.Setenv("AWS_ACCESS_KEY_ID", "AKIA")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "secret")
	if got, err := readS3Keys(""); err != nil || got.Secret != "secret" {
		t.Errorf("%+v, %v", got, err)
	}
}

// systemd leaves out a time that the change to summer time skips.
func TestDefaultTimeComesEachNight(t *testing.T) {
	needs.Tool(t, "systemd-analyze", "systemd")
	at := new(app).backupScheduleCmd().Flag("at").DefValue
	for _, zone := range []string{"Europe/London", "Europe/Berlin", "Europe/Helsinki", "America/New_York", "America/Santiago", "Pacific/Chatham"} {
		if every, err := checkSchedule("/mnt/backup", at+" "+zone, 1); err != nil || every > 25*time.Hour {
			t.Errorf("%s in %s: up to %s between two, %v", at, zone, every, err)
		}
	}
}

func TestScheduleIsFoundHoweverItsRepositoryIsWritten(t *testing.T) {
	places := [][]string{
		{"s3:https://host/bucket/c", "s3:https://host/bucket/c/", "s3:host/bucket//c", "s3://host/bucket/%63"},
		{"s3:https://host/bucket"},
		{"s3:https://other/bucket/c"},
		{"s3:https://host:9000/bucket/a%40b"},
		{"sftp:me@host:/b", "sftp:me@host:/b/", "sftp://me@host//b"},
		{"sftp:me@host:b", "sftp:me@host:./b/", "sftp://me@host/b"},
		{"sftp://me@host:2222/b"},
		{"/b"},
	}
	for i, spellings := range places {
		for _, scheduled := range spellings {
			for j, others := range places {
				for _, where := range others {
					if namesRepository(backupServiceUnit("appliance", scheduled, 1), where) != (i == j) {
						t.Errorf("the unit for %s is for %s: %v", scheduled, where, i != j)
					}
				}
			}
		}
	}
}

func TestLinesOfAnEnvFile(t *testing.T) {
	file := filepath.Join(t.TempDir(), "env")
	for rest, want := range map[string]string{
		" = a": "a", "=a # old": "a", "=a\t#old\r": "a", `= "a" # the "old" one`: "a", "='a #b' # old": "a #b", "=a#b": "a#b", `=$a\n=`: `$a\n=`,
		"= # none": "", ": hunter2": "",
	} {
		text := "AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY" + rest + "\n#AWS_SECRET_ACCESS_KEY=older\n"
		for range 2 { // then as a schedule stores it
			if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
			got, err := readS3Keys(file)
			if said := fmt.Sprint(err); want == "" && (!strings.Contains(said, file) || strings.Contains(said, "hunter2")) || want != "" && (err != nil || got.Secret != want) {
				t.Errorf("%q: %+v, %v", text, got, err)
			}
			text = s3File(got)
		}
	}
}

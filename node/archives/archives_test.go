package archives

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"appliance/node/config"
	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
)

// Damaged snapshots are moved away after the start, so that new ones replace
// them.
func TestDamagedSnapshotsAreReplaced(t *testing.T) {
	c := commandtest.New()
	c.Must(&command.InitCluster{Cluster: model.Cluster{ID: "c1"}})
	dir := t.TempDir()
	var log bytes.Buffer
	start := func() *snapshots {
		return &snapshots{dir: filepath.Join(dir, config.SnapshotDir), aside: filepath.Join(dir, config.DamagedDir), store: c.Store, term: func() uint64 { return 1 },
			sync: func(context.Context) error { return nil }, log: slog.New(slog.NewTextHandler(&log, nil))}
	}
	path, err := start().step(t.Context(), commandtest.Start)
	if err != nil {
		t.Fatal(err)
	}
	raw, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if again, err := start().step(t.Context(), commandtest.Start.Add(time.Minute)); again != "" || err != nil || log.Len() > 0 {
		t.Fatalf("an intact one: %q %v %s", again, err, log.String())
	}
	for i := 0; i < len(raw); i += 1 + len(raw)/20 {
		bad := bytes.Clone(raw)
		bad[i] ^= 4
		for _, harmed := range [][]byte{bad, raw[:i]} {
			log.Reset()
			if err := os.WriteFile(path, harmed, 0o600); err != nil {
				t.Fatal(err)
			}
			again, err := start().step(t.Context(), commandtest.Start)
			if err != nil || again != path || !strings.Contains(log.String(), path) {
				t.Fatalf("byte %d: %q %v, logged %q", i, again, err, log.String())
			}
			if err := verifySnapshot(path); err != nil {
				t.Fatal(err)
			}
			os.RemoveAll(filepath.Join(dir, config.DamagedDir))
		}
	}
}

// The newest file of the audit log is written again from the state.
func TestDamagedAuditFileIsWrittenAgain(t *testing.T) {
	c := commandtest.New()
	for range 13 {
		c.Must(command.Audit(&command.PutEnvironment{Environment: model.Environment{Name: "e"}}, model.Actor{Who: "root"}, commandtest.Start))
	}
	dir := t.TempDir()
	var log bytes.Buffer
	start := func() {
		t.Helper()
		a := &auditFile{dir: filepath.Join(dir, "audit"), aside: filepath.Join(dir, config.DamagedDir), store: c.Store, each: 10, log: slog.New(slog.NewTextHandler(&log, nil))}
		if err := a.open(); err != nil {
			t.Fatal(err)
		}
		if err := a.write(c.Store.Snapshot()); err != nil {
			t.Fatal(err)
		}
	}
	start()
	newest := filepath.Join(dir, "audit", "00000000000000000011.jsonl")
	raw, err := os.ReadFile(newest)
	if err != nil {
		t.Fatal(err)
	}
	for i := 0; i < len(raw); i += 1 + len(raw)/60 {
		for _, harm := range []func() []byte{
			func() []byte { bad := bytes.Clone(raw); bad[i] ^= 2; return bad },
			func() []byte { return raw[:i] },
		} {
			if err := os.WriteFile(newest, harm(), 0o600); err != nil {
				t.Fatal(err)
			}
			log.Reset()
			start()
			got := readAudit(t, filepath.Join(dir, "audit"))
			if bad := model.VerifyAudit(got, 0); len(got) != 13 || bad != nil {
				t.Fatalf("byte %d: %d records, %v", i, len(got), bad)
			}
			if kept, _ := os.ReadDir(filepath.Join(dir, config.DamagedDir)); len(kept) > 0 && !strings.Contains(log.String(), newest) {
				t.Fatalf("byte %d: moved away without a log entry: %s", i, log.String())
			}
			os.RemoveAll(filepath.Join(dir, config.DamagedDir))
		}
	}
	os.Remove(newest)
	start()
	if got := readAudit(t, filepath.Join(dir, "audit")); len(got) != 13 {
		t.Errorf("%d records after the loss of a file", len(got))
	}
}

// A flipped bit, a truncated and a missing file among the finished files of the
// audit log are found.
func TestDamagedOldAuditFileIsFound(t *testing.T) {
	c := commandtest.New()
	for range 35 {
		c.Must(command.Audit(&command.PutEnvironment{Environment: model.Environment{Name: "e"}}, model.Actor{Who: "root"}, commandtest.Start))
	}
	dir := t.TempDir()
	a := &auditFile{dir: dir, store: c.Store, each: 10, log: slog.New(slog.DiscardHandler), next: 1}
	if err := a.write(c.Store.Snapshot()); err != nil {
		t.Fatal(err)
	}
	check := &auditCheck{dir: dir, log: slog.New(slog.DiscardHandler)}
	if bad := check.check(t.Context()); len(bad) > 0 {
		t.Fatalf("intact files: %v", bad)
	}
	second, third := filepath.Join(dir, "00000000000000000011.jsonl"), filepath.Join(dir, "00000000000000000021.jsonl")
	raw, err := os.ReadFile(second)
	if err != nil {
		t.Fatal(err)
	}
	// The hash covers the content of a record, not the state's indexes beside
	// it.
	content := func() (out []model.AuditRecord) {
		for _, r := range readAudit(t, dir) {
			r.Meta = model.Meta{}
			out = append(out, r)
		}
		return out
	}
	whole := content()
	named := func(what string, path string) {
		t.Helper()
		if bad := check.check(t.Context()); bad[path] == "" || len(bad) != 1 {
			t.Fatalf("%s: %v", what, bad)
		}
	}
	for i := 0; i < len(raw); i += 1 + len(raw)/60 {
		flipped := bytes.Clone(raw)
		flipped[i] ^= 2
		if err := os.WriteFile(second, flipped, 0o600); err != nil {
			t.Fatal(err)
		}
		if len(check.check(t.Context())) > 0 {
			named(fmt.Sprint("byte ", i, " flipped"), second)
		} else if !reflect.DeepEqual(content(), whole) { // otherwise a bit that decoding ignores, as at the end of base64
			t.Fatalf("byte %d flipped: not found", i)
		}
		if err := os.WriteFile(second, raw[:i], 0o600); err != nil {
			t.Fatal(err)
		}
		if bad := check.check(t.Context()); bad[second] == "" && bad[third] == "" {
			t.Fatalf("cut at %d: %v", i, bad)
		}
	}
	if err := os.Remove(second); err != nil {
		t.Fatal(err)
	}
	named("a missing file", third)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { defer close(done); _ = check.Run(ctx) }()
	for len(check.damaged()) == 0 && t.Context().Err() == nil {
		time.Sleep(time.Millisecond)
	}
	cancel()
	<-done
	if got := check.damaged(); got[0].File != third {
		t.Errorf("damaged: %+v", got)
	}
}

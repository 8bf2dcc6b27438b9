package mount

import (
	"database/sql"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"appliance/raft/durable"

	"golang.org/x/sys/unix"
	_ "modernc.org/sqlite"
)

func openDB(t testing.TB, dir string) *sql.DB {
	t.Helper()
	db, err := sql.Open("sqlite", "file:"+filepath.Join(dir, "app.db")+"?_pragma=busy_timeout(30000)&_pragma=journal_mode(DELETE)&_pragma=synchronous(FULL)&_txlock=immediate")
	if err != nil {
		t.Fatal(err)
	}
	db.SetMaxOpenConns(1)
	t.Cleanup(func() { db.Close() })
	return db
}

// hammer increments a counter n times by reading and writing it back.
func hammer(db *sql.DB, who string, n int, step func(int)) error {
	for i := range n {
		if err := increment(db, fmt.Sprintf("%s-%d", who, i)); err != nil {
			return fmt.Errorf("%s, transaction %d: %w", who, i, err)
		}
		step(i)
	}
	return nil
}

func increment(db *sql.DB, id string) error {
	tx, err := db.Begin()
	if err != nil {
		return err
	}
	defer tx.Rollback()
	var v int
	if err := tx.QueryRow("select n from counter").Scan(&v); err != nil {
		return err
	}
	if _, err := tx.Exec("update counter set n = ?", v+1); err != nil {
		return err
	}
	if _, err := tx.Exec("insert into log values (?)", id); err != nil {
		return err
	}
	return tx.Commit()
}

func testHammer(t *testing.T, each int, restarts int) {
	if ranInChild(t) {
		return
	}
	v := newVolume(t)
	dbs := []*sql.DB{openDB(t, v.mount(1)), openDB(t, v.mount(2))}
	if _, err := dbs[0].Exec("create table counter (n int); insert into counter values (0); create table log (id text primary key)"); err != nil {
		t.Fatal(err)
	}
	var wg sync.WaitGroup
	progress := make(chan bool, 4*each)
	errs := make(chan error, 2)
	for k, db := range dbs {
		wg.Go(func() {
			errs <- hammer(db, fmt.Sprint("host", k), each, func(int) { progress <- true })
		})
	}
	for r := range restarts {
		for range 2 * each / (restarts + 1) {
			select {
			case <-progress:
			case <-time.After(30 * time.Second):
				t.Fatalf("no progress before restart %d", r)
			}
		}
		v.kill()
		v.start()
	}
	wg.Wait()
	for range dbs {
		if err := <-errs; err != nil {
			t.Error(err)
		}
	}
	for _, db := range dbs {
		var n, rows int
		var check string
		if err := db.QueryRow("select n, (select count(*) from log) from counter").Scan(&n, &rows); err != nil {
			t.Fatal(err)
		}
		if err := db.QueryRow("pragma integrity_check").Scan(&check); err != nil {
			t.Fatal(err)
		}
		if n != 2*each || rows != 2*each || !strings.EqualFold(check, "ok") {
			t.Errorf("counter %d, log %d, want %d; integrity %s", n, rows, 2*each, check)
		}
	}
}

func TestSQLiteTwoHosts(t *testing.T)       { testHammer(t, 50, 0) }
func TestSQLiteServerRestarts(t *testing.T) { testHammer(t, 80, 5) }

// TestAcknowledgedIsDurable kills server and client at once: acknowledged changes must be durable,
// and others must not be visible in part. If one host uses the volume alone, names are durable after a sync of
// their directory, as on a local disk.
func TestAcknowledgedIsDurable(t *testing.T) {
	for _, hosts := range []int{1, 2} {
		t.Run(fmt.Sprint(hosts), func(t *testing.T) {
			if ranInChild(t) {
				return
			}
			testAcknowledged(t, hosts)
		})
	}
}

func testAcknowledged(t *testing.T, hosts int) {
	v := newVolume(t)
	for round := range 2 {
		d := v.mount(10 + round)
		if hosts > 1 {
			_, err := os.ReadDir(v.mount(20 + round))
			must(t, err)
		}
		acked := make([]atomic.Int64, 3)
		var stop atomic.Bool
		var wg sync.WaitGroup
		for w := range acked {
			wg.Go(func() {
				for i := int64(1); !stop.Load(); i++ {
					if durably(d, round, w, i, hosts == 1) != nil {
						return // the mount is dead
					}
					acked[w].Store(i)
				}
			})
		}
		deadline := time.Now().Add(20 * time.Second)
		for acked[0].Load() < 25 && time.Now().Before(deadline) {
			time.Sleep(time.Millisecond)
		}
		v.kill()
		list, err := List(v.spec(0).StateDir)
		must(t, err)
		for _, st := range list {
			unix.Kill(st.PID, unix.SIGKILL)
		}
		for _, st := range list { // a process that has not ended yet keeps its mount busy
			for st.alive() {
				time.Sleep(stopPoll)
			}
		}
		stop.Store(true)
		wg.Wait()
		v.start()
		d = v.mount(10 + round)
		for w := range acked {
			checkDurable(t, d, round, w, acked[w].Load())
		}
	}
}

func workDir(d string, round, w int) string { return fmt.Sprintf("%s/w%d-%d", d, round, w) }

// durably writes another line with fsync, and creates, renames and removes names.
func durably(d string, round, w int, i int64, syncNames bool) error {
	dir := workDir(d, round, w)
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	f, err := os.OpenFile(dir+"/data", os.O_CREATE|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	defer f.Close()
	if _, err := f.WriteAt(fmt.Appendf(nil, "%07d\n", i), (i-1)*8); err != nil {
		return err
	}
	if err := f.Sync(); err != nil {
		return err
	}
	if err := os.WriteFile(fmt.Sprintf("%s/tmp%d", dir, i), nil, 0o644); err != nil {
		return err
	}
	if err := os.Rename(fmt.Sprintf("%s/tmp%d", dir, i), fmt.Sprintf("%s/name%d", dir, i)); err != nil {
		return err
	}
	if i > 1 {
		if err := os.Remove(fmt.Sprintf("%s/name%d", dir, i-1)); err != nil {
			return err
		}
	}
	if syncNames {
		return durable.SyncDir(dir)
	}
	return nil
}

func checkDurable(t *testing.T, d string, round, w int, acked int64) {
	t.Helper()
	dir := workDir(d, round, w)
	b, err := os.ReadFile(dir + "/data")
	must(t, err)
	for i := range acked {
		if want := fmt.Sprintf("%07d\n", i+1); string(b[8*i:8*i+8]) != want {
			t.Fatalf("round %d, writer %d: line %d is %q, acknowledged up to %d", round, w, i+1, b[8*i:8*i+8], acked)
		}
	}
	_, errThis := os.Stat(fmt.Sprintf("%s/name%d", dir, acked))
	_, errNext := os.Stat(fmt.Sprintf("%s/name%d", dir, acked+1))
	if (errThis == nil) == (errNext == nil) && errThis != nil {
		t.Fatalf("round %d, writer %d: name %d is gone: %v", round, w, acked, errThis)
	}
	if _, err := os.Stat(fmt.Sprintf("%s/name%d", dir, acked-1)); acked > 1 && err == nil {
		t.Fatalf("round %d, writer %d: removed name %d is back", round, w, acked-1)
	}
}

// A host is suspended for longer than its lease while another one writes. Its running transaction
// must fail, the next one must succeed without a restart, and no committed transaction may be lost.
func TestSQLiteAfterAPause(t *testing.T) {
	if ranInChild(t) {
		return
	}
	v := newVolume(t)
	still, other := openDB(t, v.mount(1)), openDB(t, v.mount(2))
	if _, err := still.Exec("create table counter (n int); insert into counter values (0); create table log (id text)"); err != nil {
		t.Fatal(err)
	}
	st, ok := read(v.spec(1).stateFile())
	if !ok {
		t.Fatal("no state of the mount")
	}
	done := 0
	for round := range 3 {
		tx, err := still.Begin() // takes the write lock
		if err != nil {
			t.Fatal(err)
		}
		if _, err := tx.Exec("update counter set n = 1000"); err != nil {
			t.Fatal(err)
		}
		if err := unix.Kill(st.PID, unix.SIGSTOP); err != nil {
			t.Fatal(err)
		}
		err = increment(other, fmt.Sprintf("other-%d", round)) // waits for the lease
		if err := unix.Kill(st.PID, unix.SIGCONT); err != nil {
			t.Fatal(err)
		}
		if err != nil {
			t.Fatalf("the other host: %v", err)
		}
		done++
		if err := tx.Commit(); err == nil {
			t.Fatal("a transaction whose lock was lost is committed")
		}
		if err := increment(still, fmt.Sprintf("still-%d", round)); err != nil {
			t.Fatalf("after the pause: %v", err)
		}
		done++
	}
	for name, db := range map[string]*sql.DB{"still": still, "other": other} {
		var n, logged int
		var check string
		err := db.QueryRow("select n, (select count(*) from log) from counter").Scan(&n, &logged)
		if err == nil {
			err = db.QueryRow("pragma integrity_check").Scan(&check)
		}
		if err != nil || n != done || logged != done || check != "ok" {
			t.Errorf("%s: %d and %d of %d, %s, %v", name, n, logged, done, check, err)
		}
	}
}

// The host with the transaction is the last one that the server hears of after its own pause.
func TestSQLiteAfterAPauseOfTheServer(t *testing.T) {
	if ranInChild(t) {
		return
	}
	v := newVolume(t)
	first, second := openDB(t, v.mount(1)), openDB(t, v.mount(2))
	_, err := first.Exec("create table counter (n int); insert into counter values (0); create table log (id text)")
	must(t, errors.Join(err, increment(second, "before")))
	tx, err := first.Begin() // takes the write lock
	must(t, err)
	_, err = tx.Exec("update counter set n = n + 1")
	must(t, err)
	st, _ := read(v.spec(1).stateFile())
	if st.PID == 0 {
		t.Fatal("no state of the mount")
	}
	waited := make(chan error, 1)
	go func() { waited <- increment(second, "after") }()
	v.ask("freeze")
	must(t, unix.Kill(st.PID, unix.SIGSTOP))
	time.Sleep(serverOptions().Lease + time.Second)
	v.ask("thaw")
	time.Sleep(300 * time.Millisecond)
	must(t, unix.Kill(st.PID, unix.SIGCONT))
	must(t, errors.Join(tx.Commit(), <-waited))
}

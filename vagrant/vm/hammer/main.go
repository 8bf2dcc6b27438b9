// Command hammer increments a counter in an SQLite database, which other hosts
// increment at the same time.
//
//	hammer DIR HOST
//
// creates the file HOST.began in DIR after its first transaction, and goes on until there is a file "stop". It prints how
// many transactions were committed, the longest one, and the longest wait for the server. Without HOST it checks the
// database: it prints the counter, which must be the sum of what all hosts have printed.
package main

import (
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"time"

	_ "modernc.org/sqlite"
)

// Result is the output.
type Result struct {
	Transactions int     `json:"transactions"`
	Transaction  longest `json:"transaction"` // includes the wait for the locks of other hosts
	Stall        longest `json:"stall"`       // of a request that needs no lock
}

// longest is the longest of several calls.
type longest struct {
	Began time.Time     `json:"began"`
	Took  time.Duration `json:"took"`
}

func (l *longest) measure(f func() error) error {
	began := time.Now()
	err := f()
	if took := time.Since(began); took > l.Took {
		*l = longest{began, took}
	}
	return err
}

func main() {
	out, err := run(os.Args[1:])
	if err == nil {
		err = json.NewEncoder(os.Stdout).Encode(out)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "hammer:", err)
		os.Exit(1)
	}
}

func run(args []string) (out Result, err error) {
	if len(args) != 1 && len(args) != 2 {
		return out, errors.New("want: DIR [HOST]")
	}
	db, err := sql.Open("sqlite", "file:"+args[0]+"/hammer.db?_pragma=busy_timeout(300000)&_pragma=journal_mode(DELETE)&_pragma=synchronous(FULL)&_txlock=immediate")
	if err != nil {
		return out, err
	}
	defer db.Close()
	db.SetMaxOpenConns(1)
	if len(args) == 1 {
		return check(db)
	}
	return hammer(db, args[0], args[1])
}

func hammer(db *sql.DB, dir, host string) (out Result, err error) {
	err = out.Transaction.measure(func() error {
		_, err := db.Exec("create table if not exists log (n integer, id text primary key); create index if not exists numbers on log (n)")
		return err
	})
	var stall longest
	stopped := make(chan error, 1)
	go func() { stopped <- await(dir+"/stop", &stall) }()
	for ; err == nil && len(stopped) == 0; out.Transactions++ {
		err = out.Transaction.measure(func() error { return increment(db, fmt.Sprintf("%s-%d", host, out.Transactions)) })
		if err == nil && out.Transactions == 0 {
			err = os.WriteFile(dir+"/"+host+".began", nil, 0o644)
		}
	}
	if err != nil {
		return out, fmt.Errorf("transaction %d: %w", out.Transactions, err)
	}
	err = <-stopped
	out.Stall = stall
	return out, err
}

// await returns when a file is there. Neither client of volumes caches for long that it is not.
func await(file string, stall *longest) error {
	for end := time.Now().Add(10 * time.Minute); ; time.Sleep(250 * time.Millisecond) {
		err := stall.measure(func() error { _, err := os.Stat(file); return err })
		if !errors.Is(err, os.ErrNotExist) || time.Now().After(end) {
			return err
		}
	}
}

// increment reads the counter and writes the next number, so that two hosts that
// do not exclude each other leave a gap.
func increment(db *sql.DB, id string) error {
	tx, err := db.Begin()
	if err != nil {
		return err
	}
	defer tx.Rollback()
	var n int
	if err := tx.QueryRow("select coalesce(max(n), 0) from log").Scan(&n); err != nil {
		return err
	}
	if _, err := tx.Exec("insert into log values (?, ?)", n+1, id); err != nil {
		return err
	}
	return tx.Commit()
}

func check(db *sql.DB) (out Result, err error) {
	var highest int
	var verdict string
	if err := db.QueryRow("select count(*), max(n) from log").Scan(&out.Transactions, &highest); err != nil {
		return out, err
	}
	if err := db.QueryRow("pragma integrity_check").Scan(&verdict); err != nil {
		return out, err
	}
	if verdict != "ok" || highest != out.Transactions {
		return out, fmt.Errorf("%d transactions, but the counter is %d; integrity check: %s", out.Transactions, highest, verdict)
	}
	return out, nil
}

// Command hammer increments a counter in an SQLite database, which other hosts
// increment at the same time. It prints how many transactions were committed, the
// longest one, and the longest wait for the server. With the duration 0 it checks the database: it prints the
// counter, which must be the sum of what all hosts have printed.
package main

import (
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"

	_ "modernc.org/sqlite"
)

// Result is the output.
type Result struct {
	Transactions int     `json:"transactions"`
	Transaction  longest `json:"transaction"` // includes the wait for the locks of other hosts
	Stall        longest `json:"stall"`       // of statfs(2), which always asks the server
}

// longest is the longest of several calls.
type longest struct {
	Began time.Time     `json:"began"`
	Took  time.Duration `json:"took"`
}

// repeat calls f until it fails or the end has come.
func (l *longest) repeat(end time.Time, pause time.Duration, f func() error) error {
	for ; time.Now().Before(end); time.Sleep(pause) {
		began := time.Now()
		if err := f(); err != nil {
			return err
		}
		if took := time.Since(began); took > l.Took {
			*l = longest{began, took}
		}
	}
	return nil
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
	if len(args) != 3 {
		return out, fmt.Errorf("want: FILE HOST DURATION")
	}
	length, err := time.ParseDuration(args[2])
	if err != nil {
		return out, err
	}
	db, err := sql.Open("sqlite", "file:"+args[0]+"?_pragma=busy_timeout(300000)&_pragma=journal_mode(DELETE)&_pragma=synchronous(FULL)&_txlock=immediate")
	if err != nil {
		return out, err
	}
	defer db.Close()
	db.SetMaxOpenConns(1)
	if length == 0 {
		return check(db)
	}
	if _, err := db.Exec("create table if not exists log (n integer, id text primary key); create index if not exists numbers on log (n)"); err != nil {
		return out, err
	}
	end, watched := time.Now().Add(length), make(chan error)
	go func() {
		watched <- out.Stall.repeat(end, 250*time.Millisecond, func() error { return syscall.Statfs(args[0], new(syscall.Statfs_t)) })
	}()
	err = out.Transaction.repeat(end, 0, func() error {
		out.Transactions++
		return increment(db, fmt.Sprintf("%s-%d", args[1], out.Transactions))
	})
	if err != nil {
		err = fmt.Errorf("transaction %d: %w", out.Transactions, err)
	}
	err = errors.Join(err, os.NewSyscallError("statfs", <-watched))
	return out, err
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

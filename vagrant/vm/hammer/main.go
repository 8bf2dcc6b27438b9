// Command hammer increments a counter in an SQLite database, which other hosts
// increment at the same time. It prints how many transactions were committed and
// the longest one. With the duration 0 it checks the database: it prints the
// counter, which must be the sum of what all hosts have printed.
package main

import (
	"database/sql"
	"encoding/json"
	"fmt"
	"os"
	"time"

	_ "modernc.org/sqlite"
)

// Result is the output.
type Result struct {
	Transactions int           `json:"transactions"`
	Longest      time.Duration `json:"longest"`
	LongestFrom  time.Duration `json:"longest_from"` // since the first one began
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
	for began := time.Now(); time.Since(began) < length; out.Transactions++ {
		at := time.Now()
		if err := increment(db, fmt.Sprintf("%s-%d", args[1], out.Transactions)); err != nil {
			return out, fmt.Errorf("transaction %d: %w", out.Transactions, err)
		}
		if took := time.Since(at); took > out.Longest {
			out.Longest, out.LongestFrom = took, at.Sub(began)
		}
	}
	return out, nil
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

#!/bin/sh
# github.com/hashicorp/go-memdb v1.3.5, a StringFieldIndex that is not unique.
#
# Expected: Get with the value "web" returns the rows whose field is "web".
# Seen:     it also returns those whose field continues with a zero byte, such as
#           "web\x00old". The index ends each value with that byte, and a lookup
#           is a scan for that prefix. For the same reason the prefix "web\x00"
#           finds the row "web", which is shorter than it. A state machine that
#           replaces the library must do the same to apply an old log in the
#           same way.
# Output:   value ["web" "web\x00old"], prefix ["web" "web\x00old"]
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOFLAGS=-mod=mod
cat >go.mod <<'MOD'
module finding
go 1.27
require github.com/hashicorp/go-memdb v1.3.5
MOD
cat >main.go <<'GO'
package main

import (
	"fmt"

	"github.com/hashicorp/go-memdb"
)

type row struct{ ID, Service string }

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func main() {
	db := must(memdb.NewMemDB(&memdb.DBSchema{Tables: map[string]*memdb.TableSchema{"rows": {Name: "rows", Indexes: map[string]*memdb.IndexSchema{
		"id":      {Name: "id", Unique: true, Indexer: &memdb.StringFieldIndex{Field: "ID"}},
		"service": {Name: "service", Indexer: &memdb.StringFieldIndex{Field: "Service"}},
	}}}}))
	tx := db.Txn(true)
	for i, service := range []string{"web", "web\x00old", "webshop"} {
		must(0, tx.Insert("rows", &row{fmt.Sprint(i), service}))
	}
	find := func(index, value string) (out []string) {
		it := must(tx.Get("rows", index, value))
		for r := it.Next(); r != nil; r = it.Next() {
			out = append(out, r.(*row).Service)
		}
		return out
	}
	fmt.Printf("value %q, prefix %q\n", find("service", "web"), find("service_prefix", "web\x00"))
}
GO
got=$(go run .)
printf '%s\n' "$got"
[ "$got" = 'value ["web" "web\x00old"], prefix ["web" "web\x00old"]' ]

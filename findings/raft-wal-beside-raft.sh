#!/bin/sh
# github.com/hashicorp/raft v1.8.0 and github.com/hashicorp/raft-wal v0.4.2, its log store.
#
# Expected: a program that builds with raft 1.7.3 and this store builds with the next minor release, too.
# Seen:     raft 1.8.0 requires hashicorp/go-metrics 0.7.0, which has removed the package compat, and raft-wal
#           imports that. The program builds if go.mod replaces go-metrics by 0.6.1, which has both packages.
# Output:   raft v1.7.3: builds
#           raft v1.8.0: go-metrics/compat is missing
#           raft v1.8.0 with go-metrics v0.6.1: builds
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOFLAGS=-mod=mod
cat >main.go <<'GO'
package main

import (
	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
)

var _ raft.LogStore = (*wal.WAL)(nil)

func main() {}
GO
# build VERSION [LINE]: with this version of raft, and one more line in go.mod.
build() {
	printf 'module finding\ngo 1.27\nrequire github.com/hashicorp/raft-wal v0.4.2\nrequire github.com/hashicorp/raft %s\n%s\n' "$1" "${2:-}" >go.mod
	if go build -o program . 2>log; then echo builds
	elif grep -q 'go-metrics/compat' log; then echo "go-metrics/compat is missing"
	else cat log; fi
}
seen="raft v1.7.3: $(build v1.7.3)
raft v1.8.0: $(build v1.8.0)
raft v1.8.0 with go-metrics v0.6.1: $(build v1.8.0 'replace github.com/hashicorp/go-metrics => github.com/hashicorp/go-metrics v0.6.1')"
echo "$seen"
[ "$seen" = "raft v1.7.3: builds
raft v1.8.0: go-metrics/compat is missing
raft v1.8.0 with go-metrics v0.6.1: builds" ] || { echo "this has changed" >&2; exit 1; }

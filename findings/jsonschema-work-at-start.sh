#!/bin/sh
# github.com/santhosh-tekuri/jsonschema/v6 v6.0.2, which programs get with
# github.com/compose-spec/compose-go/v2 and others.
#
# Expected: a program that only imports the package, and validates nothing, pays
#           nothing for it when it starts.
# Seen:     package initialization compiles the meta-schemas of all drafts, with
#           tens of thousands of allocations. In a command line tool that starts in
#           a few milliseconds this is a large part of every call.
# Output:   more than 10000 allocations before main
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOFLAGS=-mod=mod
cat >go.mod <<'MOD'
module finding
go 1.27
require github.com/santhosh-tekuri/jsonschema/v6 v6.0.2
MOD
cat >main.go <<'GO'
package main

import _ "github.com/santhosh-tekuri/jsonschema/v6"

func main() {}
GO
go build -o program . 2>log || { cat log >&2; exit 1; }
GODEBUG=inittrace=1 ./program 2>trace
allocations=$(awk '$2 ~ /santhosh-tekuri.jsonschema.v6$/ { for (i = 3; i < NF; i++) if ($(i + 1) ~ /^allocs/) print $i }' trace)
echo "${allocations:-0} allocations before main" >&2
[ "${allocations:-0}" -gt 10000 ] || { echo "this has changed" >&2; exit 1; }
echo "more than 10000 allocations before main"

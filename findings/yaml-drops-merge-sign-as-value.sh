#!/bin/sh
# go.yaml.in/yaml/v4 v4.0.0, with which compose-go v2.18.0 reads files.
#
# Expected: a plain << that is a value, and no key, is the text "<<", as in v3. Otherwise it is an error.
# Seen:     it is left out without an error: a list gets shorter, and a mapping loses the key. So a command
#           such as [sh, -c, cat, <<, END] loses an argument. With quotes it stays.
# Output:   v3: [a << b] map[k:<<] <nil>
#           v4: [a b] map[] <nil>
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOFLAGS=-mod=mod
cat >go.mod <<'MOD'
module finding
go 1.27
require go.yaml.in/yaml/v3 v3.0.6
require go.yaml.in/yaml/v4 v4.0.0
MOD
cat >main.go <<'GO'
package main

import (
	"fmt"

	v3 "go.yaml.in/yaml/v3"
	v4 "go.yaml.in/yaml/v4"
)

func show(version string, unmarshal func([]byte, any) error) {
	var doc map[string]any
	err := unmarshal([]byte("list: [a, <<, b]\nmapping: {k: <<}\n"), &doc)
	fmt.Println(version, doc["list"], doc["mapping"], err)
}

func main() {
	show("v3:", v3.Unmarshal)
	show("v4:", v4.Unmarshal)
}
GO
go build -o program . 2>log || { cat log >&2; exit 1; }
seen=$(./program)
echo "$seen"
[ "$seen" = "v3: [a << b] map[k:<<] <nil>
v4: [a b] map[] <nil>" ] || { echo "this has changed" >&2; exit 1; }

#!/bin/sh
# github.com/compose-spec/compose-go/v2 v2.18.0, the loader of compose files.
#
# Expected: a variable has the text that the file has, as in a shell.
# Seen:     what has no quotes is read as YAML's number, date or truth value and
#           written again. An account number becomes a floating point number, a
#           file mode loses its base, version 1.10 becomes 1.1 (labels too).
# Output:   the table at the end of this script.
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOFLAGS=-mod=mod
cat >go.mod <<'MOD'
module finding
go 1.27
require github.com/compose-spec/compose-go/v2 v2.18.0
MOD
cat >compose.yaml <<'YAML'
name: shop
services:
  web:
    image: shop
    environment:
      ACCOUNT: 012345678901
      MODE: 01234
      RELEASED: 2024-01-02
      STRICT: TRUE
      VERSION: 1.10
    labels:
      version: 1.10
YAML
cat >main.go <<'GO'
package main

import (
	"context"
	"fmt"
	"log"
	"maps"
	"slices"

	"github.com/compose-spec/compose-go/v2/loader"
	"github.com/compose-spec/compose-go/v2/types"
)

func main() {
	p, err := loader.LoadWithContext(context.Background(), types.ConfigDetails{WorkingDir: ".",
		ConfigFiles: []types.ConfigFile{{Filename: "compose.yaml"}}})
	if err != nil {
		log.Fatal(err)
	}
	web := p.Services["web"]
	for _, name := range slices.Sorted(maps.Keys(web.Environment)) {
		fmt.Printf("%s=%s\n", name, *web.Environment[name])
	}
	fmt.Printf("label version=%s\n", web.Labels["version"])
}
GO
got=$(go run . 2>log) || { cat log >&2; exit 1; }
echo "$got"
want='ACCOUNT=1.2345678901e+10
MODE=668
RELEASED=2024-01-02 00:00:00 +0000 UTC
STRICT=true
VERSION=1.1
label version=1.1'
[ "$got" = "$want" ] || { echo "this has changed" >&2; exit 1; }

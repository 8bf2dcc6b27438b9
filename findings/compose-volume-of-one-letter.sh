#!/bin/sh
# github.com/compose-spec/compose-go/v2 v2.18.0, the loader of compose files.
#
# Expected: `v:/data` mounts the declared volume v at /data, as `db:/data` does.
# Seen:     a name of one letter is read as a drive of Windows, also on Linux.
#           There is no error: the service gets a volume without a name, or
#           with `:ro` a directory of the host at the path "ro".
# Output:   db:/data -> volume "db" at "/data"
#           v:/data -> volume "" at "v:/data"
#           v:/data:ro -> bind "v:/data" at "ro"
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
cat >main.go <<'GO'
package main

import (
	"context"
	"fmt"
	"log"

	"github.com/compose-spec/compose-go/v2/loader"
	"github.com/compose-spec/compose-go/v2/types"
)

func main() {
	for _, mount := range []string{"db:/data", "v:/data", "v:/data:ro"} {
		file := fmt.Sprintf("{name: shop, services: {web: {image: shop, volumes: [%q]}}, volumes: {db: {}, v: {}}}", mount)
		p, err := loader.LoadWithContext(context.Background(), types.ConfigDetails{WorkingDir: ".",
			ConfigFiles: []types.ConfigFile{{Filename: "compose.yaml", Content: []byte(file)}}})
		if err != nil {
			log.Fatal(err)
		}
		v := p.Services["web"].Volumes[0]
		fmt.Printf("%s -> %s %q at %q\n", mount, v.Type, v.Source, v.Target)
	}
}
GO
got=$(go run . 2>log) || { cat log >&2; exit 1; }
echo "$got"
want='db:/data -> volume "db" at "/data"
v:/data -> volume "" at "v:/data"
v:/data:ro -> bind "v:/data" at "ro"'
[ "$got" = "$want" ] || { echo "this has changed" >&2; exit 1; }

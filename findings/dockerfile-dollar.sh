#!/bin/sh
# github.com/moby/buildkit v0.26.2, the parser of variables in Dockerfiles.
#
# Expected: $$ stands for one dollar sign, as in compose files and Makefiles, or
#           stays as it is.
# Seen:     both dollar signs are gone and the text behind them stays. Only a
#           backslash protects one, which compose files do not know: the same
#           value cannot be copied from one file to the other.
# Output:   pa$$word becomes paword
#           pa\$word becomes pa$word
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOFLAGS=-mod=mod
cat >go.mod <<'MOD'
module finding
go 1.27
require github.com/moby/buildkit v0.26.2
MOD
cat >main.go <<'GO'
package main

import (
	"fmt"
	"log"

	"github.com/moby/buildkit/frontend/dockerfile/shell"
)

func main() {
	for _, word := range []string{`pa$$word`, `pa\$word`} {
		out, _, err := shell.NewLex('\\').ProcessWord(word, shell.EnvsFromSlice(nil))
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("%s becomes %s\n", word, out)
	}
}
GO
got=$(go run . 2>log) || { cat log >&2; exit 1; }
echo "$got"
want='pa$$word becomes paword
pa\$word becomes pa$word'
[ "$got" = "$want" ] || { echo "this has changed" >&2; exit 1; }

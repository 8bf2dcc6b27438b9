#!/bin/sh
# github.com/caddyserver/certmagic v0.25.6, certificates by ACME.
#
# Expected: whoever sets DefaultACME.CA to the address of an internal authority
#           has named the only one that is asked.
# Seen:     the issuer keeps a second address for trying again after a failure,
#           and that is still a public one (DefaultACME.TestCA). Names that were
#           meant for the internal authority are sent there. An ACMEIssuer that
#           names its CA itself has no such second address.
# Output:   by default settings: https://ca.example/directory, then a public one
#           by its own settings: https://ca.example/directory, then none
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOFLAGS=-mod=mod
cat >go.mod <<'MOD'
module finding
go 1.27
require github.com/caddyserver/certmagic v0.25.6
MOD
cat >main.go <<'GO'
package main

import (
	"fmt"

	"github.com/caddyserver/certmagic"
)

const authority = "https://ca.example/directory"

func main() { // asks nobody: it only reads the settings of the issuers
	own := certmagic.NewACMEIssuer(certmagic.NewDefault(), certmagic.ACMEIssuer{CA: authority})
	certmagic.DefaultACME.CA = authority
	byDefault := certmagic.NewACMEIssuer(certmagic.NewDefault(), certmagic.ACMEIssuer{})
	show("by default settings", byDefault)
	show("by its own settings", own)
}

func show(how string, i *certmagic.ACMEIssuer) {
	second := "none"
	if i.TestCA != "" && i.TestCA != authority {
		second = "a public one"
	}
	fmt.Printf("%s: %s, then %s\n", how, i.CA, second)
}
GO
got=$(go run . 2>log) || { cat log >&2; exit 1; }
echo "$got"
want='by default settings: https://ca.example/directory, then a public one
by its own settings: https://ca.example/directory, then none'
[ "$got" = "$want" ] || { echo "this has changed" >&2; exit 1; }

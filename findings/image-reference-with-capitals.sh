#!/bin/sh
# github.com/distribution/reference v0.7.0, which reads image names for Docker,
# containerd and others.
#
# Expected: MyOrg/app is refused, since names of repositories are lower case, as
#           myorg/App is.
# Seen:     a first part with a capital letter is taken for the host name of a
#           registry: the image is asked for at the machine "MyOrg", and the
#           error that users get speaks of DNS, not of spelling.
# Output:   MyOrg/app: registry MyOrg, repository app
#           myorg/app: registry docker.io, repository myorg/app
#           myorg/App: refused
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOFLAGS=-mod=mod
cat >go.mod <<'MOD'
module finding
go 1.27
require github.com/distribution/reference v0.7.0
MOD
cat >main.go <<'GO'
package main

import (
	"fmt"

	"github.com/distribution/reference"
)

func main() {
	for _, name := range []string{"MyOrg/app", "myorg/app", "myorg/App"} {
		ref, err := reference.ParseNormalizedNamed(name)
		if err != nil {
			fmt.Printf("%s: refused\n", name)
			continue
		}
		fmt.Printf("%s: registry %s, repository %s\n", name, reference.Domain(ref), reference.Path(ref))
	}
}
GO
got=$(go run . 2>log) || { cat log >&2; exit 1; }
echo "$got"
want='MyOrg/app: registry MyOrg, repository app
myorg/app: registry docker.io, repository myorg/app
myorg/App: refused'
[ "$got" = "$want" ] || { echo "this has changed" >&2; exit 1; }

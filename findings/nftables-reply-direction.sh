#!/bin/sh
# github.com/google/nftables v0.3.0, rules for the packet filter of Linux.
# Needs root (for a network namespace of its own) and the program nft.
#
# Expected: expr.Ct with Direction 1 loads an address of a connection's reply
#           direction, as `ct reply ip daddr` does.
# Seen:     the rule is accepted, and loads that of the original direction. The
#           library sends the direction as four bytes, the highest first; the
#           kernel wants one byte, and takes the first. Its log then says
#           "attribute type 3 has an invalid length", also for Direction 0.
# Later:    v0.4.0 sends one byte.
# Output:   Direction 0: ct original
#           Direction 1: ct original
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOFLAGS=-mod=mod
cat >go.mod <<'MOD'
module finding
go 1.27
require github.com/google/nftables v0.3.0
MOD
cat >main.go <<'GO'
package main

import (
	"fmt"
	"log"
	"os/exec"
	"regexp"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
)

func main() {
	for direction := range uint32(2) {
		c := new(nftables.Conn)
		c.FlushRuleset()
		table := c.AddTable(&nftables.Table{Name: "finding", Family: nftables.TableFamilyIPv4})
		c.AddRule(&nftables.Rule{Table: table, Chain: c.AddChain(&nftables.Chain{Name: "unused", Table: table}), Exprs: []expr.Any{
			&expr.Ct{Key: expr.CtKeyDST, Direction: direction, Register: 1},
			&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{192, 0, 2, 1}},
		}})
		if err := c.Flush(); err != nil {
			log.Fatal(err)
		}
		rules, err := exec.Command("nft", "list", "ruleset").Output()
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("Direction %d: %s\n", direction, regexp.MustCompile(`ct \w+`).Find(rules))
	}
}
GO
go build -o finding . 2>log || { cat log >&2; exit 1; }
got=$(unshare --net ./finding)
echo "$got"
want='Direction 0: ct original
Direction 1: ct original'
[ "$got" = "$want" ] || { echo "this has changed" >&2; exit 1; }

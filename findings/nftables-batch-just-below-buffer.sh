#!/bin/sh
# github.com/google/nftables v0.4.0, rules for the packet filter of Linux.
# Needs root (for a network namespace of its own).
#
# Expected: Flush enlarges the socket's buffer as needed, so a set can have any
#           number of addresses.
# Seen:     it fails with "message too long" for four numbers in a row, and
#           works for smaller and for larger ones. Their batch is just below
#           net.core.wmem_default, so the buffer stays as it is; but the library
#           does not count the batch's first and last message, and the kernel
#           wants 32 bytes more. With the usual 212992 bytes, these are sets
#           of 13287 to 13290 addresses.
# Output:   some sizes work
#           4 sizes fail: message too long
#           some sizes work
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOFLAGS=-mod=mod
cat >go.mod <<'MOD'
module finding
go 1.27
require github.com/google/nftables v0.4.0
MOD
cat >main.go <<'GO'
package main

import (
	"encoding/binary"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"syscall"

	"github.com/google/nftables"
)

func load(addresses int) error {
	c := new(nftables.Conn)
	c.FlushRuleset()
	table := c.AddTable(&nftables.Table{Name: "finding", Family: nftables.TableFamilyIPv4})
	var elements []nftables.SetElement
	for i := range uint32(addresses) {
		elements = append(elements, nftables.SetElement{Key: binary.BigEndian.AppendUint32(nil, 10<<24+i)})
	}
	return errors.Join(c.AddSet(&nftables.Set{Table: table, Name: "s", KeyType: nftables.TypeIPAddr}, elements), c.Flush())
}

func main() {
	buffer, err := strconv.Atoi(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	fits := buffer / 16 // bytes for an address
	for n := fits - 100; n < fits+10; n++ {
		switch err := load(n); {
		case err == nil:
			fmt.Println("works")
		case errors.Is(err, syscall.EMSGSIZE):
			fmt.Println(syscall.EMSGSIZE)
		default:
			log.Fatal(err)
		}
	}
}
GO
go build -o finding . 2>log || { cat log >&2; exit 1; }
unshare --net ./finding "$(cat /proc/sys/net/core/wmem_default)" >results
got=$(uniq -c results | sed -E 's/^ *[0-9]+ works/some sizes work/; s/^ *([0-9]+) (.*)/\1 sizes fail: \2/')
echo "$got"
want='some sizes work
4 sizes fail: message too long
some sizes work'
[ "$got" = "$want" ] || { echo "this has changed" >&2; exit 1; }

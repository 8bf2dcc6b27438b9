#!/bin/sh
# IPv6 of Linux 6.18.44 (and of Debian's 6.1.0-61), with iproute2 6.1.0. Needs root on Debian 12. It installs nothing.
#
# Expected: as with IPv4, adding an address with a lifetime and deleting it again leaves the routes as they were.
# Seen:     1. On a link whose own address has a lifetime too, as from SLAAC, the route to the network gets the lifetime
#              of the second address. After that the network is unreachable, although the first address is valid.
#           2. On the loopback interface the route to the address gets no lifetime, and stays after the address has gone.
#           The flag noprefixroute prevents both.
# Output:   plain: network unreachable, routes by lo 1
#           noprefixroute: network reachable, routes by lo 0
set -eu
if [ "${1:-}" = inside ]; then
	ip link add eth0 type veth peer name other
	for link in lo other eth0; do ip link set $link up; done
	ip addr add 2001:db8::1/64 dev eth0 nodad valid_lft 3600 preferred_lft 3600
	for address in '2001:db8::100/64 dev eth0' '2001:db8:1::100/128 dev lo'; do
		ip addr add $address nodad valid_lft 2 preferred_lft 2 ${2#plain}
		ip addr del $address
	done
	sleep 4
	ip route get 2001:db8::2 >/dev/null 2>&1 && network=reachable || network=unreachable
	echo "$2: network $network, routes by lo $(ip -6 route show 2001:db8:1::100 | wc -l)"
	exit
fi
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
(cd "$dir" && apt-get -qq download iproute2=6.1.0-3 2>/dev/null && dpkg -x ./*.deb .)
for flag in plain noprefixroute; do PATH=$dir/bin:$PATH unshare --net sh "$0" inside $flag; done | tee "$dir/got"
diff - "$dir/got" <<END
plain: network unreachable, routes by lo 1
noprefixroute: network reachable, routes by lo 0
END

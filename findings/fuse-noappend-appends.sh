#!/bin/sh
# FUSE of Linux 7.3, with bindfs 1.14.7. Needs root on Debian 12, Linux 6.9 or later, and Python 3. It installs nothing.
#
# Expected: pwritev2(2) with RWF_NOAPPEND writes at its offset although the file is open for appending, or fails.
# Seen:     the kernel accepts the flag, but does not tell the FUSE process, which still sees O_APPEND. The call succeeds, and
#           the data is at the end of the file. In the directory below the mount it is at the offset.
# Output:   directory: aXc, mount: abcX
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
apt-get -qq download bindfs=1.14.7-1 libfuse2 2>/dev/null
for deb in *.deb; do dpkg -x "$deb" .; done
LD_LIBRARY_PATH=$(echo "$dir"/lib/*-linux-*)
export LD_LIBRARY_PATH
cat >write.py <<'PY'
import os, sys

RWF_NOAPPEND = 0x20
fd = os.open(sys.argv[1], os.O_CREAT | os.O_WRONLY | os.O_APPEND)
os.write(fd, b"abc")
assert os.pwritev(fd, [b"X"], 1, RWF_NOAPPEND) == 1
PY
mkdir below mount
python3 write.py below/direct
unshare --mount sh -euc 'usr/bin/bindfs below mount; trap "umount mount" EXIT; python3 write.py mount/mounted'
got="directory: $(cat below/direct), mount: $(cat below/mounted)"
echo "Linux $(uname -r): $got"
[ "$got" = 'directory: aXc, mount: abcX' ] || { echo "this has changed" >&2; exit 1; }

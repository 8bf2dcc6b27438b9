#!/bin/sh
# sftp-server of OpenSSH 9.2p1, a directory whose names can be read, but not their attributes.
#
# Expected: the listing has the names, as that of ls(1), or it fails.
# Seen:     each file for which lstat(2) fails is left out, and the listing succeeds. A client cannot tell that from a
#           directory without those files, whatever the error was.
# Output:   mode 755: ls has 2, sftp has 2 and exits with 0
#           mode 744: ls has 2, sftp has 0 and exits with 0
#
# Needs root on Debian 12, with openssh-client. It installs nothing.
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
chmod 755 .
apt-get -qq download openssh-sftp-server=1:9.2p1-2+deb12u10 2>/dev/null
dpkg -x ./*.deb .
mkdir files
touch files/first files/second
as_nobody() { setpriv --reuid nobody --regid nogroup --clear-groups "$@"; }
got=$(for mode in 755 744; do
	chmod $mode files
	code=0
	echo '@ls -1 files' | as_nobody sftp -q -b - -D "$dir/usr/lib/openssh/sftp-server" >listed || code=$?
	echo "mode $mode: ls has $(as_nobody ls files | wc -l), sftp has $(wc -l <listed) and exits with $code"
done)
echo "$got"
[ "$got" = "mode 755: ls has 2, sftp has 2 and exits with 0
mode 744: ls has 2, sftp has 0 and exits with 0" ] || { echo "this has changed" >&2; exit 1; }

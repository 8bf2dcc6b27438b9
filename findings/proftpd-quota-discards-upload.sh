#!/bin/sh
# ProFTPD 1.3.8 with mod_sftp and a hard limit of mod_quotatab, an upload that exceeds the limit.
#
# Expected: a write or the close fails, so that the client knows that the file is not stored.
# Seen:     all requests succeed, and the server deletes the file. sftp -b, which ends at the first error, exits with 0.
#           With a soft limit the file stays, and the next upload is refused.
# Output:   hard: first 0, second 0, third 0; stored: first
#           soft: first 0, second 0, third 1; stored: first second
#
# Needs root on Debian 12, with openssh-client and perl. It installs nothing.
set -eu
dir=$(mktemp -d)
server=
trap '[ -z "$server" ] || kill "$server"; rm -rf "$dir"' EXIT
cd "$dir"
chmod 755 .
version=1.3.8+dfsg-4+deb12u5
apt-get -qq download proftpd-core=$version proftpd-mod-crypto=$version \
	libhiredis0.14 libmemcached11 libmemcachedutil2 libhashkit2 libpcre2-posix3 libsodium23 libsasl2-2 2>/dev/null
for deb in *.deb; do dpkg -x "$deb" .; done
LD_LIBRARY_PATH=$(echo "$dir"/usr/lib/*-linux-*)
export LD_LIBRARY_PATH
ssh-keygen -q -t rsa -m PEM -N '' -f key
ssh-keygen -e -f key.pub >authorized
echo "user:x:4101:4101::$dir/home:/bin/sh" >passwd
chmod 600 passwd
head -c 300000 /dev/zero >file
cat >conf <<END
ModulePath $dir/usr/lib/proftpd
LoadModule mod_sftp.c
LoadModule mod_quotatab.c
LoadModule mod_quotatab_file.c
DefaultAddress 127.0.0.1
SocketBindTight on
UseIPv6 off
Port 17071
User nobody
Group nogroup
PidFile $dir/pid
ScoreboardFile $dir/scoreboard
DelayTable none
WtmpLog off
AuthUserFile $dir/passwd
AuthOrder mod_auth_file.c
SFTPEngine on
SFTPHostKey $dir/key
SFTPDHParamFile $dir/etc/proftpd/dhparams.pem
SFTPAuthorizedUserKeys file:$dir/authorized
QuotaEngine on
QuotaLimitTable file:$dir/limit
QuotaTallyTable file:$dir/tally
END

for kind in hard soft; do
	rm -rf home limit tally
	install -d -o 4101 home
	for table in limit tally; do usr/sbin/ftpquota --create-table --type=$table --table-path=$table; done
	usr/sbin/ftpquota --add-record --type=limit --table-path=limit --name=user --quota-type=user --limit-type=$kind --bytes-upload=400000
	usr/sbin/proftpd -n -c "$dir/conf" >log 2>&1 &
	server=$!
	codes=
	for name in first second third; do
		code=0
		echo "put file $name" | sftp -b - -F none -i key -P 17071 -o ConnectionAttempts=5 -o StrictHostKeyChecking=no \
			-o UserKnownHostsFile=known user@127.0.0.1 >/dev/null 2>&1 || code=$?
		codes="${codes:+$codes, }$name $code"
	done
	echo "$kind: $codes; stored: $(cd home && echo *)" >>got
	kill "$server"
	wait "$server" || true
	server=
done
cat got
diff - got <<END
hard: first 0, second 0, third 0; stored: first
soft: first 0, second 0, third 1; stored: first second
END

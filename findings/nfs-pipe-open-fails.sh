#!/bin/sh
# Linux 6.12.124 as NFS server and client, in QEMU. Needs Debian 12 on amd64, with qemu-system-x86, cpio and kmod. It installs nothing.
#
# Expected: a named pipe on an NFS mount can be opened, with each version of the protocol.
# Seen:     with NFSv4.1 the first open(2) of a pipe fails with EIO if nobody on that client has looked at its name. The client
#           sends OPEN, the server answers as RFC 8881 says (NFS4ERR_WRONG_TYPE), and the client does not know that status.
#           After a stat(2) it works. With NFSv4.0 the status is NFS4ERR_SYMLINK, and the client looks the name up.
# Output:   4.0: first ok, after stat ok; 4.1: first Input/output error, after stat ok
set -eu
linux=6.12.124+deb12-cloud-amd64
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
apt-get -qq download "linux-image-$linux" busybox-static nfs-kernel-server=1:2.6.2-4+deb12u1 2>/dev/null
# shellcheck disable=SC2046
apt-get -qq download $(apt-cache depends --recurse --important nfs-kernel-server | grep '^lib' | grep -v 'python\|perl') 2>/dev/null
dpkg -x linux-image-*.deb kernel
rm linux-image-*.deb
for deb in *.deb; do dpkg -x "$deb" root; done
rm -rf root/usr/share
depmod -b kernel "$linux"
mkdir root/modules
n=10
for module in $(modprobe -d kernel -S "$linux" --show-depends -a nfsd nfsv4 | awk '$1 == "insmod" && !seen[$2]++ { print $2 }'); do
	xz -dcf "$module" >"root/modules/$((n += 1)).ko"
done
cat >root/init <<'INIT'
#!/bin/busybox sh
/bin/busybox --install -s /bin
export PATH=/usr/sbin:/sbin:/bin
mkdir -p /proc /export /mnt /var/lib/nfs /run
touch /var/lib/nfs/etab
mount -t proc proc /proc
for module in /modules/*; do insmod "$module"; done
mount -t nfsd nfsd /proc/fs/nfsd
mount -t tmpfs tmpfs /export
mkfifo /export/pipe
ip link set lo up
exportfs -i -o rw,fsid=0,no_root_squash 127.0.0.1:/export
rpc.mountd -N 3 -u
rpc.nfsd -p 2049 -N 3 -G 10 -L 10
sleep 12 # the grace period
try() { if out=$(sh -c ': <>/mnt/pipe' 2>&1); then echo ok; else echo "${out##*: }"; fi; }
for version in 4.0 4.1; do
	mount -t nfs4 -o "vers=$version,addr=127.0.0.1,clientaddr=127.0.0.1" 127.0.0.1:/ /mnt || continue
	echo "result $version: first $(try), after stat $(stat /mnt/pipe >/dev/null && try)"
	umount /mnt
done
poweroff -f
INIT
chmod +x root/init
(cd root && find . | cpio --quiet -o -H newc) >initrd
timeout 300 qemu-system-x86_64 -m 1024 -nographic -no-reboot -nic none -kernel kernel/boot/vmlinuz-* -initrd initrd \
	-append 'console=ttyS0 quiet panic=-1' </dev/null >console
got=$(tr -d '\r' <console | sed -n 's/^.*result //p' | paste -sd';' | sed 's/;/; /')
echo "Linux $linux: $got"
[ "$got" = '4.0: first ok, after stat ok; 4.1: first Input/output error, after stat ok' ] || { tail -20 console; echo "this has changed"; exit 1; } >&2

#!/bin/sh
# github.com/containerd/containerd/v2 v2.4.4 with its overlayfs snapshotter on ext4
# (root, Linux with loop devices, e2fsprogs, python3).
#
# An image with a file of 5 bytes is imported; a pull unpacks in the same way. Then
# the file system stops without writing its cache, as in a power cut.
#
# Expected: the image is whole, or not unpacked. At least a second import mends it.
# Seen:     containerd syncs its record of the layer, but not the files. The image
#           counts as complete and unpacked, its file is empty, and stays so.
#           The option --sync-fs, which is off by default, prevents that.
# Output:   default: complete, unpacked true, 0 bytes after a second import
#           --sync-fs: complete, unpacked true, 5 bytes after a second import
set -eu
dir=$(mktemp -d)
pid=
stop() { [ -z "$pid" ] || { kill -9 "$pid"; wait "$pid" 2>/dev/null || true; pid=; }; umount "$dir/fs" 2>/dev/null || true; }
trap 'stop; rm -rf "$dir"' EXIT
cd "$dir"
cat >go.mod <<'MOD'
module finding
go 1.27
require github.com/containerd/containerd/v2 v2.4.4
MOD
cmd=github.com/containerd/containerd/v2/cmd
GOFLAGS=-mod=mod CGO_ENABLED=0 go build -trimpath -tags no_cri -o . $cmd/containerd $cmd/ctr 2>log || { cat log >&2; exit 1; }

printf hello >file
tar cf layer.tar file
printf '{"architecture": "%s", "os": "linux", "rootfs": {"type": "layers", "diff_ids": ["sha256:%s"]}}' \
	"$(go env GOARCH)" "$(sha256sum layer.tar | cut -d' ' -f1)" >config.json
echo '[{"Config": "config.json", "RepoTags": ["example.test/app:1"], "Layers": ["layer.tar"]}]' >manifest.json
tar cf image.tar manifest.json config.json layer.tar
printf 'version = 3\ndisabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.nri.v1.nri"]\n' >config.toml
mkdir fs

ctr() { CONTAINERD_SUPPRESS_DEPRECATION_WARNINGS=1 ./ctr --address "$dir/sock" "$@"; }
start() {
	mount -o loop disk fs
	./containerd --config config.toml --root "$dir/fs/root" --state "$dir/state" --address "$dir/sock" 2>log &
	pid=$!
	for _ in $(seq 100); do ctr version >/dev/null 2>&1 && return; sleep 0.1; done
	cat log >&2
	exit 1
}
for option in "" --sync-fs; do
	rm -f disk
	mkfs.ext4 -q disk 64M >/dev/null
	start
	ctr images import --local $option image.tar >/dev/null
	touch fs/other && sync fs/other # as any program may: this commits the journal
	python3 -c 'import fcntl, os, struct; fcntl.ioctl(os.open("fs", 0), 0x8004587d, struct.pack("I", 2))' # EXT4_IOC_SHUTDOWN
	stop
	start
	state=$(ctr images check | awk 'NR == 2 {print $4 ", unpacked " $NF}')
	ctr images import --local $option image.tar >/dev/null
	echo "${option:-default}: $state, $(cat fs/root/*.overlayfs/snapshots/*/fs/file | wc -c) bytes after a second import" | tee -a got
	stop
done
[ "$(cat got)" = "default: complete, unpacked true, 0 bytes after a second import
--sync-fs: complete, unpacked true, 5 bytes after a second import" ] || { echo "this has changed" >&2; exit 1; }

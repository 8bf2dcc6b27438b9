#!/bin/sh
# github.com/containerd/containerd/v2 v2.4.4, pkg/archive with
# OverlayConvertWhiteout, as its overlayfs snapshotter unpacks layers (root, Linux).
#
# A lower layer has d/old. The next layer deletes d and creates it again: it has
# .wh.d, then d/ and d/new.
#
# Expected: a whiteout hides what lower layers have (OCI image specification,
#           "Whiteouts"), so that d has only the file new.
# Seen:     d has both files. The directory takes the place of the whiteout, and
#           has no mark that closes it to the layers below.
# Output:   d: new old
set -eu
dir=$(mktemp -d)
trap 'umount "$dir/fs/all" 2>/dev/null || true; umount "$dir/fs" 2>/dev/null || true; rm -rf "$dir"' EXIT
cd "$dir"
export GOFLAGS=-mod=mod
cat >go.mod <<'MOD'
module finding
go 1.27
require github.com/containerd/containerd/v2 v2.4.4
MOD
cat >main.go <<'GO'
package main

import (
	"archive/tar"
	"bytes"
	"context"
	"log"
	"os"

	"github.com/containerd/containerd/v2/pkg/archive"
)

func main() {
	var layer bytes.Buffer
	w := tar.NewWriter(&layer)
	for _, h := range []tar.Header{
		{Name: ".wh.d", Typeflag: tar.TypeReg, Mode: 0o600},
		{Name: "d/", Typeflag: tar.TypeDir, Mode: 0o755},
		{Name: "d/new", Typeflag: tar.TypeReg, Mode: 0o644},
	} {
		if err := w.WriteHeader(&h); err != nil {
			log.Fatal(err)
		}
	}
	w.Close()
	_, err := archive.Apply(context.Background(), os.Args[1], &layer, archive.WithConvertWhiteout(archive.OverlayConvertWhiteout))
	if err != nil {
		log.Fatal(err)
	}
}
GO
mkdir fs
mount -t tmpfs tmpfs fs # where the kernel can put an overlayfs
mkdir -p fs/lower/d fs/upper fs/work fs/all
touch fs/lower/d/old
go run . fs/upper 2>log || { cat log >&2; exit 1; }
mount -t overlay overlay -o lowerdir=fs/lower,upperdir=fs/upper,workdir=fs/work fs/all
got="d: $(ls fs/all/d | tr '\n' ' ' | sed 's/ $//')"
echo "$got"
[ "$got" = "d: new old" ] || { echo "this has changed" >&2; exit 1; }

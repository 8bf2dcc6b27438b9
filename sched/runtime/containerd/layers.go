package containerd

import (
	"archive/tar"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/containerd/containerd/v2/core/content"
	"github.com/containerd/containerd/v2/core/diff"
	"github.com/containerd/containerd/v2/core/metadata"
	"github.com/containerd/containerd/v2/core/mount"
	"github.com/containerd/containerd/v2/pkg/archive"
	"github.com/containerd/containerd/v2/plugins"
	"github.com/containerd/errdefs"
	"github.com/containerd/plugin"
	"github.com/containerd/plugin/registry"
	"github.com/moby/sys/userns"
	"github.com/opencontainers/go-digest"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"
	"golang.org/x/sys/unix"

	"appliance/raft/durable"
)

// layersPlugin is the name of our unpacker of layers.
const layersPlugin = "appliance"

// registerLayers adds an unpacker that the server tries before its own.
func registerLayers() {
	registry.Register(&plugin.Registration{Type: plugins.DiffPlugin, ID: layersPlugin, Requires: []plugin.Type{plugins.MetadataPlugin},
		InitFn: func(ic *plugin.InitContext) (any, error) {
			db, err := ic.GetSingle(plugins.MetadataPlugin)
			if err != nil {
				return nil, err
			}
			return layers{db.(*metadata.DB).ContentStore()}, nil
		}})
}

// layers unpacks layers into overlayfs. containerd writes a whiteout as the
// device by which overlayfs hides a file. If the same layer has a new directory
// of that name, the directory replaces the device, and the files of the old one
// appear in it again; if the directory comes first, containerd fails. According
// to the image specification a whiteout hides what lower layers have, and
// nothing of its own layer.
type layers struct{ store content.Provider }

// Apply implements diff.Applier.
func (l layers) Apply(ctx context.Context, desc ocispec.Descriptor, mounts []mount.Mount, opts ...diff.ApplyOpt) (out ocispec.Descriptor, err error) {
	upper, lower := overlayDirs(mounts)
	if upper == "" || userns.RunningInUserNS() { // there devices cannot be made
		return out, errdefs.ErrNotImplemented // containerd's own does it
	}
	var config diff.ApplyConfig
	for _, o := range opts {
		if err := o(ctx, desc, &config); err != nil {
			return out, err
		}
	}
	ra, err := l.store.ReaderAt(ctx, desc)
	if err != nil {
		return out, fmt.Errorf("read layer %s: %w", desc.Digest, err)
	}
	defer ra.Close()
	plain := diff.NewProcessorChain(desc.MediaType, content.NewReader(ra))
	for plain.MediaType() != ocispec.MediaTypeImageLayer {
		if plain, err = diff.GetProcessor(ctx, plain, config.ProcessorPayloads); err != nil {
			return out, fmt.Errorf("decompress layer %s: %w", desc.Digest, err)
		}
		defer plain.Close()
	}
	sum := digest.Canonical.Digester()
	counted := &counter{r: io.TeeReader(plain, sum.Hash())}
	if err := unpackOverlay(ctx, upper, lower, counted); err != nil {
		return out, err
	}
	if config.SyncFs {
		if err := durable.SyncFS(upper); err != nil {
			return out, err
		}
	}
	return ocispec.Descriptor{MediaType: ocispec.MediaTypeImageLayer, Digest: sum.Digest(), Size: counted.n}, nil
}

// Compare implements diff.Comparer.
func (layers) Compare(context.Context, []mount.Mount, []mount.Mount, ...diff.Opt) (ocispec.Descriptor, error) {
	return ocispec.Descriptor{}, errdefs.ErrNotImplemented
}

// overlayDirs returns the directories of an overlay, "" if it is none.
func overlayDirs(mounts []mount.Mount) (upper string, lower []string) {
	if len(mounts) != 1 || mounts[0].Type != "overlay" {
		return "", nil
	}
	for _, o := range mounts[0].Options {
		if dir, ok := strings.CutPrefix(o, "upperdir="); ok {
			upper = dir
		}
		if dirs, ok := strings.CutPrefix(o, "lowerdir="); ok {
			lower = strings.Split(dirs, ":")
		}
	}
	return upper, lower
}

// unpackOverlay writes a layer into the upper directory of an overlay, which is empty.
func unpackOverlay(ctx context.Context, upper string, lower []string, r io.Reader) error {
	var hidden []string // paths that the layer removes from lower ones
	convert := func(h *tar.Header, path string) (bool, error) {
		name, whiteout := strings.CutPrefix(filepath.Base(path), ".wh.")
		if whiteout && !strings.HasPrefix(name, ".wh.") { // not one for a whole directory
			path := filepath.Join(filepath.Dir(path), name)
			hidden = append(hidden, path)
			if _, err := os.Lstat(path); err == nil {
				return false, nil // of this layer
			}
		}
		return archive.OverlayConvertWhiteout(h, path)
	}
	options := []archive.ApplyOpt{archive.WithConvertWhiteout(convert)}
	if len(lower) > 0 {
		options = append(options, archive.WithParents(lower))
	}
	if _, err := archive.Apply(ctx, upper, r, options...); err != nil {
		return err
	}
	if _, err := io.Copy(io.Discard, r); err != nil { // the digest is that of the whole stream
		return err
	}
	root, err := os.OpenRoot(upper) // the layer may have replaced a parent by a link to elsewhere
	if err != nil {
		return err
	}
	defer root.Close()
	for _, path := range hidden {
		if err := hideLower(root, path); err != nil {
			return fmt.Errorf("hide the old content of %s: %w", path, err)
		}
	}
	return nil
}

// hideLower makes a directory opaque. Whatever else is at the path hides the lower layers itself.
func hideLower(upper *os.Root, path string) error {
	name, err := filepath.Rel(upper.Name(), path)
	if err != nil {
		return err
	}
	if st, err := upper.Lstat(name); err != nil || !st.IsDir() {
		return nil
	}
	dir, err := upper.OpenFile(name, os.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return err
	}
	defer dir.Close()
	return unix.Fsetxattr(int(dir.Fd()), "trusted.overlay.opaque", []byte("y"), 0)
}

// counter counts the bytes that are read.
type counter struct {
	r io.Reader
	n int64
}

func (c *counter) Read(p []byte) (int, error) {
	n, err := c.r.Read(p)
	c.n += int64(n)
	return n, err
}

package containerd

import (
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/containerd/containerd/v2/client"
	"github.com/containerd/containerd/v2/core/containers"
	"github.com/containerd/containerd/v2/core/mount"
	"github.com/containerd/containerd/v2/pkg/oci"
	"github.com/containerd/continuity/fs"
	specs "github.com/opencontainers/runtime-spec/specs-go"

	"appliance/sched/runtime"
)

// withVolumes keeps the image's VOLUMEs writable in a container whose other files
// are not. They stay in the container's snapshot, which lives as long as it does:
// each is mounted on itself, and that mount is not read-only. These mounts
// come first, because runc looks their source up with the node's rights: in
// another mount it could be a link to the node's files, or meant to be read-only.
func (r *Runtime) withVolumes(spec runtime.ContainerSpec, img client.Image) oci.SpecOpts {
	return func(ctx context.Context, _ oci.Client, c *containers.Container, s *oci.Spec) error {
		conf, err := img.Spec(ctx)
		if err != nil || len(conf.Config.Volumes) == 0 {
			return err
		}
		mounts, err := r.client.SnapshotService(c.Snapshotter).Mounts(ctx, c.SnapshotKey)
		if err != nil {
			return err
		}
		return mount.WithTempMount(ctx, mounts, func(dir string) error {
			paths, err := makeVolumes(dir, slices.DeleteFunc(slices.Sorted(maps.Keys(conf.Config.Volumes)), func(path string) bool { return mounted(spec, filepath.Join("/", path)) }))
			for _, path := range paths {
				s.Mounts = slices.Insert(s.Mounts, 0, specs.Mount{Type: "bind", Source: filepath.Join(s.Root.Path, path), Destination: path, Options: []string{"rbind", "rw"}})
			}
			return err
		})
	}
}

// makeVolumes makes directories in the image at dir, and returns their absolute paths there: without links, and without
// those that are below another one. So a container that can write to these only cannot change where they lead.
func makeVolumes(dir string, volumes []string) (paths []string, err error) {
	for _, volume := range volumes {
		resolved, err := fs.RootPath(dir, volume) // as the container would
		if err == nil {
			err = os.MkdirAll(resolved, 0o755)
		}
		if err != nil {
			return nil, fmt.Errorf("the image's volume %s: %w", volume, err)
		}
		if path := strings.TrimPrefix(resolved, dir); path != "" && !slices.Contains(paths, path) {
			paths = append(paths, path)
		}
	}
	return slices.DeleteFunc(slices.Clone(paths), func(path string) bool {
		return slices.ContainsFunc(paths, func(above string) bool { return strings.HasPrefix(path, above+"/") })
	}), nil
}

func mounted(spec runtime.ContainerSpec, path string) bool {
	return slices.ContainsFunc(spec.Mounts, func(m runtime.Mount) bool { return filepath.Clean(m.Destination) == path }) ||
		slices.ContainsFunc(spec.Tmpfs, func(m runtime.Tmpfs) bool { return filepath.Clean(m.Path) == path })
}

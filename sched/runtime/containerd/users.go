package containerd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/containerd/containerd/v2/core/containers"
	"github.com/containerd/containerd/v2/core/mount"
	"github.com/containerd/containerd/v2/pkg/oci"
	"github.com/containerd/continuity/fs"
	"golang.org/x/sys/unix"
)

// maxUsers limits the copy of a file with users or groups, in bytes. containerd refuses larger ones than 10 MiB.
const maxUsers = 11 << 20

// withUsers applies options that look up users and groups of the container. They get copies of its files, so
// that this process opens only regular ones: it is not confined as the container is.
func (r *Runtime) withUsers(opts ...oci.SpecOpts) oci.SpecOpts {
	return func(ctx context.Context, client oci.Client, c *containers.Container, s *oci.Spec) error {
		mounts, err := r.client.SnapshotService(c.Snapshotter).Mounts(ctx, c.SnapshotKey)
		if err != nil {
			return err
		}
		copies, err := os.MkdirTemp(filepath.Join(r.cfg.files(), c.ID), "users")
		if err != nil {
			return err
		}
		defer os.RemoveAll(copies)
		if err := mount.WithReadonlyTempMount(ctx, mounts, func(root string) error { return copyUsers(root, copies) }); err != nil {
			return err
		}
		defer func(path string) { s.Root.Path = path }(s.Root.Path)
		s.Root.Path = copies // counts for a container without a snapshot
		return oci.Compose(opts...)(ctx, client, &containers.Container{ID: c.ID}, s)
	}
}

// copyUsers copies etc/passwd and etc/group, if the image at root has them.
func copyUsers(root, to string) error {
	if err := os.Mkdir(filepath.Join(to, "etc"), 0o700); err != nil {
		return err
	}
	for _, name := range []string{"/etc/passwd", "/etc/group"} {
		content, err := readRegular(root, name)
		if err == nil {
			err = os.WriteFile(filepath.Join(to, name), content, 0o600)
		}
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("the container's %s: %w", name, err)
		}
	}
	return nil
}

func readRegular(root, name string) ([]byte, error) {
	path, err := fs.RootPath(root, name)
	if err != nil {
		return nil, err
	}
	found, err := os.OpenFile(path, unix.O_PATH|unix.O_NOFOLLOW, 0)
	if err != nil {
		return nil, err
	}
	defer found.Close()
	if info, err := found.Stat(); err != nil || !info.Mode().IsRegular() {
		return nil, cmp.Or(err, errors.New("it is not a regular file"))
	}
	f, err := os.OpenFile(fmt.Sprintf("/proc/self/fd/%d", found.Fd()), os.O_RDONLY|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, maxUsers))
}

package mount

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"appliance/nfs/client"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

const (
	// saveCommand is the ioctl(2) of Save; its argument is the id for client.Client.Save. An fsync of the mount point would take
	// its errors from the apps.
	saveCommand = 0xa9f1
	saveTry     = 250 * time.Millisecond // then it returns EINTR, so that no thread stays behind while the server is away
)

// Save returns when the changes that only this host has are durable. It waits for the server only if there are any.
func (s Spec) Save(ctx context.Context) error {
	if st, _ := read(s.stateFile()); st.Kind != KindFUSE { // the kernel's client has none after a close
		return nil
	}
	done := make(chan error, 1)
	go func() { done <- save(ctx, s.Target) }() // the mount process may be suspended
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func save(ctx context.Context, target string) error {
	fd, err := unix.Open(target, unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	for id := rand.Int(); ctx.Err() == nil; {
		if err := unix.IoctlSetInt(fd, saveCommand, id); err == unix.ENOTTY {
			if !mounted(target) { // a fenced mount has removed itself
				return errors.New("its mount on this node has ended")
			}
			return nil // the process of an older release
		} else if err != unix.EINTR {
			return err
		}
	}
	return ctx.Err()
}

// Ioctl knows only saveCommand.
func (fs *fileSystem) Ioctl(in *fuse.IoctlIn, _ *fuse.IoctlOut) fuse.Status {
	if in.Cmd != saveCommand {
		return fuse.ENOSYS
	}
	ctx, cancel := context.WithTimeout(context.Background(), saveTry)
	defer cancel()
	return status(fs.c.Save(client.Caller{C: ctx.Done()}, in.Arg))
}

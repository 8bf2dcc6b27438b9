package volumes

import (
	"archive/tar"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"time"

	"appliance/node/doctor"
	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/raft/state"
	"appliance/raft/wire"
)

// PathBackup is the path of ServeBackup on every master.
const PathBackup = "/rpc/volume"

// Backup writes a copy of a volume as a tar archive, from the master that serves it. The copy has the
// state of one moment; see store.Volume.Backup.
func (v *Service) Backup(ctx context.Context, name string, w io.Writer) error {
	snap := v.Store.Snapshot()
	vol := state.Volumes.Get(snap, name)
	if vol == nil {
		return fmt.Errorf("volume %s does not exist any more", name)
	}
	if vol.Primary == v.Node.ID {
		return v.pack(ctx, vol.Identity(), w)
	}
	n := state.Nodes.Get(snap, vol.Primary)
	if n == nil {
		return fmt.Errorf("the master that serves volume %s was removed", name)
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+wire.WithPort(n.Addr)+PathBackup+"?"+url.Values{"id": {vol.Identity()}}.Encode(), nil)
	if err != nil {
		return err
	}
	resp, err := v.Dialer.BulkClient().Do(req)
	if err != nil {
		return fmt.Errorf("%s, which serves the volume, does not answer: %w", n.Name, err)
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("%s, which serves the volume, answers %s", n.Name, resp.Status)
	}
	_, err = io.Copy(w, resp.Body)
	return err
}

// ServeBackup sends a volume of this master to another one. After an error the answer is truncated.
func (v *Service) ServeBackup(w http.ResponseWriter, r *http.Request) {
	if err := v.pack(r.Context(), r.URL.Query().Get("id"), w); err != nil {
		v.Log.Warn("cannot copy a volume for a backup", "err", err)
		panic(http.ErrAbortHandler) // the receiver must not take it for complete
	}
}

// openTime limits how long a request waits until a volume is served that was just created or moved here.
const openTime = 10 * time.Second

// awaitServed returns the volume with that identity if this node has it, after waiting until it is opened. Otherwise
// it returns nil.
func (v *Service) awaitServed(ctx context.Context, identity string) *model.Volume {
	ctx, cancel := context.WithTimeout(ctx, openTime)
	defer cancel()
	for synced := false; ; {
		vol := identified(v.Store.Snapshot(), identity)
		switch here := vol != nil && vol.Primary == v.Node.ID; {
		case !here && synced:
			return nil
		case !here: // the caller may know more
			v.sync(ctx)
			synced = true
		case vol.Local || slices.Contains(v.server.Serving(), identity) || sleep.For(ctx, 10*time.Millisecond) != nil:
			return vol
		}
	}
}

// pack writes a volume of this master.
func (v *Service) pack(ctx context.Context, identity string, w io.Writer) error {
	v.awaitServed(ctx, identity) // if not, the server says why
	out := tar.NewWriter(w)
	err := v.server.Backup(identity, func(part string, size int64, r io.Reader) error {
		if err := out.WriteHeader(&tar.Header{Name: part, Size: size, Mode: 0o600}); err != nil {
			return err
		}
		_, err := io.Copy(out, r)
		return err
	})
	if err != nil {
		return err
	}
	return out.Close()
}

// Empty returns the row of a new volume of this master. It is not in the state yet.
func (v *Service) Empty(name string) model.Volume {
	return begin(v.Store.Snapshot(), model.Volume{Name: name, Primary: v.Node.ID})
}

// Restore makes a volume on this master from what Backup has written. It is served, but nobody can
// use it before PutVolume has added it to the state.
func (v *Service) Restore(ctx context.Context, name string, in io.Reader) (model.Volume, error) {
	vol := v.Empty(name)
	r, err := v.server.Restore(vol.Identity())
	if err != nil {
		return vol, err
	}
	defer r.Cancel()
	parts := tar.NewReader(&careful{Reader: in, dir: diskOf(v.Node)})
	for ctx.Err() == nil {
		head, err := parts.Next()
		if errors.Is(err, io.EOF) {
			return vol, r.Finish()
		}
		if err == nil {
			err = r.Put(head.Name, parts)
		}
		if err != nil {
			return vol, fmt.Errorf("restore volume %s: %w", name, err)
		}
	}
	return vol, ctx.Err()
}

// careful stops reading before what is read fills the disk, which has the log, too.
type careful struct {
	io.Reader
	dir     string
	allowed int // bytes until the next look
}

func (c *careful) Read(p []byte) (int, error) {
	if c.allowed <= 0 {
		disk, err := doctor.ReadDisk(c.dir)
		if err == nil && disk.Free < disk.Size/20 {
			err = model.Errorf(model.CodeExhausted, "the disk of this master is too small").Because("only %d of %d MiB are free", disk.Free>>20, disk.Size>>20).Try("restore on a master with more space")
		}
		if err != nil {
			return 0, err
		}
		c.allowed = 64 << 20
	}
	n, err := c.Reader.Read(p)
	c.allowed -= n
	return n, err
}

// Discard deletes a volume of Restore that did not get into the state.
func (v *Service) Discard(vol model.Volume) error {
	_, err := v.server.RemoveVolume(vol.Identity())
	return err
}

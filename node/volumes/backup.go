package volumes

import (
	"archive/tar"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"time"

	"appliance/nfs/server"
	"appliance/nfs/store"
	"appliance/node/doctor"
	"appliance/raft/command"
	"appliance/raft/durable"
	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/raft/state"
	"appliance/raft/wire"
)

// PathBackup is the path of ServeBackup on every master.
const PathBackup = "/rpc/volume"

// Backup writes a copy of a volume as a tar archive, from the master that serves it. The copy has the
// state of one moment; see store.Volume.Backup. It fails when ctx ends or the volume leaves that master, even if its disk hangs,
// and if it stalls while this master is cut off.
func (v *Service) Backup(ctx context.Context, vol *model.Volume, w io.Writer) error {
	out := &wire.WatchedWriter{Writer: w}
	ctx, stop := v.whileReachable(ctx, vol, cutOffSyncs, func() bool { return !out.Used.Swap(false) })
	defer stop()
	if vol.Primary == v.Node.ID {
		return v.backupHere(ctx, vol, out)
	}
	return v.backupThere(ctx, vol, out)
}

// backupHere is pack, but does not wait for the disk after ctx has ended.
func (v *Service) backupHere(ctx context.Context, vol *model.Volume, w io.Writer) error {
	in, out := io.Pipe()
	defer in.Close()
	defer context.AfterFunc(ctx, func() { out.CloseWithError(context.Cause(ctx)) })()
	go func() { out.CloseWithError(v.pack(ctx, vol.Identity(), out)) }() // ends with its next write
	_, err := io.CopyBuffer(w, in, make([]byte, copySize))
	return err
}

// backupThere gets a volume from another master.
func (v *Service) backupThere(ctx context.Context, vol *model.Volume, w io.Writer) error {
	n := state.Nodes.Get(v.Store.Snapshot(), vol.Primary)
	if n == nil {
		return fmt.Errorf("the master that serves volume %s was removed", vol.Name)
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+wire.WithPort(n.Addr)+PathBackup+"?"+url.Values{"id": {vol.Identity()}}.Encode(), nil)
	if err != nil {
		return err
	}
	resp, err := v.Dialer.BulkClient().Do(req)
	if err != nil {
		return fmt.Errorf("%s, which serves the volume, does not answer: %w", n.Name, cmp.Or(context.Cause(ctx), err))
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		why, _ := io.ReadAll(io.LimitReader(resp.Body, maxReason)) // the status is enough
		return fmt.Errorf("%s, which serves the volume, answers %s: %s", n.Name, resp.Status, bytes.TrimSpace(why))
	}
	if _, err = io.CopyBuffer(w, resp.Body, make([]byte, copySize)); err != nil {
		return fmt.Errorf("the copy from %s, whose log may say more, has ended early: %w", n.Name, cmp.Or(context.Cause(ctx), err))
	}
	return nil
}

// copySize is how many bytes of a volume are read and passed on at once.
const copySize = 1 << 20

// maxReason limits the text of an error of ServeBackup, in bytes.
const maxReason = 2 << 10

// ServeBackup sends a volume of this master to another one. An error after the first byte truncates the answer.
func (v *Service) ServeBackup(w http.ResponseWriter, r *http.Request) {
	out := &wire.WatchedWriter{Writer: w}
	if err := v.pack(r.Context(), r.URL.Query().Get("id"), out); err != nil {
		v.Log.Warn("cannot copy a volume for a backup", "err", err)
		if out.Used.Load() {
			panic(http.ErrAbortHandler) // the receiver must not take it for complete
		}
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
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
		case vol.Local || v.server.Serves(identity) || sleep.For(ctx, 10*time.Millisecond) != nil:
			return vol
		}
	}
}

// pack writes a volume of this master.
func (v *Service) pack(ctx context.Context, identity string, w io.Writer) error {
	v.awaitServed(ctx, identity) // if not, the server says why
	out, buf := tar.NewWriter(w), make([]byte, copySize)
	err := v.server.Backup(ctx, identity, store.Receiver{Dense: v.dense()}, func(part string, size int64, r io.Reader) error {
		if err := out.WriteHeader(PartHeader(part, size)); err != nil {
			return err
		}
		_, err := io.CopyBuffer(out, r, buf)
		return err
	})
	if err != nil {
		return err
	}
	return out.Close()
}

// PartHeader returns the one that Backup writes before a part of a volume with a size in bytes.
func PartHeader(name string, size int64) *tar.Header {
	return &tar.Header{Name: name, Size: size, Mode: 0o600}
}

// dense reports whether some master may need zeros for the holes of files.
func (v *Service) dense() bool {
	return command.ClusterLevel(v.Store.Snapshot()) < command.LevelVolumeHoles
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
		if err == io.EOF { // the error of a connection may wrap it
			return vol, v.finishRestore(r, vol.Identity())
		}
		if err == nil {
			err = r.Put(head.Name, parts)
		}
		if err != nil {
			return vol, fmt.Errorf("copy the data for volume %s: %w", name, err)
		}
	}
	return vol, ctx.Err()
}

// unlisted is the directory with an empty file for each volume of Restore that the state may never get.
func (v *Service) unlisted() string { return v.Node.Dir("unlisted") }

// unlistedFile is that of one volume.
func (v *Service) unlistedFile(identity string) string { return filepath.Join(v.unlisted(), identity) }

// restored reports whether Restore has made a volume here. It had data then, although it may never have been served.
func (v *Service) restored(identity string) bool {
	_, err := os.Stat(v.unlistedFile(identity))
	return err == nil
}

func (v *Service) finishRestore(r *server.Restored, identity string) error {
	if err := errors.Join(os.MkdirAll(v.unlisted(), 0o700), durable.Write(v.unlistedFile(identity), nil)); err != nil {
		return err
	}
	return r.Finish()
}

// findOrphans notes the volumes that a previous process has restored. Its entry for them may still be on its way.
func (v *Service) findOrphans() {
	found, _ := os.ReadDir(v.unlisted()) // an error means that nothing was ever restored
	for _, e := range found {
		v.orphans.Store(e.Name(), time.Now().Add(unsureTime))
	}
}

// unsureTime is longer than a proposal without an answer can stay in the network.
const unsureTime = 5 * time.Minute

// DiscardLater is Discard after a proposal whose outcome is unknown: it deletes the volume if the state lacks it some minutes later.
func (v *Service) DiscardLater(vol model.Volume) {
	v.orphans.Store(vol.Identity(), time.Now().Add(unsureTime))
}

// deleteOrphans deletes the volumes of Restore that the state has never got. Nobody could see or remove them, and the next
// attempt needs their space.
func (v *Service) deleteOrphans(ctx context.Context, now time.Time) {
	current := sync.OnceValue(func() bool { return v.sync(ctx) })
	for key, due := range v.orphans.Range {
		if now.Before(due.(time.Time)) || !current() {
			continue
		}
		var err error
		id := key.(string)
		if v.isOrphan(id) {
			_, err = v.server.RemoveVolume(id)
		} else if identified(v.Store.Snapshot(), id) != nil {
			v.remember(id) // in place of the file, see restored
		}
		if err == nil && os.RemoveAll(v.unlistedFile(id)) == nil {
			v.orphans.Delete(id)
		}
	}
}

func (v *Service) isOrphan(identity string) bool {
	return identified(v.Store.Snapshot(), identity) == nil && !v.had(identity) && slices.Contains(v.server.Volumes(), identity)
}

// ExplainFull says what to do if err, of a write of this master, is one of a full disk. It returns others unchanged.
func (v *Service) ExplainFull(err error) error {
	if !errors.Is(err, syscall.ENOSPC) && !errors.Is(err, syscall.EDQUOT) {
		return err
	}
	fix := "free some, or run the command on a master that has more"
	for id := range v.orphans.Range {
		if v.isOrphan(id.(string)) {
			fix = "repeat the command in a few minutes, when the data of an interrupted attempt has been deleted"
		}
	}
	return model.Errorf(model.CodeExhausted, "the disk of this master has too little space").Because("%v", err).Try("%s", fix)
}

const (
	// carefulStep is how many bytes careful reads between two looks at the disk.
	carefulStep = 1 << 20
	// carefulRoom is what they may need, as a thousand small files with their inodes.
	carefulRoom = 64 << 20
)

// careful stops reading before what is read takes the last space from the volumes that apps use, or from the log.
type careful struct {
	io.Reader
	dir     string
	allowed int // bytes until the next look
}

func (c *careful) Read(p []byte) (int, error) {
	if c.allowed <= 0 {
		disk, err := doctor.ReadDisk(c.dir)
		switch least := max(disk.Size/20, reserve(disk.Size)+carefulRoom); {
		case err != nil:
		case disk.Free < least:
			err = fmt.Errorf("%w: only %d of %d MiB are free", syscall.ENOSPC, disk.Free>>20, disk.Size>>20)
		case store.Free(c.dir, least) == 0:
			err = fmt.Errorf("%w: only %d of %d inodes are free", syscall.ENOSPC, disk.InodesFree, disk.Inodes)
		}
		if err != nil {
			return 0, err
		}
		c.allowed = carefulStep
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

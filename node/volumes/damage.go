package volumes

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"syscall"
	"time"

	"appliance/nfs/server"
	"appliance/nfs/store"
	"appliance/node/doctor"
	"appliance/node/shell"
	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/raft/state"
	"appliance/raft/wire"
)

// damageEvery is how often the volumes' damaged files are queried.
const damageEvery = 10 * time.Second

// watchDamage queries them until ctx ends.
func (v *Service) watchDamage(ctx context.Context) error {
	for ctx.Err() == nil {
		var found []doctor.Damage
		for _, d := range v.server.Damaged() {
			found = append(found, doctor.Damage(d))
		}
		v.damage.Store(&found)
		sleep.For(ctx, damageEvery)
	}
	return nil
}

// Damaged returns the result of the last query. The watchdogs must not query
// the volumes themselves: a volume answers only when its disk does.
func (v *Service) Damaged() []doctor.Damage {
	if last := v.damage.Load(); last != nil {
		return *last
	}
	return nil
}

// packIntact is shell.PackTree. If the volume has known damage, it leaves out the damaged files of a directory, and names them in an
// error after the end of the archive.
func (v *Service) packIntact(w io.Writer, vol *model.Volume, tree shell.Tree, name, top string) error {
	info, err := tree.Lstat(name)
	if err != nil {
		return err
	}
	intact := &intactTree{Tree: tree}
	if info.IsDir() && v.server.HasDamage(vol.Identity()) {
		tree = intact
	}
	err = shell.PackTree(w, tree, name, top)
	const fix = "a backup may have what is missing: appliance backup restore REPOSITORY --volume NAME"
	switch at, _ := errors.AsType[*fs.PathError](err); {
	case at != nil && at.Op == "read" && errors.Is(err, syscall.EIO) && v.server.HasDamage(vol.Identity()):
		failed := model.Errorf(model.CodeConflict, "%s in volume %s cannot be copied", at.Path, vol.Name).Because("it is damaged")
		if info.IsDir() {
			return failed.Try(repeatCopy + ", which then leaves out damaged files")
		}
		return failed.Try(fix)
	case err == nil && intact.count > 0:
		return model.Errorf(model.CodeConflict, "volume %s has damaged files: the copy lacks %d, and has all others", vol.Name, intact.count).
			Because("among them are %q", intact.first).Try(fix)
	}
	return err
}

// maxNamed limits the names of damaged files in an error.
const maxNamed = 20

// intactTree hides files that cannot be read to their end. It reads each one before, because an archive cannot take back
// a file that it has begun, and zeros in its place could replace a good one.
type intactTree struct {
	shell.Tree
	count int // of hidden files
	first []string
}

// Open implements fs.FS, for regular files.
func (t *intactTree) Open(name string) (fs.File, error) {
	f, err := t.Tree.Open(name)
	if err != nil {
		return nil, err
	}
	info, err := f.Stat()
	if err == nil {
		_, err = io.Copy(io.Discard, io.LimitReader(f, info.Size()))
	}
	if f.Close(); !errors.Is(err, syscall.EIO) { // other errors come again
		return t.Tree.Open(name)
	}
	if t.count++; t.count <= maxNamed {
		t.first = append(t.first, name)
	}
	return nil, fs.ErrNotExist
}

// ReadDir implements fs.ReadDirFS.
func (t *intactTree) ReadDir(name string) ([]fs.DirEntry, error) { return fs.ReadDir(t.Tree, name) }

// Stat implements fs.StatFS.
func (t *intactTree) Stat(name string) (fs.FileInfo, error) { return fs.Stat(t.Tree, name) }

const (
	// scrubEvery is the interval in which all data of volumes and copies is read to find damage.
	scrubEvery = 24 * time.Hour
	// scrubPoll is how often the node looks for those that are due. They know that across restarts.
	scrubPoll = 10 * time.Minute
)

// scrub has this node's volumes and copies checked until ctx ends.
func (v *Service) scrub(ctx context.Context) error {
	for sleep.For(ctx, scrubPoll) == nil {
		v.scrubDue(ctx)
	}
	return nil
}

func (v *Service) scrubDue(ctx context.Context) {
	for _, id := range v.server.Volumes() {
		if err := v.server.Scrub(ctx, id, scrubEvery); err != nil && ctx.Err() == nil && !errors.Is(err, server.ErrNoVolume) {
			v.Log.Info("the check of a volume did not end", "volume", id, "err", err)
		}
	}
}

// PathBlock is the path of ServeBlock on every master.
const PathBlock = "/rpc/volume/block"

// maxBlock limits the answer, in bytes.
const maxBlock = 64 << 10

// positionHeader has the LSN and the epoch of store.Block.At. Older releases do not send it.
const positionHeader = "Volume-Position"

// blocks implements server.Options.Blocks: it asks the other masters that have a copy. Even an older one has most blocks.
func (v *Service) blocks(identity string, ino store.Ino, block uint64) iter.Seq[store.Block] {
	return func(yield func(store.Block) bool) {
		snap := v.Store.Snapshot()
		vol := identified(snap, identity)
		if vol == nil {
			return
		}
		query := url.Values{"id": {identity}, "ino": {strconv.FormatUint(uint64(ino), 10)}, "block": {strconv.FormatUint(block, 10)}}
		asked := map[string]bool{v.Node.ID: true}
		for _, id := range slices.Concat(vol.InSync, vol.Members) {
			n := state.Nodes.Get(snap, id)
			if n == nil || asked[id] {
				continue
			}
			asked[id] = true
			b, header := store.Block{From: id, Err: errors.New("it is unreachable")}, http.Header{}
			if v.Alive(id) {
				b.Data, header, b.Err = v.fetch(context.Background(), "https://"+wire.WithPort(n.Addr)+PathBlock+"?"+query.Encode(), maxBlock)
			}
			if errors.Is(b.Err, errRefused) {
				v.Log.Debug("a master does not have a block", "volume", identity, "node", n.Name, "err", b.Err)
				continue
			}
			_, _ = fmt.Sscan(header.Get(positionHeader), &b.At.LSN, &b.At.Epoch) // else it is not known
			if !yield(b) {
				return
			}
		}
	}
}

// errRefused is the error of fetch for a response with another status than 200.
var errRefused = errors.New("it answers")

// fetch returns at most limit bytes of another master's response.
func (v *Service) fetch(ctx context.Context, address string, limit int64) ([]byte, http.Header, error) {
	ctx, cancel := context.WithTimeout(ctx, positionTime)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, address, nil)
	if err != nil {
		return nil, nil, err
	}
	resp, err := v.Dialer.Client().Do(req)
	if err != nil {
		return nil, nil, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return nil, nil, fmt.Errorf("%w %s", errRefused, resp.Status)
	}
	body, err := io.ReadAll(io.LimitReader(resp.Body, limit))
	return body, resp.Header, err
}

// ServeBlock answers blocks.
func (v *Service) ServeBlock(w http.ResponseWriter, r *http.Request) {
	q := r.URL.Query()
	ino, err := strconv.ParseUint(q.Get("ino"), 10, 64)
	block, berr := strconv.ParseUint(q.Get("block"), 10, 64)
	if errors.Join(err, berr) != nil {
		http.Error(w, "which block?", http.StatusBadRequest)
		return
	}
	b, err := v.server.Block(q.Get("id"), store.Ino(ino), block)
	if err != nil {
		http.Error(w, err.Error(), http.StatusNotFound)
		return
	}
	w.Header().Set(positionHeader, fmt.Sprint(b.At.LSN, b.At.Epoch))
	_, _ = w.Write(b.Data) // the other side checks it
}

package store

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"

	"appliance/nfs/proto"
	"appliance/raft/durable"
)

const (
	snapshotName  = "snapshot"
	snapshotMagic = "appliance volume snapshot\n"
	leastFrame    = 64 // about the bytes of a record without data
)

// Checkpoint syncs the data files, saves the table, and deletes the log segments that are no longer
// needed.
func (v *Volume) Checkpoint() error { return v.checkpoint(context.Background()) }

// checkpoint is Checkpoint, which gives up between two files when ctx has ended, with its error.
func (v *Volume) checkpoint(ctx context.Context) error {
	v.checkpointing.Lock()
	defer v.checkpointing.Unlock()
	v.adopting.Lock()
	v.mu.Lock()
	last, err := v.wal.rotate()
	var table []byte
	var dirty map[Ino]*file
	if err == nil {
		table = v.t.Encode()
		dirty = v.files.takeDirty()
		v.replayed.Store(0)
		v.summedAt.Store(last)
	}
	v.mu.Unlock()
	v.adopting.Unlock()
	if err != nil {
		return err
	}
	if !v.hasRoomFor(v.wal.limit) {
		v.trimSegments()
	}
	if err := v.files.sync(ctx, dirty); err != nil {
		return err
	}
	if err := v.Err(); err != nil { // a write that is in the table may not have reached its file
		return err
	}
	if err := writeSumsLSN(v.dir, last); err != nil {
		return err
	}
	if err := writeSnapshot(v.dir, table); err != nil {
		return err
	}
	v.old.endAt(last)
	if err := v.dropOldLog(); err != nil {
		return err
	}
	return v.files.inventory.save() // last, since it needs space
}

func writeSnapshot(dir string, table []byte) error {
	return replaceFile(filepath.Join(dir, snapshotName), snapshotHead(table), table)
}

// snapshotHead returns what precedes an encoded table in its file.
func snapshotHead(table []byte) []byte {
	return binary.BigEndian.AppendUint32([]byte(snapshotMagic), crc32.Checksum(table, castagnoli))
}

// replaceFile replaces a file atomically and durably.
func replaceFile(path string, parts ...[]byte) error {
	f, err := os.OpenFile(path+".tmp", os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	var errs []error
	for _, p := range parts {
		_, err := f.Write(p)
		errs = append(errs, err)
	}
	if err := errors.Join(append(errs, f.Sync(), f.Close())...); err != nil {
		return err
	}
	if err := os.Rename(path+".tmp", path); err != nil {
		return err
	}
	return durable.SyncDir(filepath.Dir(path))
}

// trimSegments frees the disk space after the records of closed segments, which a checkpoint may need. It does no harm if that fails.
func (v *Volume) trimSegments() {
	segs, _ := segments(v.dir)
	for i, s := range segs {
		if used, known := v.wal.length(s); known && i+1 < len(segs) {
			_ = os.Truncate(s.path, used)
		}
	}
}

// load reads the snapshot and replays the log into table and data files.
func (v *Volume) load() error {
	if _, err := usedEpoch(v.dir); err != nil { // a copy that cannot Lead must not count as complete
		return err
	}
	t, err := readSnapshot(v.dir)
	if errors.Is(err, os.ErrNotExist) {
		if segs, err := segments(v.dir); err != nil || len(segs) > 0 {
			return errors.Join(err, errors.New("there is a log but no snapshot: restore the volume from a replica or a backup"))
		}
		t = NewTable(v.o.Mode, v.o.UID, v.o.GID, v.now())
		err = writeSnapshot(v.dir, t.Encode())
	}
	if err != nil {
		return err
	}
	v.t = t
	v.old.endAt(t.lsn)
	if err := v.files.checkSumsLSN(v.dir, t.lsn); err != nil {
		return err
	}
	if err := os.Remove(filepath.Join(v.dir, spareName)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	_, err = replay(v.dir, t.lsn, func(r *Record) error {
		v.replayed.Add(leastFrame + int64(len(r.Data)))
		if err := v.redo(r, false); err != nil || v.files.postponed() < maxLater/2 {
			return err
		}
		return v.files.settleEach(v.files.behind, true) // makes room, as the background does later
	})
	if err == nil {
		err = v.files.settleEach(v.files.behind, true)
	}
	if err == nil {
		err = v.files.takeInventory(t)
	}
	v.files.lostWith(t.lsn)
	v.summedAt.Store(t.lsn)
	v.recallScrub()
	return cause(err)
}

func readSnapshot(dir string) (*Table, error) {
	b, err := os.ReadFile(filepath.Join(dir, snapshotName))
	if err != nil {
		return nil, err
	}
	return decodeSnapshot(b, dir)
}

// decodeSnapshot returns the table in the content of its file. where names that for an error.
func decodeSnapshot(b []byte, where string) (*Table, error) {
	body, ok := bytes.CutPrefix(b, []byte(snapshotMagic))
	if !ok || len(body) < 4 || crc32.Checksum(body[4:], castagnoli) != binary.BigEndian.Uint32(body) {
		return nil, fmt.Errorf("snapshot in %s is damaged: restore the volume from a replica or a backup", where)
	}
	return DecodeTable(body[4:])
}

// redo applies a durable record to table and data files. It is idempotent. received is true on a copy, and false in a replay.
func (v *Volume) redo(r *Record, received bool) error {
	if n := v.t.inodes[r.Ino]; n != nil && n.Kind == proto.Reg {
		f := v.files.acquire(n.Ino)
		defer v.files.release(f)
		f.mu.Lock() // on a copy, checkpoints and scrubs read the file
		defer f.mu.Unlock()
		if err := v.redoData(n, f, r, received); err != nil {
			return err
		}
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.t.Apply(r)
}

func (v *Volume) redoData(n *inode, f *file, r *Record, received bool) error {
	switch {
	case r.Op == OpWrite && len(r.Data) > 0:
		v.files.changed(f, r.Off, uint64(len(r.Data)))
		// See later.go. A copy must mark damage at once: a replay could not tell it from the write.
		if small(r) && (!received || v.files.verifyKept(n.Ino, f, n.Size, r.Off, uint64(len(r.Data))) == nil) {
			v.files.markDirty(f)
			if v.files.postpone(n.Ino, f, laterWrite{dataWrite: writeOf(r, n.Size)}) && f.laterSize < smallLater {
				return nil
			}
			return v.files.settle(n.Ino, f, true)
		}
		if err := v.files.settle(n.Ino, f, true); err != nil {
			return err
		}
		return v.files.write(n.Ino, f, writeOf(r, n.Size))
	case r.Op == OpSetAttr && r.Set.Mask.Has(proto.AttrSize):
		if err := v.files.settle(n.Ino, f, true); err != nil {
			return err
		}
		if r.Set.Size < n.Size {
			v.files.cut(f, r.Set.Size)
		}
		return v.files.truncate(f, r, n.Size)
	case r.isTrim():
		return v.files.trim(f, r, n.Size)
	case r.Op == OpFree:
		v.files.doom(freed{n.Ino, r.LSN})
		if err := v.files.settle(n.Ino, f, true); err != nil {
			return err
		}
		f.fresh = false
		return v.files.remove(n.Ino)
	}
	return nil
}

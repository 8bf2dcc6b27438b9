package store

import (
	"errors"
	"syscall"

	"appliance/nfs/proto"
)

// SetAttr changes attributes. The data of a shrinking file is truncated only when the log record is
// durable, because that cannot be undone.
func (v *Volume) SetAttr(ino Ino, s proto.SetAttr, o Origin) (lsn uint64, err error) {
	return v.set(&Record{Op: OpSetAttr, Ino: ino, Set: s, Origin: o})
}

func (v *Volume) set(r *Record) (lsn uint64, err error) {
	if !r.Set.Mask.Has(proto.AttrSize) {
		v.mu.Lock()
		defer v.mu.Unlock()
		return v.change(r)
	}
	f := v.files.acquire(r.Ino)
	defer v.files.release(f)
	f.mu.Lock()
	defer f.mu.Unlock()
	return v.resize(r, f)
}

// resize is set for a record with a size. Called with the file's mu held.
func (v *Volume) resize(r *Record, f *file) (lsn uint64, err error) {
	ino, size := r.Ino, r.Set.Size
	if err := v.stopAfter(v.files.settle(ino, f, true)); err != nil {
		return 0, err
	}
	if _, err := v.guard(ino, f, size, 0); err != nil {
		return 0, err
	}
	v.mu.Lock()
	var old uint64
	if n := v.t.inodes[ino]; n != nil {
		old = n.Size
	}
	if lsn, err = v.changeSize(r); err == nil {
		if size < old {
			v.files.cut(f, size)
		}
		v.files.markDirty(f)
	}
	v.mu.Unlock()
	if err == nil && size < old {
		err = v.Wait(lsn)
	}
	if err != nil {
		return 0, err
	}
	if err := v.files.truncate(f, r, old); err != nil {
		return 0, v.fail(err)
	}
	return lsn, nil
}

// Write writes data at off, or at the end if off is proto.AppendOffset. stable means that the
// caller will wait for the LSN before it replies. data must not be modified afterwards.
func (v *Volume) Write(ino Ino, off uint64, data []byte, stable bool, o Origin) (lsn uint64, err error) {
	return v.write(&Record{Op: OpWrite, Ino: ino, Off: off, Data: data, Origin: o}, stable)
}

func (v *Volume) write(r *Record, stable bool) (lsn uint64, err error) {
	_, lsn, err = v.writeRun([]*Record{r}, stable)
	return lsn, err
}

// writeRun is write for several writes to one file, in this order, which wait for the disk only once. done is
// the number of those before the first error.
func (v *Volume) writeRun(rs []*Record, stable bool) (done int, lsn uint64, err error) {
	for _, r := range rs {
		r.sum()
	}
	ino := rs[0].Ino
	f := v.files.acquire(ino)
	defer v.files.release(f)
	f.mu.Lock()
	defer f.mu.Unlock()
	if !small(rs...) {
		if err := v.stopAfter(v.files.settle(ino, f, false)); err != nil {
			return 0, 0, err
		}
	}
	wait := false
	for i, r := range rs {
		first, damaged := v.guard(ino, f, r.Off, uint64(len(r.Data)))
		if damaged != nil {
			rs, err = rs[:i], damaged
			break
		}
		wait = wait || first
	}
	done, lsn, failed := v.writeGuarded(rs, f, stable, wait)
	if failed != nil {
		err = failed
	}
	return done, lsn, err
}

// writeGuarded is the part of writeRun after guard, which has returned wait. A checkpoint may have
// begun since.
func (v *Volume) writeGuarded(rs []*Record, f *file, stable, wait bool) (done int, lsn uint64, err error) {
	old := make([]uint64, len(rs)) // sizes of the file before each write
	v.mu.Lock()
	for _, r := range rs {
		if v.delegated { // the client believes that it has written the data: that may use half of the reserve
			if err = v.require(v.space.reserve/2, uint64(len(r.Data))); err != nil {
				break
			}
		}
		if old[done], lsn, err = v.changeData(r); err != nil {
			break
		}
		if stable && len(r.Data) > 0 {
			v.t.inodes[r.Ino].Settled = lsn
		}
		wait = v.files.changed(f, r.Off, uint64(len(r.Data))) || wait
		done++
	}
	v.files.markDirty(f) // under mu: a checkpoint either sees this mark or does not include the records
	alone := v.delegated
	v.mu.Unlock()
	if done > 0 && (wait || len(f.later) > 0 || alone && small(rs...)) {
		room := true
		for i, r := range rs[:done] {
			w := laterWrite{dataWrite: writeOf(r, old[i]), lent: f.isOpen() || !small(r)} // else it would hold its whole request for long
			if wait {
				w.after = r.LSN
			}
			room = v.files.postpone(r.Ino, f, w)
		}
		if !alone || !room {
			if err := v.stopAfter(v.files.settle(rs[0].Ino, f, true)); err != nil {
				return 0, 0, err
			}
		}
		return done, lsn, err
	}
	for i, r := range rs[:done] {
		if err := v.files.write(r.Ino, f, writeOf(r, old[i])); err != nil {
			return 0, 0, v.fail(err)
		}
	}
	return done, lsn, err
}

// guard verifies the blocks that a write of n bytes at off keeps in part, or a truncation at off if
// n is 0. Invalid requests are left to the checks of the record itself. Called with the file's mu
// held.
func (v *Volume) guard(ino Ino, f *file, off, n uint64) (wait bool, err error) {
	a, err := v.Attr(ino)
	if err != nil || a.Kind != proto.Reg {
		return false, nil
	}
	switch {
	case off == proto.AppendOffset:
		off = a.Size
	case off+n < off || off+n > MaxFileSize:
		return false, nil
	case n == 0 && off%sumBlock != 0 && off < a.Size:
		n = 1 // the beginning of that block is kept
	}
	wait, err = v.files.guard(ino, f, a.Size, off, n)
	return wait, v.handleError(f, err)
}

// handleError returns damage, which concerns one file only, and stops the volume after any other
// error. Called with the file's mu held.
func (v *Volume) handleError(f *file, err error) error {
	var damaged *damagedError
	switch {
	case err == nil:
		return nil
	case !errors.As(err, &damaged):
		return v.stopAfter(err)
	case v.files.addDamage(f, damaged.block):
		v.logDamage("volume: a block is damaged; if no other copy has it, appliance doctor says what to do", "file", damaged.File, "block", damaged.block)
	}
	if failed := v.files.markForReplay(damaged.ino, f, damaged.block); failed != nil {
		v.logDamage("volume: cannot record that a block is damaged", "file", damaged.File, "block", damaged.block, "err", failed)
	}
	return err
}

// Read fills buf from off. It returns the number of bytes, and whether they reach the end of the
// file.
func (v *Volume) Read(ino Ino, off uint64, buf []byte) (n int, eof bool, settled uint64, err error) {
	return v.readWith(ino, off, buf, v.files.read)
}

type readFunc func(ino Ino, f *file, size, off uint64, buf []byte) error

// readWith is Read with a function that gets the data, while nobody changes the file.
func (v *Volume) readWith(ino Ino, off uint64, buf []byte, read readFunc) (n int, eof bool, settled uint64, err error) {
	f := v.files.acquire(ino)
	defer v.files.release(f)
	unlock, err := v.files.lockToRead(ino, f)
	defer unlock()
	if err != nil {
		return 0, false, 0, v.stopAfter(err)
	}
	a, err := v.Attr(ino)
	if err != nil {
		return 0, false, 0, err
	}
	if a.Kind == proto.Dir {
		return 0, false, 0, syscall.EISDIR
	}
	if a.Kind != proto.Reg {
		return 0, false, 0, syscall.EINVAL
	}
	if off >= a.Size {
		return 0, true, a.Settled, nil
	}
	n = int(min(uint64(len(buf)), a.Size-off))
	if err := v.handleError(f, read(ino, f, a.Size, off, buf[:n])); err != nil {
		return 0, false, 0, err
	}
	return n, off+uint64(n) == a.Size, a.Settled, nil
}

// Commit returns the LSN with which all previous writes to ino are durable.
func (v *Volume) Commit(ino Ino) (uint64, error) {
	a, err := v.Attr(ino)
	if err == nil && a.Kind != proto.Reg {
		err = syscall.EINVAL
	}
	return a.Change, err
}

// AddClient records that a client may reclaim its state after a restart.
func (v *Volume) AddClient(owner string) (uint64, error) {
	return v.client(OpClient, owner, false)
}

// RemoveClient records that a client may not reclaim. Wait for the LSN before granting its locks to
// others.
func (v *Volume) RemoveClient(owner string) (uint64, error) {
	return v.client(OpClientGone, owner, true)
}

func (v *Volume) client(op Op, owner string, have bool) (uint64, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.t.clients[owner] != have {
		return 0, nil
	}
	return v.commit(&Record{Op: op, Time: v.now(), Client: owner})
}

// Forget deletes the record of a session's requests: there can be no more retries.
func (v *Volume) Forget(s proto.SessionID) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.forget(s, 0)
}

// forget is called with mu held.
func (v *Volume) forget(s proto.SessionID, next Ino) error {
	if v.t.origins[s] == nil {
		return nil
	}
	_, err := v.commit(&Record{Op: OpForget, Time: v.now(), Ino: next, Origin: Origin{Session: s}})
	return err
}

package store

import (
	"errors"
	"syscall"
	"time"

	"appliance/nfs/proto"
	"appliance/nfs/xdr"
)

// A client may have a volume for itself. Then it makes its changes in a [Replica] of the volume's tree, and
// the volume repeats them, in the same order, with the same result.

// ErrDiverged means that a client's replica differs from the volume.
var ErrDiverged = errors.New("the client's names and attributes of the volume are not those of its server")

// Delegate lets one client decide about changes, until Undelegate. session identifies the delegation in the
// Origin of its changes, and last is the number of the last one. It returns the encoded table for the client's
// replica, which is current when the LSN is durable.
func (v *Volume) Delegate(session proto.SessionID, last uint32) (table []byte, lsn uint64, err error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	// The record proves after a restart that the client has the volume.
	if lsn, err = v.skip(Origin{Session: session, Seq: last}); err != nil {
		return nil, 0, err
	}
	v.delegated = true
	return v.t.Encode(), lsn, nil
}

// refusedSlot is the slot of a delegation's session that has the number of the last refused change.
const refusedSlot = 1

// Refuse logs that the volume cannot repeat a change of the client that has the delegation. The next server
// knows that, too: the client may not get the reply of this one.
func (v *Volume) Refuse(o Origin) (lsn uint64, err error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if _, err := v.skip(Origin{Session: o.Session, Slot: refusedSlot, Seq: o.Seq}); err != nil {
		return 0, err
	}
	return v.skip(o)
}

// skip logs a record that changes nothing. Called with mu held.
func (v *Volume) skip(o Origin) (lsn uint64, err error) {
	r := &Record{Op: OpSetAttr, Time: v.t.inodes[Root].Ctime, Ino: Root, Origin: o}
	_, err = v.commit(r)
	return r.LSN, err
}

// Undelegate ends a delegation. Unlinked files that nobody has open on the server are freed.
func (v *Volume) Undelegate() error {
	v.mu.Lock()
	v.delegated = false
	v.mu.Unlock()
	if err := v.stopAfter(v.files.settleEach(v.files.behind, true)); err != nil {
		return err
	}
	return v.FreeOrphans()
}

// maxUnknown is more than the number of files that a client can have created without the server's knowledge: it
// keeps 4 MiB of changes, with at least 256 bytes for each.
const maxUnknown = 1 << 16

// Abandon is Forget for a delegation whose client may have made more changes. Programs there may still have files
// open that it has created. Their inode numbers must not become those of other files.
func (v *Volume) Abandon(session proto.SessionID) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.forget(session, v.t.nextIno+maxUnknown)
}

// Delegations returns those that have not ended. There may be one after a restart.
func (v *Volume) Delegations() (out []proto.SessionID) {
	v.mu.RLock()
	defer v.mu.RUnlock()
	for session, slots := range v.t.origins {
		if s := slots[0]; s != nil {
			if _, ok := s.ops[0]; ok { // the first operation of a COMPOUND changes no file
				out = append(out, session)
			}
		}
	}
	return out
}

// Execute repeats the first changes of the client that has the delegation, and returns how many. An error is that
// of the next one, which must be refused if it is EIO (damaged data) or ENOSPC.
func (v *Volume) Execute(rs []*Record) (done int, lsn uint64, err error) {
	run := 0
	for run < len(rs) && rs[run].Op == OpWrite && rs[run].Ino == rs[0].Ino {
		run++
	}
	if run > 0 {
		return v.writeRun(rs[:run], false)
	}
	r := rs[0]
	r.LSN = 0 // that of the replica
	if lsn, err = v.execute(r); err == nil && r.LSN == 0 {
		v.mu.Lock()
		lsn, err = v.skip(r.Origin)
		v.mu.Unlock()
	}
	if err != nil {
		return 0, 0, err
	}
	return 1, lsn, nil
}

func (v *Volume) execute(r *Record) (lsn uint64, err error) {
	if r.isTrim() {
		err = v.withRange(r.Ino, r.Off, r.Set.Size, func(f *file, size uint64) error {
			lsn, err = v.trim(r, f, size)
			return err
		})
		return lsn, err
	}
	if r.Op == OpSetAttr {
		return v.set(r)
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	switch {
	case r.Op == OpCreate && r.Ino != v.t.nextIno:
		return 0, ErrDiverged
	case r.Op != OpFree:
		return v.change(r)
	}
	n := v.t.inodes[r.Ino]
	switch {
	case n == nil:
		return 0, nil // it was freed before a restart: the client repeats that, since the records of earlier releases have no Origin
	case n.Nlink > 0 || n.dir != nil:
		return 0, syscall.EINVAL
	case !v.unused(n):
		return 0, nil // it is freed when the last open ends
	}
	err = v.free(r)
	return r.LSN, err
}

// allot is called with mu held.
func (v *Volume) allot(n uint64) error {
	if v.delegated {
		return nil
	}
	return v.require(v.floor(), n)
}

// LastOf returns the number of the last change of a delegation that has not ended.
func (v *Volume) LastOf(session proto.SessionID) (last uint32, ok bool) { return v.lastIn(session, 0) }

// LastRefused is LastOf for the changes of Refuse.
func (v *Volume) LastRefused(session proto.SessionID) (last uint32, ok bool) {
	return v.lastIn(session, refusedSlot)
}

func (v *Volume) lastIn(session proto.SessionID, slot uint32) (last uint32, ok bool) {
	v.mu.RLock()
	defer v.mu.RUnlock()
	if s := v.t.origins[session][slot]; s != nil {
		return s.seq, true
	}
	return 0, false
}

// Replica is the tree of a volume that a client has for itself.
type Replica struct{ Tree }

// NewReplica decodes a table from Delegate. record gets each change, in order, and must not block. The
// replica is not used any more after an error of record.
func NewReplica(table []byte, maxBytes uint64, record func(*Record) error) (*Replica, error) {
	t, err := DecodeTable(table)
	if err != nil {
		return nil, err
	}
	return &Replica{Tree{t: t, pins: map[Ino]int{}, maxBytes: maxBytes, clock: time.Now,
		room:    func(uint64) error { return nil },
		stop:    func(err error) error { return err },
		dispose: func(freed) {},
		log: func(r *Record) error {
			r.LSN, r.Epoch = t.lsn+1, t.epoch
			return record(r)
		}}}, nil
}

// Open pins the file dir/name, see Pin, and creates it with the attributes of r if there is none. excl refuses one that
// was there.
func (v *Replica) Open(dir Ino, name string, r Record, excl bool) (a Attr, created bool, err error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	d, err := v.getDir(dir)
	if err != nil {
		return a, false, err
	}
	if e := d.dir.names[name]; e != nil {
		a = v.t.inodes[e.Ino].Attr
		switch {
		case excl:
			return a, false, syscall.EEXIST
		case a.Kind == proto.Dir:
			return a, false, syscall.EISDIR
		case a.Kind != proto.Reg:
			return a, false, syscall.ELOOP
		}
	} else {
		r.Op, r.Kind, r.Dir, r.Name = OpCreate, proto.Reg, dir, name
		if _, err := v.change(&r); err != nil {
			return a, false, err
		}
		a, created = v.t.inodes[r.Ino].Attr, true
	}
	v.pins[a.Ino]++
	return a, created, nil
}

// SetAttr changes attributes, also the size.
func (v *Replica) SetAttr(ino Ino, s proto.SetAttr) (Attr, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	r, change := &Record{Op: OpSetAttr, Ino: ino, Set: s}, v.change
	if s.Mask.Has(proto.AttrSize) {
		change = v.changeSize
	}
	if _, err := change(r); err != nil {
		return Attr{}, err
	}
	return v.t.inodes[ino].Attr, nil
}

// Write writes data at off, or at the end if off is proto.AppendOffset. data must not be modified
// afterwards.
func (v *Replica) Write(ino Ino, off uint64, data []byte) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	_, _, err := v.changeData(&Record{Op: OpWrite, Ino: ino, Off: off, Data: data})
	return err
}

// EncodeHead appends the record without its data, which the caller must append, with padding to four bytes.
func (r *Record) EncodeHead(e *xdr.Encoder) {
	at := e.Len()
	e.U32(0)
	r.encodeHead(e)
	e.PutU32(at, uint32(e.Len()-at-4+len(r.Data)))
}

// DecodeRecord decodes a record with its data, and computes the checksums of that. The data shares memory with the decoder,
// and must not be modified.
func DecodeRecord(d *xdr.Decoder) (*Record, error) {
	b := d.Opaque(maxRecord)
	if d.Err() != nil {
		return nil, d.Err()
	}
	r, err := decodeRecord(b)
	if err == nil {
		r.sum()
	}
	return r, err
}

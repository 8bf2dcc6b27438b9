package client

import (
	"net"
	"slices"

	"appliance/nfs/proto"
	"appliance/nfs/rpc"
	"appliance/nfs/store"
	"appliance/nfs/xdr"
)

// ops encodes one COMPOUND.
type ops struct {
	e       xdr.Encoder
	xid     uint32
	n       uint32
	count   int // offset of the operation count
	seq     bool
	origin  store.Origin // of its SEQUENCE
	lost    bool         // the caller has lost a lock: do not send the request
	changes bool         // it may change a directory
	sent    func()       // is called after each attempt to send the request; may be nil

	inserts []insert
	parts   net.Buffers // e with the inserted data; nil without any

	reply []byte // the last one; who has copied its data may give it to buffer.Free
}

type insert struct {
	at   int // in e
	data []byte
}

// packet returns the encoded request.
func (o *ops) packet() net.Buffers {
	if o.parts != nil {
		return slices.Clone(o.parts) // sending consumes it
	}
	return net.Buffers{o.e.B}
}

// isInserted reports whether a part of a packet is data of the ring.
func isInserted(part int) bool { return part%2 == 1 }

// newOps starts a COMPOUND; with s nil it has no SEQUENCE.
func (c *Client) newOps(s *slot, build func(*ops)) *ops {
	o := &ops{xid: c.xid.Add(1), seq: s != nil}
	rpc.StartRecord(&o.e)
	rpc.EncodeCall(&o.e, o.xid, proto.ProcCompound, rpc.Cred{}, "appliance")
	o.e.U32(0)
	o.e.U32(proto.MinorVersion1)
	o.count = o.e.Len()
	o.e.U32(0)
	if s != nil {
		o.sequence(store.Origin{Session: c.session, Slot: s.no, Seq: s.seq + 1}, uint32(c.nslots-1))
	}
	if build != nil {
		build(o)
	}
	o.e.PutU32(o.count, o.n)
	rpc.EndRecord(&o.e)
	return o
}

// insert puts data of the ring after what is encoded, without a copy, and pads it to four bytes.
func (o *ops) insert(data []byte) {
	if len(data) < 1<<10 {
		o.e.B = append(o.e.B, data...)
	} else {
		o.inserts = append(o.inserts, insert{o.e.Len(), data})
	}
	o.e.B = append(o.e.B, make([]byte, -len(data)&3)...)
}

// endRecord sets the record mark, which includes inserted data.
func (o *ops) endRecord() {
	rpc.EndRecord(&o.e)
	at, size := 0, uint32(o.e.Len()-rpc.MarkLen)
	for _, in := range o.inserts {
		o.parts = append(o.parts, o.e.B[at:in.at], in.data)
		at = in.at
		size += uint32(len(in.data))
	}
	if o.parts != nil {
		o.parts = append(o.parts, o.e.B[at:])
		o.e.PutU32(0, size|rpc.LastFragment)
	}
}

func (o *ops) op(n uint32) {
	o.e.U32(n)
	o.n++
	switch n {
	case proto.OpCreate, proto.OpLink, proto.OpRemove, proto.OpRename, proto.OpSetattr, proto.OpSetxattr, proto.OpRemovexattr:
		o.changes = true
	}
}

func (o *ops) sequence(id store.Origin, highestSlot uint32) {
	o.origin = id
	o.op(proto.OpSequence)
	o.e.Fixed(id.Session[:])
	o.e.U32(id.Seq)
	o.e.U32(id.Slot)
	o.e.U32(highestSlot)
	o.e.Bool(true)
}

func (o *ops) putfh(fh []byte) {
	if fh == nil {
		o.op(proto.OpPutrootfh)
		return
	}
	o.op(proto.OpPutfh)
	o.e.Opaque(fh)
}

func (o *ops) getattr(want proto.Bitmap) {
	o.op(proto.OpGetattr)
	want.Encode(&o.e)
}

// sequenceResult is the length in bytes of the result of SEQUENCE (RFC 8881 section 18.46.2).
const sequenceResult = 16 + 5*4

// results decodes the reply to one COMPOUND, operation by operation.
type results struct {
	d *xdr.Decoder
}

// finish decodes the reply's header and SEQUENCE, then calls parse.
func (o *ops) finish(rep []byte, parse func(*results) error) error {
	d := xdr.NewDecoder(rep)
	if _, err := rpc.DecodeReply(d); err != nil {
		return err
	}
	st := proto.Status(d.U32())
	d.Opaque(proto.MaxTag)
	n := d.U32()
	if d.Err() != nil {
		return d.Err()
	}
	if n == 0 && st != proto.OK {
		return st
	}
	r := &results{d}
	if o.seq {
		err := r.next(proto.OpSequence)
		if err == proto.ErrDelay {
			err = errRunning
		}
		if err != nil {
			return err
		}
		d.Fixed(sequenceResult)
	}
	if parse == nil {
		return orNil(st)
	}
	if err := parse(r); err != nil {
		return err
	}
	return d.Err()
}

// next reads an operation's number and status.
func (r *results) next(op uint32) error {
	got, st := r.d.U32(), proto.Status(r.d.U32())
	switch {
	case r.d.Err() != nil:
		return r.d.Err()
	case got != op && got != proto.OpIllegal:
		return proto.ErrServerFault
	}
	return orNil(st)
}

// optional is next for an operation that older servers do not know.
func (r *results) optional(op uint32) error {
	if err := r.next(op); err != proto.ErrOpIllegal {
		return err
	}
	return proto.ErrNotSupp
}

// putfh reads the result of PUTFH or PUTROOTFH.
func (r *results) putfh() error {
	r.d.U32()
	return orNil(proto.Status(r.d.U32()))
}

func (r *results) attr() (proto.Attr, error) {
	if err := r.next(proto.OpGetattr); err != nil {
		return proto.Attr{}, err
	}
	a := proto.DecodeAttr(r.d)
	return a, r.d.Err()
}

func (r *results) changeInfo() {
	r.d.Bool()
	r.d.U64()
	r.d.U64()
}

func orNil(st proto.Status) error {
	if st == proto.OK {
		return nil
	}
	return st
}

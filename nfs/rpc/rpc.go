// Package rpc implements the parts of ONC RPC version 2 (RFC 5531) that NFS needs: record marking,
// call and reply headers, and the AUTH_SYS credential.
package rpc

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"

	"appliance/nfs/buffer"
	"appliance/nfs/xdr"
	"appliance/raft/rawio"

	"golang.org/x/sys/unix"
)

// Program and version numbers of NFSv4.
const (
	Program = 100003
	Version = 4
)

// DelegationProgram lets a client have a volume for itself, see package server. The number is from the range
// for private programs (RFC 5531 section 8.3).
const (
	DelegationProgram = 0x20a99117
	DelegationVersion = 1
)

// MaxRecord limits one RPC message: 1 MiB of file data and the headers.
const MaxRecord = 1<<20 + 16<<10

// Authentication flavors (RFC 5531 section 8.2).
const (
	AuthNone = 0
	AuthSys  = 1
	AuthGSS  = 6
)

// Accept states of a reply (RFC 5531 section 9).
const (
	Success      = 0
	ProgUnavail  = 1
	ProgMismatch = 2
	ProcUnavail  = 3
	GarbageArgs  = 4
	SystemErr    = 5
)

// ErrRecordTooBig ends a connection, because the stream cannot be resynchronized.
var ErrRecordTooBig = fmt.Errorf("rpc: record longer than %d bytes", MaxRecord)

// maxFragments protects against endless empty fragments.
const maxFragments = 1024

// ReadRecord reads one record of at most MaxRecord bytes. The caller may give it to buffer.Free.
func ReadRecord(r io.Reader) ([]byte, error) {
	var rec []byte
	for range maxFragments {
		var h [4]byte
		if _, err := io.ReadFull(r, h[:]); err != nil {
			return nil, err
		}
		v := binary.BigEndian.Uint32(h[:])
		n := int(v & 0x7fffffff)
		if len(rec)+n > MaxRecord {
			return nil, ErrRecordTooBig
		}
		old := len(rec)
		if old == 0 {
			rec = buffer.Get(n)
		} else {
			rec = append(rec, make([]byte, n)...)
		}
		if _, err := io.ReadFull(r, rec[old:]); err != nil {
			return nil, fmt.Errorf("rpc: truncated record: %w", err)
		}
		if v&0x80000000 != 0 {
			return rec, nil
		}
	}
	return nil, errors.New("rpc: too many fragments in one record")
}

// MarkLen is the length of the record mark that StartRecord reserves.
const MarkLen = 4

// LastFragment is the bit of a record mark that ends the record.
const LastFragment = 1 << 31

// StartRecord reserves room for the record mark at the start of an empty encoder.
func StartRecord(e *xdr.Encoder) { e.U32(0) }

// EndRecord sets the record mark: the record is a single fragment.
func EndRecord(e *xdr.Encoder) { e.PutU32(0, uint32(e.Len()-MarkLen)|LastFragment) }

// Cred is a caller's identity. UID and GID are as trustworthy as the connection's peer.
type Cred struct {
	Flavor   uint32
	UID, GID uint32
	Groups   []uint32
}

// Call is the header of a request.
type Call struct {
	XID, Prog, Vers, Proc uint32
	RPCVers               uint32
	Cred                  Cred
}

// DecodeCall reads a call header, leaving d at the arguments.
func DecodeCall(d *xdr.Decoder) (Call, error) {
	c := Call{XID: d.U32()}
	if t := d.U32(); t != 0 {
		return c, fmt.Errorf("rpc: message type %d is not a call", t)
	}
	c.RPCVers, c.Prog, c.Vers, c.Proc = d.U32(), d.U32(), d.U32(), d.U32()
	c.Cred.Flavor = d.U32()
	body := d.Opaque(400)
	d.U32()
	d.Opaque(400)
	if d.Err() == nil && c.Cred.Flavor == AuthSys {
		decodeSys(body, &c.Cred, d)
	}
	return c, d.Err()
}

func decodeSys(body []byte, c *Cred, outer *xdr.Decoder) {
	d := xdr.NewDecoder(body)
	d.U32()
	d.Opaque(255)
	c.UID, c.GID = d.U32(), d.U32()
	n := d.Count(16, 4)
	for range n {
		c.Groups = append(c.Groups, d.U32())
	}
	if d.Err() != nil {
		outer.Fail(d.Err())
	}
}

// EncodeCall writes the header of an NFSv4 call with AUTH_SYS credentials.
func EncodeCall(e *xdr.Encoder, xid, proc uint32, c Cred, machine string) {
	encodeCall(e, xid, Program, Version, proc, c, machine)
}

// EncodeDelegationCall writes the header of a call of DelegationProgram.
func EncodeDelegationCall(e *xdr.Encoder, xid, proc uint32) {
	encodeCall(e, xid, DelegationProgram, DelegationVersion, proc, Cred{}, "appliance")
}

func encodeCall(e *xdr.Encoder, xid, prog, vers, proc uint32, c Cred, machine string) {
	for _, v := range []uint32{xid, 0, 2, prog, vers, proc, AuthSys} {
		e.U32(v)
	}
	var b xdr.Encoder
	b.U32(0)
	b.String(machine)
	b.U32(c.UID)
	b.U32(c.GID)
	b.U32(uint32(len(c.Groups)))
	for _, g := range c.Groups {
		b.U32(g)
	}
	e.Opaque(b.B)
	e.U32(AuthNone)
	e.U32(0)
}

// EncodeReply writes the header of an accepted reply with the given state.
func EncodeReply(e *xdr.Encoder, xid, state uint32) {
	for _, v := range []uint32{xid, 1, 0, AuthNone, 0, state} {
		e.U32(v)
	}
	if state == ProgMismatch {
		e.U32(Version)
		e.U32(Version)
	}
}

// ErrUnavailable: the server does not know the program.
var ErrUnavailable = errors.New("rpc: program unavailable")

// DecodeReply reads a reply header, leaving d at the results of a successful call.
func DecodeReply(d *xdr.Decoder) (xid uint32, err error) {
	xid = d.U32()
	mtype, rstate := d.U32(), d.U32()
	if d.Err() != nil {
		return xid, d.Err()
	}
	if mtype != 1 || rstate != 0 {
		return xid, fmt.Errorf("rpc: call refused (type %d, state %d)", mtype, rstate)
	}
	d.U32()
	d.Opaque(400)
	st := d.U32()
	if st == ProgUnavail && d.Err() == nil {
		return xid, ErrUnavailable
	}
	if st != Success && d.Err() == nil {
		return xid, fmt.Errorf("rpc: call not accepted, state %d", st)
	}
	return xid, d.Err()
}

// Adopt is rawio.Adopt for a connection with records: only the result may be used and closed from now on.
func Adopt(c net.Conn) net.Conn {
	makeRoom(c)
	return rawio.Adopt(c)
}

// makeRoom lets a unix socket take the largest record at once, whatever net.core.wmem_max is. Otherwise both ends wake
// each other five times for it, which only takes longer. It does nothing to other connections, or without CAP_NET_ADMIN.
func makeRoom(c net.Conn) {
	u, ok := c.(*net.UnixConn)
	if !ok {
		return
	}
	if raw, err := u.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, MaxRecord) })
	}
}

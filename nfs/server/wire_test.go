package server

import (
	"bytes"
	"context"
	"net"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"appliance/nfs/proto"
	"appliance/nfs/rpc"
	"appliance/nfs/xdr"
)

// wire sends single COMPOUNDs to an export, to test requests that a correct client never sends.
type wire struct {
	s    *Server
	t    testing.TB
	x    *export
	sess proto.SessionID
	seq  uint32
	mu   sync.Mutex
}

// sink is a connection that records the written data.
type sink struct {
	net.Conn
	buf bytes.Buffer
}

func (s *sink) Write(b []byte) (int, error)      { return s.buf.Write(b) }
func (s *sink) Close() error                     { return nil }
func (s *sink) SetWriteDeadline(time.Time) error { return nil }

func newWire(t testing.TB, dir string) *wire {
	s, err := Open(dir, Options{Reserve: 1 << 20})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	if len(s.Volumes()) == 0 {
		if err := s.CreateVolume("v", VolumeOptions{}); err != nil {
			t.Fatal(err)
		}
	}
	x, err := s.export("v")
	if err != nil {
		t.Fatal(err)
	}
	return &wire{t: t, s: s, x: x}
}

// record builds a COMPOUND without SEQUENCE.
func record(n int, ops func(e *xdr.Encoder)) []byte { return recordOf(0, n, ops) }

// recordOf is record for another user than root.
func recordOf(uid uint32, n int, ops func(e *xdr.Encoder)) []byte {
	var e xdr.Encoder
	rpc.EncodeCall(&e, 1, proto.ProcCompound, rpc.Cred{UID: uid}, "test")
	e.U32(0)
	e.U32(1)
	e.U32(uint32(n))
	ops(&e)
	return e.B
}

// raw sends a record and returns the COMPOUND's status and the rest of the reply.
func (w *wire) raw(rec []byte) (proto.Status, *xdr.Decoder) {
	var out sink
	c := &conn{x: w.x, c: &out, peer: "test", sending: make(chan struct{}, 1)}
	if err := c.handle(context.Background(), append([]byte(nil), rec...)); err != nil {
		return proto.ErrServerFault, nil
	}
	d := xdr.NewDecoder(out.buf.Bytes()[4:])
	rpc.DecodeReply(d)
	st := proto.Status(d.U32())
	d.Opaque(256)
	d.U32()
	return st, d
}

// channel are the limits of a session that has room for everything in these tests.
var channel = proto.Channel{MaxRequest: 1 << 20, MaxResponse: 1 << 20, MaxCached: 4096, MaxOps: 64, MaxSlots: 4}

// noSecurity is the list of security parameters for the back channel of most clients.
var noSecurity = func(e *xdr.Encoder) {
	e.U32(1)
	e.U32(rpc.AuthNone)
}

func (w *wire) connect(owner string) {
	w.t.Helper()
	if st := w.createSession(w.exchangeID(owner), 0, channel, channel, noSecurity); st != proto.OK {
		w.t.Fatal(st)
	}
}

// join connects a client that may open files.
func (w *wire) join(owner string) {
	w.t.Helper()
	w.connect(owner)
	w.call(1, func(e *xdr.Encoder) {
		e.U32(proto.OpReclaimComplete)
		e.Bool(false)
	})
}

// exchangeID returns the id of a client that has no session yet.
func (w *wire) exchangeID(owner string) (client uint64) {
	w.t.Helper()
	st, client := w.exchangeIDOf(0, owner, 7, 0)
	if st != proto.OK {
		w.t.Fatal(st)
	}
	return client
}

func (w *wire) exchangeIDOf(uid uint32, owner string, verifier uint64, flags uint32) (proto.Status, uint64) {
	st, d := w.raw(recordOf(uid, 1, func(e *xdr.Encoder) {
		e.U32(proto.OpExchangeID)
		e.U64(verifier)
		e.String(owner)
		e.U32(flags)
		e.U32(0)
		e.U32(0)
	}))
	d.U64()
	return st, d.U64()
}

// createSession creates the first session of a client, and uses it from now on.
func (w *wire) createSession(client uint64, flags uint32, fore, back proto.Channel, security func(*xdr.Encoder)) proto.Status {
	st, d := w.raw(record(1, func(e *xdr.Encoder) {
		e.U32(proto.OpCreateSession)
		e.U64(client)
		e.U32(1)
		e.U32(flags)
		fore.Encode(e)
		back.Encode(e)
		e.U32(0)
		security(e)
	}))
	if st == proto.OK {
		d.U64()
		w.sess, w.seq = proto.DecodeSessionID(d), 0
	}
	return st
}

// request builds a COMPOUND of the session with the given slot sequence number.
func (w *wire) request(seq uint32, n int, ops func(e *xdr.Encoder)) []byte {
	return w.requestOf(0, seq, n, ops)
}

// requestOf is request for another user than root.
func (w *wire) requestOf(uid, seq uint32, n int, ops func(e *xdr.Encoder)) []byte {
	return recordOf(uid, n+1, func(e *xdr.Encoder) {
		e.U32(proto.OpSequence)
		e.Fixed(w.sess[:])
		e.U32(seq)
		e.U32(0)
		e.U32(0)
		e.Bool(true)
		ops(e)
	})
}

func (w *wire) call(n int, ops func(e *xdr.Encoder)) (proto.Status, *xdr.Decoder) {
	w.seq++
	return w.raw(w.request(w.seq, n, ops))
}

// callAs is call for another user than root.
func (w *wire) callAs(uid uint32, n int, ops func(e *xdr.Encoder)) proto.Status {
	w.seq++
	st, _ := w.raw(w.requestOf(uid, w.seq, n, ops))
	return st
}

func mkdir(name string) func(*xdr.Encoder) {
	return func(e *xdr.Encoder) {
		e.U32(proto.OpPutrootfh)
		e.U32(proto.OpCreate)
		e.U32(proto.Dir)
		e.String(name)
		proto.SetAttr{Mask: proto.Bits(proto.AttrMode), Mode: 0o755}.Encode(e)
		e.U32(proto.OpGetfh)
	}
}

func rename(from, to string) func(*xdr.Encoder) {
	return func(e *xdr.Encoder) {
		e.U32(proto.OpPutrootfh)
		e.U32(proto.OpSavefh)
		e.U32(proto.OpRename)
		e.String(from)
		e.String(to)
	}
}

func TestRetryGetsTheSameReply(t *testing.T) {
	w := newWire(t, t.TempDir())
	w.connect("a")
	rec := w.request(1, 3, mkdir("d"))
	st, d := w.raw(rec)
	if st != proto.OK {
		t.Fatal(st)
	}
	again, d2 := w.raw(rec)
	if again != proto.OK || !bytes.Equal(d.Rest(), d2.Rest()) {
		t.Fatal("the retry was executed again")
	}
	if st, _ := w.raw(w.request(3, 3, mkdir("e"))); st != proto.ErrSeqMisordered {
		t.Fatal(st)
	}
	if st, _ := w.raw(w.request(2, 3, mkdir("d"))); st != proto.ErrExist {
		t.Fatal(st)
	}
}

// In TestRetryAfterRestart the replies of executed requests are lost in a restart of the server:
// the retries must not be executed a second time, and must not fail.
func TestRetryAfterRestart(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "volumes")
	w := newWire(t, dir)
	w.connect("a")
	w.call(3, mkdir("d"))
	moved := w.request(2, 3, rename("d", "e"))
	if st, _ := w.raw(moved); st != proto.OK {
		t.Fatal(st)
	}
	if err := w.x.close(false, closeTime); err != nil {
		t.Fatal(err)
	}
	w2 := newWire(t, dir)
	w2.sess = w.sess
	if st, _ := w2.raw(moved); st != proto.OK {
		t.Fatalf("the retried rename fails: %v", st)
	}
	if st, _ := w2.raw(w2.request(3, 3, rename("e", "f"))); st != proto.ErrBadSession {
		t.Fatalf("a new request in a session from before the restart: %v", st)
	}
	w2.join("a")
	made := w2.request(2, 3, mkdir("d"))
	st, d := w2.raw(made)
	if st != proto.OK {
		t.Fatal(st)
	}
	first := append([]byte(nil), d.Rest()[len(d.Rest())-handleLen:]...)
	if err := w2.x.close(false, closeTime); err != nil {
		t.Fatal(err)
	}
	w3 := newWire(t, dir)
	st, d = w3.raw(made)
	if st != proto.OK || !bytes.Equal(first, d.Rest()[len(d.Rest())-handleLen:]) {
		t.Fatalf("the retried mkdir: %v, or another directory", st)
	}
}

func TestBadRequests(t *testing.T) {
	w := newWire(t, t.TempDir())
	w.connect("a")
	fh := func(b []byte) func(e *xdr.Encoder) {
		return func(e *xdr.Encoder) {
			e.U32(proto.OpPutfh)
			e.Opaque(b)
		}
	}
	name := func(s string) func(e *xdr.Encoder) {
		return func(e *xdr.Encoder) {
			e.U32(proto.OpPutrootfh)
			e.U32(proto.OpLookup)
			e.String(s)
		}
	}
	op := func(ops ...uint32) func(e *xdr.Encoder) {
		return func(e *xdr.Encoder) {
			for _, o := range ops {
				e.U32(o)
			}
		}
	}
	lock := func(off, length uint64) func(e *xdr.Encoder) {
		return func(e *xdr.Encoder) {
			e.U32(proto.OpPutrootfh)
			e.U32(proto.OpLockt)
			e.U32(proto.WriteLock)
			e.U64(off)
			e.U64(length)
			e.U64(1)
			e.String("o")
		}
	}
	tests := []struct {
		name string
		n    int
		ops  func(e *xdr.Encoder)
		want proto.Status
	}{
		{"illegal operation", 1, op(9999), proto.ErrOpIllegal},
		{"known but optional operation", 1, op(49), proto.ErrNotSupp},
		{"no file handle", 1, op(proto.OpGetfh), proto.ErrNoFileHandle},
		{"second sequence", 1, op(proto.OpSequence), proto.ErrSequencePos},
		{"short handle", 1, fh([]byte("x")), proto.ErrBadHandle},
		{"another volume's handle", 1, fh(make([]byte, handleLen)), proto.ErrStale},
		{"empty name", 2, name(""), proto.ErrInval},
		{"dot", 2, name("."), proto.ErrBadName},
		{"dot dot", 2, name(".."), proto.ErrBadName},
		{"slash", 2, name("a/b"), proto.ErrBadChar},
		{"not UTF-8", 2, name("\xff"), proto.ErrNoEnt},
		{"long name", 2, name(string(bytes.Repeat([]byte("n"), 256))), proto.ErrNameTooLong},
		{"lock of nothing", 2, lock(5, 0), proto.ErrInval},
		{"lock beyond the end", 2, lock(^uint64(0), 2), proto.ErrInval},
		{"no saved handle", 1, op(proto.OpRestorefh), proto.ErrRestoreFH},
		{"arguments missing", 1, op(proto.OpPutfh), proto.ErrBadXDR},
		{"above the root", 2, op(proto.OpPutrootfh, proto.OpLookupp), proto.ErrNoEnt},
		{"security above the root", 2, op(proto.OpPutrootfh, proto.OpSecinfoNoName, 1), proto.ErrNoEnt},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			if st, _ := w.call(tt.n, tt.ops); st != tt.want {
				t.Fatalf("got %v, want %v", st, tt.want)
			}
		})
	}
	if st, _ := w.raw(record(1, op(proto.OpPutrootfh))); st != proto.ErrOpNotInSession {
		t.Fatal(st)
	}
}

// FuzzCompound feeds arbitrary operations to a live session.
func FuzzCompound(f *testing.F) {
	for n, ops := range map[int]func(*xdr.Encoder){3: mkdir("d"), 2: func(e *xdr.Encoder) {
		e.U32(proto.OpPutrootfh)
		e.U32(proto.OpGetattr)
		proto.FileAttrs.Encode(e)
	}, 4: func(e *xdr.Encoder) {
		e.U32(proto.OpPutrootfh)
		e.U32(proto.OpOpen)
		for _, v := range []uint32{0, 3, 0, 0, 1, 1, 0x6f000000, 1, 0} {
			e.U32(v)
		}
		proto.SetAttr{}.Encode(e)
		e.U32(0)
		e.String("f")
		e.U32(proto.OpWrite)
		proto.Current.Encode(e)
		e.U64(0)
		e.U32(0)
		e.Opaque([]byte("data"))
		e.U32(proto.OpRead)
		proto.Current.Encode(e)
		e.U64(0)
		e.U32(100)
	}} {
		var e xdr.Encoder
		ops(&e)
		f.Add(uint8(n), e.B)
	}
	w := newWire(f, f.TempDir())
	w.join("fuzz")
	f.Fuzz(func(t *testing.T, n uint8, ops []byte) {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.t = t
		st, _ := w.call(int(n)%proto.MaxOps, func(e *xdr.Encoder) { e.B = append(e.B, ops...) })
		w.x.mu.Lock()
		alive := w.x.sessions[w.sess] != nil
		w.x.mu.Unlock()
		switch {
		case !alive: // the session was destroyed
			w.join("fuzz")
		case st == proto.ErrSeqMisordered: // the previous request was no valid COMPOUND
			w.seq -= 2
		}
		if err := w.x.vol.Err(); err != nil {
			t.Fatalf("a request stopped the volume: %v", err)
		}
	})
}

// Several replies wait for it. That must not stop the clock of synctest either, as it did in tests that cut a host off.
func TestPeerThatDoesNotReadIsDisconnected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, err := newTimelessRig(t).dial(t.Context())
		must(t, err)
		defer c.Close()
		var e xdr.Encoder
		rpc.StartRecord(&e)
		rpc.EncodeCall(&e, 1, proto.ProcNull, rpc.Cred{}, "peer")
		rpc.EndRecord(&e)
		_, err = c.Write(bytes.Repeat(e.B, 3))
		must(t, err)
		time.Sleep(writeTimeout + time.Second)
		if _, err := c.Write(e.B); err == nil {
			t.Error("it is still connected")
		}
	})
}

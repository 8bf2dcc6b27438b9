package server

import (
	"bytes"
	"math"
	"strings"
	"testing"

	"appliance/nfs/lockrange"
	"appliance/nfs/proto"
	"appliance/nfs/rpc"
	"appliance/nfs/store"
	"appliance/nfs/xdr"
)

func TestCreateSession(t *testing.T) {
	with := func(change func(*proto.Channel)) proto.Channel {
		c := channel
		change(&c)
		return c
	}
	allSecurity := func(e *xdr.Encoder) {
		e.U32(3)
		e.U32(rpc.AuthGSS)
		e.U32(1)
		e.String("handle of the server")
		e.String("handle of the client")
		e.U32(rpc.AuthSys)
		e.U32(0)
		e.String("host")
		for _, v := range []uint32{1, 2, 2, 3, 4} { // user, group, two more groups
			e.U32(v)
		}
		e.U32(rpc.AuthNone)
	}
	for _, tt := range []struct {
		name       string
		flags      uint32
		fore, back proto.Channel
		security   func(*xdr.Encoder)
		want       proto.Status
	}{
		{"all flags", 7, channel, channel, noSecurity, proto.OK},
		{"unknown flag", 8, channel, channel, noSecurity, proto.ErrInval},
		{"several kinds of security", 0, channel, channel, allSecurity, proto.OK},
		{"no room for a request", 0, with(func(c *proto.Channel) { c.MaxRequest = 20 }), channel, noSecurity, proto.ErrTooSmall},
		{"no room for a reply", 0, with(func(c *proto.Channel) { c.MaxResponse = 20 }), channel, noSecurity, proto.ErrTooSmall},
		{"no room for a callback", 0, channel, with(func(c *proto.Channel) { c.MaxRequest = 20 }), noSecurity, proto.ErrTooSmall},
	} {
		t.Run(tt.name, func(t *testing.T) {
			w := newWire(t, t.TempDir())
			if st := w.createSession(w.exchangeID("a"), tt.flags, tt.fore, tt.back, tt.security); st != tt.want {
				t.Fatalf("got %v, want %v", st, tt.want)
			}
		})
	}
}

// The limits of a session apply before anything is changed.
func TestSessionLimits(t *testing.T) {
	attributes := func(n int) func(e *xdr.Encoder) {
		return func(e *xdr.Encoder) {
			e.U32(proto.OpPutrootfh)
			for range n {
				e.U32(proto.OpGetattr)
				proto.FileAttrs.Encode(e)
			}
		}
	}
	for _, tt := range []struct {
		name   string
		limits proto.Channel
		n      int
		ops    func(*xdr.Encoder)
		want   proto.Status
	}{
		{"all fits", proto.Channel{MaxRequest: 512, MaxResponse: 512, MaxCached: 512, MaxOps: 4, MaxSlots: 1}, 3, mkdir("d"), proto.OK},
		{"operations", proto.Channel{MaxRequest: 512, MaxResponse: 512, MaxCached: 512, MaxOps: 3, MaxSlots: 1}, 3, mkdir("d"), proto.ErrTooManyOps},
		{"request", proto.Channel{MaxRequest: 512, MaxResponse: 512, MaxCached: 512, MaxOps: 4, MaxSlots: 1}, 3, mkdir(strings.Repeat("d", 500)), proto.ErrReqTooBig},
		{"reply", proto.Channel{MaxRequest: 512, MaxResponse: 512, MaxCached: 512, MaxOps: 9, MaxSlots: 1}, 5, attributes(4), proto.ErrRepTooBig},
		{"reply of a change", proto.Channel{MaxRequest: 512, MaxResponse: 140, MaxCached: 140, MaxOps: 4, MaxSlots: 1}, 3, mkdir("d"), proto.ErrRepTooBig},
		{"cached reply", proto.Channel{MaxRequest: 512, MaxResponse: 512, MaxCached: 10, MaxOps: 4, MaxSlots: 1}, 0, func(*xdr.Encoder) {}, proto.ErrRepTooBigCache},
		{"cached reply of a change", proto.Channel{MaxRequest: 512, MaxResponse: 512, MaxCached: 140, MaxOps: 4, MaxSlots: 1}, 3, mkdir("d"), proto.ErrRepTooBigCache},
		{"reads need not be cached", proto.Channel{MaxRequest: 512, MaxResponse: 2048, MaxCached: 140, MaxOps: 9, MaxSlots: 1}, 5, attributes(4), proto.OK},
	} {
		t.Run(tt.name, func(t *testing.T) {
			w := newWire(t, t.TempDir())
			if st := w.createSession(w.exchangeID("a"), 0, tt.limits, channel, noSecurity); st != proto.OK {
				t.Fatal(st)
			}
			if st, _ := w.call(tt.n, tt.ops); st != tt.want {
				t.Fatalf("got %v, want %v", st, tt.want)
			}
			if _, _, err := w.x.vol.Lookup(1, "d"); (err == nil) != (tt.name == "all fits") {
				t.Fatalf("the directory: %v", err)
			}
		})
	}
}

// A client is its name, its verifier and the user that sends it: another user cannot take its state.
func TestClientIdentity(t *testing.T) {
	const update = proto.ExchgUpdConfirmed
	for _, tt := range []struct {
		name      string
		confirmed bool // the first client has had a session
		open      bool // and still has it
		uid       uint32
		verifier  uint64
		flags     uint32
		want      proto.Status
		same      bool // the second gets the id of the first
	}{
		{"the same", true, true, 0, 7, 0, proto.OK, true},
		{"not confirmed", false, false, 0, 7, 0, proto.OK, false},
		{"restarted", true, true, 0, 8, 0, proto.OK, false},
		{"other user", true, true, 5, 7, 0, proto.ErrClidInUse, false},
		{"other user, the first has no state", true, false, 5, 7, 0, proto.OK, false},
		{"update", true, true, 0, 7, update, proto.OK, true},
		{"update of nothing", false, false, 0, 7, update, proto.ErrNoEnt, false},
		{"update after a restart", true, true, 0, 8, update, proto.ErrNotSame, false},
		{"update by another user", true, true, 5, 7, update, proto.ErrPerm, false},
		{"undefined flag", false, false, 0, 7, 4, proto.ErrInval, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			w := newWire(t, t.TempDir())
			first := w.exchangeID("a")
			if tt.confirmed {
				w.createSession(first, 0, channel, channel, noSecurity)
			}
			if tt.confirmed && !tt.open {
				w.raw(record(1, func(e *xdr.Encoder) {
					e.U32(proto.OpDestroySession)
					e.Fixed(w.sess[:])
				}))
			}
			st, second := w.exchangeIDOf(tt.uid, "a", tt.verifier, tt.flags)
			if st != tt.want || st == proto.OK && (first == second) != tt.same {
				t.Fatalf("got %v and client %d after %d, want %v", st, second, first, tt.want)
			}
		})
	}
	w := newWire(t, t.TempDir())
	_, client := w.exchangeIDOf(5, "a", 7, 0)
	if st := w.createSession(client, 0, channel, channel, noSecurity); st != proto.ErrClidInUse {
		t.Fatalf("another user confirmed the client: %v", st)
	}
}

// open opens or creates a file in the root directory.
func open(name string, access uint32) func(*xdr.Encoder) {
	return openWith(name, access, proto.SetAttr{})
}

func openWith(name string, access uint32, set proto.SetAttr) func(*xdr.Encoder) {
	return func(e *xdr.Encoder) {
		beginOpen(e, access)
		e.U32(proto.Unchecked)
		set.Encode(e)
		e.U32(proto.ClaimNull)
		e.String(name)
	}
}

// beforeOpenResult is the length of a reply to open up to its stateid: three operations with their status, and the result
// of SEQUENCE.
const beforeOpenResult = 3*8 + 36

// beginOpen encodes an OPEN that creates a file in the root, up to how it does that.
func beginOpen(e *xdr.Encoder, access uint32) {
	e.U32(proto.OpPutrootfh)
	e.U32(proto.OpOpen)
	e.U32(0)
	e.U32(access)
	e.U32(0)
	e.U64(0)
	e.String("owner")
	e.U32(1)
}

func TestOpenAfterReclaimComplete(t *testing.T) {
	w := newWire(t, t.TempDir())
	w.connect("a")
	if st, _ := w.call(2, open("f", proto.AccessBoth)); st != proto.ErrGrace {
		t.Fatalf("before RECLAIM_COMPLETE: %v", st)
	}
	w.join("b")
	if st, _ := w.call(2, open("f", proto.AccessBoth)); st != proto.OK {
		t.Fatalf("after it: %v", st)
	}
	w.connect("c")
	if st, _ := w.call(2, func(e *xdr.Encoder) { // as our FUSE client after it has lost its state
		e.U32(proto.OpPutrootfh)
		e.U32(proto.OpOpen)
		e.U32(0)
		e.U32(proto.AccessBoth)
		e.U32(0)
		e.U64(0)
		e.String("owner")
		e.U32(0)
		e.U32(proto.ClaimPrevious)
		e.U32(0)
	}); st != proto.ErrNoGrace {
		t.Fatalf("a late reclaim: %v", st)
	}
	if st, _ := w.call(2, open("f", proto.AccessBoth)); st != proto.OK {
		t.Fatalf("after a late reclaim: %v", st)
	}
}

// An OPEN for reading may truncate, like open(2) with O_RDONLY, O_CREAT and O_TRUNC.
func TestTruncationByOpenNeedsWritePermission(t *testing.T) {
	w := newWire(t, t.TempDir())
	w.join("a")
	f, _, err := w.x.vol.Create(store.Root, "f", store.Record{Kind: proto.Reg, Set: proto.SetAttr{Mask: proto.Bits(proto.AttrMode), Mode: 0o644}})
	must(t, err)
	_, err = w.x.vol.Write(f.Ino, 0, []byte("data"), false, store.Origin{})
	must(t, err)
	for _, by := range []struct {
		uid  uint32
		want proto.Status
		size uint64
	}{{1000, proto.ErrAccess, 4}, {0, proto.OK, 0}} {
		st := w.callAs(by.uid, 2, openWith("f", proto.AccessRead, proto.SetAttr{Mask: proto.Bits(proto.AttrSize)}))
		if a, err := w.x.vol.Attr(f.Ino); st != by.want || a.Size != by.size {
			t.Errorf("user %d: %v, and %d bytes are left: %v", by.uid, st, a.Size, err)
		}
	}
}

func mode(m uint32) proto.SetAttr { return proto.SetAttr{Mask: proto.Bits(proto.AttrMode), Mode: m} }

// wireForAll has a session, and a root directory to which all users may write.
func wireForAll(t *testing.T) *wire {
	w := newWire(t, t.TempDir())
	w.join("a")
	_, err := w.x.vol.SetAttr(store.Root, mode(0o777), store.Origin{})
	must(t, err)
	return w
}

// The kernel's client leaves the permission to open a file for writing to the server.
func TestOwnerOpensNoReadOnlyFileForWriting(t *testing.T) {
	w := wireForAll(t)
	try := func(what string, m uint32, want proto.Status) {
		if st := w.callAs(1000, 2, openWith("f", proto.AccessWrite, mode(m))); st != want {
			t.Errorf("%s: %v", what, st)
		}
	}
	try("its creation", 0o444, proto.OK)
	try("that request again, as after a restart", 0o444, proto.OK)
	try("another one", 0o644, proto.ErrAccess)
	f, _, err := w.x.vol.Lookup(store.Root, "f")
	must(t, err)
	_, err = w.x.vol.Write(f.Ino, 0, []byte("data"), false, store.Origin{})
	must(t, err)
	try("when it has data", 0o444, proto.ErrAccess)
}

// The kernel's client leaves the permission to write to a directory to the server. One that moves gets another "..".
func TestMoveOfADirectoryNeedsWritePermission(t *testing.T) {
	w := wireForAll(t)
	dirs := map[string]store.Ino{"": store.Root}
	for name, m := range map[string]uint32{"closed": 0o755, "open": 0o777, "to": 0o777} {
		d, _, err := w.x.vol.Create(store.Root, name, store.Record{Kind: proto.Dir, Set: mode(m)})
		must(t, err)
		dirs[name] = d.Ino
	}
	for _, c := range []struct {
		name, to string
		want     proto.Status
	}{{"closed", "to", proto.ErrAccess}, {"closed", "", proto.OK}, {"open", "to", proto.OK}} {
		w.seq++
		st, _ := w.raw(w.requestOf(1000, w.seq, 4, func(e *xdr.Encoder) {
			e.U32(proto.OpPutrootfh)
			e.U32(proto.OpSavefh)
			e.U32(proto.OpPutfh)
			e.Opaque(w.x.handle(dirs[c.to]))
			e.U32(proto.OpRename)
			e.String(c.name)
			e.String(c.name + ".new")
		}))
		if st != c.want {
			t.Errorf("%s to /%s: %v", c.name, c.to, st)
		}
	}
}

// Linux repeats a verifier in a later call of the same thread. Before that it sets the times that the reply has named.
func TestVerifierCountsUntilTheClientHasTheReply(t *testing.T) {
	w := wireForAll(t)
	create := func(want proto.Status) (named proto.Bitmap) {
		t.Helper()
		st, d := w.call(2, func(e *xdr.Encoder) {
			beginOpen(e, proto.AccessWrite)
			e.U32(proto.Exclusive1)
			e.U64(4711)
			mode(0o600).Encode(e)
			e.U32(proto.ClaimNull)
			e.String("f")
		})
		if st != want {
			t.Fatalf("got %v, want %v", st, want)
		}
		d.Fixed(beforeOpenResult + 16 + 20 + 4) // the stateid, change_info4 and the flags
		named, _ = proto.DecodeBitmap(d)
		return named
	}
	create(proto.OK)
	if named := create(proto.OK); named != proto.Bits(proto.AttrMode, proto.AttrAtime) {
		t.Errorf("the reply names %v", named)
	}
	f, _, err := w.x.vol.Lookup(store.Root, "f")
	must(t, err)
	_, err = w.x.vol.SetAttr(f.Ino, proto.SetAttr{Mask: proto.Bits(proto.AttrAtimeSet), AtimeNow: true}, store.Origin{})
	must(t, err)
	create(proto.ErrExist)
}

// The kernel's client does not look a name up before it makes it.
func TestNameExistsAlsoWithoutWritePermission(t *testing.T) {
	w := wireForAll(t)
	_, _, err := w.x.vol.Create(store.Root, "f", store.Record{Kind: proto.Reg})
	must(t, err)
	link := func(name string) func(*xdr.Encoder) {
		return func(e *xdr.Encoder) {
			e.U32(proto.OpPutrootfh)
			e.U32(proto.OpLookup)
			e.String("f")
			e.U32(proto.OpSavefh)
			e.U32(proto.OpPutrootfh)
			e.U32(proto.OpLink)
			e.String(name)
		}
	}
	for _, c := range []struct {
		mode uint32
		name string
		want proto.Status
	}{{0o755, "f", proto.ErrExist}, {0o755, "new", proto.ErrAccess}, {0o700, "f", proto.ErrAccess}} {
		_, err := w.x.vol.SetAttr(store.Root, mode(c.mode), store.Origin{})
		must(t, err)
		if made, linked := w.callAs(1000, 3, mkdir(c.name)), w.callAs(1000, 5, link(c.name)); made != c.want || linked != c.want {
			t.Errorf("%s in a directory with mode %#o: mkdir %v, link %v, want %v", c.name, c.mode, made, linked, c.want)
		}
	}
}

// The kernel's client leaves the rules of chown(2), chmod(2) and ftruncate(2) to the server.
func TestWhoMaySetAttributes(t *testing.T) {
	const alice, bob, staff = 1000, 1001, 4321
	truncate := proto.SetAttr{Mask: proto.Bits(proto.AttrSize, proto.AttrMtimeSet), MtimeNow: true}
	for name, c := range map[string]struct {
		by   uint32 // has opened the file for writing before it got the mode 4755
		set  proto.SetAttr
		want proto.Status
		mode uint32
	}{
		"another user names the same owner": {bob, owner(alice), proto.ErrPerm, 0o4755},
		"or the same group":                 {bob, proto.SetAttr{Mask: proto.Bits(proto.AttrGroup), GID: staff}, proto.ErrPerm, 0o4755},
		"or touches it":                     {bob, proto.SetAttr{Mask: proto.Bits(proto.AttrMtimeSet), MtimeNow: true}, proto.ErrAccess, 0o4755},
		"or truncates his open file":        {bob, truncate, proto.OK, 0o755},
		"setgid for a group of others":      {alice, mode(0o2755), proto.OK, 0o755},
		"and by root":                       {0, mode(0o2755), proto.OK, 0o2755},
	} {
		w := wireForAll(t)
		f, _, err := w.x.vol.Create(store.Root, "f", store.Record{Kind: proto.Reg, Set: proto.SetAttr{Mode: 0o4755, UID: alice, GID: staff}})
		must(t, err)
		_, d := w.call(2, open("f", proto.AccessWrite))
		d.Fixed(beforeOpenResult)
		sid := proto.DecodeStateid(d)
		st := w.callAs(c.by, 2, func(e *xdr.Encoder) {
			e.U32(proto.OpPutfh)
			e.Opaque(w.x.handle(f.Ino))
			e.U32(proto.OpSetattr)
			sid.Encode(e)
			c.set.Encode(e)
		})
		if f, err = w.x.vol.Attr(f.Ino); st != c.want || f.Mode != c.mode {
			t.Errorf("%s: %v, and the mode is %#o: %v", name, st, f.Mode, err)
		}
	}
}

// Only then does Linux look the name up, and open the pipe by itself.
func TestOpenOfAPipe(t *testing.T) {
	w := wireForAll(t)
	_, _, err := w.x.vol.Create(store.Root, "f", store.Record{Kind: proto.Fifo})
	must(t, err)
	if st, _ := w.call(2, open("f", proto.AccessBoth)); st != proto.ErrNotDir {
		t.Error(st)
	}
}

// Linux does not check the permission to read a file that it believes to have created.
func TestOpenOfAnExistingFileReportsNoChange(t *testing.T) {
	w := wireForAll(t)
	f, _, err := w.x.vol.Create(store.Root, "f", store.Record{Kind: proto.Reg})
	must(t, err)
	_, err = w.x.vol.SetAttr(f.Ino, mode(0o711), store.Origin{})
	must(t, err)
	st, d := w.call(2, open("f", proto.AccessRead))
	d.Fixed(beforeOpenResult + 16 + 4) // the stateid and the flag of change_info4
	if before, after := d.U64(), d.U64(); st != proto.OK || before != after {
		t.Errorf("%v, from %d to %d", st, before, after)
	}
}

// The kernel's client leaves it to the server to clear setuid bits.
func TestChangesClearSetuidBits(t *testing.T) {
	w := wireForAll(t)
	onFile := func(op uint32, args func(*xdr.Encoder)) func(*xdr.Encoder) {
		return func(e *xdr.Encoder) {
			open("f", proto.AccessWrite)(e)
			e.U32(op)
			proto.Current.Encode(e)
			args(e)
		}
	}
	span := func(e *xdr.Encoder) { e.U64(0); e.U64(9) }
	size := proto.SetAttr{Mask: proto.Bits(proto.AttrSize)}
	for name, change := range map[string]struct {
		ops    int
		encode func(*xdr.Encoder)
		byRoot bool // clears them, too
	}{
		"write":      {3, onFile(proto.OpWrite, func(e *xdr.Encoder) { e.U64(0); e.U32(proto.Unstable); e.String("x") }), false},
		"allocate":   {3, onFile(proto.OpAllocate, span), false},
		"deallocate": {3, onFile(proto.OpDeallocate, span), false},
		"truncate":   {3, onFile(proto.OpSetattr, size.Encode), false},
		"O_TRUNC":    {2, openWith("f", proto.AccessWrite, size), false},
		"chown":      {3, onFile(proto.OpSetattr, owner(1000).Encode), true},
	} {
		for before, want := range map[uint32]uint32{0o4777: 0o777, 0o6777: 0o777, 0o2666: 0o2666} {
			for uid, want := range map[uint32]uint32{1000: want, 0: map[bool]uint32{true: want, false: before}[change.byRoot]} {
				w.call(2, open("f", proto.AccessWrite))
				f, _, err := w.x.vol.Lookup(store.Root, "f")
				must(t, err)
				_, err = w.x.vol.SetAttr(f.Ino, proto.SetAttr{Mask: proto.Bits(proto.AttrMode, proto.AttrOwner), Mode: before, UID: 1000}, store.Origin{})
				must(t, err)
				st := w.callAs(uid, change.ops, change.encode)
				if a, err := w.x.vol.Attr(f.Ino); st != proto.OK || a.Mode != want {
					t.Errorf("%s by user %d: %v; %#o has become %#o, %v", name, uid, st, before, a.Mode, err)
				}
			}
		}
	}
}

func TestFreeStateidOfOpenFile(t *testing.T) {
	w := newWire(t, t.TempDir())
	w.join("a")
	if st, _ := w.call(3, func(e *xdr.Encoder) {
		open("f", proto.AccessBoth)(e)
		e.U32(proto.OpFreeStateid)
		proto.Current.Encode(e)
	}); st != proto.ErrLocksHeld {
		t.Fatal(st)
	}
}

func TestSequenceNumbersOfStateidsWrap(t *testing.T) {
	x, o := &export{bootTag: 7}, &openState{id: 1, seq: math.MaxUint32}
	c := &client{opens: map[uint64]*openState{o.id: o}}
	o.seq = nextSeq(o.seq)
	for seq, want := range map[uint32]proto.Status{math.MaxUint32: proto.ErrOldStateid, 0: proto.OK, 1: proto.OK, 2: proto.ErrBadStateid} {
		if _, _, st := x.find(c, x.stateid(o.id, seq)); st != want {
			t.Errorf("number %d: %v, want %v", seq, st, want)
		}
	}
}

// Other clients than ours do not know the limit, and would repeat a delayed request for ever.
func TestTooManyRangesAreRefused(t *testing.T) {
	w := newWire(t, t.TempDir())
	w.join("a")
	lock := func(off uint64) func(*xdr.Encoder) {
		return func(e *xdr.Encoder) {
			open("f", proto.AccessBoth)(e)
			e.U32(proto.OpLock)
			e.U32(proto.WriteLock)
			e.Bool(false) // no reclaim
			e.U64(off)
			e.U64(3)
			e.Bool(true) // with the owner
			e.U32(0)
			proto.Current.Encode(e)
			e.U32(0)
			e.U64(0)
			e.String("o")
		}
	}
	for i := range uint64(lockrange.Max) {
		if st, _ := w.call(3, lock(4*i)); st != proto.OK {
			t.Fatal(i, st)
		}
	}
	for off, want := range map[uint64]proto.Status{0: proto.OK, 4 * lockrange.Max: proto.ErrLockRange} {
		if st, _ := w.call(3, lock(off)); st != want {
			t.Errorf("at %d: %v", off, st)
		}
	}
	if st, _ := w.call(4, func(e *xdr.Encoder) {
		lock(0)(e)
		e.U32(proto.OpLocku)
		e.U32(proto.WriteLock)
		e.U32(0)
		proto.Current.Encode(e)
		e.U64(1)
		e.U64(1)
	}); st != proto.ErrLockRange {
		t.Error("an unlock that splits a range:", st)
	}
}

// A client that has said whether it wants a delegation learns why it gets none.
func TestNoDelegation(t *testing.T) {
	w := newWire(t, t.TempDir())
	w.join("a")
	for _, tt := range []struct {
		name string
		want uint32
		end  []byte // of the reply
	}{
		{"nothing said", 0, []byte{0, 0, 0, 0}},
		{"not wanted", proto.WantNone, []byte{0, 0, 0, 3, 0, 0, 0, 0}},
		{"wanted", 0x0100, []byte{0, 0, 0, 3, 0, 0, 0, 2, 0, 0, 0, 0}},
	} {
		if st, d := w.call(2, open("f", proto.AccessRead|tt.want)); st != proto.OK || !bytes.HasSuffix(d.Rest(), tt.end) {
			t.Errorf("%s: %v, %x", tt.name, st, d.Rest())
		}
	}
}

func TestAllocateAndDeallocate(t *testing.T) {
	w := newWire(t, t.TempDir())
	w.join("a")
	w.call(3, func(e *xdr.Encoder) {
		open("f", proto.AccessBoth)(e)
		e.U32(proto.OpWrite)
		proto.Current.Encode(e)
		e.U64(0)
		e.U32(proto.FileSync)
		e.String("abcdef")
	})
	for _, tt := range []struct {
		name   string
		op     uint32
		sid    proto.Stateid
		off, n uint64
		want   proto.Status
		data   string // afterwards
	}{
		{"longer", proto.OpAllocate, proto.Anonymous, 4, 4, proto.OK, "abcdef\x00\x00"},
		{"not shorter", proto.OpAllocate, proto.Anonymous, 0, 1, proto.OK, "abcdef\x00\x00"},
		{"a hole", proto.OpDeallocate, proto.Anonymous, 1, 2, proto.OK, "a\x00\x00def\x00\x00"},
		{"over the end", proto.OpDeallocate, proto.Anonymous, 5, 100, proto.OK, "a\x00\x00de\x00\x00\x00"},
		{"nothing", proto.OpDeallocate, proto.Anonymous, 1, 0, proto.ErrInval, ""},
		{"overflow", proto.OpAllocate, proto.Anonymous, 2, 1<<64 - 1, proto.ErrInval, ""},
		{"an open from before a restart", proto.OpDeallocate, proto.DecodeStateid(xdr.NewDecoder(bytes.Repeat([]byte{7}, 16))), 0, 1, proto.ErrStaleStateid, ""},
	} {
		st, d := w.call(4, func(e *xdr.Encoder) {
			e.U32(proto.OpPutrootfh)
			e.U32(proto.OpLookup)
			e.String("f")
			e.U32(tt.op)
			tt.sid.Encode(e)
			e.U64(tt.off)
			e.U64(tt.n)
			e.U32(proto.OpRead)
			proto.Anonymous.Encode(e)
			e.U64(0)
			e.U32(100)
		})
		var data xdr.Encoder
		data.String(tt.data)
		if rest := d.Rest(); st != tt.want || st == proto.OK && !bytes.HasSuffix(rest, data.B) {
			t.Errorf("%s: got %v and %q, want %v and %q", tt.name, st, rest, tt.want, tt.data)
		}
	}
}

func TestSeek(t *testing.T) {
	w := newWire(t, t.TempDir())
	w.join("a")
	w.call(3, func(e *xdr.Encoder) {
		open("f", proto.AccessBoth)(e)
		e.U32(proto.OpSetattr)
		proto.Current.Encode(e)
		proto.SetAttr{Mask: proto.Bits(proto.AttrSize), Size: 1000}.Encode(e)
	})
	for _, tt := range []struct {
		name string
		off  uint64
		what uint32
		want proto.Status
		end  []byte // of the reply
	}{
		{"data", 1, 0, proto.OK, []byte{0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0x03, 0xe8}},
		{"hole", 1, 1, proto.OK, []byte{0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1}},
		{"after the end", 1000, 0, proto.ErrNxio, nil},
		{"something else", 1, 2, proto.ErrInval, nil},
	} {
		if st, d := w.call(3, func(e *xdr.Encoder) {
			e.U32(proto.OpPutrootfh)
			e.U32(proto.OpLookup)
			e.String("f")
			e.U32(proto.OpSeek)
			proto.Anonymous.Encode(e)
			e.U64(tt.off)
			e.U32(tt.what)
		}); st != tt.want || !bytes.HasSuffix(d.Rest(), tt.end) {
			t.Errorf("%s: got %v and %x, want %v", tt.name, st, d.Rest(), tt.want)
		}
	}
}

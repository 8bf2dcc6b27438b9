package server

import (
	"strings"
	"testing"

	"appliance/nfs/proto"
	"appliance/nfs/xdr"
)

func TestXattrs(t *testing.T) {
	w := newWire(t, t.TempDir())
	w.connect("a")
	w.call(3, mkdir("d"))
	on := func(op uint32, args func(e *xdr.Encoder)) func(*xdr.Encoder) {
		return func(e *xdr.Encoder) {
			e.U32(proto.OpPutrootfh)
			e.U32(proto.OpLookup)
			e.String("d")
			e.U32(op)
			args(e)
		}
	}
	set := func(how uint32, name, value string) func(*xdr.Encoder) {
		return on(proto.OpSetxattr, func(e *xdr.Encoder) {
			e.U32(how)
			e.String(name)
			e.String(value)
		})
	}
	name := func(op uint32, name string) func(*xdr.Encoder) {
		return on(op, func(e *xdr.Encoder) { e.String(name) })
	}
	list := func(cookie uint64, max uint32) func(*xdr.Encoder) {
		return on(proto.OpListxattrs, func(e *xdr.Encoder) {
			e.U64(cookie)
			e.U32(max)
		})
	}
	result := func(f func(e *xdr.Encoder)) string {
		var e xdr.Encoder
		f(&e)
		return string(e.B)
	}
	names := func(names ...string) string {
		return result(func(e *xdr.Encoder) {
			e.U64(0)
			e.U32(uint32(len(names)))
			for _, n := range names {
				e.String(n)
			}
			e.Bool(true)
		})
	}
	for _, tt := range []struct {
		name string
		ops  func(*xdr.Encoder)
		want proto.Status
		end  string // of the reply
	}{
		{"list none", list(0, 100), proto.OK, names()},
		{"get a missing one", name(proto.OpGetxattr, "a"), proto.ErrNoXattr, ""},
		{"remove a missing one", name(proto.OpRemovexattr, "a"), proto.ErrNoXattr, ""},
		{"replace a missing one", set(proto.XattrReplace, "a", "1"), proto.ErrNoXattr, ""},
		{"create", set(proto.XattrCreate, "a", "1"), proto.OK, ""},
		{"create again", set(proto.XattrCreate, "a", "2"), proto.ErrExist, ""},
		{"set another", set(proto.XattrEither, "b/c", "3"), proto.OK, ""},
		{"get", name(proto.OpGetxattr, "a"), proto.OK, result(func(e *xdr.Encoder) { e.String("1") })},
		{"list", list(0, 100), proto.OK, names("a", "b/c")},
		{"list with too little room", list(0, 20), proto.ErrTooSmall, ""},
		{"continue a list", list(1, 100), proto.ErrBadCookie, ""},
		{"remove", name(proto.OpRemovexattr, "a"), proto.OK, ""},
		{"list the rest", list(0, 100), proto.OK, names("b/c")},
		{"no name", set(proto.XattrEither, "", "1"), proto.ErrInval, ""},
		{"unknown way", set(9, "a", "1"), proto.ErrInval, ""},
		{"too large", set(proto.XattrEither, "a", strings.Repeat("1", 5000)), proto.ErrXattr2Big, ""},
	} {
		if st, d := w.call(3, tt.ops); st != tt.want || !strings.HasSuffix(string(d.Rest()), tt.end) {
			t.Errorf("%s: got %v and %x, want %v", tt.name, st, d.Rest(), tt.want)
		}
	}
	w.call(3, on(proto.OpSetattr, func(e *xdr.Encoder) { proto.Anonymous.Encode(e); mode(0o700).Encode(e) }))
	if listed, got := w.callAs(1000, 3, list(0, 100)), w.callAs(1000, 3, name(proto.OpGetxattr, "b/c")); listed != proto.OK || got != proto.ErrAccess {
		t.Errorf("without the permission to read: list %v, get %v", listed, got)
	}
}

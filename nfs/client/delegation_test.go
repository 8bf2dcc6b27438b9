package client

import (
	"context"
	"io"
	"net"
	"testing"
	"time"

	"appliance/nfs/proto"
	"appliance/nfs/rpc"
	"appliance/nfs/store"
	"appliance/nfs/xdr"

	"pgregory.net/rapid"
)

// instant is a connection to a server whose reply to a change has been handled before the request is known to be sent.
type instant struct {
	net.Conn
	replies chan []byte
	waits   chan struct{} // has an element while the reader waits
}

func (c instant) Read(b []byte) (int, error) {
	c.waits <- struct{}{}
	rep, ok := <-c.replies
	if !ok {
		return 0, io.EOF
	}
	return copy(b, rep), nil
}

func (c instant) Write(b []byte) (int, error) {
	var e xdr.Encoder
	rpc.StartRecord(&e)
	rpc.EncodeReply(&e, xdr.NewDecoder(b[rpc.MarkLen:]).U32(), rpc.Success)
	e.U32(0)
	e.U64(1 << 40) // free space
	e.U64(0)
	e.U32(0)
	rpc.EndRecord(&e)
	<-c.waits
	c.replies <- e.B
	<-c.waits
	c.waits <- struct{}{}
	return len(b), nil
}

func (c instant) SetWriteDeadline(time.Time) error { return nil }

func (c instant) Close() error {
	close(c.replies)
	return nil
}

// newDelegation returns one of an empty volume, without a connection.
func newDelegation(t *testing.T) *delegation {
	c := New(Config{Owner: "a"})
	d := &delegation{c: c, begun: time.Now(), lost: make(chan struct{}), wake: make(chan struct{}, 1), moved: make(chan struct{}),
		writing: make(chan struct{}, 1), ahead: map[uint32]uint32{}, data: &c.ring, next: 1, done: 1, saved: 1, sure: 1}
	var err error
	if d.tree, err = store.NewReplica(store.NewTable(0o755, 0, 0, 0).Encode(), 0, d.record); err != nil {
		t.Fatal(err)
	}
	return d
}

func chmodRoot(t *testing.T, d *delegation) {
	t.Helper()
	if _, err := d.tree.SetAttr(store.Root, proto.SetAttr{Mask: proto.Bits(proto.AttrMode), Mode: 0o700}); err != nil {
		t.Fatal(err)
	}
}

// Only its own reply says whether a change was refused. So it is not saved before that, in whatever order replies come.
func TestChangesWaitForTheirOwnReply(t *testing.T) {
	rapid.Check(t, func(r *rapid.T) {
		d := newDelegation(t)
		var batches []*batch
		for range rapid.IntRange(1, 5).Draw(r, "batches") {
			for range rapid.IntRange(0, 2).Draw(r, "changes") {
				chmodRoot(t, d)
			}
			batches = append(batches, d.batch(rapid.Bool().Draw(r, "durable"), false))
		}
		silent, durable := rapid.Permutation(batches).Draw(r, "replies"), uint32(1)
		for len(silent) > 0 {
			b := silent[0]
			silent = silent[1:]
			b.answered()
			if b.durable {
				durable = max(durable, b.first+uint32(len(b.changes)))
			}
			want := durable
			for _, b := range silent {
				if len(b.changes) > 0 {
					want = min(want, b.first)
				}
			}
			if kept := d.next - uint32(len(d.queue)); kept != want {
				r.Fatalf("changes are kept from %d, not from %d", kept, want)
			}
		}
	})
}

func TestReplyBeforeFlushWaits(t *testing.T) {
	d := newDelegation(t)
	c := d.c
	c.use(instant{replies: make(chan []byte), waits: make(chan struct{}, 1)})
	defer c.wg.Wait()
	defer c.connected().close()
	defer c.cancel()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	for range 3 {
		chmodRoot(t, d)
		if err := d.flush(Caller{C: ctx.Done()}); err != nil {
			t.Fatalf("flush still waits after the reply: %v", err)
		}
	}
}

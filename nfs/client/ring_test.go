package client

import (
	"bytes"
	"io"
	"net"
	"os"
	"testing"

	"golang.org/x/sys/unix"
	"pgregory.net/rapid"
)

// An empty ring continues with memory that it has used, not with other memory that the kernel would have to clear.
func TestRingUsesItsMemoryAgain(t *testing.T) {
	var r ring
	add := func(n int) ([]byte, uint64) {
		t.Helper()
		p, end, err := r.add(make([]byte, n))
		if err != nil || p == nil {
			t.Fatal("no room", err)
		}
		return p, end
	}
	first, end := add(1 << 20)
	for range 200 { // more than the ring has
		second, last := add(1 << 20)
		if &second[0] == &first[0] {
			t.Fatal("data is overwritten that is in use")
		}
		r.release(end)
		r.clean()
		if r.release(last); !r.used {
			t.Fatal("the memory of data was freed")
		}
		again, now := add(1 << 20)
		if &again[0] != &first[0] {
			t.Fatal("other memory is used")
		}
		end = now
	}
	r.release(end)
	if r.clean(); r.used {
		t.Error("the memory of an empty ring is not freed")
	}
}

// connect gives the client a new connection, and returns it with its other end.
func connect(t *rapid.T, c *Client) (*conn, *os.File) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	near, far := os.NewFile(uintptr(fds[0]), "near"), os.NewFile(uintptr(fds[1]), "far")
	defer near.Close()
	nc, err := net.FileConn(near)
	if err != nil || !c.use(nc) {
		t.Fatal("no connection", err)
	}
	cn := c.connected()
	t.Cleanup(func() { cn.close(); far.Close() })
	return cn, far
}

// A server that was cut off may read a change long after the next one has made it durable.
func TestSocketThatWasGivenUpKeepsItsData(t *testing.T) {
	later := bytes.Repeat([]byte("later"), 200_000)
	rapid.Check(t, func(t *rapid.T) {
		c := New(Config{Owner: "a"})
		defer func() { c.cancel(); _ = unix.Munmap(c.ring.mapped) }()
		cn, far := connect(t, c)
		c.ring.head = rapid.Uint64Range(0, ringSize).Draw(t, "beginning")
		c.ring.tail = c.ring.head
		c.ring.exposed.Store(0) // as after a first round
		want := bytes.Repeat([]byte("first"), 20_000)
		data, end, err := c.ring.add(want)
		if err != nil {
			t.Fatal(err)
		}
		o := &ops{}
		o.e.U32(0)
		o.insert(data)
		o.endRecord()
		cn.send(o)
		data[0], want[0] = 'F', 'F' // shows that the socket has the pages, and no copy
		cn.close()
		connect(t, c)
		for again := c.ring.head + ringSize; c.ring.head < again; {
			size := rapid.IntRange(len(later)/2, len(later)).Draw(t, "size")
			data, next, err := c.ring.add(later[:size])
			if c.ring.release(end); err != nil || !bytes.Equal(data, later[:size]) {
				t.Fatal("data is not kept", err)
			}
			end = next
		}
		if got, err := io.ReadAll(far); err != nil || !bytes.Equal(got[4:], want) {
			t.Fatal("the server gets other data", err)
		}
	})
}

// New pages must not take the place of data that is not durable, however full the ring is.
func TestRingKeepsDataAtNewConnections(t *testing.T) {
	var r ring
	defer func() { _ = unix.Munmap(r.mapped) }()
	var kept [][]byte
	var ends []uint64
	for i := range 300 {
		r.expose()
		data, end, err := r.add(bytes.Repeat([]byte{1}, 700_000+i))
		if err != nil {
			t.Fatal(err)
		}
		if data != nil {
			kept, ends = append(kept, data), append(ends, end)
			continue
		}
		if bytes.Contains(kept[0], []byte{0}) {
			t.Fatal("data is lost")
		}
		r.release(ends[0])
		kept, ends = kept[1:], ends[1:]
	}
}

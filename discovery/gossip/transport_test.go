package gossip

import (
	"bytes"
	"net"
	"runtime"
	"testing"
	"time"
)

// Idle nodes exchange 30 packets in a second: what each allocates is most of the
// garbage of a node.
func TestPacketsNeedLittleMemory(t *testing.T) {
	s, err := listen("127.0.0.1", 0)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Shutdown()
	const packets = 200
	data := bytes.Repeat([]byte{1}, 500)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for range packets {
		if _, err := s.WriteTo(data, s.tcp.Addr().String()); err != nil {
			t.Fatal(err)
		}
		select {
		case p := <-s.PacketCh():
			if !bytes.Equal(p.Buf, data) {
				t.Fatalf("%d bytes arrived as %d others", len(data), len(p.Buf))
			}
		case <-time.After(5 * time.Second):
			t.Fatal("a packet did not arrive")
		}
	}
	runtime.ReadMemStats(&after)
	if each := (after.TotalAlloc - before.TotalAlloc) / packets; each > 8<<10 {
		t.Errorf("a packet of %d bytes allocates %d", len(data), each)
	}
}

func TestSocketsCloseWhileNobodyReads(t *testing.T) {
	s, err := listen("127.0.0.1", 0)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := s.WriteTo([]byte{1}, s.tcp.Addr().String()); err != nil {
		t.Fatal(err)
	}
	c, err := s.DialTimeout(s.tcp.Addr().String(), time.Second)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	closed := make(chan struct{})
	go func() {
		s.Shutdown()
		s.Shutdown()
		close(closed)
	}()
	select {
	case <-closed:
	case <-time.After(5 * time.Second):
		t.Fatal("Shutdown hangs")
	}
}

// eager offers a packet and a stream whenever memberlist asks for the address, which it does just before it adds the local node.
type eager struct {
	*sockets
	t *testing.T
}

func (e eager) FinalAdvertiseAddr(ip string, port int) (net.IP, int, error) {
	stream, other := net.Pipe()
	defer other.Close()
	select {
	case e.packets <- &Packet{Buf: []byte{0}}:
		e.t.Error("it has taken a packet")
	case e.streams <- stream:
		e.t.Error("it has taken a stream")
	case <-time.After(100 * time.Millisecond):
	}
	return e.sockets.FinalAdvertiseAddr(ip, port)
}

// Others still talk about the previous process of a node that starts, see gated.
func TestNodeReceivesNothingBeforeItKnowsItself(t *testing.T) {
	s, err := listen("127.0.0.1", 0)
	if err != nil {
		t.Fatal(err)
	}
	g, err := New(Config{ID: "n1", Cluster: "c", Key: make([]byte, 32), Transport: eager{s, t}})
	if err != nil {
		t.Fatal(err)
	}
	g.Shutdown()
}

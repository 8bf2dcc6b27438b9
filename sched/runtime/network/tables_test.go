package network

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"testing"

	"appliance/sched/runtime"
)

// A table is written in one message, and the kernel answers each rule. The usual buffers of a socket were full with 65 ports.
func TestLargeTables(t *testing.T) {
	w := newWorld(t)
	var published []runtime.PortMapping
	for i := range uint16(2000) {
		published = append(published, runtime.PortMapping{HostPort: 20_000 + i, ContainerPort: 5432})
	}
	att, err := w.network.Attach("m", published)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := w.network.Detach("m"); err != nil {
			t.Error(err)
		}
	})
	inside(t, att.Netns, serve(t, "m", ":5432"))
	last := netip.AddrPortFrom(w.cluster.Node, published[len(published)-1].HostPort)
	if err := w.other.Do(func() error { return answersAs("m", last) }); err != nil {
		t.Error("the last published port:", err)
	}

	for n := range uint16(120) { // each number of instances has a rule
		w.cluster.Ports[ClusterPort{AddrPort: netip.AddrPortFrom(w.db.Addr(), 1+n)}] = Instances{Open: slices.Repeat([]netip.AddrPort{w.at["c"]}, int(1+n))}
	}
	if err := w.cluster.Apply(); err != nil {
		t.Fatal(err)
	}
	if err := answersAs("c", netip.AddrPortFrom(w.db.Addr(), 120)); err != nil {
		t.Error("the port with the most instances:", err)
	}
}

// answersAs returns an error unless the server of a name is at an address, see serve.
func answersAs(name string, at netip.AddrPort) error {
	c, err := net.DialTimeout("tcp4", at.String(), replyLimit)
	if err != nil {
		return err
	}
	defer c.Close()
	if got, err := ask(c, false); got != name {
		return fmt.Errorf("answer of %q, %v", got, err)
	}
	return nil
}

package network

import (
	"testing"

	"github.com/vishvananda/netlink"

	"appliance/sched/runtime/runtimetest"
)

func TestLetDockerHairpin(t *testing.T) {
	runtimetest.NeedsRoot(t)
	if err := LetDockerHairpin(); err != nil {
		t.Error("without Docker:", err)
	}
	bridge := &netlink.Bridge{Name: dockerBridge}
	port := &netlink.Veth{Name: "port0", PeerName: "peer0"}
	for _, l := range []netlink.Link{bridge, port} {
		if err := netlink.LinkAdd(l); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = netlink.LinkDel(l) })
	}
	if err := netlink.LinkSetMaster(port, bridge); err != nil {
		t.Fatal(err)
	}
	if err := LetDockerHairpin(); err != nil {
		t.Fatal(err)
	}
	if got, err := netlink.LinkGetProtinfo(port); err != nil || !got.Hairpin {
		t.Errorf("%+v, %v", got, err)
	}
}

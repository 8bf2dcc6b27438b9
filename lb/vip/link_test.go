package vip

import (
	"fmt"
	"net/netip"
	"os/exec"
	"regexp"
	"syscall"
	"testing"
	"time"
)

var expiry = regexp.MustCompile(` expires (-?\d+)sec`)

// routes returns the host's routes in all tables. Of their lifetimes it tells only whether they end within a minute.
func (h *host) routes() string {
	h.l.t.Helper()
	out, err := exec.Command("ip", "-n", h.ns, "route", "show", "table", "all").CombinedOutput()
	if err != nil {
		h.l.t.Fatalf("ip route: %v: %s", err, out)
	}
	return expiry.ReplaceAllStringFunc(string(out), func(text string) string {
		var left int
		fmt.Sscanf(text, " expires %d", &left)
		return fmt.Sprint(" expires soon: ", left < 60)
	})
}

// A previous holder is an ordinary machine of its network again, and reaches the address at the new one. Its own addresses
// may have lifetimes, as those from DHCP and router advertisements do.
func TestPreviousHolderHasItsRoutesAsBefore(t *testing.T) {
	for _, vip := range []string{vip4, vip6} {
		for _, life := range []string{"forever", "3600"} {
			t.Run(vip+"/"+life, func(t *testing.T) {
				l := newLink(t, "a", "b")
				t.Parallel()
				a, b := l.hosts["a"], l.hosts["b"]
				for _, own := range []string{"10.77.0.1/24 dev eth0", "fd77::1/64 dev eth0"} {
					l.ip(a.ns, "addr del "+own)
					l.ip(a.ns, fmt.Sprintf("addr add %s valid_lft %s preferred_lft %[2]s", own, life))
				}
				wait(t, "its own address", 5*time.Second, func() bool { return a.holds("fd77::1/64") })
				before := a.routes()
				a.lead(vip)
				b.node(wireConfig{Priority: 100, Addr: vip, NoPreempt: true})
				a.move(b, vip, syscall.SIGTERM)
				if err := a.cmd.Wait(); err != nil {
					t.Error(err)
				}
				if after := a.routes(); after != before {
					t.Fatalf("routes before:\n%s\nafter:\n%s", before, after)
				}
				talks(t, a.dialFrom(0, vip))
			})
		}
	}
}

// Earlier versions hid an IPv6 address together with a route, which the kernel may keep for good.
func TestRouteOfAnEarlierVersionIsRemoved(t *testing.T) {
	l := newLink(t, "a", "b")
	a, b := l.hosts["a"], l.hosts["b"]
	hidden := single(netip.MustParsePrefix(vip6))
	l.ip(b.ns, fmt.Sprintf("addr add %s dev lo valid_lft 600 preferred_lft 0", hidden))
	l.ip(b.ns, fmt.Sprintf("addr del %s dev lo", hidden))
	a.lead(vip6)
	b.node(wireConfig{Priority: 100, Addr: vip6})
	wait(t, "a packet filter", 20*time.Second, b.filters)
	talks(t, b.dialFrom(0, vip6))
}

package node

import (
	"fmt"
	"testing"
)

func TestContainersReachRoutesByIPv4(t *testing.T) {
	for vip, want := range map[string]string{"": "[192.0.2.1]", "192.0.2.100": "[192.0.2.100]", "2001:db8::100": "[2001:db8::100 192.0.2.1]"} {
		if got := fmt.Sprint(frontAddrs(vip, "192.0.2.1")); got != want {
			t.Errorf("with the VIP %q: %s, want %s", vip, got, want)
		}
	}
}

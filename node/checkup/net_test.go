package checkup

import (
	"slices"
	"testing"

	"appliance/discovery/gossip"
	"appliance/node/health"
)

func TestHungDiskIsKnownUntilTheNextReport(t *testing.T) {
	c, w := &Service{}, health.NewWatchdogs(nil)
	w.DiskHangs = func() bool { return true } // and no examination ends
	c.noteHung([]gossip.Row{{From: "mm1"}, {From: "mm2", Alerts: w.Alerts()}})
	if c.noteHung([]gossip.Row{{From: "mm1"}}); !slices.Equal(c.hung, []string{"mm2"}) {
		t.Errorf("when its row has expired: %v", c.hung)
	}
	if c.noteHung([]gossip.Row{{From: "mm2"}}); len(c.hung) > 0 {
		t.Errorf("when it is back: %v", c.hung)
	}
}

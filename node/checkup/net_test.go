package checkup

import (
	"testing"
	"testing/synctest"
	"time"

	"appliance/discovery/gossip"
	"appliance/node/health"
)

func TestHungDiskIsKnownUntilTheNextReport(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, w := &Service{}, health.NewWatchdogs(nil)
		w.DiskHangs = func() bool { return true } // and no examination ends
		for range 2 {
			if c.noteHung([]gossip.Row{{From: "mm1"}, {From: "mm2", Alerts: w.Alerts()}}); c.Hung("mm2") {
				t.Error("a short stall counts")
			}
			time.Sleep(time.Second)
		}
		if c.noteHung([]gossip.Row{{From: "mm1"}}); c.Hung("mm1") || !c.Hung("mm2") {
			t.Error("it is not known when its row has expired")
		}
		if c.noteHung([]gossip.Row{{From: "mm2"}}); c.Hung("mm2") {
			t.Error("it still counts when it is back")
		}
	})
}

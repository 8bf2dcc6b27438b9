package checkup

import (
	"testing"
	"testing/synctest"
	"time"

	"appliance/discovery/gossip"
	"appliance/node/doctor"
	"appliance/node/health"
)

func TestBadDiskIsKnownUntilTheNextReport(t *testing.T) {
	w := health.NewWatchdogs(nil)
	w.DiskHangs = func() bool { return true } // and no examination ends
	for hangs, alerts := range map[bool][]gossip.Alert{true: w.Alerts(), false: {{Code: uint16(doctor.DiskRefuses), Error: true}}} {
		synctest.Test(t, func(t *testing.T) {
			c, silent := &Service{}, ""
			note := func(rows ...gossip.Row) {
				c.noteDisks(rows, []string{"mm1", "mm2", "mm3"}, func(id string) bool { return id != silent })
			}
			slow := gossip.Row{From: "mm1", Alerts: []gossip.Alert{{Code: uint16(doctor.DiskWrites), Error: true}}}
			for range 2 {
				if note(slow, gossip.Row{From: "mm2", Alerts: alerts}); c.Stuck("mm2") {
					t.Error("a short fault counts")
				}
				time.Sleep(time.Second)
			}
			if note(slow); c.Stuck("mm1") || !c.Stuck("mm2") || c.badLog("mm2").hangs != hangs {
				t.Error("it is not known when its row has expired")
			}
			silent = "mm3"
			if note(); c.Stuck("mm2") {
				t.Error("it counts although nothing can be stored without it")
			}
			early := c.BadDisk("mm2")
			if time.Sleep(time.Minute); early || !c.BadDisk("mm2") || c.BadDisk("mm1") {
				t.Error("only this disk is bad, and only after a minute")
			}
			silent = ""
			if note(gossip.Row{From: "mm2"}); c.Stuck("mm2") || c.BadDisk("mm2") {
				t.Error("it still counts when it is back")
			}
		})
	}
}

package checkup

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"appliance/discovery/gossip"
)

func TestWhoIsIsolated(t *testing.T) {
	for _, c := range []struct {
		links    string // 1 to 3 vote, a does not
		kind     gossip.FaultKind
		seconds  int
		dead     string
		isolated string
	}{
		{"12 13", gossip.FaultCut, 2, "", "1"},
		{"21 31", gossip.FaultOneWay, 2, "", "1"},
		{"12 13", gossip.FaultCut, 1, "", ""},
		{"12 13", gossip.FaultPort, 14, "", ""},
		{"12 13", gossip.FaultPort, 15, "", "1"},
		{"12 13", gossip.FaultDatagrams, 60, "", ""},
		{"12 a1 a2", gossip.FaultCut, 60, "", ""},
		{"1a 2a 3a", gossip.FaultPort, 60, "", ""},
		{"a1 a2 a3", gossip.FaultPort, 60, "", "a"},
		{"a1 a2", gossip.FaultCut, 2, "3", "a"},
	} {
		synctest.Test(t, func(t *testing.T) {
			var cuts Cuts
			var faults []gossip.Fault
			for l := range strings.FieldsSeq(c.links) {
				faults = append(faults, gossip.Fault{From: l[:1], To: l[1:], Kind: c.kind})
			}
			sample := func(faults []gossip.Fault) (isolated string) {
				time.Sleep(time.Second)
				cuts.note(faults, []string{"1", "2", "3"}, func(id string) bool { return id != c.dead })
				for _, id := range "123a" {
					if cuts.Isolated(string(id)) {
						isolated += string(id)
					}
				}
				return isolated
			}
			for range c.seconds {
				sample(faults)
			}
			if got := sample(faults); got != c.isolated {
				t.Errorf("%+v: %q", c, got)
			}
			if sample(nil)+sample(faults) != "" || cuts.From("1") != nil {
				t.Errorf("%+v: a fault counts that has ended", c)
			}
		})
	}
}

package checkup

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"appliance/discovery/gossip"
)

func TestConsequencesOfCuts(t *testing.T) {
	type result struct{ isolated, unfit, from1 string }
	for _, c := range []struct {
		links   string // 1 to 3 vote, s is a master that does not, a is an agent
		kind    gossip.FaultKind
		seconds int
		leader  string
		dead    string
		want    result
	}{
		{"12 13", gossip.FaultCut, 2, "2", "", result{isolated: "1"}},
		{"12 13", gossip.FaultCut, 60, "", "", result{isolated: "1", from1: "23"}},
		{"21 31", gossip.FaultOneWay, 2, "2", "", result{isolated: "1"}},
		{"12 13", gossip.FaultCut, 1, "2", "", result{}},
		{"12 13", gossip.FaultPort, 14, "2", "", result{}},
		{"12 13", gossip.FaultPort, 15, "2", "", result{isolated: "1"}},
		{"12 13", gossip.FaultDatagrams, 60, "2", "", result{}},
		{"1a 2a 3a", gossip.FaultPort, 60, "2", "", result{}},
		{"a1 a2 a3", gossip.FaultPort, 60, "2", "", result{isolated: "a", from1: "a"}},
		{"a1 a2", gossip.FaultCut, 2, "2", "3", result{isolated: "a"}},
		{"a1", gossip.FaultCut, 60, "1", "", result{from1: "a"}},

		// One link between masters: the third one shall lead.
		{"12", gossip.FaultCut, 6, "1", "", result{}},
		{"12", gossip.FaultCut, 7, "1", "", result{unfit: "12", from1: "2"}},
		{"12", gossip.FaultCut, 12, "1", "", result{isolated: "2", unfit: "12", from1: "2"}},
		{"12 a1 a2", gossip.FaultCut, 60, "3", "", result{unfit: "12", from1: "2a"}},
		{"s1", gossip.FaultCut, 12, "1", "", result{isolated: "s", from1: "s"}},
		{"s1", gossip.FaultCut, 60, "2", "", result{from1: "s"}},

		// A leader that nobody can call still replicates.
		{"21 31", gossip.FaultPort, 60, "1", "", result{from1: "23"}},
		{"21", gossip.FaultPort, 60, "1", "3", result{isolated: "2", from1: "2"}},
	} {
		synctest.Test(t, func(t *testing.T) {
			var cuts Cuts
			var faults []gossip.Fault
			for l := range strings.FieldsSeq(c.links) {
				faults = append(faults, gossip.Fault{From: l[:1], To: l[1:], Kind: c.kind})
			}
			sample := func(faults []gossip.Fault) (got result) {
				time.Sleep(time.Second)
				cuts.note(faults, roles{leader: c.leader, voters: []string{"1", "2", "3"},
					master: func(id string) bool { return id != "a" }, answers: func(id string) bool { return id != c.dead }})
				for id := range strings.SplitSeq("123sa", "") {
					if cuts.Isolated(id) {
						got.isolated += id
					}
					if cuts.Unfit(id) {
						got.unfit += id
					}
					if slices.Contains(cuts.From("1"), id) {
						got.from1 += id
					}
				}
				return got
			}
			for range c.seconds {
				sample(faults)
			}
			if got := sample(faults); got != c.want {
				t.Errorf("%+v: %+v", c, got)
			}
			if sample(nil) != (result{}) || sample(faults) != (result{}) {
				t.Errorf("%+v: a fault counts that has ended", c)
			}
			recent := cuts.Recent()
			if time.Sleep(flapTime); recent != (c.want.unfit != "") || cuts.Recent() {
				t.Errorf("%+v: recent is %t at first, and %t later", c, recent, cuts.Recent())
			}
		})
	}
}

func TestNewLeaderHasTimeToHandOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var cuts Cuts
		all := func(string) bool { return true }
		for _, step := range []struct {
			after    time.Duration
			leader   string
			isolated bool
		}{{0, "3", false}, {time.Minute, "1", false}, {handOverTime - time.Second, "1", false}, {time.Second, "1", true}} {
			time.Sleep(step.after)
			cuts.note([]gossip.Fault{{From: "1", To: "2", Kind: gossip.FaultCut}}, roles{step.leader, []string{"1", "2", "3"}, all, all})
			if cuts.Isolated("2") != step.isolated {
				t.Errorf("%+v does not hold", step)
			}
		}
	})
}

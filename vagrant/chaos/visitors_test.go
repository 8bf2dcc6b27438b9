package chaos

import (
	"errors"
	"slices"
	"testing"
	"time"

	"appliance/vagrant/demo"
)

func TestAddressMovesAndIsLostTenTimes(t *testing.T) {
	for name, kinds := range map[string][]string{"vip-moves": {move}, "vip-lost": losses} {
		sc, _ := Find(name)
		events := sc.events(sc.Length)
		if len(events) != 10 || !sc.only(kinds...) {
			t.Errorf("%s has %d steps; mixed load: %v", name, len(events), sc.only(kinds...))
		}
		for _, kind := range kinds {
			if !slices.ContainsFunc(events, func(e event) bool { return e.step.Do == kind }) {
				t.Errorf("%s has no step %s", name, kind)
			}
		}
	}
}

func TestWhatVisitorsMayNotice(t *testing.T) {
	zero, reset := time.Now(), errors.New("connection reset by peer")
	at := func(what string, began, ended int, err error) span {
		return span{what, zero.Add(time.Duration(began) * time.Millisecond), zero.Add(time.Duration(ended) * time.Millisecond), err, what == "kept"}
	}
	steps := []span{at("first", 2000, 2400, nil), at("second", 8000, 8100, nil)}
	probe := func(began int) span { return at(prober, began, began+900, reset) }
	const ms = time.Millisecond
	for _, tt := range []struct {
		name, scenario string
		failures       []span
		refused        int
		violations     int
		gaps           []time.Duration
	}{
		{"nothing", "vip-moves", nil, 0, 0, nil},
		{"a connection is cut by a move", "vip-moves", []span{at("WebSocket", 0, 2400, reset)}, 0, 1, nil},
		{"the address does not move", "vip-moves", nil, 1, 1, nil},
		{"a short gap each", "vip-lost", []span{probe(2380), probe(2300), probe(8050)}, 0, 0, []time.Duration{100 * ms, 20 * ms}},
		{"a long gap", "vip-lost", []span{probe(2100), probe(2700)}, 0, 1, []time.Duration{620 * ms, 0}},
		{"a second gap", "vip-lost", []span{probe(2300), probe(4000)}, 0, 1, []time.Duration{20 * ms, 0}},
		{"a gap without a loss", "vip-lost", []span{probe(500)}, 0, 1, []time.Duration{0, 0}},
		{"a connection is cut by a loss", "vip-lost", []span{at("download", 1000, 3400, reset)}, 0, 0, []time.Duration{0, 0}},
		{"one is cut between two", "vip-lost", []span{at("download", 5000, 6000, reset)}, 0, 1, []time.Duration{0, 0}},
		{"an idle one was cut", "vip-lost", []span{at("kept", 3300, 3301, reset)}, 0, 0, []time.Duration{0, 0}},
		{"a new one is cut when the holder returns", "vip-lost", []span{at("download", 3300, 4400, reset)}, 0, 1, []time.Duration{0, 0}},
		{"one hangs", "vip-lost", []span{at("download", 1000, 20000, demo.ErrHung)}, 0, 1, []time.Duration{0, 0}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			sc, _ := Find(tt.scenario)
			results, p := newResults(t.Logf), ScenarioReport{Refused: tt.refused}
			v := &visitors{stats: newRecorder(), failures: tt.failures}
			v.check(results, sc, steps, &p)
			if results.violations() != tt.violations || !slices.Equal(p.Gaps, tt.gaps) {
				t.Errorf("%d violations and the gaps %v, want %d and %v", results.violations(), p.Gaps, tt.violations, tt.gaps)
			}
		})
	}
}

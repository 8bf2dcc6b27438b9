package chaos

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"appliance/vagrant"

	"appliance/node/api"
)

// fakeMaster is a master that reports a leader, and acknowledges writes only after a time.
type fakeMaster struct {
	born          time.Time
	moves, writes time.Duration // time until it leads, and until it acknowledges writes
}

func (m fakeMaster) RoundTrip(req *http.Request) (*http.Response, error) {
	age := time.Since(m.born)
	text := `{"leader":"mm1"}`
	switch {
	case req.Method == http.MethodPut && age < m.writes:
		<-req.Context().Done()
		return nil, errors.New("no answer")
	case req.Method == http.MethodPut:
		text = "true"
	case age >= m.moves:
		text = `{"leader":"mm2"}`
	}
	return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(strings.NewReader(text))}, nil
}

func TestLeadersThatKeepLeadingAreFound(t *testing.T) {
	const s = time.Second
	for _, tt := range []struct {
		name          string
		moves, writes time.Duration
		want          string
	}{
		{"another one led already", 0, 0, "not led"},
		{"in time", 2 * s, 3 * s, ""},
		{"never", time.Hour, 0, "until the end of its disk fault"},
		{"too late", 6 * s, 0, "with a faulty disk for 6"},
		{"writes are away too long", s, 5*s + 500*time.Millisecond, "no write through another master"},
		{"writes never come back", s, time.Hour, "no write through another master"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), 8*s)
				defer cancel()
				h := Handover{From: "mm1"}
				h.observe(ctx, []*node{{"mm2", &http.Client{Transport: fakeMaster{time.Now(), tt.moves, tt.writes}}}})
				if !h.led() {
					if tt.want != "not led" {
						t.Error("it did not lead")
					}
					return
				}
				results := newResults(t.Logf)
				h.verify(results)
				rules, _ := results.list()
				said := strings.Join(rules[0].Examples, "; ")
				if tt.want == "" && said != "" || !strings.Contains(said, tt.want) {
					t.Errorf("said %q, want %q", said, tt.want)
				}
			})
		})
	}
}

func TestOldLeaders(t *testing.T) {
	for text, ok := range map[string]bool{
		`{"fresh":true,"leader":"mm2","index":9}`: true,
		`{"fresh":true,"leader":"mm2","index":8}`: false,
		`{"fresh":true,"leader":"mm1","index":9}`: false,
		`{"fresh":true,"index":9}`:                false,
		`{"leader":"mm2","index":9}`:              false,
	} {
		n := &node{"mm1", &http.Client{Transport: fixedAnswer(text)}}
		if err := n.checkFollower(t.Context(), api.Status{Index: 9}); (err == nil) != ok {
			t.Errorf("%s: %v", text, err)
		}
	}
}

func TestAHandoverBeforeTheFirstProbeCounts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := &http.Client{Transport: fakeMaster{born: time.Now(), moves: time.Millisecond}}
		r := &run{load: &load{nodes: []*node{{"mm2", client}, {"mm1", client}}}}
		r.cluster.Machines = []vagrant.Machine{{Name: "mm2", Role: vagrant.RoleMaster}, {Name: "mm1", Role: vagrant.RoleMaster}}
		leader := r.currentLeader(t.Context())
		time.Sleep(time.Millisecond)
		var a Active
		a.Machines, a.Until = []string{"mm1"}, time.Now().Add(8*time.Second)
		if h := r.watchHandover(t.Context(), a, leader); h.Moved == 0 || !h.led() {
			t.Errorf("%+v does not count", h)
		}
	})
}

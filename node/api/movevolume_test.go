package api_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"appliance/node/api"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/state"
)

// reported is what the primaries of volumes report.
type reported struct {
	api.Volumes
	status map[string]model.VolumeStatus
	cut    []string // masters that a user of the volume cannot reach
}

func (r reported) ReachedByUsers(master string, _ *model.Volume) bool {
	return !slices.Contains(r.cut, master)
}

func (r reported) Status(context.Context) map[string]model.VolumeStatus { return r.status }

func (reported) FirstWithSpace(_ context.Context, masters []string) string { return masters[0] }

func (reported) HasCopy(_ context.Context, _ *model.Volume, node string) error {
	if node != "id-mm2" {
		return errors.New("it has none")
	}
	return nil
}

// byPrimary reports for the volume "data" what its present primary says. Masters without an entry say nothing.
type byPrimary struct {
	reported
	h      *fixture
	failed map[string]string
}

func (p byPrimary) Status(context.Context) map[string]model.VolumeStatus {
	if why, ok := p.failed[state.Volumes.Get(p.h.Store.Snapshot(), "data").Primary]; ok {
		return map[string]model.VolumeStatus{"data": {Failed: why}}
	}
	return nil
}

// threeMasters returns a cluster of mm1, mm2 and mm3, at the newest protocol level.
func threeMasters(t *testing.T) *fixture {
	h := newFixture(t)
	h.Node("mm2", "192.0.2.2", model.RoleMaster)
	h.Node("mm3", "192.0.2.3", model.RoleMaster)
	raiseLevel(h)
	return h
}

// Whoever has moved a volume may switch the previous master off.
func TestMoveVolumeEndsWhenItIsServed(t *testing.T) {
	for _, c := range []struct {
		failed map[string]string
		way    []string // of the volume
		want   string
	}{
		{map[string]string{"id-mm2": ""}, []string{"id-mm2"}, "node:mm2"},
		{map[string]string{"id-mm2": "no disk"}, []string{"id-mm2"}, "no disk"},
		{nil, []string{"id-mm2"}, "has not reported"},
		{map[string]string{"id-mm1": ""}, []string{"id-mm2", "id-mm1"}, "moved again"},
	} {
		synctest.Test(t, func(t *testing.T) {
			h := newFixture(t)
			h.Node("mm2", "192.0.2.2", model.RoleMaster)
			raiseLevel(h)
			both := []string{"id-mm1", "id-mm2"}
			h.Must(&command.PutVolume{Volume: model.Volume{Name: "data", Primary: "id-mm1", InSync: both, Members: both}})
			h.server.Cluster, h.server.Volumes = without{cluster: cluster{h}}, byPrimary{h: h, failed: c.failed}
			for i, to := range c.way {
				defer time.AfterFunc(time.Duration(1+i)*time.Second, func() {
					h.Must(&command.MoveVolume{Name: "data", Epoch: state.Volumes.Get(h.Store.Snapshot(), "data").Epoch, Primary: to, InSync: both, Members: both})
				}).Stop()
			}
			var answer map[string]any
			if h.call(t, http.MethodPost, "/volumes/move", `{"name": "data", "to": "mm2"}`, &answer); !strings.Contains(fmt.Sprint(answer), c.want) {
				t.Errorf("%v, want %q", answer, c.want)
			}
		})
	}
}

// interrupted calls meanwhile while a master is chosen.
type interrupted struct {
	reported
	meanwhile func()
}

func (i interrupted) FirstWithSpace(_ context.Context, masters []string) string {
	i.meanwhile()
	return masters[0]
}

// People move a volume when its disk is sick. That is when the masters change its row, too.
func TestMoveVolumeWhoseRowChangesMeanwhile(t *testing.T) {
	all := []string{"id-mm1", "id-mm2", "id-mm3"}
	for _, c := range []struct{ to, primary, want string }{
		{"", "id-mm1", "node:mm2"}, {"mm2", "id-mm1", "node:mm2"}, {"mm2", "id-mm2", "node:mm2"}, {"", "id-mm3", "node:mm3"}, {"mm2", "id-mm3", "moved to mm3 instead"},
	} {
		synctest.Test(t, func(t *testing.T) {
			h := threeMasters(t)
			h.Must(&command.PutVolume{Volume: model.Volume{Name: "data", Primary: "id-mm1", InSync: all, Members: all}})
			row := func() *model.Volume { return state.Volumes.Get(h.Store.Snapshot(), "data") }
			give := func(primary string) {
				h.Must(&command.MoveVolume{Name: "data", Epoch: row().Epoch, Primary: primary, InSync: all, Members: all})
			}
			h.server.Cluster = without{cluster: cluster{h}}
			h.server.Volumes = interrupted{reported{status: map[string]model.VolumeStatus{"data": {}}}, sync.OnceFunc(func() { give(c.primary) })}
			defer time.AfterFunc(time.Second, func() { give(row().Next) }).Stop()
			var answer map[string]any
			if h.call(t, http.MethodPost, "/volumes/move", `{"name": "data", "to": "`+c.to+`"}`, &answer); !strings.Contains(fmt.Sprint(answer), c.want) {
				t.Errorf("%+v: %v", c, answer)
			}
		})
	}
}

// An older copy is used only on request, and never in the place of a volume that works.
func TestMoveVolumeToAnOlderCopy(t *testing.T) {
	h := threeMasters(t)
	h.Must(&command.PutVolume{Volume: model.Volume{Name: "data", Primary: "id-mm1", InSync: []string{"id-mm1"}, Members: []string{"id-mm1", "id-mm3"}}})
	h.server.Volumes = reported{status: map[string]model.VolumeStatus{"data": {Failed: "its data is gone"}}}
	if resp := h.call(t, http.MethodPost, "/volumes/move", `{"name": "data", "to": "mm3", "acceptRisk": "lose-writes"}`, nil); resp.StatusCode != http.StatusConflict {
		t.Errorf("to a master without data: %d", resp.StatusCode)
	}
	for _, c := range []struct {
		failed, risk string
		want         int
	}{
		{"", api.RiskLoseWrites, http.StatusConflict},
		{"its data is gone", "", http.StatusConflict},
		{"its data is gone", "yes", http.StatusBadRequest},
		{"its data is gone", api.RiskLoseWrites, http.StatusOK},
	} {
		h.server.Volumes = byPrimary{h: h, failed: map[string]string{"id-mm1": c.failed, "id-mm2": ""}}
		if resp := h.call(t, http.MethodPost, "/volumes/move", `{"name": "data", "to": "mm2", "acceptRisk": "`+c.risk+`"}`, nil); resp.StatusCode != c.want {
			t.Errorf("%+v: %d", c, resp.StatusCode)
		}
	}
	if v := state.Volumes.Get(h.Store.Snapshot(), "data"); v.Primary != "id-mm2" || v.Term == 0 || !slices.Contains(v.Members, "id-mm2") || !slices.Equal(v.InSync, []string{"id-mm2"}) {
		t.Errorf("%+v", v)
	}
}

// Nobody shall wait for a copy that is never made.
func TestMoveVolumeSaysWhereNoCopyIs(t *testing.T) {
	h := newFixture(t)
	h.Node("mm2", "192.0.2.2", model.RoleMaster)
	h.Must(&command.PutVolume{Volume: model.Volume{Name: "data", Primary: "id-mm1"}}, &command.PutVolume{Volume: model.Volume{Name: "disk", Primary: "id-mm1", Local: true}})
	for name, want := range map[string]string{"data": "not one of those", "disk": "it is local"} {
		var answer map[string]any
		if h.call(t, http.MethodPost, "/volumes/move", `{"name": "`+name+`", "to": "mm2"}`, &answer); !strings.Contains(fmt.Sprint(answer), want) {
			t.Errorf("%s: %v", name, answer)
		}
	}
}

// without is a cluster in which a node is down.
type without struct {
	cluster
	down string
}

func (w without) Alive(node string) bool { return node != w.down }

func TestMoveVolumeToAMasterThatIsDown(t *testing.T) {
	h := newFixture(t)
	h.Node("mm2", "192.0.2.2", model.RoleMaster)
	h.server.Cluster = without{cluster{h}, "id-mm2"}
	both := []string{"id-mm1", "id-mm2"}
	for name, complete := range map[string][]string{"idle": both, "written": both[:1]} {
		h.Must(&command.PutVolume{Volume: model.Volume{Name: name, Primary: "id-mm1", InSync: complete, Members: both}})
		var answer map[string]any
		if h.call(t, http.MethodPost, "/volumes/move", `{"name": "`+name+`", "to": "mm2"}`, &answer); !strings.Contains(fmt.Sprint(answer), "mm2 does not answer") {
			t.Errorf("%s: %v", name, answer)
		}
	}
}

func TestMoveVolumeStaysReachable(t *testing.T) {
	all := []string{"id-mm1", "id-mm2", "id-mm3"}
	for _, c := range []struct {
		cut      []string
		to, next string
	}{
		{all[1:2], "mm2", ""},
		{all[1:2], "", "id-mm3"},
		{all[1:], "", ""},
		{all, "mm2", "id-mm2"},
	} {
		synctest.Test(t, func(t *testing.T) {
			h := threeMasters(t)
			h.Must(&command.PutVolume{Volume: model.Volume{Name: "data", Primary: "id-mm1", InSync: all, Members: all}})
			h.server.Cluster, h.server.Volumes = without{cluster: cluster{h}}, reported{cut: c.cut}
			var answer map[string]any
			h.call(t, http.MethodPost, "/volumes/move", `{"name": "data", "to": "`+c.to+`"}`, &answer)
			next := state.Volumes.Get(h.Store.Snapshot(), "data").Next
			if next != c.next || strings.Contains(fmt.Sprint(answer), "cannot reach that master") != (next == "") {
				t.Errorf("%+v: moves to %q: %v", c, next, answer)
			}
		})
	}
}

// A script creates a volume and moves it at once. Its copies come a moment later, one after the other.
func TestMoveOfANewVolumeWaitsForItsCopies(t *testing.T) {
	all := []string{"id-mm1", "id-mm2", "id-mm3"}
	steps := []command.MoveVolume{
		{Primary: "id-mm1", InSync: all[:1]},
		{Primary: "id-mm1", InSync: all[:2]},
		{Primary: "id-mm1", InSync: all},
		{Primary: "id-mm3", InSync: all},
	}
	for done, want := range map[int]string{len(steps): "node:mm3", 2: "not complete"} {
		synctest.Test(t, func(t *testing.T) {
			h := threeMasters(t)
			h.Must(&command.PutVolume{Volume: model.Volume{Name: "data", Primary: "id-mm1", InSync: all[:1], Members: all[:1], CreatedAt: time.Now()}})
			h.server.Cluster, h.server.Volumes = without{cluster: cluster{h}}, byPrimary{h: h, failed: map[string]string{"id-mm3": ""}}
			for i, c := range steps[:done] {
				defer time.AfterFunc(time.Duration(1+i)*100*time.Millisecond, func() {
					c.Name, c.Members, c.Epoch = "data", all, state.Volumes.Get(h.Store.Snapshot(), "data").Epoch
					h.Must(&c)
				}).Stop()
			}
			var answer map[string]any
			if h.call(t, http.MethodPost, "/volumes/move", `{"name": "data", "to": "mm3"}`, &answer); !strings.Contains(fmt.Sprint(answer), want) {
				t.Errorf("%v, want %q", answer, want)
			}
		})
	}
}

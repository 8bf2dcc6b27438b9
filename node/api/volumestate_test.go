package api_test

import (
	"net/http/httptest"
	"strings"
	"testing"

	"appliance/raft/command"
	"appliance/raft/model"
)

func TestOverviewShowsWhatIsWrongWithAVolume(t *testing.T) {
	one, two := []string{"id-mm1"}, []string{"id-mm1", "id-mm2"}
	empty := model.VolumeStatus{UsedBytes: new(uint64)}
	for want, c := range map[string]struct {
		members []string
		status  model.VolumeStatus
	}{
		"ok</tr>":                          {one, empty},
		"<b>ok, 1 of 2 copies":             {two, empty},
		"<b>full: 10 MiB of 10 MiB":        {one, model.VolumeStatus{UsedBytes: new(uint64(10 << 20))}},
		"<b>unavailable: its data is gone": {one, model.VolumeStatus{Failed: "its data is gone"}},
		"<b>unknown: mm1 has not reported": {one, model.VolumeStatus{}},
	} {
		h := newFixture(t)
		h.Node("mm2", "192.0.2.2", model.RoleMaster)
		raiseLevel(h)
		h.Must(&command.PutVolume{Volume: model.Volume{Name: "data", Primary: "id-mm1", InSync: one, Members: c.members, MaxBytes: 10 << 20}})
		h.server.Volumes = reported{status: map[string]model.VolumeStatus{"data": c.status}}
		page := httptest.NewRecorder()
		h.server.UI().ServeHTTP(page, httptest.NewRequest("GET", "/ui/", nil))
		if _, row, _ := strings.Cut(page.Body.String(), "<td>data"); !strings.Contains(row, "<td>"+want) {
			t.Errorf("the page (%d) lacks %q: %s", page.Code, want, row)
		}
	}
}

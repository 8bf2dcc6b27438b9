package api_test

import (
	"net/http"
	"testing"
)

func TestOnlyANewCloneGetsAnEnvironmentThatExists(t *testing.T) {
	h := newFixture(t)
	for body, want := range map[string]int{
		`{"from": "data", "env": "test"}`:                                http.StatusBadRequest,
		`{"from": "data", "to": "copy", "replace": true, "env": "test"}`: http.StatusBadRequest,
		`{"from": "data", "to": "copy", "env": "tset"}`:                  http.StatusNotFound,
	} {
		if resp := h.call(t, http.MethodPost, "/volumes/clone", body, nil); resp.StatusCode != want {
			t.Errorf("%s: %d, want %d", body, resp.StatusCode, want)
		}
	}
}

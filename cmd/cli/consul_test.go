package cli

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
)

func TestListOfKeysMayBeLargerThanAValue(t *testing.T) {
	keys := slices.Repeat([]string{strings.Repeat("k", 100)}, 20_000)
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _ = json.NewEncoder(w).Encode(keys) }))
	defer srv.Close()
	var out strings.Builder
	cmd := (&app{address: srv.URL, out: &out}).kvCmd()
	cmd.SetArgs([]string{"list", "k"})
	if err := cmd.ExecuteContext(t.Context()); err != nil || strings.Count(out.String(), "\n") != len(keys) {
		t.Errorf("%d lines, %v", strings.Count(out.String(), "\n"), err)
	}
}

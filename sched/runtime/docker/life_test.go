package docker

import (
	"context"
	"encoding/json"
	"net/http"
	"sync/atomic"
	"testing"
	"time"
)

// The engine continues a removal whose caller has given up, and refuses others meanwhile. It may fail to kill the container.
func TestRemoveWaitsForARemovalInProgress(t *testing.T) {
	var refusals atomic.Int32
	rt := withEngine(t, func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.Method != http.MethodDelete:
			_ = json.NewEncoder(w).Encode(map[string]any{"Name": "/c", "State": map[string]any{"Status": "running", "Running": true},
				"Config": map[string]any{"Labels": map[string]string{labelSpec: "{}"}}})
		case refusals.Add(-1) >= 0:
			http.Error(w, "removal of container c is already in progress", http.StatusConflict)
		default:
			http.Error(w, "No such container: c", http.StatusNotFound)
		}
	})
	refusals.Store(2)
	if err := rt.Remove(t.Context(), "c"); err != nil || refusals.Load() >= 0 {
		t.Errorf("it has not waited for the end: %v", err)
	}
	refusals.Store(1 << 30)
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	if rt.Remove(ctx, "c") == nil {
		t.Error("a container that still runs counts as removed")
	}
}

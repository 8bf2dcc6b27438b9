package recovery

import (
	"io"
	"net/http"
	"strings"
	"testing"

	"appliance/raft/wire"
)

// firstGeneration is a master that was never recovered, and does not know the caller.
type firstGeneration struct{}

func (firstGeneration) RoundTrip(*http.Request) (*http.Response, error) {
	return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(strings.NewReader("true"))}, nil
}

// Lost masters may return and elect a leader. They do not know those that have joined after the recovery.
func TestOlderGenerationRemovesNobody(t *testing.T) {
	for own, want := range map[uint64]bool{1: true, 2: false} {
		r := &Service{Dialer: wire.NewDialer(nil)}
		r.Dialer.ProbeClient().Transport = firstGeneration{}
		r.Dialer.Fence(wire.NewFence(func() wire.Generation { return wire.Generation{Number: own} }, nil))
		if got := r.saysRemoved(t.Context(), "192.0.2.1:7600"); got != want {
			t.Errorf("generation %d believes that it was removed: %v", own, got)
		}
	}
}

package api

import (
	"context"
	"net/http"
	"time"

	"appliance/raft/model"
	"appliance/raft/state"
)

// StaleHeader marks an answer that no leader has confirmed to be current. Its
// value is the time when this node last knew a leader (RFC 3339), or
// StaleUnknown.
const (
	StaleHeader  = "X-Appliance-Stale"
	StaleUnknown = "unknown"
)

// current makes a read linearizable: it waits until the local state has
// everything that was acknowledged anywhere before the request. Without a
// leader it answers from the local state and sets StaleHeader. With ?consistent
// it fails instead; with ?stale it never waits.
func (s *Server) current(fn handler) handler {
	return func(w http.ResponseWriter, r *http.Request) error {
		switch q := r.URL.Query(); {
		case q.Has("consistent"):
			ctx, cancel := context.WithTimeout(r.Context(), writeTimeout)
			defer cancel()
			if err := s.Cluster.Sync(ctx); err != nil {
				return err
			}
		case !q.Has("stale"):
			if asOf, confirmed := s.Cluster.Confirm(r.Context()); !confirmed {
				MarkStale(w.Header(), asOf)
			}
		}
		return fn(w, r)
	}
}

// having returns a state for which has is true, for streams, which need no leader. Only a state that is confirmed to be
// current shows that what they name does not exist: it may just have been made. list is a command that lists such things.
func (s *Server) having(ctx context.Context, what, list string, has func(*state.Snapshot) bool) (*state.Snapshot, error) {
	if snap := s.Store.Snapshot(); has(snap) {
		return snap, nil
	}
	_, confirmed := s.Cluster.Confirm(ctx)
	switch snap := s.Store.Snapshot(); {
	case has(snap):
		return snap, nil
	case confirmed:
		return nil, model.Errorf(model.CodeNotFound, "there is no %s", what).Try("list them with: %s", list)
	}
	return nil, model.Errorf(model.CodeUnavailable, "this node does not know %s", what).Because("its state may not be current: it is behind, or there is no leader").
		Try("try again, or on another node; list them with: %s", list)
}

// MarkStale sets StaleHeader; a zero asOf means unknown.
func MarkStale(h http.Header, asOf time.Time) {
	text := StaleUnknown
	if !asOf.IsZero() {
		text = asOf.UTC().Format(time.RFC3339)
	}
	h.Set(StaleHeader, text)
}

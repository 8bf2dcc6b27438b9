package api

import (
	"context"
	"net/http"
	"time"

	"appliance/raft/model"
	"appliance/raft/state"
)

// Upgrader reports the versions of the nodes and finishes upgrades.
type Upgrader interface {
	Status(ctx context.Context) UpgradeStatus
	// Finish raises the cluster's protocol level to the highest that all nodes
	// support, and returns it.
	Finish(ctx context.Context) (level int, err error)
	// Hold delays the automatic raising of the level.
	Hold(ctx context.Context, d time.Duration) (until time.Time, err error)
	Resume(ctx context.Context) error
	// Check compares the states of all nodes at one log index.
	Check(ctx context.Context) (StateCheck, error)
}

// StateCheck is the answer of POST /upgrade/check.
type StateCheck struct {
	Index    uint64             `json:"index"` // log index at which the states were compared
	Nodes    int                `json:"nodes"` // that answered, including this one
	Diverged []model.Divergence `json:"diverged,omitempty"`
}

// UpgradeStatus is the answer of GET /upgrade.
type UpgradeStatus struct {
	Level    int           `json:"level"`    // protocol level of the cluster
	Possible int           `json:"possible"` // the highest level that all nodes support
	Held     time.Time     `json:"held,omitzero"`
	Missing  []string      `json:"missing,omitempty"` // what prevents the newest level
	Nodes    []NodeVersion `json:"nodes"`
}

// NodeVersion is the version of a node.
type NodeVersion struct {
	ID      string `json:"id"`
	Name    string `json:"name"`
	Role    string `json:"role"`
	Addr    string `json:"addr"`
	Status  string `json:"status"`
	Version string `json:"version"`
	Speaks  int    `json:"speaks"`  // highest protocol level that it supports
	Answers bool   `json:"answers"` // it has answered just now; else these are its last known values
}

// HoldRequest is the body of POST /upgrade/hold.
type HoldRequest struct {
	For time.Duration `json:"for"` // nanoseconds
}

// InstallRequest is the body of POST /upgrade/install, which only the unix socket serves.
type InstallRequest struct {
	Binary string `json:"binary"` // path on the node's machine
}

// Installed is the answer, when the process of the new binary has taken over.
type Installed struct {
	Version string       `json:"version"`
	Error   *model.Error `json:"error,omitempty"` // then the previous binary runs again
}

// MaxHold limits a hold to a month.
const MaxHold = 31 * 24 * time.Hour

// upgradeTimeout limits the queries to all nodes.
const upgradeTimeout = 10 * time.Second

func (s *Server) upgradeRoutes() {
	if s.Upgrade == nil {
		return
	}
	s.nextRoutes()
	s.get("/upgrade", func(r *http.Request, _ *state.Snapshot) (any, error) {
		ctx, cancel := context.WithTimeout(r.Context(), upgradeTimeout)
		defer cancel()
		return s.Upgrade.Status(ctx), nil
	})
	s.operate("/upgrade/finish", func(ctx context.Context, _ *struct{}) (any, error) {
		level, err := s.Upgrade.Finish(ctx)
		return UpgradeStatus{Level: level, Possible: level}, err
	})
	s.operate("/upgrade/hold", func(ctx context.Context, req *HoldRequest) (any, error) {
		if req.For < time.Minute || req.For > MaxHold {
			return nil, model.Errorf(model.CodeInvalid, "an upgrade cannot be held for %s", req.For).Try("give between a minute and %s", MaxHold)
		}
		until, err := s.Upgrade.Hold(ctx, req.For)
		return UpgradeStatus{Held: until}, err
	})
	s.operate("/upgrade/check", func(ctx context.Context, _ *struct{}) (any, error) { return s.Upgrade.Check(ctx) })
	s.operate("/upgrade/resume", func(ctx context.Context, _ *struct{}) (any, error) {
		return struct{}{}, s.Upgrade.Resume(ctx)
	})
}

//go:build nextlevel

package api

import (
	"context"
	"net/http"

	"appliance/raft/command"
	"appliance/raft/state"
)

// nextRoutes are for tests of upgrades, which need a change of the next
// protocol level.
func (s *Server) nextRoutes() {
	s.operate("/upgrade/future", func(ctx context.Context, c *command.PutFuture) (any, error) {
		_, err := command.Do(ctx, s.Proposer, c)
		return c, err
	})
	s.get("/upgrade/future", func(_ *http.Request, snap *state.Snapshot) (any, error) {
		out := map[string]string{}
		for f := range state.Futures.All(snap) {
			out[f.Name] = f.Value
		}
		return out, nil
	})
}

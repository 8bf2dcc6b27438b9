package volumes

import (
	"context"
	"testing"
	"time"

	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
	"appliance/raft/state"
	"appliance/raft/wire/wiretest"
)

// However the primary is lost, a mount gets its connection to the next one without asking again.
func TestMountWaitsForTheNextPrimary(t *testing.T) {
	closed, silent := wiretest.Listen(t), wiretest.Listen(t)
	closed.Close()
	defer silent.Close()
	for name, addr := range map[string]string{"killed": closed.Addr().String(), "frozen": silent.Addr().String(), "removed": ""} {
		t.Run(name, func(t *testing.T) {
			c := commandtest.New()
			next := masters(t, c, "mm1")["mm1"]
			if addr != "" {
				c.Must(&command.RegisterNode{Node: model.Node{ID: "lost", Name: "mm2", Role: model.RoleMaster, Status: model.NodeReady, Level: command.Speaks, Addr: addr}})
			}
			both := []string{"lost", "id-mm1"}
			c.Must(&command.PutVolume{Volume: model.Volume{Name: "data", ID: "1", Primary: "lost", InSync: both, Members: both}})
			vol := state.Volumes.Get(c.Store.Snapshot(), "data")

			ctx, cancel := context.WithTimeout(t.Context(), 2*redialEvery)
			defer cancel()
			if _, err := next.dial(ctx, vol.Identity()); err == nil || ctx.Err() == nil {
				t.Fatalf("without a primary: %v, before its time was over: %t", err, ctx.Err() == nil)
			}

			long, stop := context.WithTimeout(t.Context(), 30*time.Second)
			defer stop()
			dialed := make(chan error, 1)
			go func() {
				conn, err := next.dial(long, vol.Identity())
				if err == nil {
					conn.Close()
				}
				dialed <- err
			}()
			time.Sleep(redialEvery / 2)
			c.Must(&command.MoveVolume{Name: "data", Epoch: vol.Epoch, Primary: "id-mm1", InSync: both[1:], Members: both})
			if err := <-dialed; err != nil {
				t.Error(err)
			}
		})
	}
}

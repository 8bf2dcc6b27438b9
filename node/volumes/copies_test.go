package volumes

import (
	"context"
	"errors"
	"net"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"appliance/nfs/copies"
	"appliance/nfs/rpc"
	"appliance/nfs/server"
	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
	"appliance/raft/pki"
	"appliance/raft/wire"
)

// The primary may not know yet that it was replaced. Neither does a master that has started again, and has only its last
// snapshot; or one that was paused just after it had looked.
func TestOldPrimaryDoesNotReplaceANewerCopy(t *testing.T) {
	for _, restarted := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			const id = "data@1"
			c, dir, oldDir, both := commandtest.New(), t.TempDir(), t.TempDir(), []string{"id-mm1", "id-mm2"}
			vol := model.Volume{Name: "data", ID: "1", Primary: "id-mm1", InSync: both, Members: both}
			c.Must(&command.InitCluster{Cluster: model.Cluster{ID: "c", Name: "house", Level: command.Speaks}})
			for _, node := range both {
				c.Must(&command.RegisterNode{Node: model.Node{ID: node, Name: node, Role: model.RoleMaster, Status: model.NodeReady, Level: command.Speaks}})
			}
			c.Must(&command.PutVolume{Volume: vol})
			m := master{Service: storage(t, c, "id-mm2", dir)}
			if err := errors.Join(m.server.CreateVolume(id, server.VolumeOptions{Mode: 0o777}), os.CopyFS(oldDir, os.DirFS(dir)),
				m.server.Lead(id, server.Term{Epoch: 1, Handed: true})); err != nil {
				t.Fatal(err)
			}
			if err := errors.Join(m.write(t, &vol, "f", []byte("acknowledged")), m.server.Close()); err != nil {
				t.Fatal(err)
			}
			v := storage(t, c, "id-mm2", dir)
			if restarted {
				v.Sync = func(context.Context) error { return errors.New("no leader") }
			}
			dial := func(context.Context, string) (net.Conn, error) {
				out, in := net.Pipe()
				go v.ServeCopy(in, wire.Peer{Identity: pki.Identity{ID: "id-mm1"}})
				err := rpc.WriteHello(out, id)
				time.Sleep(time.Millisecond) // the reply waits
				if now := identified(c.Store.Snapshot(), id); !restarted && now.Primary == "id-mm1" {
					move := command.NewMoveVolume(c.Store.Snapshot(), now)
					move.Primary = "id-mm2"
					c.Must(move)
				}
				return out, errors.Join(err, rpc.ReadHelloReply(out))
			}
			old, err := server.Open(oldDir, server.Options{Reserve: 1 << 20, Copies: func(string) copies.Config {
				return copies.Config{Dial: dial, Record: func(context.Context, []string) error { return errors.New("no leader") }}
			}})
			if err != nil {
				t.Fatal(err)
			}
			defer old.Close()
			if err := old.Lead(id, server.Term{InSync: both[1:], Wanted: both[1:]}); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Second)
			if at, err := v.server.Position(t.Context(), id, ""); err != nil || at.LSN == 0 {
				t.Errorf("restarted %v: the copy is at %+v, %v", restarted, at, err)
			}
		})
	}
}

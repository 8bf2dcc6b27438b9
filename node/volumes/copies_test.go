package volumes

import (
	"context"
	"errors"
	"net"
	"os"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"appliance/nfs/copies"
	"appliance/nfs/rpc"
	"appliance/nfs/server"
	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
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
				go v.ServeCopy(in, wire.Peer{ID: "id-mm1"})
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

// The answer to a claim is late. Meanwhile the volume goes to another master, gets a third copy, and returns. With the row from
// before, its primary would not wait for that copy.
func TestLateClaimOpensNoEarlierTerm(t *testing.T) {
	c := commandtest.New()
	all := masters(t, c, "mm1", "mm2", "mm3")
	first, second, third := all["mm1"], all["mm2"], all["mm3"]
	var late atomic.Bool
	stored, answer := make(chan struct{}), make(chan struct{})
	first.Proposer = proposeFunc(func(ctx context.Context, cmd command.Command) (command.Result, error) {
		res, err := c.Propose(ctx, cmd)
		if err == nil && res.Err == nil && late.Swap(false) {
			close(stored)
			select {
			case <-answer:
			case <-t.Context().Done():
			}
		}
		return res, err
	})
	volume := replicated(t, c, "data")
	w, _ := first.workers.Load("data@1")
	w.(*worker).mu.Lock()
	err := first.server.Yield("data@1", false) // it opens the volume again, as after a restart
	more := command.NewMoveVolume(c.Store.Snapshot(), volume())
	more.Members = []string{"id-mm1", "id-mm2", "id-mm3"}
	c.Must(more)
	late.Store(true)
	w.(*worker).mu.Unlock()
	<-stored
	if err := errors.Join(err, second.replace(t.Context(), volume(), "test")); err != nil {
		t.Fatal(err)
	}
	eventually(t, "three copies", func() bool { return volume().Primary == "id-mm2" && len(volume().InSync) == 3 })
	time.Sleep(3 * time.Second) // until mm2 admits mm1 again, whom it has replaced
	third.deaf.Lock()
	defer third.deaf.Unlock()
	back := *volume()
	back.Next = "id-mm1"
	if err := first.replace(t.Context(), &back, "test"); err != nil {
		t.Fatal(err)
	}
	close(answer)
	eventually(t, "mm1 serves", func() bool { return first.server.Serves("data@1") })
	if err := first.write(t, volume(), "f", []byte("acknowledged")); err != nil || slices.Contains(volume().InSync, "id-mm3") {
		t.Errorf("%v count as complete after a write that mm3 has not got: %v", volume().InSync, err)
	}
}

package volumes

import (
	"context"
	"errors"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"appliance/nfs/rpc"
	"appliance/nfs/tunnel"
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
			agent := masters(t, c, "mm1", "mm3")["mm3"] // it has no copy
			if addr != "" {
				c.Must(&command.RegisterNode{Node: model.Node{ID: "lost", Name: "mm2", Role: model.RoleMaster, Status: model.NodeReady, Level: command.Speaks, Addr: addr}})
			}
			both := []string{"lost", "id-mm1"}
			c.Must(&command.PutVolume{Volume: model.Volume{Name: "data", ID: "1", Primary: "lost", InSync: both, Members: both}})
			vol := state.Volumes.Get(c.Store.Snapshot(), "data")

			ctx, cancel := context.WithTimeout(t.Context(), 2*redialEvery)
			defer cancel()
			if _, err := agent.dial(ctx, vol.Identity()); err == nil || ctx.Err() == nil {
				t.Fatalf("without a primary: %v, before its time was over: %t", err, ctx.Err() == nil)
			}

			long, stop := context.WithTimeout(t.Context(), 30*time.Second)
			defer stop()
			dialed := make(chan error, 1)
			go func() {
				conn, err := agent.dial(long, vol.Identity())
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

// A mount on the volume's primary needs no network, gets no more access than others, and goes to the next primary.
func TestMountOnThePrimary(t *testing.T) {
	c := commandtest.New()
	all := masters(t, c, "mm1", "mm2")
	here, both := all["mm1"], []string{"id-mm1", "id-mm2"}
	c.Must(&command.PutVolume{Volume: model.Volume{Name: "data", ID: "1", Primary: "id-mm1", InSync: both[:1], Members: both}})
	vol := func() *model.Volume { return state.Volumes.Get(c.Store.Snapshot(), "data") }
	eventually(t, "both have the volume", func() bool { return len(vol().InSync) == 2 })
	if _, err := here.dial(t.Context(), vol().Identity()); err != tunnel.ErrLocal {
		t.Fatalf("dial: %v", err)
	}
	serveMounts(t, here.Service)
	mount := func() (net.Conn, error) {
		conn, err := net.Dial("unix", here.socket())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		conn.SetDeadline(time.Now().Add(30 * time.Second))
		return conn, errors.Join(rpc.WriteHello(conn, vol().Identity()), rpc.ReadHelloReply(conn))
	}

	if _, err := mount(); !errors.Is(err, rpc.ErrFenced) {
		t.Errorf("without a task: %v", err)
	}
	c.Deploy(model.AppSpec{ID: "/test/db", Instances: 1, Volumes: []model.VolumeMount{{Name: "data", Path: "/data"}}})
	c.Run("db.1", "/test/db", "mm1")
	conn, err := mount()
	if err != nil {
		t.Fatal(err)
	}
	c.Must(&command.MoveVolume{Name: "data", Epoch: vol().Epoch, Primary: "id-mm2", InSync: both[1:], Members: both})
	if _, err := conn.Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("after the move: %v", err)
	}
	eventually(t, "the next primary takes the mount", func() bool { _, err := mount(); return err == nil })
}

// A process with open files would wait for ever, at its exit even after SIGKILL. An old state may lack a volume that exists.
func TestMountOfARemovedVolumeEnds(t *testing.T) {
	v := storage(t, commandtest.New(), "id-mm1", t.TempDir())
	var current atomic.Bool
	v.Sync = func(context.Context) error {
		if !current.Load() {
			return errors.New("no leader")
		}
		return nil
	}
	serveMounts(t, v)
	for _, fenced := range []bool{false, true} {
		current.Store(fenced)
		conn, err := net.Dial("unix", v.socket())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		conn.SetDeadline(time.Now().Add(30 * time.Second))
		if err := errors.Join(rpc.WriteHello(conn, "data@1"), rpc.ReadHelloReply(conn)); err == nil || errors.Is(err, rpc.ErrFenced) != fenced {
			t.Errorf("with a current state %v: %v", fenced, err)
		}
	}
}

// serveMounts connects the mounts of a node until the test ends.
func serveMounts(t *testing.T, v *Service) {
	var err error
	if v.listener, err = net.Listen("unix", v.socket()); err != nil {
		t.Fatal(err)
	}
	var serving errgroup.Group
	serving.Go(func() error { return v.ServeMounts(t.Context()) })
	t.Cleanup(func() { _ = serving.Wait() })
}

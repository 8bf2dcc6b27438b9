package volumes

import (
	"context"
	"errors"
	"net"
	"testing"

	"appliance/nfs/client"
	"appliance/nfs/rpc"
	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
)

// The next writer is placed on a node that has the volume mounted for a reader, so no connection is admitted.
func TestWriterOnAConnectedNodeFencesThePreviousOne(t *testing.T) {
	c := commandtest.New()
	m := masters(t, c, "mm1")["mm1"]
	for _, name := range []string{"ms1", "ms2"} {
		c.Must(&command.RegisterNode{Node: model.Node{ID: "id-" + name, Name: name, Role: model.RoleAgent, Status: model.NodeReady, Level: command.Speaks}})
	}
	c.Must(&command.PutVolume{Volume: model.Volume{Name: "data", ID: "1", Primary: "id-mm1", InSync: []string{"id-mm1"}}})
	eventually(t, "it is served", func() bool { return m.server.Serves("data@1") })
	c.Deploy(model.AppSpec{ID: "/test/db", Instances: 1, Volumes: []model.VolumeMount{{Name: "data", Path: "/data"}}})
	c.Deploy(model.AppSpec{ID: "/test/dump", Instances: 1, Volumes: []model.VolumeMount{{Name: "data", Path: "/data", ReadOnly: true}}})
	c.Run("db.1", "/test/db", "ms1")
	c.Run("dump.1", "/test/dump", "ms2")
	connect := func(node string) (access func() error) {
		nfs := client.New(client.Config{Owner: node + "/data", Dial: func(context.Context) (net.Conn, error) {
			near, far := net.Pipe()
			go m.server.Serve(t.Context(), far, node)
			return near, errors.Join(rpc.WriteHello(near, "data@1"), rpc.ReadHelloReply(near))
		}})
		t.Cleanup(nfs.Close)
		return func() error { _, err := nfs.Getattr(client.Caller{C: t.Context().Done()}, nil); return err }
	}
	previous, next := connect("id-ms1"), connect("id-ms2")
	if err := errors.Join(previous(), next()); err != nil {
		t.Fatal(err)
	}

	c.Status("ms1", model.NodeDown)
	if err := previous(); err != nil {
		t.Fatal("the writer is refused before there is another one:", err)
	}
	c.Run("db.2", "/test/db", "ms2")
	eventually(t, "the previous writer is fenced", func() bool { return previous() != nil })
	if err := next(); err != nil {
		t.Error("the next writer:", err)
	}
}

package volumes

import (
	"testing"

	"golang.org/x/sync/errgroup"

	"appliance/node/doctor"
	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
)

func TestFullVolumeIsReportedButNotItsSnapshot(t *testing.T) {
	c := commandtest.New()
	v := masters(t, c, "mm1")["mm1"]
	for _, name := range []string{"data", "data.20261224-071500"} {
		vol := model.Volume{Name: name, ID: "1", Primary: "id-mm1", InSync: []string{"id-mm1"}, MaxBytes: 1 << 20}
		c.Must(&command.PutVolume{Volume: vol})
		eventually(t, "filled", func() bool { return v.write(t, &vol, "a", make([]byte, 1<<20)) == nil })
	}
	var watch errgroup.Group
	watch.Go(func() error { return v.watchQuotas(t.Context()) })
	t.Cleanup(func() { _ = watch.Wait() })
	eventually(t, "queried", func() bool { return v.Quotas() != nil })
	if got := v.Quotas(); len(got) != 1 || got[0] != (doctor.Quota{Name: "data", Bytes: 1 << 20, MaxBytes: 1 << 20, Files: 2, MaxFiles: 1024}) {
		t.Errorf("%+v", got)
	}
}

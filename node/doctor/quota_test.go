package doctor

import (
	"strings"
	"testing"

	"appliance/raft/model"
)

func TestVolumeAtALimit(t *testing.T) {
	shared, local := &model.Volume{Name: "v", MaxBytes: 100 * mib}, &model.Volume{Name: "v", MaxBytes: 100 * mib, Local: true}
	type status = model.VolumeStatus
	for _, c := range []struct {
		vol       *model.Volume
		status    status
		what, fix string
	}{
		{shared, status{}, "", ""},
		{shared, status{UsedBytes: new(uint64(89 * mib)), Files: 89, MaxFiles: 100}, "", ""},
		{&model.Volume{}, status{UsedBytes: new(uint64(1 << 40))}, "", ""},
		{shared, status{UsedBytes: new(uint64(91 * mib))}, "almost full: 91 MiB of 100 MiB", "volumes resize v"},
		{shared, status{UsedBytes: new(uint64(100*mib - 5000))}, "full: 100 MiB of 100 MiB", "volumes resize v"},
		{shared, status{Files: 91, MaxFiles: 100}, "almost full: 91 of 100 files", "volumes resize v"},
		{shared, status{UsedBytes: new(uint64(91 * mib)), Files: 100, MaxFiles: 100}, "full: 100 of 100 files", "volumes resize v"},
		{shared, status{Files: 1 << 24, MaxFiles: 1 << 24}, "full: 16777216 of 16777216 files", "another volume"},
		{local, status{UsedBytes: new(uint64(100 * mib)), SizeBytes: 200 * mib}, "", ""},
		{local, status{UsedBytes: new(uint64(200 * mib)), SizeBytes: 200 * mib}, "full: 200 MiB of 200 MiB", "app file"},
	} {
		got := Examine(&Sample{Quotas: []Quota{QuotaOf(c.vol, c.status)}}, noneOpen)
		if c.what == "" && len(got) == 0 {
			continue
		}
		if codes(got) != "D057 warning" || got[0].What != "volume v is "+c.what || !strings.Contains(got[0].Fix, c.fix) {
			t.Errorf("want %q, got %+v", c.what, got)
		}
	}
}

package volumes

import (
	"context"
	"path"
	"time"

	"appliance/node/doctor"
	"appliance/raft/sleep"
)

// quotasEvery is how often the use of the volumes is queried.
const quotasEvery = 5 * time.Second

// watchQuotas queries the use of this node's volumes until ctx ends. Snapshots are left out: they have the limit of their
// original, and do not grow.
func (v *Service) watchQuotas(ctx context.Context) error {
	for ctx.Err() == nil {
		var found []doctor.Quota
		status := v.ownStatus()
		for vol := range reported(v.Store.Snapshot()) {
			_, notSnapshot := time.Parse(snapshotTime, path.Ext(vol.Name))
			if s, ok := status[vol.Identity()]; ok && notSnapshot != nil {
				found = append(found, doctor.QuotaOf(vol, s))
			}
		}
		v.quotas.Store(&found)
		sleep.For(ctx, sleep.Next(quotasEvery))
	}
	return nil
}

// Quotas returns the result of the last query, and so does not wait for the disk.
func (v *Service) Quotas() []doctor.Quota {
	if last := v.quotas.Load(); last != nil {
		return *last
	}
	return nil
}

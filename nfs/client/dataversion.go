package client

import (
	"sync"
	"time"

	"appliance/nfs/proto"
)

// sharedTime is how long a client assumes that other hosts still write. So they cost it one request a second at most.
const sharedTime = time.Second

// dataVersion is the last proto.AttrDataVersion that a client has got.
type dataVersion struct {
	mu      sync.Mutex
	version uint64
	period  uint64    // a new one for each change of version, also back to an old one: replies may pass each other
	refused time.Time // when it was 0
}

// DataPeriod is like Exclusive, but only for the data of files: between two calls with the same result no other client has
// changed any. It is 0 if programs on other hosts may write, and after an error. Without a delegation it asks the server,
// and a caller that keeps data must repeat it after proto.DataVersionPoll.
func (c *Client) DataPeriod(by Caller) uint64 {
	if period := c.Exclusive(); period != 0 {
		return period
	}
	v := &c.data
	v.mu.Lock()
	shared := time.Since(v.refused) < sharedTime
	v.mu.Unlock()
	if shared {
		return 0
	}
	a, err := c.rootAttr(by, proto.Bits(proto.AttrDataVersion))
	if err != nil {
		return 0
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if a.DataVersion != v.version {
		v.version, v.period = a.DataVersion, c.periods.Add(1)
	}
	if a.DataVersion == 0 {
		v.refused = time.Now()
		return 0
	}
	return v.period
}

// forget is called when a delegation begins. If that is lost, data changes without a new version.
func (v *dataVersion) forget() {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.version, v.refused = 0, time.Time{}
}

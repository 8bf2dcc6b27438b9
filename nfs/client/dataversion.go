package client

import (
	"sync"
	"time"

	"appliance/nfs/proto"
)

// sharedTime is how long a client assumes that other hosts still write. So they cost it one request a second at most.
const sharedTime = time.Second

// dataVersions is what a client remembers of proto.AttrDataVersion.
type dataVersions struct {
	mu      sync.Mutex
	refused time.Time         // when the server last gave none
	kept    proto.DataVersion // of the delegation with the number period
	period  uint64
}

// DataVersion returns the present version; data that was cached with another one is stale. It is zero if nothing may be
// cached, and after an error or an interrupt. It waits for a server that is away, but asks only once during a delegation.
// Without one, a caller that keeps data must repeat it after proto.DataVersionPoll.
func (c *Client) DataVersion(by Caller) proto.DataVersion {
	vs, period, d := &c.versions, c.Exclusive(), c.own.Load()
	vs.mu.Lock()
	defer vs.mu.Unlock()
	if period != 0 && period == vs.period {
		return vs.kept
	}
	if period == 0 && time.Since(vs.refused) < sharedTime || d != nil && closed(d.lost) {
		return proto.DataVersion{}
	}
	vs.mu.Unlock()
	a, err := c.rootAttr(by, proto.Bits(proto.AttrDataVersion))
	vs.mu.Lock()
	switch {
	case err != nil:
	case period != 0 && period == c.Exclusive():
		if vs.period != period {
			vs.period, vs.kept, vs.refused = period, a.DataVersion, time.Time{}
		}
		if vs.kept.Open == 0 { // as from an older server; the numbers of others begin at a random one
			vs.kept = proto.DataVersion{All: period, Open: period}
		}
		return vs.kept
	case a.DataVersion.Open == 0:
		vs.refused = time.Now()
	}
	return a.DataVersion
}

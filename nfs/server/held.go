package server

import (
	"slices"
	"sync"

	"appliance/nfs/buffer"
)

// maxHeld limits heldRecords. The garbage collector gets older ones.
const maxHeld = 64

// heldRecords are RPC records whose data the volume may need after their reply. Safe for concurrent use.
type heldRecords struct {
	mu   sync.Mutex
	list []heldRecord
}

// heldRecord contains changes up to an LSN.
type heldRecord struct {
	lsn    uint64
	record []byte
}

// release adds records whose changes have been executed, and frees all that are written, see store.Volume.Written.
func (h *heldRecords) release(written func() uint64, executed ...heldRecord) {
	h.mu.Lock()
	defer h.mu.Unlock()
	last := written() // under the lock: it says nothing about changes that are executed meanwhile
	h.list = slices.DeleteFunc(append(h.list, executed...), func(r heldRecord) bool {
		if r.lsn <= last {
			buffer.Free(r.record)
		}
		return r.lsn <= last
	})
	h.list = slices.Delete(h.list, 0, max(0, len(h.list)-maxHeld))
}

package mount

import (
	"sync"
	"time"

	"appliance/nfs/proto"
)

// While the kernel may cache nothing, it makes two requests for each name of a path: LOOKUP, and at once GETATTR, to check
// permissions or to answer stat(2). The server's reply to the first has the attributes, so the second one is answered here.
// They were read during the same system call, so they are as new as the program can expect.

const (
	// walkTime is how soon the GETATTR must follow. FUSE does not tell where a system call ends, and a few end with the
	// LOOKUP, like open(2) with O_PATH. An fstat(2) within this time gets what stat(2) would have got instead of both.
	walkTime = 100 * time.Microsecond
	maxWalks = 64 // threads
)

// walks has the results of lookups that threads have just made. The zero value has none. Safe for concurrent use.
type walks struct {
	mu      sync.Mutex
	last    map[uint32]walk // by thread
	changes uint64          // calls of changed
}

type walk struct {
	found proto.Attr
	at    time.Time
}

// changed is called before the answer to each request that may have changed attributes.
func (w *walks) changed() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.changes++
	clear(w.last)
}

// begin is called before a lookup, and returns a number for found.
func (w *walks) begin() uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.changes
}

// found keeps the result of a lookup. Threads of other PID namespaces are all 0.
func (w *walks) found(thread uint32, begun uint64, a proto.Attr) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if thread == 0 || begun != w.changes {
		return
	}
	if w.last == nil || len(w.last) >= maxWalks {
		w.last = map[uint32]walk{}
	}
	w.last[thread] = walk{a, time.Now()}
}

// take returns the attributes of an inode, once, if the thread has just looked it up.
func (w *walks) take(thread uint32, ino uint64) (proto.Attr, bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	last, ok := w.last[thread]
	delete(w.last, thread)
	return last.found, ok && last.found.Fileid == ino && time.Since(last.at) < walkTime
}

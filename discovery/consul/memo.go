package consul

import (
	lru "container/list"
	"context"
	"crypto/sha256"
	"sync"
)

// memo caches answers: clients that ask for the same share one computation, one
// encoding and one compression, and an answer without an index of its own gets
// one that changes only with its bytes. It is limited in entries and bytes;
// evicting an answer costs its clients one early return.
type memo struct {
	mu      sync.Mutex
	entries map[string]*lru.Element
	order   *lru.List // most recently used first
	bytes   int       // sum of the entries' sizes
}

func newMemo() *memo { return &memo{entries: map[string]*lru.Element{}, order: lru.New()} }

// entry is the topic of one query: its last answer, and those who wait for
// another one.
type entry struct {
	key  string
	memo *memo
	size int // bytes of its key and answer; guarded by memo.mu

	mu      sync.Mutex
	made    bool
	version uint64
	answer  answer
	sum     [sha256.Size]byte
	changed chan struct{} // closed when the answer changes; nil if nobody waits
	waiting int
	stop    context.CancelFunc // ends follow
}

// answer is an encoded answer with the index of its last change.
type answer struct {
	body  *body // nil: too large to be kept
	index uint64
	found bool // false: 404, for which clients can wait like for any answer
	made  bool // the index is the memo's, not one of a record
}

// body is shared by all who get the answer; nobody may change it.
type body struct {
	plain  []byte
	once   sync.Once
	packed []byte
}

// gzip returns the compressed body. The first caller compresses it.
func (b *body) gzip() []byte {
	b.once.Do(func() { b.packed = compress(b.plain) })
	return b.packed
}

// entry returns the entry for a key, a new one if necessary.
func (m *memo) entry(key string) *entry {
	m.mu.Lock()
	defer m.mu.Unlock()
	if el := m.entries[key]; el != nil {
		m.order.MoveToFront(el)
		return el.Value.(*entry)
	}
	e := &entry{key: key, memo: m, size: len(key)}
	m.bytes += e.size
	m.entries[key] = m.order.PushFront(e)
	m.trim()
	return e
}

// resize notes how large the answer of an entry is.
func (m *memo) resize(e *entry, size int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if el := m.entries[e.key]; el != nil && el.Value == e { // otherwise it was evicted, and ends with its watchers
		size += len(e.key)
		m.bytes += size - e.size
		e.size = size
		m.trim()
	}
}

// trim evicts entries that were not used for the longest time. It is called
// under the lock.
func (m *memo) trim() {
	for m.order.Len() > maxMemo || m.bytes > maxMemoBytes {
		last := m.order.Remove(m.order.Back()).(*entry)
		m.bytes -= last.size
		delete(m.entries, last.key)
	}
}

// at returns the answer for version, which grows whenever the answer may have
// changed. One caller at a time runs compute, if it is necessary.
func (e *entry) at(version uint64, compute func() (answer, error)) (answer, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.made && e.version == version && e.answer.body != nil {
		return e.answer, nil
	}
	a, err := compute()
	if err != nil {
		e.wake()
		return a, err
	}
	sum := sha256.Sum256(a.body.plain)
	switch {
	case a.index != 0: // the answer has its own index
	case e.made && e.sum == sum && e.answer.found == a.found:
		a.index, a.made = e.answer.index, true
	default:
		a.index, a.made = max(version, 1), true
	}
	if !e.made || a.index != e.answer.index || a.found != e.answer.found || version < e.version { // less after a restore
		e.wake()
	}
	kept := a
	if len(a.body.plain) > maxMemoBody {
		kept.body = nil // large ones are computed again
		e.memo.resize(e, 0)
	} else {
		e.memo.resize(e, 2*len(a.body.plain)) // with the compressed form
	}
	e.made, e.version, e.answer, e.sum = true, version, kept, sum
	return a, nil
}

// refresh is at for those who wait. They get an error when they evaluate the
// query themselves, and so a panic, which must not end the process.
func (e *entry) refresh(version uint64, compute func() (answer, error)) {
	defer func() {
		if recover() != nil {
			e.mu.Lock()
			defer e.mu.Unlock()
			e.wake()
		}
	}()
	_, _ = e.at(version, compute)
}

// next returns a channel that is closed when at finds another answer. Who takes
// it before the view that it passes to at misses no change.
func (e *entry) next() <-chan struct{} {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.changed == nil {
		e.changed = make(chan struct{})
	}
	return e.changed
}

// wake is called under the lock.
func (e *entry) wake() {
	if e.changed != nil {
		close(e.changed)
		e.changed = nil
	}
}

// join makes follow run as long as somebody waits; the caller must call leave.
func (e *entry) join(follow func(context.Context)) (leave func()) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.waiting++; e.waiting == 1 {
		var ctx context.Context
		ctx, e.stop = context.WithCancel(context.Background())
		go follow(ctx)
	}
	return func() {
		e.mu.Lock()
		defer e.mu.Unlock()
		if e.waiting--; e.waiting == 0 {
			e.stop()
		}
	}
}

package raft

import (
	"errors"
	"fmt"
	"sync"
	"time"

	"appliance/raft/storage"

	hclog "github.com/hashicorp/go-hclog"
	hraft "github.com/hashicorp/raft"
)

// Storage is where a node keeps its log, its vote and its snapshots. Whatever a call has stored when it
// returns must survive a crash.
type Storage interface {
	hraft.LogStore
	hraft.StableStore
	hraft.SnapshotStore
	Close() error
}

var _ Storage = (*storage.Store)(nil)

// disk is the storage of a node with a cache for replication and with monitoring of its writes.
type disk struct {
	Storage
	log     hraft.LogStore
	watch   *diskLog
	value   stopwatch // of the term and the parts of a vote
	closed  bool
	closing sync.RWMutex // held while lastIndex reads and while closed is set
}

const logCache = 1024 // entries kept in memory for replication

// openDisk opens the files of a node, or uses c.Storage in their place.
func openDisk(c Config, log hclog.Logger) (*disk, error) {
	s := c.Storage
	if s == nil {
		files, err := storage.Open(c.Files, log)
		if err != nil {
			return nil, err
		}
		s = files
	}
	d := &disk{Storage: s, watch: &diskLog{LogStore: s, dir: c.Dir}}
	var err error
	if err = errors.Join(completeInstall(s, log), undoBootstrap(s)); err == nil {
		d.log, err = hraft.NewLogCache(logCache, d.watch)
	}
	if err != nil {
		s.Close()
		return nil, fmt.Errorf("open raft directory %s: %w", c.Dir, err)
	}
	return d, nil
}

// List implements hraft.SnapshotStore, with only the newest snapshot. If raft could not read that, it would take the one
// before, also without the entries in between.
func (d *disk) List() ([]*hraft.SnapshotMeta, error) {
	all, err := d.Storage.List()
	return all[:min(1, len(all))], err
}

// Set implements hraft.StableStore.
func (d *disk) Set(key, value []byte) error {
	defer d.value.start()()
	return d.Storage.Set(key, value)
}

// SetUint64 implements hraft.StableStore.
func (d *disk) SetUint64(key []byte, n uint64) error {
	defer d.value.start()()
	return d.Storage.SetUint64(key, n)
}

// voteTime estimates how long it takes to store a vote now, 0 if that is not known. The writes of an election count
// while they run, those of the log only if they are slow more than once.
func (d *disk) voteTime() time.Duration {
	now := time.Now()
	from := now.Add(-writeWindow)
	return voteValues * max(valueWrites*d.watch.recent.usual(from, now, d.watch.busy(now)), d.value.estimate(from))
}

// lastIndex returns the last index of the log. Goroutines outside raft use it, which may run while the node stops: the
// storage does not tolerate calls after Close.
func (d *disk) lastIndex() (uint64, error) {
	d.closing.RLock()
	defer d.closing.RUnlock()
	if d.closed {
		return 0, ErrClosed
	}
	return d.watch.LastIndex()
}

// recordable reports whether the record of the log's end can be written now; see storage.Store.
func (d *disk) recordable() bool {
	s, ok := d.Storage.(interface{ Recordable() bool })
	return !ok || s.Recordable()
}

func (d *disk) close() error {
	d.closing.Lock()
	d.closed = true
	d.closing.Unlock()
	return d.Storage.Close()
}

package raft

import (
	"errors"
	"fmt"
	"time"
)

// Errors of Run when raft assumes another last index than the log has.
var (
	// ErrLostEnd says that hashicorp/raft assumes entries that it has removed itself.
	ErrLostEnd = errors.New("the end of the log was replaced by a snapshot")
	// ErrUnknownEnd says that the log has entries that hashicorp/raft does not know.
	ErrUnknownEnd = errors.New("the log has entries that raft does not know")
)

// endCheckLimit is how long raft may assume a wrong last index. While it replaces or stores entries, it does so for a
// moment.
const endCheckLimit = time.Second

// endCheck detects that raft refuses every append because it assumes another last index than the log has. A restart
// repairs that, since the last index on disk is the true one. There are two cases:
//   - ErrLostEnd: InstallSnapshot empties a monotonic log, but if that log reached beyond the snapshot (entries of a
//     deposed leader that no other master has), hashicorp/raft 1.8.0 keeps the old last index in memory. It then does not
//     find the entry before an append, refuses it, and gets the same snapshot again and again.
//   - ErrUnknownEnd: a write failed although the entries were stored. diskLog detects the known cause (falseFailure);
//     this check finds any other.
type endCheck struct {
	since   time.Time // when the difference was found; zero if there is none
	assumed uint64    // raft's last index since then
}

// check returns an error if raft has assumed a wrong last index for too long. busy says that a write is in progress, or
// that the cause of the difference is known.
func (c *endCheck) check(now time.Time, assumed, stored uint64, busy bool) error {
	switch {
	case busy || assumed == stored:
		c.since = time.Time{}
	case c.since.IsZero() || assumed != c.assumed: // a busy log may always be seen between two steps
		c.since, c.assumed = now, assumed
	case now.Sub(c.since) < endCheckLimit:
	case assumed > stored:
		return fmt.Errorf("%w that ends at %d, but raft assumes entries up to %d: this master has to restart to read the true end of its log", ErrLostEnd, stored, assumed)
	default:
		return fmt.Errorf("%w: it ends at %d, but raft appends after %d: this master has to restart to read the true end of its log", ErrUnknownEnd, stored, assumed)
	}
	return nil
}

// checkEnd compares raft's last index with that of the log and the last snapshot.
func (n *Node) checkEnd(c *endCheck, now time.Time) error {
	assumed := n.raft.LastIndex()
	stored, err := n.disk.lastIndex()
	if err != nil {
		return nil // other checks report a failing disk
	}
	if stored < assumed {
		stored = max(stored, n.Stats().Snapshot)
	}
	w := n.disk.watch
	return c.check(now, assumed, stored, w.stuck(now) > 0 || w.outOfSync() != nil)
}

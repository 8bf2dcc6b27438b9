package raft

import (
	"errors"

	hclog "github.com/hashicorp/go-hclog"
	hraft "github.com/hashicorp/raft"
)

// Some changes of hashicorp/raft 1.8.0 take two writes, and it does not recover from a crash or an error in between. That is
// done here, before it starts.

// completeInstall deletes a log that does not lead to the newest snapshot, as raft does after it has stored one of the
// leader. Otherwise it would refuse the entries that follow.
func completeInstall(s Storage, log hclog.Logger) error {
	snaps, errList := s.List()
	first, errFirst := s.FirstIndex()
	last, errLast := s.LastIndex()
	if err := errors.Join(errList, errFirst, errLast); err != nil || len(snaps) == 0 || last == 0 || first > snaps[0].Index {
		return err
	}
	if last >= snaps[0].Index {
		var l hraft.Log
		if err := s.GetLog(snaps[0].Index, &l); err != nil || l.Term == snaps[0].Term {
			return err
		}
	}
	log.Warn("deleting a log that a snapshot of the leader has replaced", "last", last, "snapshot", snaps[0].Index)
	return s.DeleteRange(first, last)
}

// undoBootstrap resets the term that raft stores before the first entry, if that is missing. Otherwise the founder could
// neither bootstrap nor elect itself. No other master has that term without entries: the first election is in the next one.
func undoBootstrap(s Storage) error {
	term, errTerm := s.GetUint64([]byte(keyTerm))
	snaps, errList := s.List()
	last, errLast := s.LastIndex()
	if err := errors.Join(errTerm, errList, errLast); err != nil || term != 1 || last > 0 || len(snaps) > 0 {
		return err
	}
	return s.SetUint64([]byte(keyTerm), 0)
}

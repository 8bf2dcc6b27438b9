package state

import "fmt"

// EventPrefix is the id prefix of the events of one log entry.
func EventPrefix(index uint64) string { return fmt.Sprintf("%020d.", index) }

// TrimEvents removes the oldest events above keep.
func TrimEvents(tx *Tx, index uint64, keep uint64) {
	for uint64(Events.Count(&tx.Snapshot)) > keep {
		for e := range Events.All(&tx.Snapshot) {
			Events.Delete(tx, index, fmt.Sprintf("%020d.%04d", e.Seq, e.N))
			break
		}
	}
}

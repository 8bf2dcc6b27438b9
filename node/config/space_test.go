package config

import (
	"testing"
	"testing/synctest"
	"time"

	"appliance/raft/model"
)

// Set takes the lock for a moment, to see whether a node runs.
func TestNodeStartsWhileSetProbesTheLock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		probe, err := LockData(dir)
		if err != nil {
			t.Fatal(err)
		}
		time.AfterFunc(50*time.Millisecond, func() { probe.Close() })
		node, err := LockData(dir)
		if err != nil {
			t.Fatal(err)
		}
		defer node.Close()
		if _, err := LockData(dir); model.CodeOf(err) != model.CodeConflict {
			t.Errorf("a second node: %v", err)
		}
	})
}

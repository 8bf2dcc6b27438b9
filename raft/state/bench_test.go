package state_test

import (
	"bytes"
	"io"
	"slices"
	"testing"

	"appliance/raft/state"
	"appliance/raft/state/statetest"
)

const manyTasks = 100_000

// BenchmarkRestore is the row "restore of 100,000 tasks".
func BenchmarkRestore(b *testing.B) {
	var file bytes.Buffer
	if err := statetest.Full(1, manyTasks).Snapshot().Write(&file); err != nil {
		b.Fatal(err)
	}
	b.SetBytes(int64(file.Len()))
	b.ReportAllocs()
	for b.Loop() {
		if err := state.New().Restore(bytes.NewReader(file.Bytes())); err != nil {
			b.Fatal(err)
		}
	}
}

// BenchmarkWrite writes a snapshot of as many.
func BenchmarkWrite(b *testing.B) {
	snap := statetest.Full(1, manyTasks).Snapshot()
	b.ReportAllocs()
	for b.Loop() {
		if err := snap.Write(io.Discard); err != nil {
			b.Fatal(err)
		}
	}
}

// BenchmarkHash is what a checkpoint costs in the background.
func BenchmarkHash(b *testing.B) {
	snap := statetest.Full(2, manyTasks).Snapshot()
	b.ReportAllocs()
	for b.Loop() {
		if _, err := snap.Hash(b.Context()); err != nil {
			b.Fatal(err)
		}
	}
}

// BenchmarkView is what a checkpoint costs the log: the state cannot change during it.
func BenchmarkView(b *testing.B) {
	tx := statetest.Full(2, manyTasks).Begin()
	defer tx.Abort()
	b.ReportAllocs()
	for b.Loop() {
		tx.View(1 << 20)
	}
}

// BenchmarkCommit changes one task, which copies a path in each index of the table.
func BenchmarkCommit(b *testing.B) {
	store := statetest.Full(2, manyTasks)
	tasks := slices.Collect(state.Tasks.All(store.Snapshot()))
	b.ReportAllocs()
	for i := 0; b.Loop(); i++ {
		task, index, tx := *tasks[i*7919%len(tasks)], store.Index()+1, store.Begin()
		state.Tasks.Put(tx, index, &task)
		tx.Commit(index)
	}
}

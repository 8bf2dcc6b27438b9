package command

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	"appliance/raft/archive"
	"appliance/raft/model"
	"appliance/raft/state"
)

const (
	// ChunkSize is the size of a piece of a snapshot file in StageRestore: in base64
	// it fits into an entry.
	ChunkSize = 512 << 10
	// MaxRestore bounds the file. A state with a million tasks is compressed to
	// some 60 MiB.
	MaxRestore = 64 << 20
	maxChunks  = MaxRestore / ChunkSize
)

// StageRestore stores one piece of a snapshot file in the state. The first piece
// removes those of an earlier attempt. Nothing else changes until EndRestore.
type StageRestore struct {
	ID   string `json:"id"`
	N    int    `json:"n"` // from 0
	Data []byte `json:"data"`
}

func (c *StageRestore) apply(tx *state.Tx, index uint64) (any, *model.Error) {
	if c.ID == "" || c.N < 0 || c.N >= maxChunks || len(c.Data) > ChunkSize {
		return nil, model.Errorf(model.CodeInvalid, "this is no piece of a snapshot").Because("a snapshot has up to %d pieces of %d bytes", maxChunks, ChunkSize)
	}
	if c.N == 0 {
		clearStaged(tx, index)
	} else if state.Staged.Get(&tx.Snapshot, (&model.StagedChunk{ID: c.ID, N: c.N - 1}).Key()) == nil {
		return nil, model.Errorf(model.CodeConflict, "another restore has begun meanwhile").Try("start again when it has ended")
	}
	state.Staged.Put(tx, index, &model.StagedChunk{ID: c.ID, N: c.N, Data: c.Data})
	return nil, nil
}

// stageFile stores a snapshot file in the state.
func stageFile(ctx context.Context, p Proposer, id string, file []byte) error {
	for n := 0; n*ChunkSize < len(file); n++ {
		part := file[n*ChunkSize : min(len(file), (n+1)*ChunkSize)]
		if _, err := Do(ctx, p, &StageRestore{ID: id, N: n, Data: part}); err != nil {
			return err
		}
	}
	return nil
}

func clearStaged(tx *state.Tx, index uint64) {
	for _, row := range collect(state.Staged.All(&tx.Snapshot)) {
		state.Staged.Delete(tx, index, row.Key())
	}
}

// EndRestore replaces the state by the staged file, or discards the file if
// Commit is false. Every node verifies the file and replaces the state at the
// same entry, so that no election, crash or restart can make replicas differ.
//
// Rows about the present machines and users are not replaced: nodes, tokens, leases
// and the placement of volumes, whose epochs must never go back, events and the
// audit log. A volume that was deleted is not restored. Live tasks
// that the file has stay. All others are removed: agents stop those that run,
// and the scheduler replaces those that are missing. What runs once and has run by
// now does not run again.
type EndRestore struct {
	ID     string    `json:"id"`
	Commit bool      `json:"commit"`
	At     time.Time `json:"at"`
	// Foreign says that the file is of another cluster, and this one is empty; see
	// adopt.
	Foreign bool `json:"foreign,omitempty" level:"2"`
	// WithData says that the volumes of that cluster come, too. So what ran once there does not run again.
	WithData bool `json:"withData,omitempty" level:"7"`
	// WithKeys says that the keys of its secrets come, too. So its certificates need not be ordered again.
	WithKeys bool `json:"withKeys,omitempty" level:"8"`
}

// The protocol levels of EndRestore.WithData and WithKeys.
const (
	LevelRestoreWithData = 7
	LevelRestoreWithKeys = 8
)

// Restored is the result of EndRestore.
type Restored struct {
	Header archive.Header `json:"header"` // of the file
	// What could not be restored.
	SealedWith []string `json:"sealedWith,omitempty"` // keys of secrets that this cluster does not have
	Volumes    []string `json:"volumes,omitempty"`    // whose data was deleted since, or was on another cluster's machines
}

// kept are the tables that a restore does not replace.
var kept = []string{state.Nodes.Name, state.JoinTokens.Name, state.Leases.Name, state.Volumes.Name, state.RemovedVolumes.Name, state.Tasks.Name, state.Clusters.Name,
	state.Events.Name, state.Audit.Name, state.Staged.Name}

func (c *EndRestore) apply(tx *state.Tx, index uint64) (any, *model.Error) {
	var file []byte
	for chunk := range state.Staged.Prefix(&tx.Snapshot, c.ID+"/") {
		file = append(file, chunk.Data...)
	}
	if !c.Commit {
		if len(file) > 0 {
			clearStaged(tx, index)
		}
		return nil, nil
	}
	head, then, err := LoadArchive(&tx.Snapshot, bytes.NewReader(file), int64(len(file)), c.Foreign)
	if err != nil {
		return nil, err
	}
	snap := then.Snapshot()
	if c.Foreign {
		out := adopt(tx, index, snap, c.At, c.WithKeys)
		if c.WithData {
			restoreTasks(tx, index, snap)
		}
		setClusterIPs(tx, index)
		clearStaged(tx, index)
		record(tx, index, c.At, "cluster", head.Name, fmt.Sprintf("the empty state was filled from the snapshot of another cluster (%s, %s)", head.Cluster, head.Time.UTC().Format(time.RFC3339)), nil)
		out.Header = head
		return out, nil
	}
	keep := kept
	if ClusterLevel(&tx.Snapshot) >= levelTokensStay {
		keep = append(slices.Clone(kept), state.APITokens.Name)
	}
	tx.Replace(index, snap, keep...)
	restoreCluster(tx, index, snap)
	restoreTasks(tx, index, snap)
	setClusterIPs(tx, index)
	removed := restoreVolumes(tx, index, snap, head.Cluster)
	clearStaged(tx, index)
	record(tx, index, c.At, "cluster", head.Name, fmt.Sprintf("state was replaced by the snapshot of %s", head.Time.UTC().Format(time.RFC3339)), nil)
	return Restored{Header: head, Volumes: removed}, nil
}

// levelTokensStay is the protocol level from which on a restore brings back no API token that was revoked, and ends no newer one.
const levelTokensStay = 12

// levelRemovedStaysAway is the protocol level from which on a restore does not bring back the row of a volume whose data was deleted.
const levelRemovedStaysAway = 8

// restoreVolumes adds the volumes that only the file has, if their data may exist: a recovery since then may have lost the
// entry that created them, and those without an id may be from before data was deleted. It returns the names of the others.
func restoreVolumes(tx *state.Tx, index uint64, from *state.Snapshot, cluster string) (removed []string) {
	then, now := state.Clusters.Get(from, cluster), state.Clusters.Get(&tx.Snapshot, cluster)
	nothingLost := ClusterLevel(&tx.Snapshot) >= levelRemovedStaysAway && then != nil && then.Generation == now.Generation
	for v := range state.Volumes.All(from) {
		switch {
		case state.Volumes.Get(&tx.Snapshot, v.Name) != nil:
		case state.RemovedVolumes.Get(&tx.Snapshot, v.Identity()) != nil, nothingLost && v.ID != "":
			removed = append(removed, v.Name)
		default:
			back := *v
			state.Volumes.Put(tx, index, &back)
		}
	}
	return removed
}

// LoadArchive reads a snapshot file and checks whether it may replace the state
// s. With foreign it must be of another cluster.
func LoadArchive(s *state.Snapshot, file io.ReaderAt, size int64, foreign bool) (archive.Header, *state.Store, *model.Error) {
	head, store, err := archive.Load(file, size)
	if err != nil {
		why, ok := err.(*model.Error)
		if !ok {
			why = model.Errorf(model.CodeInvalid, "the snapshot cannot be used").Because("%v", err)
		}
		return head, nil, why
	}
	if have, want := ClusterLevel(s), store.Snapshot().FormatLevel(); want > have {
		return head, nil, model.Errorf(model.CodeConflict, "the snapshot is of a newer protocol level than the cluster").
			Because("it has level %d, the cluster %d", want, have).Try("upgrade all nodes first (appliance upgrade); nothing was changed")
	}
	switch own := state.Clusters.Get(s, head.Cluster) != nil; {
	case own && foreign:
		return head, nil, model.Errorf(model.CodeInvalid, "the snapshot is of this cluster").Try("restore it with --accept-risk=%s; nothing was changed", RiskReplaceState)
	case !own && !foreign:
		return head, nil, model.Errorf(model.CodeConflict, "the snapshot is of another cluster").Because("it is of %s (%s)", head.Name, head.Cluster).
			Try("restore it where it was made; if all masters of that cluster are lost, into a new one with --accept-risk=%s; nothing was changed", RiskOtherCluster)
	case foreign:
		return head, store, CheckEmpty(s)
	}
	return head, store, nil
}

// restoreCluster restores the cluster's settings, but not its leader, voters, CA,
// keys and generation, nor the result of the last comparison of states, nor what it
// knows of backups.
func restoreCluster(tx *state.Tx, index uint64, from *state.Snapshot) {
	for _, now := range collect(state.Clusters.All(&tx.Snapshot)) {
		then := state.Clusters.Get(from, now.ID)
		if then == nil {
			continue
		}
		next := *then
		next.CACert, next.Trust, next.Leader, next.VIPHolder, next.Level = now.CACert, now.Trust, now.Leader, now.VIPHolder, now.Level
		next.Voters, next.Diverged = now.Voters, now.Diverged
		next.Generation, next.GenerationProof = now.Generation, now.GenerationProof
		if now.Protocol() >= LevelBackupSchedule {
			next.BackedUp, next.BackupFailed, next.BackupEvery = now.BackedUp, now.BackupFailed, now.BackupEvery
			next.Scheduled = now.Scheduled
		}
		state.Clusters.Put(tx, index, &next)
	}
}

func restoreTasks(tx *state.Tx, index uint64, from *state.Snapshot) {
	for _, t := range collect(state.Tasks.All(&tx.Snapshot)) {
		then := state.Tasks.Get(from, t.ID)
		if then == nil || !(then.Live() && t.Live() || state.HasRunOnce(&tx.Snapshot, t)) {
			state.Tasks.Delete(tx, index, t.ID)
		}
	}
	for t := range state.Tasks.All(from) {
		if state.HasRunOnce(&tx.Snapshot, t) && state.Tasks.Get(&tx.Snapshot, t.ID) == nil {
			back := *t
			state.Tasks.Put(tx, index, &back)
		}
	}
}

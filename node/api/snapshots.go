package api

import (
	"bytes"
	"context"
	"io"
	"maps"
	"net/http"
	"slices"
	"time"

	"appliance/raft/archive"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/pki"
)

// Values of accept-risk for a restore; one is required.
const (
	RiskReplaceState = command.RiskReplaceState
	RiskOtherCluster = command.RiskOtherCluster
)

// snapshotTimeout limits a save or a restore; writing 64 MiB to the log on slow
// disks takes half of it.
const snapshotTimeout = 2 * time.Minute

func (s *Server) snapshotRoutes() {
	s.raw("GET", "/snapshot", operator, s.saveSnapshot) // a snapshot contains all secrets
	s.operateRaw("POST", "/snapshot/restore", s.restoreSnapshot)
}

// saveSnapshot streams a snapshot file with everything that was acknowledged
// before the request. After an error during the transfer the file is truncated;
// readers detect that by its checksum.
func (s *Server) saveSnapshot(w http.ResponseWriter, r *http.Request) error {
	ctx, cancel := context.WithTimeout(r.Context(), writeTimeout)
	defer cancel()
	if err := s.Cluster.Sync(ctx); err != nil {
		return err
	}
	h := archive.Header{Time: time.Now().UTC(), Version: s.Version}
	if s.Term != nil {
		h.Term = s.Term()
	}
	w.Header().Set("Content-Type", "application/octet-stream")
	return archive.Write(w, s.Store.Snapshot(), h)
}

// restoreSnapshot replaces the state by the snapshot file in the body.
func (s *Server) restoreSnapshot(w http.ResponseWriter, r *http.Request) error {
	risk := r.URL.Query().Get("accept-risk")
	if risk != RiskReplaceState && risk != RiskOtherCluster {
		return model.Errorf(model.CodeInvalid, "a restore replaces the whole state of the cluster").
			Because("all changes since the snapshot are lost").Try("if that is meant: --accept-risk=%s", RiskReplaceState)
	}
	file, err := io.ReadAll(http.MaxBytesReader(w, r.Body, command.MaxRestore))
	if err != nil {
		return model.Errorf(model.CodeInvalid, "the snapshot was not received").Because("%v", err).
			Try("a snapshot may have at most %d bytes; nothing was changed", command.MaxRestore)
	}
	ctx, cancel := context.WithTimeout(r.Context(), snapshotTimeout)
	defer cancel()
	if err := s.Cluster.Sync(ctx); err != nil {
		return err
	}
	// Every node checks it again; this check keeps bad files out of the log.
	foreign := risk == RiskOtherCluster
	head, then, refusal := command.LoadArchive(s.Store.Snapshot(), bytes.NewReader(file), int64(len(file)), foreign)
	if refusal != nil {
		return refusal
	}
	id := pki.ShortID()
	if err := command.PrepareRestore(ctx, s.Proposer, id, head, then, foreign, time.Now().UTC()); err != nil {
		s.dropRestore(ctx, id)
		return err
	}
	res, err := command.Do(ctx, s.Proposer, &command.EndRestore{ID: id, Commit: true, At: time.Now().UTC(), Foreign: foreign})
	if err != nil {
		s.dropRestore(ctx, id)
		return err
	}
	var out RestoredSnapshot
	if err := res.Decode(&out); err != nil {
		return err
	}
	out.Index = res.Index
	if foreign {
		out.VIP = command.OtherVIP(s.Store.Snapshot(), then.Snapshot())
	} else if s.Secrets != nil { // masters that have joined since a rotation do not have the previous key
		_, missing := s.Secrets.SealKeys(then.Snapshot())
		out.SealedWith = slices.Sorted(maps.Keys(missing))
	}
	s.Log.Info("the state was replaced by a snapshot", "index", out.Index, "snapshot", out.Header.Index, "time", out.Header.Time)
	return answer(w, http.StatusOK, out)
}

// RestoredSnapshot is the answer of POST /snapshot/restore.
type RestoredSnapshot struct {
	command.Restored
	Index uint64 `json:"index"`         // log index at which all nodes have the restored state
	VIP   string `json:"vip,omitempty"` // that the other cluster had, and this one does not have
}

// dropRestore removes the staged pieces. If that fails, the next restore does
// it.
func (s *Server) dropRestore(ctx context.Context, id string) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), writeTimeout)
	defer cancel()
	if _, err := command.Do(ctx, s.Proposer, &command.EndRestore{ID: id, At: time.Now().UTC()}); err != nil {
		s.Log.Warn("pieces of a failed restore stay in the state until the next one", "err", err)
	}
}

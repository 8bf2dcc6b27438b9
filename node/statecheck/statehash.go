package statecheck

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"strconv"
	"sync"
	"time"

	"appliance/raft/state"
)

// PathHash is where every node returns the hashes of its state: GET
// PathHash?index=N.
const PathHash = "/rpc/statehash"

// ErrPartly is the answer there of an agent of a large cluster. Its text is the same in all releases.
var ErrPartly = errors.New("this node has only a part of the state")

const (
	hashesKept = 8 // checkpoints; a slow node may still be asked for an older one
	// hashWait limits the wait for a hash in progress. 100,000 tasks take a
	// second; a busy machine needs longer.
	hashWait = 20 * time.Second
	maxHash  = 64 << 10 // limit for an answer, in bytes
)

// Hashes computes the state's hash at every checkpoint of the log, in the
// background, and keeps the last few. If a new checkpoint comes while one is
// being hashed, it replaces the one that waits.
type Hashes struct {
	log *slog.Logger

	mu      sync.Mutex
	next    *state.Snapshot // the next one to hash
	kept    []state.Hash    // oldest first
	newest  uint64          // index of the last checkpoint
	took    time.Duration   // duration of the last hash
	changed chan struct{}   // closed and replaced at every change
}

// NewHashes returns Hashes without any hash yet.
func NewHashes(log *slog.Logger) *Hashes {
	return &Hashes{log: log, changed: make(chan struct{})}
}

// Checkpoint schedules a hash of the state; the log calls it.
func (h *Hashes) Checkpoint(view *state.Snapshot) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.next, h.newest = view, view.Index()
	h.wake()
}

func (h *Hashes) wake() {
	close(h.changed)
	h.changed = make(chan struct{})
}

// Run computes hashes until ctx ends.
func (h *Hashes) Run(ctx context.Context) error {
	for {
		h.mu.Lock()
		view, changed := h.next, h.changed
		h.next = nil
		h.mu.Unlock()
		if view == nil {
			select {
			case <-ctx.Done():
				return nil
			case <-changed:
				continue
			}
		}
		began := time.Now()
		hash, err := view.Hash(ctx)
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			h.log.Error("cannot hash the state", "index", view.Index(), "err", err)
			continue
		}
		h.keep(hash, time.Since(began))
	}
}

func (h *Hashes) keep(hash state.Hash, took time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.kept = append(h.kept, hash)
	h.kept = h.kept[max(0, len(h.kept)-hashesKept):]
	h.took = took
	h.wake()
}

// cost returns the duration of the last hash.
func (h *Hashes) cost() time.Duration {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.took
}

// at waits for the hash at an index. It fails if that index was skipped.
func (h *Hashes) at(ctx context.Context, index uint64) (state.Hash, error) {
	for {
		h.mu.Lock()
		for _, hash := range h.kept {
			if hash.Index == index {
				h.mu.Unlock()
				return hash, nil
			}
		}
		past := len(h.kept) > 0 && h.kept[len(h.kept)-1].Index > index
		changed := h.changed
		h.mu.Unlock()
		if past {
			return state.Hash{}, fmt.Errorf("the state at index %d was not hashed here", index)
		}
		select {
		case <-ctx.Done():
			return state.Hash{}, fmt.Errorf("the state at index %d is not hashed yet: %w", index, context.Cause(ctx))
		case <-changed:
		}
	}
}

// ServeHTTP returns a hash to another node.
func (h *Hashes) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	index, err := strconv.ParseUint(r.URL.Query().Get("index"), 10, 64)
	if err != nil {
		http.Error(w, "index must be a number", http.StatusBadRequest)
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), hashWait)
	defer cancel()
	hash, err := h.at(ctx, index)
	if err != nil {
		http.Error(w, err.Error(), http.StatusNotFound)
		return
	}
	_ = json.NewEncoder(w).Encode(hash) // after an error the caller retries at the next checkpoint
}

// askHash gets the hash of another node's state at an index.
func askHash(ctx context.Context, client *http.Client, addr string, index uint64) (state.Hash, error) {
	var out state.Hash
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, fmt.Sprintf("https://%s%s?index=%d", addr, PathHash, index), nil)
	if err != nil {
		return out, err
	}
	resp, err := client.Do(req)
	if err != nil {
		return out, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(io.LimitReader(resp.Body, maxHash))
	if err != nil {
		return out, err
	}
	if string(bytes.TrimSpace(body)) == ErrPartly.Error() {
		return out, ErrPartly
	}
	if resp.StatusCode != http.StatusOK {
		return out, fmt.Errorf("%s: %s", resp.Status, body)
	}
	return out, json.Unmarshal(body, &out)
}

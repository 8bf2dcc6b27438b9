// Package peer keeps blobs on a quorum of masters. Replicate copies a blob
// until enough masters have verified and fsynced it; Open streams it from any
// master that has it and keeps a verified copy. Every node runs a Service: on a
// master the local store is one of the copies, on an agent it is a cache.
//
// The protocol is HTTP: GET (with Range), HEAD and PUT of /rpc/blob/<digest>.
// Requests are answered from the local store only, so that they are never
// forwarded in a circle.
package peer

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"sync"
	"time"

	"appliance/registry/blob"
	"appliance/registry/ref"

	"golang.org/x/sync/singleflight"
)

// Master is a node with durable copies.
type Master struct {
	URL  string // "https://<host>:<port>", without a path
	Self bool   // this process
}

// Config of a Service. Store, Masters and Client are required.
type Config struct {
	Store *blob.Store
	// Masters lists the current voters, including this node if it is one. A blob
	// is durable when a majority of them has it.
	Masters func() []Master
	// Client uses mutual TLS and has a dial timeout.
	Client *http.Client
	// Wanted returns the present list. On a master Run fetches
	// the blobs that are missing here. Nil on an agent.
	Wanted func() Wanted
	// Report is told after each repair why copies are missing that another master may have, or nil. It may be nil.
	Report func(err error)
	Log    *slog.Logger // nil discards
}

const (
	// headTimeout limits how long a dead master delays a response.
	headTimeout = 3 * time.Second
	// maxTransfers limits concurrent transfers: sockets, disk queues and memory (1
	// MiB each).
	maxTransfers = 32
	// replicatedFor is how long a blob counts as replicated without asking the
	// masters again; far below the grace period of garbage collection.
	replicatedFor = 10 * time.Minute
	// maxReplicated limits the number of blobs for which that is cached.
	maxReplicated = 1 << 14
)

// Service implements registry.Blobs. It is safe for concurrent use.
type Service struct {
	Config
	ctx    context.Context // of transfers that continue after the request that started them
	cancel context.CancelFunc
	work   sync.WaitGroup
	slots  chan struct{}
	puts   singleflight.Group // by master and digest

	mu         sync.Mutex
	fills      map[ref.Digest]*fill
	replicated map[ref.Digest]time.Time
	lost       map[ref.Digest]bool // wanted blobs that no master had when all answered; replaced, never changed
}

// New returns a service. It is ready for use; Run does the background work and
// ends it.
func New(c Config) *Service {
	if c.Log == nil {
		c.Log = slog.New(slog.DiscardHandler)
	}
	if c.Report == nil {
		c.Report = func(error) {}
	}
	s := &Service{Config: c, slots: make(chan struct{}, maxTransfers), fills: map[ref.Digest]*fill{}, replicated: map[ref.Digest]time.Time{}}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	return s
}

// errStopped: Run has ended, and the service accepts no more work.
var errStopped = fmt.Errorf("%w: this node is shutting down", blob.ErrUnavailable)

// spawn runs f in the background; false if the service has stopped.
func (s *Service) spawn(f func()) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ctx.Err() != nil {
		return false
	}
	s.work.Go(f)
	return true
}

// stop ends all transfers and waits for them.
func (s *Service) stop() {
	s.mu.Lock()
	s.cancel()
	s.mu.Unlock()
	s.work.Wait()
}

// Stat implements registry.Blobs for the local copy and those of the masters.
// It touches the copies that it finds.
func (s *Service) Stat(ctx context.Context, d ref.Digest) (blob.Info, error) {
	if err := s.Store.Touch(d); err == nil {
		return s.Store.Stat(d)
	} else if !errors.Is(err, blob.ErrUnknown) {
		return blob.Info{}, err
	}
	q, err := s.locate(ctx, d)
	if err != nil {
		return blob.Info{}, err
	}
	defer q.stop()
	first, err := q.next(ctx, true) // a wrong "unknown" costs one upload; waiting for dead masters would delay every push
	if err != nil {
		return blob.Info{}, err
	}
	return blob.Info{Digest: d, Size: first.size}, nil
}

// Open implements registry.Blobs. A blob that is missing or corrupt here is
// streamed from a master while it is stored.
func (s *Service) Open(ctx context.Context, d ref.Digest) (blob.Content, error) {
	c, err := s.Store.Open(d)
	if !errors.Is(err, blob.ErrUnknown) && !errors.Is(err, blob.ErrCorrupt) {
		return c, err
	}
	c, err = s.readThrough(ctx, d)
	if errors.Is(err, blob.ErrNoSpace) {
		return s.passThrough(ctx, d)
	}
	return c, err
}

// Delete implements registry.Blobs for the local copy only; in a cluster
// garbage collection deletes on every node.
func (s *Service) Delete(_ context.Context, d ref.Digest) error {
	s.mu.Lock()
	delete(s.replicated, d)
	s.mu.Unlock()
	return s.Store.Delete(d)
}

func (s *Service) url(m Master, d ref.Digest) string { return m.URL + Path + string(d) }

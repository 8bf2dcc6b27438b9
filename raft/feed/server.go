package feed

import (
	"bufio"
	"context"
	"encoding/binary"
	"hash/crc32"
	"io"
	"log/slog"
	"net/http"
	"strconv"
	"time"

	"appliance/raft"
	"appliance/raft/sleep"
	"appliance/raft/wire"
)

// Master is the part of raft.Node that the server uses.
type Master interface {
	Replica() *raft.Replica
	CommitIndex() uint64
	Established() bool // it leads, and has applied everything that was acknowledged
	Behind() bool      // it may fall behind the cluster
	// Linearize returns nil when the replica has every change that was acknowledged before the call.
	Linearize(context.Context) error
}

const (
	streamBatch = 256 // entries in one write
	// After a write of at least busyBatch entries the log counts as busy, and the next write waits for busyPause, so that
	// followers are not woken for every few entries. Single changes one after another are sent at once.
	busyBatch = 4
	busyPause = 10 * time.Millisecond
	lagLimit  = 2 * time.Second // how long a master may be behind its follower or the cluster before the follower leaves it
)

// Server serves the feed of a master. Safe for concurrent use.
type Server struct {
	master Master
	ring   *ring
	log    *slog.Logger
	done   <-chan struct{}
}

// NewServer returns a server of the entries that the master's replica applies from now on. Streams end when done is closed.
func NewServer(m Master, log *slog.Logger, done <-chan struct{}) *Server {
	return newServer(m, log, done, newRing(ringEntries, ringBytes))
}

func newServer(m Master, log *slog.Logger, done <-chan struct{}, r *ring) *Server {
	m.Replica().Observe(r)
	return &Server{master: m, ring: r, log: log, done: done}
}

// Mount registers the feed. It accepts only authenticated nodes.
func (s *Server) Mount(mux *http.ServeMux) { mux.Handle("GET "+Path, s) }

// ServeHTTP serves one follower until it disconnects.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	peer, ok := wire.PeerFrom(r.Context())
	if !ok || !peer.Known() || peer.Expired {
		http.Error(w, "only nodes of this cluster may follow", http.StatusForbidden)
		return
	}
	q := r.URL.Query()
	from, err1 := strconv.ParseUint(q.Get("from"), 10, 64)
	term, err2 := strconv.ParseUint(q.Get("term"), 10, 64)
	if err1 != nil || err2 != nil {
		http.Error(w, "from and term must be numbers", http.StatusBadRequest)
		return
	}
	st := &stream{server: s, out: bufio.NewWriterSize(w, chunk), ctl: http.NewResponseController(w), at: from, gone: r.Context().Done()}
	if q.Get("look") != "" {
		_ = st.heartbeat() // on an error the follower gets nothing, which it notices
		return
	}
	if q.Get("snapshot") != "" || !st.begin(term) {
		st.needsSnapshot = true
	}
	if err := st.run(); err != nil {
		s.log.Debug("feed ended", "peer", peer.Name, "at", st.at, "err", err)
	}
}

// stream is the connection of one follower.
type stream struct {
	server        *Server
	out           *bufio.Writer
	ctl           *http.ResponseController
	at            uint64 // last index sent
	unchecked     uint64 // the term of that entry, until the master has its index; 0: nothing is to be compared
	needsSnapshot bool
	gone          <-chan struct{} // closed when the follower has disconnected
	buf           []byte
	armed         time.Time // see arm
}

// begin reports whether the follower may continue after its last entry, which is of term. If it is ahead, that is not
// known yet: see lost and diverged.
func (s *stream) begin(term uint64) bool {
	where := s.server.ring.locate(s.at, term)
	if where == ahead {
		s.unchecked = term
	}
	return where != gone
}

// lost reports whether a follower that is ahead has entries of a log that no longer exists. A leader may be deposed without
// knowing it, or apply entries later than others, so it asks them first.
func (s *stream) lost() bool {
	m := s.server.master
	ctx, cancel := context.WithTimeout(context.Background(), lagLimit/2)
	defer cancel()
	if !m.Established() || m.Linearize(ctx) != nil || m.Replica().Applied() >= s.at {
		return false
	}
	s.unchecked = 0
	return true
}

// diverged reports, once, that the master has caught up with a follower by other entries.
func (s *stream) diverged() bool {
	term := s.unchecked
	s.unchecked = 0
	return term != 0 && s.server.ring.locate(s.at, term) != within
}

func (s *stream) run() error {
	tick := time.NewTimer(sleep.Next(heartbeat)) // at the same time for all followers
	defer tick.Stop()
	behind := time.Time{}
	if err := s.heartbeat(); err != nil {
		return err
	}
	for {
		items, where, wake := s.server.ring.next(s.at, streamBatch)
		switch {
		case where != ahead && (s.diverged() || s.needsSnapshot), where == gone, where == ahead && s.lost():
			if err := s.snapshot(); err != nil {
				return err
			}
			continue
		case where != ahead:
			behind = time.Time{}
		case behind.IsZero():
			behind = time.Now()
		case time.Since(behind) > lagLimit:
			return nil
		}
		if len(items) > 0 {
			if err := s.entries(items); err != nil {
				return err
			}
			wake = closed
		}
		var rest <-chan time.Time
		if n := len(items); n >= busyBatch && n < streamBatch {
			wake, rest = nil, time.After(busyPause)
		}
		select {
		case <-s.gone:
			return nil
		case <-s.server.done:
			return nil
		case <-tick.C:
			tick.Reset(sleep.Next(heartbeat))
			if err := s.heartbeat(); err != nil {
				return err
			}
		case <-wake:
		case <-rest:
		}
	}
}

var closed = func() chan struct{} { c := make(chan struct{}); close(c); return c }()

func (s *stream) entries(items []item) error {
	s.arm()
	for _, it := range items {
		s.buf = appendItem(s.buf[:0], it)
		if _, err := s.out.Write(s.buf); err != nil {
			return err
		}
	}
	s.at = items[len(items)-1].Index
	return s.flush()
}

func (s *stream) heartbeat() error {
	if err := s.addHeartbeat(); err != nil {
		return err
	}
	return s.flush()
}

func (s *stream) addHeartbeat() error {
	s.arm()
	m := s.server.master
	var behind []byte
	if m.Behind() {
		behind = []byte{1}
	}
	s.buf = appendFrame(s.buf[:0], kindHeartbeat, []uint64{m.Replica().Applied(), m.CommitIndex()}, behind)
	_, err := s.out.Write(s.buf)
	return err
}

func (s *stream) snapshot() error {
	snap, err := s.server.master.Replica().Snapshot()
	if err != nil {
		return err
	}
	defer snap.Release()
	s.arm()
	s.buf = appendFrame(s.buf[:0], kindSnapshot, []uint64{snap.Index, snap.Term}, nil)
	if _, err := s.out.Write(s.buf); err != nil {
		return err
	}
	body := &chunker{stream: s}
	if _, err := snap.WriteTo(body); err != nil {
		return err
	}
	s.buf = appendFrame(s.buf[:0], kindEnd, nil, binary.BigEndian.AppendUint32(nil, body.sum))
	if _, err := s.out.Write(s.buf); err != nil {
		return err
	}
	s.at, s.needsSnapshot = snap.Index, false
	return s.flush()
}

// chunker writes a snapshot as data frames.
type chunker struct {
	stream *stream
	sum    uint32
}

var _ io.Writer = (*chunker)(nil)

func (c *chunker) Write(b []byte) (int, error) {
	c.sum = crc32.Update(c.sum, castagnoli, b)
	for rest := b; len(rest) > 0; {
		part := rest[:min(chunk, len(rest))]
		rest = rest[len(part):]
		c.stream.arm()
		c.stream.buf = appendFrame(c.stream.buf[:0], kindData, nil, part)
		if _, err := c.stream.out.Write(c.stream.buf); err != nil {
			return 0, err
		}
	}
	return len(b), nil
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// armEvery is how often the deadline is moved, which costs about as much as a write.
const armEvery = 2 * time.Second

// arm gives the next writes at least writeLimit.
func (s *stream) arm() {
	if now := time.Now(); now.Sub(s.armed) >= armEvery {
		s.armed = now
		_ = s.ctl.SetWriteDeadline(now.Add(armEvery + writeLimit))
	}
}

func (s *stream) flush() error {
	if err := s.out.Flush(); err != nil {
		return err
	}
	return s.ctl.Flush()
}

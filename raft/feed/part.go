package feed

import (
	"bufio"
	"context"
	"encoding/json"
	"math/rand/v2"
	"net/http"
	"slices"
	"time"

	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/raft/state"
	"appliance/raft/wire"
)

const (
	// PathPart is the URL path of the feed for agents that hold a part of the state: POST a partRequest.
	PathPart = Path + "/part"
	// PathHold is where such an agent asks for more during a stream: POST a holdRequest.
	PathHold = Path + "/hold"
)

// partRequest is what an agent has, and what it needs.
type partRequest struct {
	Need
	Index uint64   `json:"index"` // of the last entry; 0: it has nothing
	Term  uint64   `json:"term"`
	Has   []string `json:"has"` // apps whose rows it has
	// After is, without Index, the last entry of the state that the part replaces. Masters of earlier versions ignore it.
	After uint64 `json:"after,omitempty"`
	// Heartbeat is the interval that it asks for. Masters of earlier versions have the shortest one.
	Heartbeat time.Duration `json:"heartbeat,omitempty"`
}

// clusterSize is the answer to a GET of PathPart.
type clusterSize struct {
	Nodes int `json:"nodes"`
}

// holdRequest adds to the needs of an agent.
type holdRequest struct {
	Apps  []string `json:"apps,omitempty"`
	Index uint64   `json:"index,omitempty"` // tell the agent as soon as this entry is applied, also if it concerns nobody
}

const (
	maxNames   = 4096    // apps in a request
	maxRequest = 4 << 20 // bytes of a request
	// maxRows is how many changed rows may wait for an agent. One that is slower gets its part anew.
	maxRows = 16 << 10
	// maxEnded is how many apps that an agent had may be deleted until it gets its part anew, without what is left of them.
	maxEnded   = 512
	partBuffer = 4 << 10 // bytes: a master may have thousands of streams
)

// part is the stream of one agent. The mutex of Parts protects the fields below it.
type part struct {
	stream
	parts *Parts
	node  string // id
	name  string // of the node
	first uint64 // the last entry that the agent had at the beginning
	wake  chan struct{}
	every time.Duration // of heartbeats

	need  Need
	apps  map[string]bool // whose rows it sends
	rows  map[state.RowID]struct{}
	limit int    // of rows; 0: none
	ended int    // how many of the apps were deleted
	whole bool   // the agent needs all of its part
	reach uint64 // it waits for this entry
}

// needs reports whether a row is about the agent's node or an app that it holds.
func (s *part) needs(row any) bool {
	return s.apps[appOf(row)] || nodeOf(row) != "" && (nodeOf(row) == s.node || nodeOf(row) == s.name)
}

func (s *part) signal() {
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

func (s *part) add(row state.RowID) {
	if s.whole {
		return
	}
	s.rows[row] = struct{}{}
	if s.limit > 0 && len(s.rows) > s.limit {
		s.restart()
	}
	s.signal()
}

// restart has the stream send all of its part.
func (s *part) restart() {
	s.whole, s.rows = true, map[state.RowID]struct{}{}
	s.signal()
}

// Mount registers the feed of parts. It accepts only authenticated nodes.
func (p *Parts) Mount(mux *http.ServeMux) {
	mux.HandleFunc("GET "+PathPart, func(w http.ResponseWriter, _ *http.Request) {
		_ = json.NewEncoder(w).Encode(clusterSize{state.Nodes.Count(p.store.Snapshot())}) // on an error the caller has disconnected
	})
	mux.HandleFunc("POST "+PathPart, p.serve)
	mux.HandleFunc("POST "+PathHold, wire.Answer(p.more))
}

func (p *Parts) serve(w http.ResponseWriter, r *http.Request) {
	peer, ok := wire.PeerFrom(r.Context())
	if !ok || !peer.Known() || peer.Expired {
		http.Error(w, "only nodes of this cluster may follow", http.StatusForbidden)
		return
	}
	var req partRequest
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxRequest)).Decode(&req); err != nil || len(req.Apps) > maxNames {
		http.Error(w, "the request is not valid", http.StatusBadRequest)
		return
	}
	s := &part{parts: p, node: peer.ID, name: peer.Name, first: req.Index, every: min(max(req.Heartbeat, heartbeat), slowestHeartbeat), wake: make(chan struct{}, 1), need: req.Need, apps: map[string]bool{}, rows: map[state.RowID]struct{}{}, limit: maxRows,
		server: p.server, out: bufio.NewWriterSize(w, partBuffer), ctl: http.NewResponseController(w), at: max(req.Index, req.After), gone: r.Context().Done()}
	s.whole = req.Index == 0 || !s.begin(req.Term)
	p.join(s, req.Index, req.Has)
	defer p.leave(s)
	if err := s.run(); err != nil {
		p.server.log.Debug("feed ended", "peer", peer.Name, "at", s.at, "err", err)
	}
}

// more serves PathHold.
func (p *Parts) more(ctx context.Context, req holdRequest) (struct{}, error) {
	peer, _ := wire.PeerFrom(ctx)
	p.mu.Lock()
	defer p.mu.Unlock()
	for s := range p.nodes[peer.ID] {
		for _, app := range req.Apps {
			if !slices.Contains(s.need.Apps, app) {
				if len(s.need.Apps) >= maxNames {
					s.need.Apps = slices.DeleteFunc(s.need.Apps, func(old string) bool { return state.Apps.Get(p.at.view, old) == nil })
				}
				if len(s.need.Apps) >= maxNames {
					return struct{}{}, model.Errorf(model.CodeExhausted, "node %s needs more than %d apps", peer.Name, maxNames)
				}
				s.need.Apps = append(s.need.Apps, app)
			}
			p.hold(s, app)
		}
		if req.Index > 0 {
			s.reach = req.Index
			p.waiting[s] = struct{}{}
		}
	}
	if req.Index > 0 {
		p.look()
	}
	return struct{}{}, nil
}

func (s *part) run() error {
	phase := rand.N(s.every/heartbeat) * heartbeat // so that not all streams write at once
	next := func() time.Duration { return sleep.NextAfter(time.Now().Add(phase), s.every) }
	tick := time.NewTimer(next())
	defer tick.Stop()
	if err := s.heartbeat(); err != nil { // before its part, which may take longer than the agent waits
		return err
	}
	var behind time.Time
	for beat := true; ; {
		at, rows, whole := s.parts.take(s)
		switch ahead := at.index < s.at; {
		case ahead && s.lost(), !ahead && s.diverged():
			s.parts.again(s)
			continue
		case !ahead:
			behind = time.Time{}
			if whole || len(rows) > 0 || at.index > s.at && (beat || s.parts.reached(s, at.index)) {
				if err := s.send(at, rows, whole); err != nil {
					return err
				}
			}
		case behind.IsZero():
			behind = time.Now()
		case time.Since(behind) > lagLimit:
			return nil
		}
		if s.out.Buffered() > 0 { // a heartbeat without rows
			if err := s.flush(); err != nil {
				return err
			}
		}
		wake, rest := s.wake, (<-chan time.Time)(nil)
		if len(rows) >= busyBatch {
			wake, rest = nil, time.After(busyPause)
		}
		beat = false
		select {
		case <-s.gone:
			return nil
		case <-s.server.done:
			return nil
		case <-tick.C:
			tick.Reset(next())
			if err := s.addHeartbeat(); err != nil {
				return err
			}
			beat = true
		case <-wake:
		case <-rest:
		}
	}
}

// again has the stream of an agent send all of its part, although that is of an earlier entry.
func (p *Parts) again(s *part) {
	p.mu.Lock()
	defer p.mu.Unlock()
	s.at = 0
	s.restart()
}

// reached reports whether the agent waits for an entry up to index, and ends that.
func (p *Parts) reached(s *part, index uint64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if s.reach == 0 || s.reach > index {
		return false
	}
	s.reach = 0
	return true
}

// send writes changed rows as one change: kindMore frames, then kindRows.
func (s *part) send(at round, rows map[state.RowID]struct{}, whole bool) (err error) {
	s.arm()
	prev := s.at
	var data []byte
	if whole {
		prev = 0
		shared, err := s.parts.encodeShared(at.view)
		if err == nil {
			shared, err = s.more(shared)
		}
		if err != nil {
			return err
		}
		data = slices.Clone(shared)
	}
	for row := range rows {
		if data, err = s.parts.encode(data, at.view, row); err != nil {
			return err
		}
		if len(data) > chunk {
			rest, err := s.more(data)
			if err != nil {
				return err
			}
			data = data[:copy(data, rest)]
		}
	}
	if err := s.frame(kindRows, []uint64{prev, at.index, at.term}, data); err != nil {
		return err
	}
	s.at = at.index
	s.buf = nil // it may be large, and most changes are small
	return s.flush()
}

// more sends data in kindMore frames, except for the rest that fits into one: a row may be longer than that.
func (s *part) more(data []byte) (rest []byte, err error) {
	for ; len(data) > chunk && err == nil; data = data[chunk:] {
		s.arm()
		err = s.frame(kindMore, nil, data[:chunk])
	}
	return data, err
}

func (s *part) frame(kind byte, nums []uint64, data []byte) error {
	s.buf = appendFrame(s.buf[:0], kind, nums, data)
	_, err := s.out.Write(s.buf)
	return err
}

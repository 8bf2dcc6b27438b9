package mesos

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"time"

	"appliance/raft/model"
	"appliance/sched/mesos/wire"
)

const (
	// maxQueued is the maximum number of queued events for a slow scheduler. Then its
	// stream is closed, and it has to subscribe again.
	maxQueued = 1024
	// streamWrite is the timeout of a write, for schedulers that do not read.
	streamWrite = 10 * time.Second
)

// session is the leader's in-memory state for one framework, guarded by Server.mu.
type session struct {
	framework *model.Framework
	stream    *stream
	offers    map[string]*offer
	filters   map[string]time.Time // by node: until when it is not offered
	// suppressed frameworks get no offers.
	suppressed bool
	updates    map[string]*updates // by task
}

// stream is one subscription. Events are queued under Server.mu, and written by the goroutine
// of the request.
type stream struct {
	id     string // Mesos-Stream-Id
	codec  codec
	events chan []byte
	closed chan struct{}
}

// send queues an event; a full queue closes the stream.
func (st *stream) send(e *wire.Event) {
	select {
	case st.events <- st.codec.marshal(e):
	default:
		st.close()
	}
}

func (st *stream) close() {
	select {
	case <-st.closed:
	default:
		close(st.closed)
	}
}

// has reports whether the framework has a capability.
func (ss *session) has(c wire.Capability) bool {
	name := wire.Name(c)
	return slices.Contains(ss.framework.Capabilities, name)
}

func (ss *session) send(e *wire.Event) {
	if ss.stream != nil {
		ss.stream.send(e)
	}
}

// serve writes events until either side closes the stream. Events that were queued before
// close are still written.
func (s *Server) serve(w http.ResponseWriter, r *http.Request, st *stream) error {
	h := w.Header()
	h.Set("Content-Type", st.codec.name)
	h.Set("Mesos-Stream-Id", st.id)
	w.WriteHeader(http.StatusOK)
	rc := http.NewResponseController(w)
	write := func(record []byte) error {
		_ = rc.SetWriteDeadline(time.Now().Add(streamWrite)) // not supported by every writer
		if err := wire.WriteRecord(w, record); err != nil {
			return err
		}
		return rc.Flush()
	}
	tick := time.NewTicker(s.heartbeat())
	defer tick.Stop()
	beat := st.codec.marshal(&wire.Event{Type: wire.EventHeartbeat})
	for {
		var record []byte
		select {
		case record = <-st.events:
		case <-tick.C:
			record = beat
		case <-r.Context().Done():
			return r.Context().Err()
		case <-st.closed:
			for {
				select {
				case rest := <-st.events:
					if err := write(rest); err != nil {
						return err
					}
				default:
					return errClosed
				}
			}
		}
		if err := write(record); err != nil {
			return err
		}
	}
}

var errClosed = errors.New("the stream was closed")

// detach removes a stream that has ended, and marks its framework as disconnected unless it
// already has another stream.
func (s *Server) detach(id string, st *stream) {
	s.mu.Lock()
	ss := s.sessions[id]
	if ss == nil || ss.stream != st {
		s.mu.Unlock()
		return
	}
	ss.stream = nil
	ss.offers = map[string]*offer{}
	ss.updates = map[string]*updates{}
	leading := s.leading
	s.mu.Unlock()
	s.wake()
	if !leading {
		return // the new leader detects that there is no stream
	}
	ctx, cancel := context.WithTimeout(context.Background(), writeTimeout)
	defer cancel()
	if err := s.disconnected(ctx, id); err != nil {
		s.Log.Warn("cannot mark a framework as disconnected", "framework", id, "err", err)
	}
}

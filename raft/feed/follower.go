package feed

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"appliance/raft"
	"appliance/raft/sleep"
)

// Config has the masters and the directory of a Follower.
type Config struct {
	Replica *raft.Replica
	Client  *http.Client    // wire.Dialer.Client
	Masters func() []string // addresses (host:port) of the masters, in any order
	Dir     string          // keeps the last snapshot; created if missing
	// Part lets this node hold only a part of the state of a large cluster; nil: it holds all.
	Part *PartConfig
	Log  *slog.Logger
}

// Follower keeps a replica up to date from any master. Safe for concurrent use.
type Follower struct {
	conf      Config
	saved     uint64    // index of the snapshot on disk; used by persist only
	confirmed time.Time // modification time of the snapshot on disk; used by persist only
	turn      int       // number of the next master
	reset     bool      // the next stream must begin with a snapshot

	part    atomic.Bool // the replica has only a part of the state
	parts   partState
	mu      sync.Mutex
	status  Status
	prefer  string // the next master, "" for the one whose turn it is
	backoff backoff
}

// Status says how far behind the cluster a follower is.
type Status struct {
	Master  string    `json:"master"`  // address of the master that it follows, "" while it looks for one
	Applied uint64    `json:"applied"` // index applied here
	Commit  uint64    `json:"commit"`  // commit index of the master in its last heartbeat
	Contact time.Time `json:"contact"` // time of the last frame, zero if there was none
	Loaded  time.Time `json:"loaded"`  // when the state that the node started with was last known to be current, zero if it had none

	every time.Duration // of the heartbeats that the last stream was asked for; 0: the usual ones
}

// Stale reports whether this node's state may be outdated: it has no contact with a master.
func (s Status) Stale(now time.Time) bool { return now.Sub(s.Contact) > 2*s.timeout() }

// timeout is how long a stream may be without a frame.
func (s Status) timeout() time.Duration { return max(frameTimeout, missedBeats*s.every) }

// NewFollower loads the snapshot that an earlier process saved, if it is intact. The replica has that state until Run
// reaches a master.
func NewFollower(c Config) (*Follower, error) {
	f := &Follower{conf: c, turn: rand.IntN(1 << 16)} // spread the followers over the masters
	if err := f.load(); err != nil {
		return nil, err
	}
	f.keepNamed()
	return f, nil
}

// Status returns the current status.
func (f *Follower) Status() Status {
	f.mu.Lock()
	defer f.mu.Unlock()
	s := f.status
	s.Applied = f.conf.Replica.Applied()
	s.Commit = max(s.Commit, s.Applied)
	return s
}

const (
	pauseMin = 50 * time.Millisecond // after all masters have failed
	pauseMax = time.Second
)

// Run follows the masters until ctx ends, then saves a snapshot. It returns an error if the replica cannot apply an entry
// and must not skip it; the process should end then.
func (f *Follower) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() { f.persist(ctx) })
	defer wg.Wait()
	defer cancel()
	pause, failed := pauseMin, 0
	for ctx.Err() == nil {
		addr, count := f.pick()
		frames := 0
		err := errors.New("no master is known")
		if addr != "" {
			frames, err = f.follow(ctx, addr)
		}
		f.lost(ctx, addr, frames, err)
		if err := f.conf.Replica.Err(); err != nil {
			return err
		}
		if frames > 0 {
			pause, failed = pauseMin, 0
			continue
		}
		if failed++; failed >= count { // all masters have failed
			sleep.For(ctx, pause/2+rand.N(pause))
			pause, failed = min(2*pause, pauseMax), 0
		}
	}
	return nil
}

func (f *Follower) pick() (addr string, count int) {
	all := f.conf.Masters()
	if len(all) == 0 {
		return "", 1
	}
	f.mu.Lock()
	addr, f.prefer = f.prefer, ""
	f.mu.Unlock()
	if addr != "" {
		return addr, len(all)
	}
	f.turn++
	return all[f.turn%len(all)], len(all)
}

// lost updates the status after a stream has ended, and logs that unless the stream never began.
func (f *Follower) lost(ctx context.Context, addr string, frames int, err error) {
	f.mu.Lock()
	f.status.Master = ""
	f.mu.Unlock()
	if frames > 0 && ctx.Err() == nil {
		f.conf.Log.Info("feed lost, asking another master", "master", addr, "index", f.conf.Replica.Applied(), "err", err)
	}
}

var errSilent = errors.New("no frame from the master in time")

// follow applies one stream and returns the number of received frames.
func (f *Follower) follow(ctx context.Context, addr string) (frames int, err error) {
	check := newMasterCheck(time.Now())
	defer check.wg.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	watchdog := time.AfterFunc(frameTimeout, func() { cancel(errSilent) })
	defer watchdog.Stop()
	plan := f.plan(ctx, addr)
	body, err := f.open(ctx, addr, &plan)
	if err != nil {
		return 0, err
	}
	defer body.Close()
	timeout := Status{every: plan.every}.timeout()
	if plan.part {
		reach := f.reachEarly(ctx, addr)
		defer reach()
	}
	review := time.Now().Add(reviewEvery)
	in := bufio.NewReaderSize(body, 2*chunk)
	for {
		fr, err := readFrame(in)
		if err != nil {
			if cause := context.Cause(ctx); cause != nil {
				err = cause
			}
			return frames, err
		}
		watchdog.Reset(timeout)
		frames++
		f.noteFrame(addr, plan, fr)
		if fr.kind == kindHeartbeat {
			f.checkMaster(ctx, check, addr, fr, cancel)
			if now := time.Now(); now.After(review) {
				if review = now.Add(reviewEvery); f.plan(ctx, addr) != plan {
					return frames, errPartly
				}
			}
		}
		check.loading.Store(fr.kind == kindSnapshot)
		err = f.handle(in, fr, watchdog)
		check.loading.Store(false)
		if err != nil {
			return frames, err
		}
	}
}

// request asks a master for the feed from this node's position on.
func (f *Follower) request(ctx context.Context, addr, extra string) (io.ReadCloser, error) {
	index, term := f.conf.Replica.Position()
	url := fmt.Sprintf("https://%s%s?from=%d&term=%d%s", addr, Path, index, term, extra)
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, err
	}
	resp, err := f.conf.Client.Do(req)
	if err != nil {
		return nil, err
	}
	if resp.StatusCode != http.StatusOK {
		defer resp.Body.Close()
		text, _ := io.ReadAll(io.LimitReader(resp.Body, 512))
		return nil, fmt.Errorf("master at %s refuses the feed: %s: %s", addr, resp.Status, text)
	}
	return resp.Body, nil
}

// noteFrame updates the status after a frame.
func (f *Follower) noteFrame(addr string, p plan, fr frame) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.status.Master == "" {
		f.conf.Log.Info("following the log", "master", addr, "index", f.conf.Replica.Applied())
	}
	f.status.Master, f.status.Contact, f.status.every = addr, time.Now(), p.every
	if fr.kind == kindHeartbeat {
		f.status.Commit = fr.nums[1]
	}
}

// handle processes one frame, and the entries that have arrived with it.
func (f *Follower) handle(in *bufio.Reader, fr frame, watchdog *time.Timer) error {
	switch fr.kind {
	case kindHeartbeat:
		return nil
	case kindEntry:
		items := []item{fr.item()}
		for len(items) < streamBatch && entryBuffered(in) {
			next, err := readFrame(in)
			if err != nil {
				return err
			}
			items = append(items, next.item())
		}
		return f.apply(items)
	case kindSnapshot:
		return f.receive(in, fr, watchdog)
	case kindMore, kindRows:
		return f.receiveRows(fr, watchdog)
	}
	return fmt.Errorf("%w: unexpected kind %q", errFrame, fr.kind)
}

// entryBuffered reports whether a whole entry frame can be read without waiting.
func entryBuffered(in *bufio.Reader) bool {
	if in.Buffered() < 5 {
		return false
	}
	head, err := in.Peek(5)
	return err == nil && head[4] == kindEntry && uint64(in.Buffered()) >= 4+uint64(binary.BigEndian.Uint32(head))
}

var errGap = errors.New("entries are missing in the feed")

// apply applies new entries, but none after a gap: then the next stream begins with a snapshot.
func (f *Follower) apply(items []item) error {
	at := f.conf.Replica.Applied()
	var entries []raft.Entry
	var gap error
	for _, it := range items {
		if it.Index <= at {
			continue
		}
		if it.prev != at {
			gap = fmt.Errorf("%w between %d and %d", errGap, at, it.Index)
			break
		}
		entries = append(entries, it.Entry)
		at = it.Index
	}
	if len(entries) > 0 {
		f.conf.Replica.Apply(entries)
	}
	if gap != nil {
		f.reset = true
		return gap
	}
	return f.conf.Replica.Err()
}

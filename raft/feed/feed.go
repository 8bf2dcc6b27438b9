// Package feed replicates the applied log from masters to agents.
//
// A master keeps the last applied entries in a bounded ring and serves them as a stream over HTTP/2. A
// follower applies them to its own replica with the same code as the masters. A stream begins at the
// follower's position or, if the ring no longer has the next entry, with a snapshot. Heartbeats tell the
// follower how far behind it is. A master never waits for a follower: one that is too slow gets a snapshot.
package feed

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"time"

	"appliance/raft"
)

// Path is the URL path of the feed: GET Path?from=<index>&term=<term>[&snapshot=1]. With &look=1 the response is a
// single heartbeat.
const Path = "/rpc/feed"

const (
	heartbeat = 250 * time.Millisecond
	// slowestHeartbeat is that of the largest clusters, see Heartbeat.
	slowestHeartbeat = time.Second
	// frameTimeout is how long a follower waits for a frame before it tries another master: missedBeats heartbeats.
	frameTimeout = missedBeats * heartbeat
	missedBeats  = 4
	// writeLimit is how long a follower may not read before its stream ends.
	writeLimit = 5 * time.Second
	maxFrame   = raft.MaxPayload + 4096
	chunk      = 64 << 10 // bytes of a snapshot in one frame
)

// Heartbeat returns the interval of heartbeats for which an agent asks that holds a part of a cluster with so many nodes. It
// grows from 1,000 nodes on: heartbeats are most of what idle agents cost a master, and a master that is late for a moment
// should not lose thousands of them to the others.
func Heartbeat(nodes int) time.Duration {
	return min(time.Duration(1+nodes/1000)*heartbeat, slowestHeartbeat)
}

// Kinds of frames. A frame is: length of the rest (4 bytes, big endian), kind, body. Numbers in the body have 8 bytes,
// big endian.
const (
	kindSnapshot  = 'S' // index, term: data frames follow
	kindData      = 'D' // bytes of the snapshot
	kindEnd       = 'E' // CRC-32C of all data, 4 bytes
	kindEntry     = 'L' // previous index, index, term, data
	kindMore      = 'M' // rows, to be continued: see part.go
	kindRows      = 'R' // previous index, index, term, the last of the rows
	kindHeartbeat = 'H' // applied index, commit index of the master; a byte 1 if it is behind, not sent by older versions
)

var errFrame = errors.New("malformed frame in the feed")

// item is an entry in the ring or in a frame. prev is the index of the entry before it: indexes have gaps
// where raft has entries of its own, so only prev proves that no entry is missing.
type item struct {
	prev uint64
	raft.Entry
}

func appendFrame(b []byte, kind byte, nums []uint64, data []byte) []byte {
	b = binary.BigEndian.AppendUint32(b, uint32(1+8*len(nums)+len(data)))
	b = append(b, kind)
	for _, n := range nums {
		b = binary.BigEndian.AppendUint64(b, n)
	}
	return append(b, data...)
}

func appendItem(b []byte, it item) []byte {
	return appendFrame(b, kindEntry, []uint64{it.prev, it.Index, it.Term}, it.Data)
}

// frame is a decoded frame. nums are the numbers of its kind; data belongs to the caller.
type frame struct {
	kind byte
	nums [3]uint64
	data []byte
}

var numsOf = map[byte]int{kindSnapshot: 2, kindData: 0, kindEnd: 0, kindEntry: 3, kindMore: 0, kindRows: 3, kindHeartbeat: 2}

func readFrame(r io.Reader) (frame, error) {
	var head [5]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return frame{}, err
	}
	size := binary.BigEndian.Uint32(head[:4])
	n, known := numsOf[head[4]]
	if !known {
		return frame{}, fmt.Errorf("%w: kind %d: run a newer version on this node", errFrame, head[4])
	}
	if size > maxFrame || int(size) < 1+8*n {
		return frame{}, fmt.Errorf("%w: %d bytes", errFrame, size)
	}
	f := frame{kind: head[4]}
	var nums [24]byte
	if _, err := io.ReadFull(r, nums[:8*n]); err != nil {
		return frame{}, cut(err)
	}
	for i := range n {
		f.nums[i] = binary.BigEndian.Uint64(nums[8*i:])
	}
	if rest := int(size) - 1 - 8*n; rest > 0 {
		f.data = make([]byte, rest)
		if _, err := io.ReadFull(r, f.data); err != nil {
			return frame{}, cut(err)
		}
	}
	return f, nil
}

func cut(err error) error {
	if err == io.EOF {
		return io.ErrUnexpectedEOF
	}
	return err
}

// behind reports whether a heartbeat says that the master may be behind the cluster.
func (f frame) behind() bool { return len(f.data) > 0 && f.data[0] == 1 }

func (f frame) item() item {
	return item{f.nums[0], raft.Entry{Index: f.nums[1], Term: f.nums[2], Data: f.data}}
}

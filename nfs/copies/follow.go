package copies

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"io"
	"sync"
	"time"

	"appliance/nfs/buffer"
	"appliance/nfs/rpc"
	"appliance/nfs/store"
	"appliance/raft/sleep"
)

// Here the primary connects to one copy, brings it up to date, and has it count.

// follow keeps one copy until ctx ends. It waits for the previous call for that node, which would end the link of this one.
func (p *Primary) follow(ctx context.Context, node string) {
	turn, _ := p.turns.LoadOrStore(node, new(sync.Mutex))
	turn.(*sync.Mutex).Lock()
	defer turn.(*sync.Mutex).Unlock()
	for last := ""; ctx.Err() == nil; sleep.For(ctx, retryAfter) {
		if err := p.copyTo(ctx, node); ctx.Err() == nil && err.Error() != last {
			last = err.Error()
			p.Log.Info("a copy of a volume is not connected", "node", node, "err", err)
		}
	}
}

// copyTo brings a copy up to date, and then sends new records as they come.
func (p *Primary) copyTo(ctx context.Context, node string) error {
	v, file := p.volume, p.file
	c, err := p.Dial(ctx, node)
	if errors.Is(err, rpc.ErrBadDisk) {
		p.disown(node)
	}
	if err != nil {
		return err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { c.Close() })()
	have, hold, err := p.greet(node, c)
	if err != nil {
		return err
	}
	pace := p.beginPace()
	defer pace.end()
	at, l := have.at.LSN, newLink(node, c, have.at.LSN)
	if hold == nil {
		l.acked = 0 // until the copy says what it has on disk
		l.sent = []time.Time{time.Now()}
		if have.volume != sha256.Sum256(file) || have.at.LSN < v.Position().LSN {
			p.disown(node)
		}
		at = v.Position().LSN
		if hold = v.Hold(at); hold == nil {
			return errors.New("the log was just deleted, or is damaged")
		}
		p.Log.Info("making a new copy of a volume", "node", node)
		to := store.Receiver{Node: node, Dense: p.Dense != nil && p.Dense()}
		if err = sendAll(c, to, v, file, p.Compare != nil && p.Compare(), pace.sent); err == nil {
			err = p.readAnswer(l) // it reads no records before it has synced all files; nobody else has the link yet
		}
		if err != nil {
			hold.Release()
			return err
		}
		at = max(at, l.acked) // it got the log of the meantime, too
	}
	defer hold.Release()
	acks := make(chan error, 1)
	go func() { acks <- p.acks(l) }()
	defer func() { c.Close(); <-acks }()
	if at, err = p.sendOld(l, hold, pace, at); err != nil {
		return err
	}
	pace.end()
	var counting sync.WaitGroup
	defer counting.Wait()
	from := p.join(l)
	defer p.leave(l)
	if err := v.ReadLog(at, from, func(frames []byte, _ uint64) error { return p.sendFrames(l, frames) }); err != nil {
		return err
	}
	hold.Release()
	counting.Go(func() { p.keepCounted(ctx, l) })
	return p.sendNew(l)
}

// sendOld sends the log after an LSN until little is missing, and returns the LSN up to which it has sent it. The hold
// follows the copy's answers.
func (p *Primary) sendOld(l *link, hold *store.Hold, pace *pace, at uint64) (uint64, error) {
	for {
		to, sent := max(at, p.complete()), 0
		err := p.volume.ReadLog(at, to, func(frames []byte, last uint64) error {
			err := p.sendFrames(l, frames)
			sent += len(frames)
			pace.sent(len(frames))
			p.mu.Lock()
			defer p.mu.Unlock()
			hold.Advance(min(last, l.acked))
			return err
		})
		if at = to; err != nil || sent < nearly {
			return at, err
		}
	}
}

func (p *Primary) sendFrames(l *link, frames ...[]byte) error {
	message := encodeRecords(frames...)
	defer buffer.Free(message)
	return p.send(l, message)
}

// greet returns what a copy has, and the hold of the log with which it can continue, or nil. The copy may have to replay its
// own log first, as a previous primary does; meanwhile what it is likely to need is held.
func (p *Primary) greet(node string, c io.Reader) (having, *store.Hold, error) {
	v := p.volume
	p.mu.Lock()
	likely := p.likely(node)
	p.mu.Unlock()
	if early := v.Hold(likely); early != nil {
		defer early.Release()
		defer time.AfterFunc(replayTime, early.Release).Stop()
	}
	have, err := readHaving(c)
	if err != nil || have.volume != sha256.Sum256(p.file) || !v.Precedes(have.at) {
		return have, nil, err
	}
	return have, v.Hold(have.at.LSN), nil
}

// complete returns the LSN up to which all records are in the log's files.
func (p *Primary) complete() uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.last.first - 1
}

// join has the link get the newest batch and all later ones. It returns the LSN before them.
func (p *Primary) join(l *link) uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.links[l.node] = l
	delete(p.lost, l.node)
	l.push(p.last)
	p.changed() // replies may wait for this copy already
	return p.last.first - 1
}

func (p *Primary) leave(l *link) {
	p.mu.Lock()
	defer p.mu.Unlock()
	l.end()
	delete(p.links, l.node)
	p.lost[l.node] = true
	p.changed()
}

// sendNew sends the queue of a link. For a copy that does not count, it grows until all before is answered.
func (p *Primary) sendNew(l *link) error {
	for {
		p.mu.Lock()
		for (len(l.queue) == 0 || len(l.sent) > 0 && !p.counted[l.node]) && !l.gone && !l.ask {
			l.idle = true
			p.work.Wait()
			l.idle = false
		}
		if l.gone {
			p.mu.Unlock()
			return errors.New("the connection has ended, or is too slow")
		}
		queue := l.queue
		l.queue, l.ask = nil, false
		p.mu.Unlock()
		if len(queue) == 0 {
			if err := p.send(l, encodeRecords()); err != nil {
				return err
			}
		}
		for len(queue) > 0 {
			n, err := p.sendFirst(l, queue)
			if err != nil {
				return err
			}
			p.mu.Lock()
			for _, b := range queue[:n] {
				l.queued -= b.bytes
				b.release()
			}
			p.changed()
			p.mu.Unlock()
			queue = queue[n:]
		}
	}
}

// sendFirst sends the first n batches of a queue: one, or several small ones in one message, which costs the copy one sync.
func (p *Primary) sendFirst(l *link, queue []*batch) (n int, err error) {
	var frames [][]byte
	for size := 0; n < len(queue) && max(size, queue[n].bytes) < besideSize; n++ {
		size += queue[n].bytes
		for _, message := range queue[n].messages {
			frames = append(frames, message[1+numberSize:])
		}
	}
	if n < 2 {
		return 1, p.send(l, queue[0].messages...)
	}
	return n, p.sendFrames(l, frames...)
}

// keepCounted has a copy count whenever it has caught up, until its link ends. sendNew goes on meanwhile: writes wait for
// the copy before Record has returned.
func (p *Primary) keepCounted(ctx context.Context, l *link) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for !l.gone {
		if p.counted[l.node] || !p.caughtUp(l) {
			p.work.Wait()
			continue
		}
		p.mu.Unlock()
		if err := p.count(ctx, l); err != nil { // recordAgain goes on
			p.Log.Info("a complete copy of a volume is not recorded yet", "node", l.node, "err", err)
		}
		p.mu.Lock()
	}
}

// caughtUp reports whether a copy has all records, and has answered all messages: without writes, a silent one has all
// records, too. Called with mu held.
func (p *Primary) caughtUp(l *link) bool {
	return !l.gone && l.acked >= p.last.last && len(l.sent) == 0
}

// count waits for one more copy from now on, and then has the cluster's log say that it is complete. It does
// nothing if the copy has fallen behind again.
func (p *Primary) count(ctx context.Context, l *link) error {
	p.recording.Lock()
	defer p.recording.Unlock()
	p.mu.Lock()
	if !p.caughtUp(l) {
		p.mu.Unlock()
		return nil
	}
	p.counted[l.node] = true // also if this fails: it may have been stored
	inSync := p.without(func(string) bool { return false })
	p.mu.Unlock()
	if err := p.record(ctx, inSync); err != nil {
		return err
	}
	p.Log.Info("a copy of a volume is complete", "node", l.node)
	return nil
}

// sendAll sends a new copy; if compare is true, only the data that the other side does not have. It tells its
// progress except in data files: to read those waits for the log, which so must not wait for a pace.
func sendAll(w io.ReadWriter, to store.Receiver, v *store.Volume, file []byte, compare bool, told progress) error {
	data := &comparer{to: w}
	put := func(name string, size int64, r io.Reader) error {
		if ino, off, ok := store.DataOf(name); !ok {
			r = io.TeeReader(r, told)
		} else if compare {
			return data.add(ino, off, off+uint64(size), r)
		}
		if err := data.flush(); err != nil {
			return err
		}
		head := binary.BigEndian.AppendUint64([]byte{partMessage}, uint64(len(name)))
		head = binary.BigEndian.AppendUint64(append(head, name...), uint64(size))
		if _, err := w.Write(head); err != nil {
			return err
		}
		_, err := io.CopyN(w, r, size)
		return err
	}
	if err := put(volumeFile, int64(len(file)), bytes.NewReader(file)); err != nil {
		return err
	}
	if err := v.Backup(to, put); err != nil {
		return err
	}
	_, err := w.Write([]byte{endMessage})
	return err
}

package copies

import (
	"bufio"
	"errors"
	"net"
	"sync"
	"time"
)

// collectTime is how long those who commit may wait for an answer themselves, and how long acks leaves that to them.
const collectTime = 10 * time.Millisecond

// link is the connection to a copy that gets all new records.
type link struct {
	node string
	conn net.Conn

	reading sync.Mutex    // held by whoever reads an answer; locked before Primary.mu
	answers *bufio.Reader // of conn
	unread  chan struct{} // has a value when there may be an answer that nobody reads

	// The rest is guarded by Primary.mu.
	queue  []*batch
	queued int         // bytes
	acked  uint64      // LSN
	sent   []time.Time // of messages without answer
	ask    bool        // a message shall be sent for its answer only
	idle   bool        // sendNew waits for work
	gone   bool
}

func newLink(node string, c net.Conn, acked uint64) *link {
	return &link{node: node, conn: c, acked: acked, answers: bufio.NewReader(c), unread: make(chan struct{}, 1)}
}

// takesAtOnce reports whether a batch can be sent without waiting: it is small, and the copy has answered all before, so
// the buffer of the socket is empty. Called with mu held, like push and end.
func (l *link) takesAtOnce(b *batch) bool {
	return l.idle && !l.gone && !l.ask && len(l.queue) == 0 && len(l.sent) == 0 && len(b.messages) == 1 && b.bytes <= atOnce
}

// sendAtOnce saves the time to wake sendNew. The copy begins to write about when the primary does.
func (p *Primary) sendAtOnce(l *link, b *batch) {
	_ = l.conn.SetWriteDeadline(time.Now().Add(p.Late)) // fails like Write
	_, err := l.conn.Write(b.messages[0])
	_ = l.conn.SetWriteDeadline(time.Time{})
	if err == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	l.gone = true // sendNew closes it
	p.changed()
}

func (l *link) push(b *batch) {
	if b.bytes == 0 || l.gone {
		return
	}
	b.users++
	if l.queue = append(l.queue, b); l.queued > 2*maxQueued { // it does not count, or is late
		l.end()
	}
	l.queued += b.bytes
}

func (l *link) end() {
	l.gone = true
	l.queue = nil
	l.conn.Close()
}

// send sends messages, each of which the copy answers.
func (p *Primary) send(l *link, messages ...[]byte) error {
	for _, message := range messages {
		p.mu.Lock()
		l.sent = append(l.sent, time.Now())
		p.mu.Unlock()
		l.wakeAcks()
		if _, err := l.conn.Write(message); err != nil {
			return err
		}
	}
	return nil
}

// acks reads the answers of a copy, except for those that collect gets, until the connection ends.
func (p *Primary) acks(l *link) error {
	for {
		l.reading.Lock()
		err := p.readAnswer(l)
		l.reading.Unlock()
		if err != nil {
			return err
		}
		p.rest(l)
	}
}

// rest returns when acks is needed, or after collectTime: nobody else notices the end of an idle connection, or reads an answer
// while the primary's disk hangs.
func (p *Primary) rest(l *link) {
	for end := time.After(collectTime); !p.owesAnswer(l); {
		select {
		case <-end:
			return
		case <-l.unread:
		}
	}
}

func (l *link) wakeAcks() {
	select {
	case l.unread <- struct{}{}:
	default:
	}
}

func (p *Primary) owesAnswer(l *link) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(l.sent) > 0
}

// collect reads the answers to sendAtOnce if they come soon, which saves the time to wake two threads. It leaves late ones, and
// errors, to acks.
func (p *Primary) collect(links []*link) {
	end := time.Now().Add(collectTime)
	for _, l := range links {
		if l.reading.TryLock() {
			if p.owesAnswer(l) && l.answersBy(end) {
				_ = p.readAnswer(l) // an error ends the link
			}
			l.reading.Unlock()
		}
		if p.owesAnswer(l) {
			l.wakeAcks()
		}
	}
}

// answersBy reports whether a whole answer has come by a time. Called with reading held, like readAnswer.
func (l *link) answersBy(end time.Time) bool {
	_ = l.conn.SetReadDeadline(end) // fails like Read
	_, err := l.answers.Peek(numberSize)
	_ = l.conn.SetReadDeadline(time.Time{})
	return err == nil
}

func (p *Primary) readAnswer(l *link) error {
	lsn, err := readNumber(l.answers)
	p.mu.Lock()
	defer p.mu.Unlock()
	if err == nil && len(l.sent) == 0 {
		err = errors.New("an answer without a message")
	}
	if err == nil {
		l.acked = max(l.acked, lsn)
		p.acked[l.node], p.heard[l.node], l.sent = l.acked, l.sent[0], l.sent[1:]
	} else {
		l.end()
	}
	p.change.Broadcast()
	if l.gone || !p.counted[l.node] { // other answers give sendNew and keepCounted nothing to do
		p.work.Broadcast()
	}
	return err
}

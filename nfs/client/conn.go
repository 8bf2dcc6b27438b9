package client

import (
	"bufio"
	"context"
	"errors"
	"net"
	"sync"
	"time"

	"appliance/nfs/rpc"
	"appliance/nfs/xdr"
	"appliance/raft/rawio"
)

// conn is one transport connection.
type conn struct {
	c    *rawio.Conn
	wmu  sync.Mutex
	mu   sync.Mutex
	wait map[uint32]pendingCall // nil when the connection has ended
	dead chan struct{}
	once sync.Once
}

type pendingCall struct {
	done  func(rep []byte)
	since time.Time
}

func (cn *conn) close() {
	cn.once.Do(func() {
		close(cn.dead)
		cn.c.Close()
	})
}

// pending returns the number of requests without a reply.
func (cn *conn) pending() int {
	cn.mu.Lock()
	defer cn.mu.Unlock()
	return len(cn.wait)
}

// oldest returns the age of the oldest pending request.
func (cn *conn) oldest() (age time.Duration) {
	cn.mu.Lock()
	defer cn.mu.Unlock()
	for _, p := range cn.wait {
		age = max(age, time.Since(p.since))
	}
	return age
}

// watch closes the connection when a request has had no reply for replyTimeout. Then all are sent again.
func (cn *conn) watch() {
	for age := time.Duration(0); age < replyTimeout; age = cn.oldest() {
		select {
		case <-cn.dead:
			return
		case <-time.After(replyTimeout - age):
		}
	}
	cn.close()
}

// expect makes the reader call done, which must not block, with the reply to a request, or with nil when the connection
// ends before. It returns false if that has happened.
func (cn *conn) expect(xid uint32, done func(rep []byte)) bool {
	cn.mu.Lock()
	defer cn.mu.Unlock()
	if cn.wait == nil {
		return false
	}
	cn.wait[xid] = pendingCall{done, time.Now()}
	return true
}

func (cn *conn) forget(xid uint32) {
	cn.mu.Lock()
	delete(cn.wait, xid)
	cn.mu.Unlock()
}

// read delivers replies until the connection ends.
func (cn *conn) read() {
	defer cn.end()
	r := bufio.NewReaderSize(cn.c, 64<<10)
	for {
		rec, err := rpc.ReadRecord(r)
		if err != nil || len(rec) < 4 {
			return
		}
		xid := xdr.NewDecoder(rec).U32()
		cn.mu.Lock()
		p, ok := cn.wait[xid]
		delete(cn.wait, xid)
		cn.mu.Unlock()
		if ok {
			p.done(rec)
		}
	}
}

func (cn *conn) end() {
	cn.close()
	cn.mu.Lock()
	wait := cn.wait
	cn.wait = nil
	cn.mu.Unlock()
	for _, p := range wait {
		p.done(nil)
	}
}

// send sends a request, or closes the connection.
func (cn *conn) send(o *ops) {
	cn.wmu.Lock()
	defer cn.wmu.Unlock()
	cn.c.SetWriteDeadline(time.Now().Add(replyTimeout))
	if cn.c.WriteLending(o.packet(), isInserted) != nil {
		cn.close()
	}
	if o.sent != nil {
		o.sent()
	}
}

// connected returns the current connection; nil: there is none.
func (c *Client) connected() *conn {
	c.cmu.Lock()
	defer c.cmu.Unlock()
	if c.conn != nil && closed(c.conn.dead) {
		return nil
	}
	return c.conn
}

// connection returns the current connection, or connects until there is one.
func (c *Client) connection(by Caller) (*conn, error) {
	for {
		if cn := c.connected(); cn != nil {
			return cn, nil
		}
		if err := c.acquire(by, c.dialing); err != nil {
			return nil, err
		}
		err := c.dial(by)
		<-c.dialing
		if err != nil {
			return nil, err
		}
	}
}

// dial connects, unless somebody else has done that already.
func (c *Client) dial(by Caller) error {
	if c.connected() != nil {
		return nil
	}
	for wait, first := dialBackoff, true; ; wait, first = min(2*wait, dialBackMax), false {
		if c.ctx.Err() != nil {
			return ErrClosed
		}
		ctx, cancel := context.WithTimeout(c.ctx, dialTimeout)
		nc, err := c.cfg.Dial(ctx)
		cancel()
		if err == nil {
			if !c.use(nc) {
				return ErrClosed
			}
			if !first {
				c.cfg.Log.Info("volume connected again")
			}
			return nil
		}
		if errors.Is(err, rpc.ErrFenced) {
			c.cfg.Log.Error("this host may no longer use the volume", "err", err)
			c.once.Do(func() { close(c.fenced) })
			c.cancel()
			return err
		}
		if first {
			c.cfg.Log.Warn("volume not reachable, retrying", "err", err)
		}
		if err := c.sleep(by, wait); err != nil {
			return err
		}
	}
}

// use starts to read from a new connection, or closes it if the client has been closed meanwhile.
func (c *Client) use(nc net.Conn) bool {
	c.cmu.Lock()
	defer c.cmu.Unlock()
	if c.ctx.Err() != nil {
		nc.Close()
		return false
	}
	c.ring.expose()
	cn := &conn{c: rawio.NewConn(nc), wait: map[uint32]pendingCall{}, dead: make(chan struct{})}
	c.conn = cn
	c.wg.Go(cn.read)
	c.wg.Go(cn.watch)
	return true
}

// exchange sends a record until it gets a reply, over several connections if necessary.
func (c *Client) exchange(by Caller, o *ops) ([]byte, error) {
	for {
		cn, err := c.connection(by)
		if err != nil {
			return nil, err
		}
		ch := make(chan []byte, 1)
		if !cn.expect(o.xid, func(rep []byte) { ch <- rep }) {
			cn.close()
			continue
		}
		if by.C == nil || cn.pending() == 1 { // nobody can interrupt it, or the socket is empty and has room
			cn.send(o)
		} else { // a server that is frozen takes no more, and the caller may be killed meanwhile
			go cn.send(o) // ends with the connection at the latest
		}
		rep, err := receive(by, ch, c.ctx.Done()) // neither if the connection broke
		if rep != nil {
			o.reply = rep
			return rep, nil
		}
		if err != nil {
			cn.forget(o.xid)
			return nil, err
		}
	}
}

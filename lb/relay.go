package lb

import (
	"io"

	"appliance/lb/epoll"
)

const (
	// inputSize is how much is read from a backend at once, and what a slow client keeps
	// in memory at most.
	inputSize = 32 << 10
	// inputRoom is before it, for the fields that a response gets in addition.
	inputRoom = 4 << 10
	// turnSize is how much a response may transfer before others have their turn.
	turnSize = 1 << 20
)

// answer reads the head of the response, and sends it with what there is of the body.
func (c *client) answer() {
	w, b := c.w, c.b
	at := inputRoom
	w.room(at + len(b.part))
	end := at + copy(w.in[at:], b.part)
	for {
		if isSettings(w.in[at:end]) {
			c.fail(errOnlyHTTP2)
			return
		}
		size := headEnd(w.in[at:end], 0)
		if size == 0 {
			n, err := 0, error(errHead)
			if end-at <= maxHead {
				w.room(end + inputSize)
				n, err = b.Read(w.in[end : end+inputSize])
			}
			if err == epoll.ErrWait {
				b.part = append(b.part[:0], w.in[at:end]...)
				return
			}
			if err != nil {
				c.fail(err)
				return
			}
			end += n
			continue
		}
		var a answer
		var err error
		if err = w.head.parse(w.in[at : at+size]); err == nil {
			err = a.read(&w.head)
		}
		switch {
		case err != nil || a.status == 101 || b.interim > maxInterim:
			c.fail(errAnswer)
			return
		case a.status < 200:
			b.interim++
			if a.status > 100 && c.Write(append(a.write(&w.head, w.out[:0], false), "\r\n"...)) != nil {
				c.cancel()
				return
			}
			at += size
		default:
			c.respond(&a, at, at+size, end)
			return
		}
	}
}

// respond sends the response whose head is in w.in[at:body], and its body up to end.
func (c *client) respond(a *answer, at, body, end int) {
	w, t := c.w, c.target
	c.SetDeadline(0)
	c.phase = streaming
	c.out.status, c.out.headAfter = a.status, max(1, w.Now().Sub(c.start))
	w.e.proxy.answered(t)
	c.body = a.body(string(c.method) == "HEAD")
	c.reuse = !a.close && (!a.old || a.alive) && c.body.left != untilClose
	c.close = c.close || w.stopping || c.body.left == untilClose
	w.out = a.write(&w.head, w.out[:0], c.show)
	if !a.named {
		w.out = append(append(append(w.out, requestID+": "...), c.id...), "\r\n"...)
	}
	if c.show {
		w.out = append(append(append(w.out, backendField+": "...), t.id...), "\r\n"...)
	}
	if c.close {
		w.out = append(w.out, "Connection: close\r\n"...)
	}
	w.out = append(w.out, "\r\n"...)
	begin := body - len(w.out)
	if begin < 0 {
		c.abort()
		return
	}
	copy(w.in[begin:], w.out)
	if c.deliver(begin, body, end) {
		c.pump()
	}
}

// deliver sends w.in[from:to], of which the response's body begins at body. It returns
// false if that was the end.
func (c *client) deliver(from, body, to int) bool {
	n, err := c.body.take(c.w.in[body:to])
	c.out.bytes += int64(n)
	if werr := c.Write(c.w.in[from : body+n]); werr != nil {
		c.cancel()
		return false
	}
	if err != nil {
		c.abort()
		return false
	}
	if c.body.ended() {
		c.complete(c.reuse && body+n == to)
		return false
	}
	return true
}

// complete is called when all of the response has been read.
func (c *client) complete(reuse bool) {
	c.detach(reuse)
	if c.phase = flushing; !c.Pending() {
		c.finish()
	}
}

// pump moves the body from the backend to the client, until one of them makes it wait.
func (c *client) pump() {
	b, w := c.b, c.w
	for before := c.out.bytes; !c.Pending(); {
		if c.out.bytes-before > turnSize {
			b.Again()
			return
		}
		if c.pipe == nil && !c.body.chunked && c.body.left >= spliceFrom {
			c.pipe = w.pipe()
		}
		if c.pipe != nil {
			if !c.splice() {
				return
			}
			continue
		}
		if !b.Readable() {
			return
		}
		n, err := b.Read(w.in[:inputSize])
		switch {
		case err == epoll.ErrWait:
			return
		case err == io.EOF && c.body.left == untilClose && !c.body.chunked:
			c.complete(false)
			return
		case err != nil:
			c.abort()
			return
		}
		if !c.deliver(0, 0, n) {
			return
		}
	}
}

// splice moves data in the kernel. It returns false if there is nothing to do now.
func (c *client) splice() bool {
	if c.pipe.Empty() {
		n, err := c.pipe.Read(&c.b.Socket, &c.Socket, c.body.left)
		if err == epoll.ErrWait { // others can use the pipe meanwhile
			c.w.putPipe(c.pipe)
			c.pipe = nil
			return false
		}
		if err != nil {
			c.abort()
			return false
		}
		c.body.left -= n
		c.out.bytes += n
	}
	switch err := c.pipe.Write(&c.Socket); {
	case err == epoll.ErrWait:
		return false
	case err != nil:
		c.cancel()
		return false
	}
	if c.body.left == 0 {
		c.complete(c.reuse)
		return false
	}
	return true
}

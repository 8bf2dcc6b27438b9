package server

import (
	"bufio"
	"context"
	"errors"
	"net"
	"sync"
	"time"

	"appliance/nfs/proto"
	"appliance/nfs/rpc"
	"appliance/nfs/xdr"
	"appliance/raft/rawio"
)

const (
	// maxConcurrent limits the concurrent requests of one connection.
	maxConcurrent = 64
	writeTimeout  = 30 * time.Second // then a peer that does not read is disconnected
)

var errClosed = errors.New("volume closed")

// conn is one transport connection. Replies may be sent in any order.
type conn struct {
	x       *export
	c       net.Conn
	peer    string
	sending chan struct{} // holds one while a reply is written; a wait for a mutex would stop the clock of synctest
	gone    chan struct{} // closed when the connection has ended
	done    chan struct{} // closed when no request of the connection is running
}

// leave closes an admitted connection.
func (c *conn) leave() {
	c.c.Close()
	c.x.mu.Lock()
	delete(c.x.conns, c)
	c.x.mu.Unlock()
	close(c.done)
	c.x.wg.Done()
}

// serve answers requests until the connection ends.
func (c *conn) serve(ctx context.Context) error {
	defer c.leave()
	nc := c.c
	stop := context.AfterFunc(ctx, func() { nc.Close() })
	defer stop()
	var work sync.WaitGroup
	defer work.Wait()
	defer close(c.gone)
	sem := make(chan struct{}, maxConcurrent)
	r := bufio.NewReaderSize(nc, 64<<10)
	return rawio.NewConn(nc).Serve(&work, func() (answer func(), more bool, err error) {
		rec, err := rpc.ReadRecord(r)
		if err != nil {
			return nil, false, err
		}
		sem <- struct{}{}
		return func() {
			if c.handle(ctx, rec) != nil {
				nc.Close()
			}
			<-sem
		}, r.Buffered() > 0, nil
	})
}

var replies = sync.Pool{New: func() any { return new(xdr.Encoder) }}

// handle executes one RPC record. An error closes the connection: the peer sent invalid data, or
// the volume has stopped and must not acknowledge anything.
func (c *conn) handle(ctx context.Context, rec []byte) error {
	d := xdr.NewDecoder(rec)
	call, err := rpc.DecodeCall(d)
	if err != nil {
		return err
	}
	e := replies.Get().(*xdr.Encoder)
	defer replies.Put(e)
	e.B = e.B[:0]
	rpc.StartRecord(e)
	var lease leaseHold
	switch {
	case call.Prog == rpc.DelegationProgram && call.Vers == rpc.DelegationVersion:
		rpc.EncodeReply(e, call.XID, rpc.Success)
		lease, err = c.delegationCall(call.Proc, d, e, rec)
	case call.Prog != rpc.Program:
		rpc.EncodeReply(e, call.XID, rpc.ProgUnavail)
	case call.Vers != rpc.Version:
		rpc.EncodeReply(e, call.XID, rpc.ProgMismatch)
	case call.Proc == proto.ProcNull:
		rpc.EncodeReply(e, call.XID, rpc.Success)
	case call.Proc == proto.ProcCompound:
		rpc.EncodeReply(e, call.XID, rpc.Success)
		lease, err = c.compound(call, len(rec), d, e)
	default:
		rpc.EncodeReply(e, call.XID, rpc.ProcUnavail)
	}
	if err == nil && c.x.primary != nil {
		err = c.x.primary.Confirm(ctx)
	}
	c.x.release(lease)
	if err != nil {
		return err
	}
	rpc.EndRecord(e)
	err = c.send(e.B)
	c.x.vol.FlushEarly()
	return err
}

func (c *conn) send(b []byte) error {
	c.sending <- struct{}{}
	defer func() { <-c.sending }()
	c.c.SetWriteDeadline(time.Now().Add(writeTimeout))
	_, err := c.c.Write(b)
	return err
}

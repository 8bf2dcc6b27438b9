package client

import (
	"context"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// waits are all the ways in which a caller waits. Each prepares a client, and returns the wait and what ends it.
var waits = map[string]func(c *Client) (wait func(Caller) error, end func()){
	"slot": func(c *Client) (func(Caller) error, func()) {
		c.free = make(chan *slot, 1)
		return func(by Caller) error { _, err := c.takeSlot(by); return err }, func() { c.free <- &slot{} }
	},
	"semaphore": func(c *Client) (func(Caller) error, func()) {
		sem := make(chan struct{}, 1)
		sem <- struct{}{}
		return func(by Caller) error { return c.acquire(by, sem) }, func() { <-sem }
	},
	"mode": func(c *Client) (func(Caller) error, func()) {
		c.mode.lock()
		return c.mode.enter, c.mode.unlock
	},
	"end of a delegation": func(c *Client) (func(Caller) error, func()) {
		d := &delegation{c: c, over: make(chan struct{})}
		return func(by Caller) error { return c.awaitShared(by, d) }, func() { close(d.over) }
	},
	"changes": func(c *Client) (func(Caller) error, func()) {
		d := &delegation{c: c, moved: make(chan struct{})}
		d.mu.Lock()
		return d.waitMoved, func() { close(d.moved) }
	},
}

// A harmless signal does not make a wait longer, and one that kills ends it, also if it comes second.
func TestSignalsDuringAWait(t *testing.T) {
	signal := make(chan struct{})
	close(signal)
	for name, prepare := range waits {
		for _, test := range []struct {
			ends, killed, returns time.Duration
			err                   error
		}{
			{ends: firstPoll / 2, killed: time.Hour, returns: firstPoll / 2},
			{ends: fatalPoll / 2, killed: time.Hour, returns: fatalPoll / 2},
			{ends: time.Hour, returns: firstPoll, err: syscall.EINTR},
			{ends: time.Hour, killed: time.Second, returns: time.Second + firstPoll, err: syscall.EINTR},
		} {
			synctest.Test(t, func(t *testing.T) {
				wait, end := prepare(&Client{ctx: context.Background()})
				defer time.AfterFunc(test.ends, end).Stop()
				asked := 0
				start := time.Now()
				err := wait(Caller{C: signal, Fatal: func() bool { asked++; return time.Since(start) >= test.killed }})
				if took := time.Since(start); err != test.err || took != test.returns || took < firstPoll && asked > 0 {
					t.Errorf("%s, %+v: %v after %v and %d questions", name, test, err, took, asked)
				}
			})
		}
	}
}

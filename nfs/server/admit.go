package server

import (
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"time"

	"appliance/nfs/rpc"
)

// fenceTime limits the wait for the running requests of a node that is being fenced.
const fenceTime = 5 * time.Second

// admit admits a connection, after fencing all nodes that may no longer use the volume.
func (s *Server) admit(c net.Conn, peer, volume string) (*conn, error) {
	if s.o.Authorize != nil {
		if err := s.o.Authorize(peer, volume); err != nil {
			if errors.Is(err, rpc.ErrFenced) {
				s.Fence(volume, peer) // best effort: an unknown volume has no state of the peer
			}
			return nil, fmt.Errorf("%w: %s for %s: %w", ErrDenied, volume, peer, err)
		}
	}
	x, err := s.export(volume)
	if err != nil {
		return nil, err
	}
	if err := x.vol.Err(); err != nil {
		return nil, err
	}
	return x.admit(c, peer)
}

func (x *export) admit(nc net.Conn, peer string) (*conn, error) {
	x.admission.Lock()
	defer x.admission.Unlock()
	if err := x.fenceFor(peer); err != nil {
		return nil, err
	}
	c := &conn{x: x, c: nc, peer: peer, sending: make(chan struct{}, 1), gone: make(chan struct{}), done: make(chan struct{})}
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.closed {
		return nil, errClosed
	}
	x.conns[c] = true
	x.wg.Add(1)
	return c, nil
}

// Readmit calls which for the node of each connection, unless there is nobody else. If it selects one, others are fenced as for a new connection.
func (s *Server) Readmit(volume string, which func(node string) bool) error {
	x, err := s.export(volume)
	if err != nil {
		return err
	}
	x.admission.Lock()
	defer x.admission.Unlock()
	x.mu.Lock()
	conns, owners := slices.Collect(maps.Keys(x.conns)), len(x.owners)
	x.mu.Unlock()
	if len(conns) < 2 && owners < 2 { // as for most volumes
		return nil
	}
	for _, c := range conns {
		if which(c.peer) {
			err = errors.Join(err, x.fenceFor(c.peer))
		}
	}
	return err
}

// users returns whether a node uses the volume now; this process always may. Options.Users must be set.
func (x *export) users() func(node string) bool {
	uses := x.o.Users(x.name)
	return func(node string) bool { return node == inside || uses(node) }
}

// fenceFor checks that a peer uses the volume, and fences the nodes that do not. The caller holds x.admission.
func (x *export) fenceFor(peer string) error {
	if x.o.Users == nil {
		return nil
	}
	uses := x.users()
	if !uses(peer) {
		return fmt.Errorf("%w: %s no longer uses volume %s", ErrDenied, peer, x.name) // the client retries and gets the reason from Authorize
	}
	return x.fenceOthers(uses)
}

// fenceOthers fences all nodes that do not use the volume any more. When it returns, none of their
// requests is running.
func (x *export) fenceOthers(uses func(node string) bool) error {
	x.mu.Lock()
	var gone []*conn
	for c := range x.conns {
		if !uses(c.peer) {
			c.c.Close()
			gone = append(gone, c)
		}
	}
	x.mu.Unlock()
	limit := time.After(fenceTime)
	for _, c := range gone {
		select {
		case <-c.done:
		case <-limit:
			return fmt.Errorf("volume %s is not free yet: requests of %s are still running", x.name, c.peer)
		}
	}
	return x.expireOwners(func(owner string) bool { return !uses(ownerNode(owner)) })
}

// EndLeases is Fence for a node that may return in a moment. Until their next request, its clients lose their state as soon
// as another one wants any of it. Those that the grace period waits for lose it at once. The end of a lease is not
// durable: call it again after the volume was opened. Its errors are those of Fence.
func (s *Server) EndLeases(volume, node string) error {
	x, err := s.export(volume)
	if err != nil {
		return err
	}
	x.mu.Lock()
	for owner, c := range x.owners {
		c.down = c.down || ownerNode(owner) == node
	}
	x.mu.Unlock()
	return x.expireOwners(func(owner string) bool {
		return ownerNode(owner) == node && (x.owners[owner] == nil || x.reclaim[owner])
	})
}

// Fence removes all state of a node's clients at once instead of after their lease. When it returns nil, their locks are
// free and cannot be reclaimed. It fails if the volume is not served here, or its log cannot be written.
func (s *Server) Fence(volume, node string) error {
	x, err := s.export(volume)
	if err != nil {
		return err
	}
	return x.expireOwners(func(owner string) bool { return ownerNode(owner) == node })
}

// skipFormerUsers keeps connected hosts from waiting in the grace period for a node whose last task has ended since they
// were admitted.
func (x *export) skipFormerUsers() {
	if x.o.Users == nil || !x.inGrace() {
		return
	}
	uses := x.users()
	_ = x.expireOwners(func(owner string) bool { // fails if the volume has stopped
		return x.reclaim[owner] && !uses(ownerNode(owner)) && x.connected(uses)
	})
}

// connected reports whether a node that uses the volume has a connection. Called with mu held.
func (x *export) connected(uses func(node string) bool) bool {
	for c := range x.conns {
		if uses(c.peer) {
			return true
		}
	}
	return false
}

// expireOwners expires clients, whether they have a session, or may reclaim, or both. It calls which with mu held.
func (x *export) expireOwners(which func(owner string) bool) error {
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, owner := range slices.Concat(x.vol.Clients(), slices.Collect(maps.Keys(x.owners)), slices.Collect(maps.Keys(x.reclaim))) {
		if !which(owner) {
			continue
		}
		if c := x.owners[owner]; c != nil {
			x.expire(c)
		}
		lsn, err := x.vol.RemoveClient(owner)
		if err == nil {
			err = x.vol.Wait(lsn)
		}
		if err != nil {
			return fmt.Errorf("fence %s from volume %s: %w", owner, x.name, err)
		}
		delete(x.reclaim, owner)
	}
	x.maybeEndGrace()
	return nil
}

// ownerNode returns the node of an NFS client: our FUSE mounts have the owner "<id>/<volume and
// target>", the kernel's client "Linux NFSv4.2 <id>/<host name>", if the id is set as its
// identifier.
func ownerNode(owner string) string {
	node, _, _ := strings.Cut(owner, "/")
	return node[strings.LastIndexByte(node, ' ')+1:]
}

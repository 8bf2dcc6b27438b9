package server

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"appliance/nfs/store"
)

const (
	hangTime   = 4 * time.Second // how long the disk may take for a write
	probeFile  = ".probe"
	probeBytes = 4 << 10
	leastSpace = 1 << 20 // bytes
)

// Probe makes a durable write to the disk, if this node has used it for volumes, and returns when that has ended. So Err knows
// of a disk that hangs, wherever requests wait for it. Their own time would not tell: a good disk may need long to truncate
// a large file. After Free has found a fault, an unused disk is probed, too. It stops volumes and copies whose directory is gone.
func (s *Server) Probe() {
	s.mu.Lock()
	unused := len(s.places) == 0
	s.mu.Unlock()
	if !unused || s.unfit() != nil {
		s.probe()
	}
}

// probe returns at the end of a write to the disk, and whether others have waited for the same one.
func (s *Server) probe() (shared bool) {
	_, _, shared = s.probes.Do("", func() (any, error) { s.writeProbe(); return nil, nil })
	return shared
}

func (s *Server) writeProbe() {
	now := time.Now()
	s.probing.Store(&now)
	defer s.probing.Store(nil)
	for _, v := range s.openedAll() {
		v.CheckDir()
	}
	if err := s.o.CheckDisk(); err != nil {
		s.probed.Store(&err)
		return
	}
	f, err := os.OpenFile(filepath.Join(s.dir, probeFile), os.O_CREATE|os.O_WRONLY|syscall.O_DSYNC, 0o600)
	if err == nil {
		_, err = f.Write(make([]byte, probeBytes))
		err = errors.Join(err, f.Close())
	}
	if err == nil && store.Free(s.dir, leastSpace) == 0 { // the file has its block already
		err = syscall.ENOSPC
	}
	s.probed.Store(&err)
}

// Free returns how many bytes a new volume could use. It fails if the disk could not serve one. It waits for a whole
// durable write, unless the disk is known to hang: a caller with a time limit so avoids slow disks.
func (s *Server) Free() (uint64, error) {
	if hung(s.probeTakes()) == nil && s.probe() { // that one may have begun long ago
		s.probe()
	}
	if err := s.unfit(); err != nil {
		return 0, err
	}
	return store.Free(s.dir, s.o.Reserve), nil
}

// FreeFor returns store.Volume.DiskFree of a volume that is served, or of its open copy. It fails if that has stopped, or the
// disk could not serve it, and may wait for the disk.
func (s *Server) FreeFor(name string) (uint64, error) {
	v, err := s.opened(name)
	if err == nil {
		err = errors.Join(s.unfit(), v.Err())
	}
	if err != nil {
		return 0, err
	}
	return v.DiskFree(), nil
}

// unfit returns why this node should get no volume to serve, as far as Probe knows. Copies without writes do not notice that.
func (s *Server) unfit() error {
	if last := s.probed.Load(); last != nil && *last != nil {
		return fmt.Errorf("the disk of volumes refuses writes: %w", *last)
	}
	return hung(s.probeTakes())
}

// DiskFault returns why the disk cannot be written although it has space, as far as Probe knows. It does not wait for the disk.
func (s *Server) DiskFault() error {
	if err := s.unfit(); !errors.Is(err, syscall.ENOSPC) {
		return err
	}
	return nil
}

// probeTakes returns for how long a probe has been running.
func (s *Server) probeTakes() time.Duration {
	if since := s.probing.Load(); since != nil {
		return time.Since(*since)
	}
	return 0
}

// hung returns an error if a write takes too long.
func hung(write time.Duration) error {
	if write <= hangTime {
		return nil
	}
	return fmt.Errorf("the disk has not written anything for %s", write.Round(time.Second))
}

// Err returns why a volume cannot be used on this node: the disk hangs, or it is served and has stopped. It does not wait for
// the disk.
func (s *Server) Err(name string) error {
	x, err := s.export(name)
	if err != nil {
		return hung(s.probeTakes())
	}
	if err := hung(max(x.vol.Hangs(), s.probeTakes())); err != nil {
		return err
	}
	return x.vol.Err()
}

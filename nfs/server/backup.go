package server

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"appliance/nfs/store"
	"appliance/raft/durable"
)

// optionsPart is the last file of a volume's backup. Without it the backup is incomplete.
const optionsPart = "options.json"

// confirmTime limits the wait of Backup for the volume's copies. It suffices to go on without those that are lost.
const confirmTime = 10 * time.Second

// Backup copies a volume while it is in use; see store.Volume.Backup. The copy has all changes that any master has acknowledged
// before the call. It fails if that is not certain within confirmTime, or before ctx ends; ctx does not end the copy itself.
func (s *Server) Backup(ctx context.Context, name string, to store.Receiver, put store.Part) error {
	x, err := s.export(name)
	if err != nil {
		return err
	}
	if x.primary != nil {
		ctx, cancel := context.WithTimeout(ctx, confirmTime)
		defer cancel()
		if err := x.primary.Confirm(ctx); err != nil {
			return fmt.Errorf("the other copies of volume %s do not answer, so another master may serve it: %w", name, err)
		}
	}
	if err := x.vol.Backup(to, put); err != nil {
		return fmt.Errorf("copy volume %s: %w", name, err)
	}
	options, err := json.Marshal(x.vo)
	if err != nil {
		return err
	}
	return put(optionsPart, int64(len(options)), bytes.NewReader(options))
}

// Restored is a volume that is being made from a backup. Not safe for concurrent use.
type Restored struct {
	server   *Server
	name     string
	dir      string // of the unfinished volume; removed at the next start, if it is there then
	options  VolumeOptions
	complete bool
}

// Restore begins to make a volume from a backup. Put gets the files in the order of Backup, then
// Finish serves the volume; Cancel gives up.
func (s *Server) Restore(name string) (*Restored, error) {
	if !volumeName.MatchString(name) {
		return nil, badName(name)
	}
	if err := s.o.CheckDisk(); err != nil {
		return nil, err
	}
	r := &Restored{server: s, name: name, dir: filepath.Join(s.dir, newPrefix+name)}
	if err := os.RemoveAll(r.dir); err != nil {
		return nil, err
	}
	return r, os.Mkdir(r.dir, 0o700)
}

// Put writes one file of the backup.
func (r *Restored) Put(name string, in io.Reader) error {
	if name == optionsPart {
		r.complete = true
		return json.NewDecoder(in).Decode(&r.options)
	}
	return store.RestorePart(filepath.Join(r.dir, "store"), name, in)
}

// Finish adds the volume. It has new file handles, and none of the original's clients.
func (r *Restored) Finish() error {
	if !r.complete {
		return fmt.Errorf("the backup of volume %s is incomplete", r.name)
	}
	if err := store.FinishRestore(filepath.Join(r.dir, "store")); err != nil {
		return fmt.Errorf("restore volume %s: %w", r.name, err)
	}
	f := volumeFile{ID: make([]byte, volumeIDLen), Options: r.options}
	rand.Read(f.ID)
	if err := f.write(r.dir); err != nil {
		return err
	}
	s := r.server
	if err := s.add(r.name, func(dir string) error { return errors.Join(os.Rename(r.dir, dir), durable.SyncDir(s.dir)) }); err != nil {
		return fmt.Errorf("restore volume %s: %w", r.name, err)
	}
	s.o.Log.Info("volume restored from a backup", "volume", r.name)
	return nil
}

// Cancel removes what was written, if Finish has not succeeded.
func (r *Restored) Cancel() error { return os.RemoveAll(r.dir) }

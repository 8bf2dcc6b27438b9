package server

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"

	"appliance/raft/durable"
)

// A cluster that is recovered from the loss of most masters may continue with an outdated copy of a volume. The copies
// of the other masters then have changes that it lacks, and maybe the same epochs for another history. So they are
// neither continued nor replaced.
const (
	generationFile = ".generation" // the last one that Recovered was called with
	earlierPrefix  = ".earlier-"   // of an empty file: the copy has not been used in this generation
	keptPrefix     = ".before-recovery-"
)

// Recovered says which generation the cluster has; 0 if that is not known. It must be called before volumes are used. If
// it may have grown, a copy is put aside before another node's primary changes it, or it is removed.
func (s *Server) Recovered(generation uint64) error {
	file := filepath.Join(s.dir, generationFile)
	text, _ := os.ReadFile(file) // missing at first
	last, _ := strconv.ParseUint(string(text), 10, 64)
	if generation <= last {
		return nil
	}
	volumes := s.Volumes()
	if generation == 1 || last == 0 && len(volumes) == 0 {
		_ = durable.Write(file, strconv.AppendUint(nil, generation, 10)) // a node must start with a full disk, too
		return nil
	}
	for _, name := range volumes {
		if err := durable.Write(filepath.Join(s.dir, earlierPrefix+name), nil); err != nil {
			return err
		}
	}
	return durable.Write(file, strconv.AppendUint(nil, generation, 10))
}

// settle ends the mark of a copy of an earlier generation, and first puts it aside unless it is to be served. Called with
// the place's use held.
func (s *Server) settle(name string, p *place, serve bool) error {
	mark := filepath.Join(s.dir, earlierPrefix+name)
	if _, err := os.Stat(mark); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if !serve {
		kept := filepath.Join(s.dir, fmt.Sprintf("%s%s-%s", keptPrefix, s.o.Now().UTC().Format("20060102-150405"), name))
		if err := p.copy.Close(); err != nil {
			return err
		}
		if err := os.Rename(filepath.Join(s.dir, name), kept); err == nil {
			s.o.Log.Warn("the cluster was recovered; this copy of a volume may have later changes, so it is kept until you delete it", "volume", name, "dir", kept)
		} else if !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return errors.Join(os.Remove(mark), durable.SyncDir(s.dir))
}

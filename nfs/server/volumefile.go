package server

import (
	"encoding/json"
	"errors"
	"hash/crc32"
	"os"
	"path/filepath"

	"appliance/nfs/store"
	"appliance/raft/durable"
)

// volumeFile is the content of <volume>/volume.json.
type volumeFile struct {
	ID      []byte        `json:"id"` // random, part of every file handle
	Options VolumeOptions `json:"options"`
	// Sum is the CRC-32C of the file without this field; 0 in files of older releases. See sumOfJSON.
	Sum uint32 `json:"sum,omitempty"`
}

var errDamagedFile = errors.New("volume.json is damaged: restore it from a backup")

func (f volumeFile) encode() ([]byte, error) {
	f.Sum = 0
	b, err := json.Marshal(f)
	if err == nil {
		f.Sum, err = sumOfJSON(b)
	}
	if err != nil {
		return nil, err
	}
	return json.Marshal(f)
}

func decodeVolumeFile(b []byte) (f volumeFile, err error) {
	if json.Unmarshal(b, &f) != nil || len(f.ID) != volumeIDLen {
		return f, errDamagedFile
	}
	if sum, err := sumOfJSON(b); err != nil || f.Sum != 0 && f.Sum != sum {
		return f, errDamagedFile
	}
	return f, nil
}

// sumOfJSON returns the checksum of an object without its "sum": sorted keys, with values unchanged
// except for white space. It does not interpret the fields, so it also covers those that only a
// later release knows.
func sumOfJSON(b []byte) (uint32, error) {
	var fields map[string]json.RawMessage
	if err := json.Unmarshal(b, &fields); err != nil {
		return 0, err
	}
	delete(fields, "sum")
	b, err := json.Marshal(fields)
	return max(1, crc32.Checksum(b, crc32.MakeTable(crc32.Castagnoli))), err
}

// Unfinished directories, which the next start deletes: of a volume that is being created or copied, of a
// copy that is being replaced, and of a volume that is being removed.
const (
	newPrefix  = ".new-"
	oldPrefix  = ".old-"
	gonePrefix = ".gone-"
)

// create atomically creates the directory dir with its volume.json and an empty store.
func (s *Server) create(dir string, vf volumeFile) error {
	tmp := filepath.Join(filepath.Dir(dir), newPrefix+filepath.Base(dir))
	if err := os.RemoveAll(tmp); err != nil {
		return err
	}
	v, err := store.Open(filepath.Join(tmp, "store"), store.Options{Now: s.o.Now, Mode: vf.Options.Mode, UID: vf.Options.UID, GID: vf.Options.GID})
	if err != nil {
		return err
	}
	if err := errors.Join(v.Close(), vf.write(tmp)); err != nil {
		return err
	}
	if err := os.Rename(tmp, dir); err != nil {
		return err
	}
	return durable.SyncDir(filepath.Dir(dir))
}

// write creates volume.json in dir.
func (f volumeFile) write(dir string) error {
	b, err := f.encode()
	if err != nil {
		return err
	}
	out, err := os.OpenFile(filepath.Join(dir, "volume.json"), os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	_, err = out.Write(b)
	return errors.Join(err, out.Sync(), out.Close(), durable.SyncDir(dir))
}

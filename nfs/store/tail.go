package store

import (
	"bytes"
	"encoding/binary"
	"errors"
	"os"
	"path/filepath"
)

// tailName is the file with an LSN up to which the log is durable, in a frame. It tells damage at the end of the log from
// an interrupted write. It is written after the log and never synced, so it may be old, missing or invalid, but not ahead.
const tailName = "tail"

// writeTail brings that file up to date. After an error the next call tries again. Only one call may run at a time.
func (v *Volume) writeTail() {
	lsn := v.wal.synced()
	if lsn == v.tail {
		return
	}
	f, err := os.OpenFile(filepath.Join(v.dir, tailName), os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return
	}
	body := binary.BigEndian.AppendUint64(nil, lsn)
	if _, err = f.Write(append(appendHead(nil, body), body...)); errors.Join(err, f.Close()) == nil {
		v.tail = lsn
	}
}

// readTail returns 0 if the file is not valid.
func readTail(dir string) uint64 {
	raw, _ := os.ReadFile(filepath.Join(dir, tailName))
	body, err := readFrame(bytes.NewReader(raw))
	if err != nil || len(body) != lsnSize {
		return 0
	}
	return binary.BigEndian.Uint64(body)
}

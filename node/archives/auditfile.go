package archives

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"time"

	"appliance/raft/durable"
	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/raft/state"
)

const (
	auditPerFile = 10000 // records, about 4 MB
	// auditFiles limits the files on a master: two million records, less than 1
	// GB.
	auditFiles = 200
	// auditPause collects records, so that in a busy hour not each of them
	// needs a sync of the disk.
	auditPause = time.Second
)

// auditFile writes the audit log to a master's disk as JSON lines; files reach
// further back than the state. A file's name is the number of its first record.
type auditFile struct {
	dir   string
	aside string // where damaged files are moved
	store *state.Store
	each  uint64 // records in a file
	log   *slog.Logger
	next  uint64 // number of the next record to write
}

// Run writes until ctx ends. After an error it tries again: the state has the
// records for a while.
func (a *auditFile) Run(ctx context.Context) error {
	ready, failing := false, false
	for ctx.Err() == nil {
		snap := a.store.Snapshot()
		err := error(nil)
		if !ready {
			err = a.open()
			ready = err == nil
		}
		if err == nil {
			err = a.write(snap)
		}
		if failing != (err != nil) {
			if failing = err != nil; failing {
				a.log.Error("cannot write the audit log to this master's disk; the newest records are still in the state", "dir", a.dir, "err", err)
			}
		}
		sleep.For(ctx, auditPause)
		if err == nil {
			_ = snap.Wait(ctx, state.Audit.Name) // ends with ctx only
		}
	}
	return nil
}

// open finds out where an earlier process stopped, and removes a line that a
// crash left incomplete. If the newest file is damaged it is moved away, and
// the records that the state still has are written again. auditCheck checks
// older files.
func (a *auditFile) open() error {
	if err := os.MkdirAll(a.dir, 0o700); err != nil {
		return err
	}
	a.next = 1
	files, err := a.files()
	if err != nil || len(files) == 0 {
		return err
	}
	path := files[len(files)-1]
	if _, err := fmt.Sscanf(filepath.Base(path), "%d.jsonl", &a.next); err != nil {
		return err
	}
	raw, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	whole := bytes.LastIndexByte(raw, '\n') + 1
	last, err := lastRecord(raw[:whole])
	if err != nil {
		kept, asideErr := durable.Aside(path, a.aside, time.Now())
		a.log.Error("a file of the audit log is damaged", "file", path, "err", err, "kept", kept)
		return asideErr
	}
	if last > 0 { // 0: a crash before the first line was written
		a.next = last + 1
	}
	if whole == len(raw) {
		return nil
	}
	return os.Truncate(path, int64(whole))
}

// lastRecord returns the number of the last record in lines, 0 if there is
// none. Records may be missing in between, see gap.
func lastRecord(lines []byte) (uint64, error) {
	last, err := chain(model.AuditRecord{}, lines)
	return last.Seq, err
}

// chain verifies lines that follow the record last (zero: none) and returns the
// new last record.
func chain(last model.AuditRecord, lines []byte) (model.AuditRecord, error) {
	for line := range bytes.Lines(lines) {
		var r model.AuditRecord
		if err := json.Unmarshal(line, &r); err != nil {
			return last, fmt.Errorf("after record %d: %w", last.Seq, err)
		}
		if r.Seq <= last.Seq || !bytes.Equal(r.Hash, r.Sum()) || r.Seq == last.Seq+1 && last.Seq > 0 && !bytes.Equal(r.Prev, last.Hash) {
			return last, fmt.Errorf("the record after %d has changed", last.Seq)
		}
		last = r
	}
	return last, nil
}

// firstLine returns the length of the first line.
func firstLine(lines []byte) int { return bytes.IndexByte(lines, '\n') + 1 }

func (a *auditFile) files() ([]string, error) {
	files, err := filepath.Glob(filepath.Join(a.dir, "*.jsonl"))
	slices.Sort(files)
	return files, err
}

// write appends the records that the state has and the files do not.
func (a *auditFile) write(snap *state.Snapshot) error {
	for {
		var rows []*model.AuditRecord
		first := a.next
		for row := range state.Audit.From(snap, first) {
			if row.Seq != first+uint64(len(rows)) {
				break // see gap
			}
			if rows = append(rows, row); row.Seq%a.each == 0 {
				break // the file is full
			}
		}
		if len(rows) == 0 {
			skip := a.gap(snap)
			if !skip {
				return nil
			}
			continue
		}
		if err := a.append(first, rows); err != nil {
			a.next = first
			return errors.Join(err, a.open())
		}
		a.next = first + uint64(len(rows))
		if err := a.expire(); err != nil {
			return err
		}
	}
}

// gap skips records that were removed from the state while this master was
// away, and reports whether there were any.
func (a *auditFile) gap(snap *state.Snapshot) bool {
	for row := range state.Audit.All(snap) {
		if row.Seq <= a.next {
			return false
		}
		a.log.Warn("audit records are missing in this master's files; other masters have them", "from", a.next, "to", row.Seq-1)
		a.next = row.Seq
		return true
	}
	return false
}

func (a *auditFile) append(first uint64, rows []*model.AuditRecord) error {
	begin := (first-1)/a.each*a.each + 1
	file, err := os.OpenFile(filepath.Join(a.dir, fmt.Sprintf("%020d.jsonl", begin)), os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	defer file.Close()
	out := bufio.NewWriterSize(file, 64<<10)
	for _, row := range rows {
		line, err := row.AppendJSON(out.AvailableBuffer())
		if err != nil {
			return err
		}
		out.Write(append(line, '\n')) // Flush returns its error
	}
	if err := errors.Join(out.Flush(), file.Sync()); err != nil {
		return err
	}
	if first == begin {
		return durable.SyncDir(a.dir)
	}
	return nil
}

func (a *auditFile) expire() error {
	files, err := a.files()
	for ; err == nil && len(files) > auditFiles; files = files[1:] {
		err = os.Remove(files[0])
	}
	return err
}

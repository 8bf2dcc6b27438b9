package chaos

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"sync"
	"time"

	"appliance/vagrant/chaos/writer"
)

const (
	volumeRule = "no acknowledged write to a volume lost"
	freshRule  = "an app reads what was acknowledged to another"
)

const (
	// recordSize is no divisor of a block's size: records share blocks, also those of two hosts, and some are in two.
	recordSize = 500
	// maxRecords limits the records of a volume that have not been read back. Above half of it they are read back
	// during the scenario.
	maxRecords = 100_000
)

// volume is a volume to which writers write numbered records, each at a place of its
// own, so that no later write hides a lost one.
type volume struct {
	name    string
	writers []*volumeWriter
	results *results

	writing sync.RWMutex // shared by writes in progress

	mu      sync.Mutex
	current *recordFile // nil before the first write
	records int         // in all files that are not checked

	checking sync.Mutex    // held by a check; guards closed
	closed   []*recordFile // not checked yet
}

// reader returns a file as one or more masters have it, by their names. It does not use the mounts of the writers.
type reader func(ctx context.Context, volume, file string) (map[string][]byte, error)

// recordFile is a file of records.
type recordFile struct {
	name  string
	acked []time.Time           // of each record; zero if it was not acknowledged
	last  map[*volumeWriter]int // the record that was last acknowledged to each
}

// record returns the content of record n, different for each record of each file.
func (f *recordFile) record(n int) []byte {
	data := make([]byte, recordSize)
	title := fmt.Appendf(nil, "\n%d of %s\n", n, f.name)
	_, _ = rand.NewChaCha8(sha256.Sum256(title)).Read(data) // never fails
	copy(data, title)
	return data
}

// volumeWriter writes to one volume through the writer app of one machine.
type volumeWriter struct {
	client string // name in the report
	app    *node
	volume *volume

	mu      sync.Mutex
	process string    // of the app, at its last response
	good    time.Time // the last acknowledgement
	began   time.Time // of that write
	stall   time.Duration
	noticed noticed
}

// noticed is what apps must not notice of the loss of a master.
type noticed struct {
	restarts, errors int
	first            string // error
}

// write writes one record, and reads an earlier one. It returns errSkip if too many have not been read back.
func (w *volumeWriter) write(ctx context.Context) error {
	v := w.volume
	v.writing.RLock()
	defer v.writing.RUnlock()
	f, n := v.next()
	if f == nil {
		return errSkip
	}
	began := time.Now()
	if _, err := w.do(ctx, http.MethodPut, fmt.Sprintf("%s?at=%d", f.name, n*recordSize), f.record(n)); err != nil {
		return err
	}
	now := time.Now()
	v.mu.Lock()
	earlier, found := f.last[v.writers[rand.N(len(v.writers))]]
	f.acked[n], f.last[w] = now, n
	v.mu.Unlock()
	w.mu.Lock()
	w.stall = max(w.stall, now.Sub(w.good))
	w.good, w.began = now, began
	w.mu.Unlock()
	if !found {
		return nil
	}
	return w.read(ctx, f, earlier)
}

// read reads an acknowledged record through the mount, whose cache may have an older state of its block.
func (w *volumeWriter) read(ctx context.Context, f *recordFile, n int) error {
	got, err := w.do(ctx, http.MethodGet, fmt.Sprintf("%s?at=%d&size=%d", f.name, n*recordSize, recordSize), nil)
	if err != nil {
		return err
	}
	if w.volume.results.check(freshRule, 1); !bytes.Equal(got, f.record(n)) {
		w.volume.results.violate(freshRule, "client %q has read %.30q instead of record %d of %s", w.client, got, n, f.name)
	}
	return nil
}

// next returns the place of a new record, or nil if there are too many.
func (v *volume) next() (f *recordFile, n int) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.records >= maxRecords {
		return nil, 0
	}
	if v.current == nil {
		v.current = &recordFile{name: fmt.Sprint(time.Now().UnixNano()), last: map[*volumeWriter]int{}} // unlike those of earlier runs
	}
	v.records++
	v.current.acked = append(v.current.acked, time.Time{})
	return v.current, len(v.current.acked) - 1
}

// do makes a request for a file of the volume, and records errors and restarts of the app.
func (w *volumeWriter) do(ctx context.Context, method, file string, body []byte) ([]byte, error) {
	data, header, err := w.app.do(ctx, method, "/"+w.volume.name+"/"+file, string(body))
	w.mu.Lock()
	defer w.mu.Unlock()
	if process := header.Get(writer.ProcessHeader); process != "" {
		if w.process != "" && w.process != process {
			w.noticed.restarts++
		}
		w.process = process
	}
	if failed := (*statusError)(nil); errors.As(err, &failed) {
		if w.noticed.errors++; w.noticed.first == "" {
			w.noticed.first = err.Error()
		}
	}
	return data, err
}

// remove closes and removes a file.
func (w *volumeWriter) remove(ctx context.Context, file string) error {
	_, err := w.do(ctx, http.MethodDelete, file, nil)
	return err
}

// swapNoticed returns what the app has noticed since the last call.
func (w *volumeWriter) swapNoticed() (n noticed) {
	w.mu.Lock()
	defer w.mu.Unlock()
	n, w.noticed = w.noticed, noticed{}
	return n
}

// swapStall returns the longest time without an acknowledgement since the last call.
func (w *volumeWriter) swapStall() (d time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	d, w.stall = max(w.stall, time.Since(w.good)), 0
	return d
}

// wrote reports whether a write that began after that time was acknowledged.
func (w *volumeWriter) wrote(after time.Time) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.began.After(after)
}

// many reports whether it is time to read records back.
func (v *volume) many() bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.records > maxRecords/2
}

// check reads all records written until now, compares and removes them. After an error
// the next check continues.
func (v *volume) check(ctx context.Context, read reader) error {
	v.checking.Lock()
	defer v.checking.Unlock()
	v.closeFile()
	for ; len(v.closed) > 0; v.closed = v.closed[1:] {
		f := v.closed[0]
		copies, err := read(ctx, v.name, f.name)
		if err != nil {
			return err // not readable now, which is no loss
		}
		v.verify(f, copies)
		for _, w := range v.writers {
			_ = w.remove(ctx, f.name) // an error of the file system is recorded; the file then only takes space
		}
	}
	return nil
}

// closeFile waits for writes in progress. Later ones go to another file.
func (v *volume) closeFile() {
	v.writing.Lock()
	defer v.writing.Unlock()
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.current != nil {
		v.closed, v.current = append(v.closed, v.current), nil
	}
}

// verify compares the acknowledged records of a closed file with the result of a reader.
func (v *volume) verify(f *recordFile, copies map[string][]byte) {
	for n, at := range f.acked {
		if at.IsZero() {
			continue
		}
		v.results.check(volumeRule, 1)
		for master, data := range copies {
			if got := data[min(n*recordSize, len(data)):min((n+1)*recordSize, len(data))]; !bytes.Equal(got, f.record(n)) {
				v.results.violate(volumeRule, "%s:/%s (%d bytes on %s) does not have record %d, which was acknowledged at %s, but %.30q",
					v.name, f.name, len(data), master, n, at.Format("15:04:05.000"), got)
				break
			}
		}
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	v.records -= len(f.acked)
}

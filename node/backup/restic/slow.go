package restic

import (
	"context"
	"sync"
	"time"
)

// slowAfter is for how long a Storage must have completed no call before that is reported. Each further report takes twice as long.
const slowAfter = 15 * time.Second

// ReportSlow returns s with calls that are watched: slow is told for how long they have waited while none has ended. It is
// called from other goroutines, one at a time, and only during a call.
func ReportSlow(s Storage, slow func(waited time.Duration)) Storage {
	return &watched{Storage: s, slow: slow}
}

type watched struct {
	Storage
	slow func(time.Duration)

	mu      sync.Mutex
	running int       // calls
	since   time.Time // the last one ended, or the first one began
	timer   *time.Timer
}

// count adds 1 or -1 to the running calls.
func (w *watched) count(n int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.timer == nil {
		w.timer = time.AfterFunc(slowAfter, w.report)
	}
	switch w.running += n; {
	case w.running == 0:
		w.timer.Stop()
	case n < 0 || w.running == 1:
		w.since = time.Now()
		w.timer.Reset(slowAfter)
	}
}

func (w *watched) report() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if waited := time.Since(w.since); w.running > 0 && waited >= slowAfter {
		w.timer.Reset(waited)
		w.slow(waited.Round(time.Second))
	}
}

// Save implements Storage.
func (w *watched) Save(ctx context.Context, name string, data []byte) error {
	w.count(1)
	defer w.count(-1)
	return w.Storage.Save(ctx, name, data)
}

// Load implements Storage.
func (w *watched) Load(ctx context.Context, name string, offset, length int64) ([]byte, error) {
	w.count(1)
	defer w.count(-1)
	return w.Storage.Load(ctx, name, offset, length)
}

// List implements Storage.
func (w *watched) List(ctx context.Context, dir string) ([]Entry, error) {
	w.count(1)
	defer w.count(-1)
	return w.Storage.List(ctx, dir)
}

// Remove implements Storage.
func (w *watched) Remove(ctx context.Context, name string) error {
	w.count(1)
	defer w.count(-1)
	return w.Storage.Remove(ctx, name)
}

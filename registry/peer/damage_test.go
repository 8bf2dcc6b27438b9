package peer

import (
	"bytes"
	"context"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"appliance/registry/blob"
	"appliance/registry/ref"
)

func (n *node) path(d ref.Digest) string { return filepath.Join(n.dir, "blobs", "sha256", d.Hex()) }

func TestDamagedCopyDoesNotConfirmAPush(t *testing.T) {
	for name, size := range map[string]int{"overwritten": 1000, "truncated": 10, "emptied": 0} {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t, 2)
			body, d := random(1000)
			for _, m := range c.masters {
				os.WriteFile(m.path(d), make([]byte, size), 0o600)
			}
			if resp := push(t, c.agent(), body); resp.StatusCode != 201 {
				t.Fatal(resp.Status)
			}
			for i, m := range c.masters {
				if got, _ := os.ReadFile(m.path(d)); !bytes.Equal(got, body) {
					t.Errorf("master %d has no good copy", i)
				}
			}
			only := newCluster(t, 1).masters[0]
			os.WriteFile(only.path(d), make([]byte, size), 0o600)
			if _, err := only.service.Replicate(t.Context(), d); err == nil {
				t.Error("a master's own damaged copy counts")
			}
		})
	}
}

func TestTruncatedCopyDoesNotSpoilAPull(t *testing.T) { pullPastTruncatedCopy(t, 0) }

func TestTruncatedCopyDoesNotSpoilAPullOnAFullDisk(t *testing.T) { pullPastTruncatedCopy(t, 1<<62) }

func pullPastTruncatedCopy(t *testing.T, reserve int64) {
	for name, size := range map[string]int{"truncated": 10, "emptied": 0} {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t, 2)
			body, d := random(1000)
			os.WriteFile(c.masters[0].path(d), body[:size], 0o600)
			c.masters[1].store.Put(d, bytes.NewReader(body))
			c.masters[1].wrap = func(h http.Handler) http.Handler { // it answers last
				return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					for c.holders(d) == 2 && r.Context().Err() == nil {
						time.Sleep(time.Millisecond)
					}
					h.ServeHTTP(w, r)
				})
			}
			agent := c.start(blob.Options{Reserve: func(blob.Space) int64 { return reserve }})
			if resp, got := c.pull(agent, d); !bytes.Equal(got, body) {
				t.Errorf("%s with %d bytes", resp.Status, len(got))
			}
		})
	}
}

// A copy with a bad sector is not deleted, since the error may pass, and it may be the only one.
func TestScrubReplacesAnUnreadableCopy(t *testing.T) {
	c := newCluster(t, 2)
	body, d := random(1000)
	m := c.masters[0]
	if err := os.Symlink("/proc/self/mem", m.path(d)); err != nil { // reading it fails with EIO
		t.Fatal(err)
	}
	if m.service.Scrub(t.Context(), 1<<30); c.holders(d) != 1 {
		t.Error("the only copy was deleted")
	}
	c.masters[1].store.Put(d, bytes.NewReader(body))
	m.service.Scrub(t.Context(), 1<<30)
	if err := m.store.Verify(d); err != nil {
		t.Error(err)
	}
}

// The master that leaves deletes its copy, which may be the last good one.
func TestDamagedCopyIsNoSpare(t *testing.T) {
	for name, size := range map[string]int{"overwritten": 1000, "truncated": 10, "emptied": 0} {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t, 3)
			body, d := random(1000)
			c.masters[0].store.Put(d, bytes.NewReader(body))
			s := c.masters[0].service
			s.Wanted = wants(d)
			os.WriteFile(c.masters[1].path(d), make([]byte, size), 0o600)
			if s.CheckSpare(t.Context()) == nil {
				t.Error("a damaged copy counts")
			}
			os.WriteFile(c.masters[1].path(d), make([]byte, size), 0o600)
			c.masters[2].store.Put(d, bytes.NewReader(body))
			if err := s.CheckSpare(t.Context()); err != nil {
				t.Error("with a good copy, too:", err)
			}
		})
	}
}

func TestScrubsAreDailyAcrossRestarts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, n := newCluster(t, 0), &node{dir: t.TempDir()}
		_, d := random(1000)
		for i, want := range []bool{true, false, true, false, true} {
			c.restart(n, blob.Options{})
			os.WriteFile(n.path(d), []byte("rot"), 0o600)
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Hour)
			n.service.Run(ctx)
			cancel()
			if _, err := n.store.Stat(d); (err != nil) != want {
				t.Errorf("start %d: scrubbed %v, want %v", i, err != nil, want)
			}
			time.Sleep(time.Duration(i%2) * 4 * time.Hour)
		}
	})
}

package wire

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"

	"appliance/raft/model"
)

// maxCall bounds both directions of a call between nodes.
const maxCall = 1 << 20

// WithPort adds Port to an address without a port.
func WithPort(addr string) string {
	if _, _, err := net.SplitHostPort(addr); err == nil {
		return addr
	}
	return net.JoinHostPort(strings.Trim(addr, "[]"), strconv.Itoa(Port))
}

// Post makes a call to another node. An error of its handler is returned as it
// is.
func Post(ctx context.Context, client *http.Client, url string, in, out any) error {
	body, err := json.Marshal(in)
	if err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, url, bytes.NewReader(body))
	if err != nil {
		return err
	}
	resp, err := client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	raw, err := io.ReadAll(io.LimitReader(resp.Body, maxCall))
	if err != nil {
		return err
	}
	if resp.StatusCode != http.StatusOK {
		e := &model.Error{}
		if json.Unmarshal(raw, e) != nil || e.What == "" {
			return fmt.Errorf("%s: %s", resp.Status, bytes.TrimSpace(raw))
		}
		return e
	}
	return json.Unmarshal(raw, out)
}

// Answer returns a handler for calls by Post.
func Answer[In, Out any](fn func(ctx context.Context, in In) (Out, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var in In
		status := http.StatusOK
		var answer any
		err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxCall)).Decode(&in)
		if err != nil {
			err = model.Errorf(model.CodeInvalid, "the request cannot be read").Because("%v", err)
		} else {
			answer, err = fn(r.Context(), in)
		}
		if err != nil {
			status = http.StatusConflict
			var e *model.Error
			if !errors.As(err, &e) {
				e = model.Errorf(model.CodeInternal, "%v", err)
			}
			answer = e
		}
		raw, err := json.Marshal(answer)
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		w.WriteHeader(status)
		_, _ = w.Write(raw) // on an error the caller has disconnected
	}
}

// Get makes a GET request to another node and reads at most limit bytes.
func Get(ctx context.Context, client *http.Client, url string, limit int64, out any) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	resp, err := client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return errors.New(resp.Status)
	}
	return json.NewDecoder(io.LimitReader(resp.Body, limit)).Decode(out)
}

// MastersOnly refuses calls of other nodes than masters.
func MastersOnly(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if p, ok := PeerFrom(r.Context()); !ok || p.Role != model.RoleMaster {
			http.Error(w, "only masters may call this", http.StatusForbidden)
			return
		}
		h.ServeHTTP(w, r)
	})
}

// Flushing returns a writer to w that sends every write at once.
func Flushing(w http.ResponseWriter) io.Writer { return flushing{w, http.NewResponseController(w)} }

type flushing struct {
	io.Writer
	rc *http.ResponseController
}

func (f flushing) Write(p []byte) (int, error) {
	n, err := f.Writer.Write(p)
	if err == nil {
		err = f.rc.Flush()
	}
	return n, err
}

// WatchedWriter notes whether it was written to: after that, an answer cannot become an error any more.
type WatchedWriter struct {
	io.Writer
	Used atomic.Bool // set before each write; others may read or reset it at any time
}

// Write implements io.Writer.
func (w *WatchedWriter) Write(p []byte) (int, error) {
	w.Used.Store(true)
	return w.Writer.Write(p)
}

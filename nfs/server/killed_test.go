package server

import (
	"fmt"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	nfsclient "appliance/nfs/client"
	"appliance/nfs/proto"
)

// stall holds back all requests of a host after the next n, until resume. That reports whether there were any.
func (h *host) stall(n int64) (resume func() bool) {
	var seen atomic.Int64
	free := make(chan struct{})
	h.intercept(func([]byte) {
		if seen.Add(1) > n {
			<-free
		}
	})
	return func() bool {
		close(free)
		return seen.Load() > n
	}
}

// opener opens the file g.
type opener func(a *host, by nfsclient.Caller, g proto.Attr) (*nfsclient.File, error)

// Programs open the same file, and the server falls silent at any of their requests, or of those that renew the session
// after its restart. Each can be killed by itself. None leaves the file open, which would keep its space after a removal.
func TestKilledAtAnyRequest(t *testing.T) {
	for name, open := range map[string]opener{
		"open": func(a *host, by nfsclient.Caller, g proto.Attr) (*nfsclient.File, error) {
			return a.Open(by, g.FH, g.Fileid)
		},
		"create": func(a *host, by nfsclient.Caller, _ proto.Attr) (*nfsclient.File, error) {
			f, _, err := a.Create(by, nil, "g", proto.SetAttr{}, false, [8]byte{})
			return f, err
		},
	} {
		for _, restart := range []bool{false, true} {
			for n, stalled := int64(0), true; stalled; n++ {
				stalled = false
				t.Run(fmt.Sprintf("%s, restart %v, after %d", name, restart, n), func(t *testing.T) {
					shared(t, func(r *rig, a *host, f *nfsclient.File) {
						r.lock(f, nil)
						must(r.t, r.file(a.Client, "g").Close(never))
						g, err := a.Lookup(never, nil, "g")
						must(r.t, err)
						resume := a.stall(n)
						if restart {
							r.restart()
						}
						var programs sync.WaitGroup
						for i := range 3 {
							programs.Go(func() { openUntil(r, a, open, g, time.Duration(3-i)*500*time.Millisecond) })
						}
						time.Sleep(2 * time.Second)
						stalled = resume()
						programs.Wait()
						time.Sleep(5 * time.Second)
						if st, err := r.server().Stats("v"); err != nil || st.Opens != 1 || st.Locks != 1 {
							r.t.Errorf("the server has %d opens and %d locks, not only those of f: %v", st.Opens, st.Locks, err)
						}
					})
				})
			}
		}
	}
}

// openUntil opens and closes g as a program that is killed after a time.
func openUntil(r *rig, a *host, open opener, g proto.Attr, killed time.Duration) {
	began := time.Now()
	f, err := open(a, r.within(killed), g)
	if took := time.Since(began); took > killed {
		r.t.Errorf("a program that was killed after %v has waited for %v", killed, took)
	}
	if err == nil {
		err = f.Close(never)
	}
	if err != nil && err != syscall.EINTR {
		r.t.Error(err)
	}
}

package mount

import (
	"syscall"
	"time"

	"appliance/nfs/client"
	"appliance/nfs/proto"

	"github.com/hanwen/go-fuse/v2/fuse"
)

// A file can be replaced or removed between its lookup and the open or stat that follows. That gets ESTALE, and the kernel
// looks the name up again, but only once: a second ESTALE reaches the program. So the lookups of a thread that has just
// had one open the file, which keeps it. To keep every file that the kernel knows would cost each lookup a request.

const (
	retryTime    = time.Second // for which the lookups of such a thread do that
	retryLookups = 100         // of one name, if its file is replaced each time before it is open
	maxRetries   = 1 << 12     // threads
)

// retry is a thread that has had ESTALE. Guarded by fileSystem.mu.
type retry struct {
	end  *time.Timer
	kept *client.File // of its last lookup; nil if none
}

// statusOfNode is status for a request about the node of a lookup.
func (fs *fileSystem) statusOfNode(h *fuse.InHeader, err error) fuse.Status {
	st, thread := status(err), h.Pid
	if st != fuse.Status(syscall.ESTALE) {
		return st
	}
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if r := fs.retries[thread]; r != nil && r.end.Stop() {
		r.end.Reset(retryTime)
	} else if len(fs.retries) < maxRetries {
		r := &retry{}
		r.end = time.AfterFunc(retryTime, func() { fs.endRetry(thread, r) })
		fs.retries[thread] = r
	}
	return st
}

func (fs *fileSystem) endRetry(thread uint32, r *retry) {
	fs.mu.Lock()
	if fs.retries[thread] == r {
		delete(fs.retries, thread)
	}
	f := r.kept
	fs.mu.Unlock()
	closeKept(f)
}

// lookup looks a name up, and keeps its file for a thread that has had ESTALE.
func (fs *fileSystem) lookup(by client.Caller, thread uint32, dir []byte, name string) (a proto.Attr, err error) {
	fs.mu.Lock()
	retrying := fs.retries[thread] != nil
	fs.mu.Unlock()
	for range retryLookups {
		if a, err = fs.c.Lookup(by, dir, name); err != nil || !retrying || a.Type != proto.Reg {
			break
		}
		f, err := fs.c.Open(by, a.FH, a.Fileid)
		if err == nil {
			fs.mu.Lock()
			if r := fs.retries[thread]; r != nil {
				f, r.kept = r.kept, f
			}
			fs.mu.Unlock()
			closeKept(f)
		}
		if status(err) != fuse.Status(syscall.ESTALE) {
			break
		}
	}
	return a, err
}

func closeKept(f *client.File) {
	if f != nil {
		f.Close(client.Caller{Opener: client.Bystander})
	}
}

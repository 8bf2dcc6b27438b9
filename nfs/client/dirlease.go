package client

import (
	"slices"
	"sync"
	"time"

	"appliance/nfs/proto"
	"appliance/nfs/store"
)

// While other hosts use the volume, the kernel asks for each name of each path, and for the attributes of each directory on
// the way. These are answered here while the server has leased the directory, see proto.AttrDirLease. One request renews
// the leases of all directories that were used lately.

const (
	maxRenewed = 16              // directories; their attributes fit into a cached reply
	renewFor   = 5 * time.Second // after the last use of a directory
	maxLeased  = 1 << 14         // directories and names; then all are forgotten
)

// leasedAttrs asks for the attributes of any file, and for a lease if it is a directory.
var leasedAttrs = func() proto.Bitmap {
	b := proto.FileAttrs
	b.Set(proto.AttrDirLease)
	return b
}()

// dirLeases has the directories that had a lease when they were last seen. The zero value has none. Safe for concurrent use.
type dirLeases struct {
	mu       sync.Mutex
	dirs     map[store.Ino]*leasedDir
	size     int          // additions to dirs and their names
	recent   []*leasedDir // by their last use, the latest first
	changing int          // requests of this client that may change a directory; the server does not make them wait
	changes  uint64       // such requests that have ended
}

type leasedDir struct {
	attr  proto.Attr
	asked ticket
	used  time.Time
	names map[string]store.Ino // subdirectories; 0: there is no such name. They stay true as long as attr does
}

// ticket is taken before a request is sent. A lease counts from then.
type ticket struct {
	at      time.Time
	changes uint64
}

func (ls *dirLeases) ticket() ticket {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	return ticket{time.Now(), ls.changes}
}

// suspend is called before a request that may change a directory. No lease is valid until resume has been called after its
// reply, nor one that was asked for before that.
func (ls *dirLeases) suspend() (resume func()) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	ls.changing++
	return func() {
		ls.mu.Lock()
		defer ls.mu.Unlock()
		ls.changing--
		ls.changes++
	}
}

// valid leaves a margin for a slow clock. Called with mu held, like use.
func (ls *dirLeases) valid(d *leasedDir) bool {
	return ls.changing == 0 && d.asked.changes == ls.changes && time.Since(d.asked.at) < d.attr.DirLease-d.attr.DirLease/16
}

// use returns a directory with a valid lease, or nil.
func (ls *dirLeases) use(ino store.Ino) *leasedDir {
	d := ls.dirs[ino]
	if d == nil {
		return nil
	}
	others := slices.DeleteFunc(ls.recent, func(o *leasedDir) bool { return o == d })
	ls.recent, d.used = slices.Insert(others[:min(len(others), maxRenewed-1)], 0, d), time.Now()
	if !ls.valid(d) {
		return nil
	}
	return d
}

// has reports whether a directory had a lease when it was last seen.
func (ls *dirLeases) has(dir []byte) bool {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	return ls.dirs[inode(dir)] != nil
}

// attr returns the attributes of a directory with a valid lease.
func (ls *dirLeases) attr(fh []byte) (a proto.Attr, ok bool) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	if d := ls.use(inode(fh)); d != nil {
		return d.attr, true
	}
	return a, false
}

// lookup returns the result of a lookup if the leases tell it.
func (ls *dirLeases) lookup(dir []byte, name string) (a proto.Attr, exists, ok bool) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	d := ls.use(inode(dir))
	if d == nil {
		return a, false, false
	}
	ino, known := d.names[name]
	if sub := ls.use(ino); sub != nil {
		return sub.attr, true, true
	}
	return a, false, known && ino == 0
}

// due returns the handles of all directories that were used lately, if the lease of one is not valid any more.
func (ls *dirLeases) due() (fhs [][]byte) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	ls.recent = slices.DeleteFunc(ls.recent, func(d *leasedDir) bool { return time.Since(d.used) > renewFor })
	if ls.changing > 0 || !slices.ContainsFunc(ls.recent, func(d *leasedDir) bool { return !ls.valid(d) }) {
		return nil
	}
	for _, d := range ls.recent {
		fhs = append(fhs, d.attr.FH)
	}
	return fhs
}

// note records the result of a GETATTR with leasedAttrs. After an error a is zero.
func (ls *dirLeases) note(asked ticket, fh []byte, a proto.Attr) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	ino := inode(fh)
	d := ls.dirs[ino]
	if d != nil && (a.DirLease == 0 || !sameVersion(d.attr, a)) {
		delete(ls.dirs, ino)
		ls.recent = slices.DeleteFunc(ls.recent, func(o *leasedDir) bool { return o == d })
		d = nil
	}
	if a.DirLease == 0 {
		return
	}
	if d == nil {
		ls.grow()
		d = &leasedDir{names: map[string]store.Ino{}}
		ls.dirs[ino] = d
	}
	d.attr, d.asked = a, asked
}

// noteName records what a LOOKUP has found, if anything, after the GETATTR of dir in the same request. Without one, dir is zero.
func (ls *dirLeases) noteName(dir proto.Attr, name string, found proto.Attr) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	d := ls.dirs[store.Ino(dir.Fileid)]
	if d == nil || !sameVersion(d.attr, dir) || found.Fileid != 0 && found.Type != proto.Dir {
		return
	}
	if _, known := d.names[name]; !known {
		d.names[name] = store.Ino(found.Fileid)
		ls.grow()
	}
}

func sameVersion(a, b proto.Attr) bool { return a.Change == b.Change && a.Ctime == b.Ctime }

// grow counts an addition. Called with mu held.
func (ls *dirLeases) grow() {
	ls.size++
	if ls.dirs == nil || ls.size > maxLeased {
		ls.dirs, ls.recent, ls.size = map[store.Ino]*leasedDir{}, nil, 0
	}
}

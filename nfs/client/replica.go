package client

import (
	"encoding/binary"
	"syscall"

	"appliance/nfs/buffer"
	"appliance/nfs/proto"
	"appliance/nfs/store"
)

// Here are the operations on files of a client that has the volume for itself. Names and attributes are those
// of its replica; only data is read from the server.

// inode returns the number in a file handle; nil is the root.
func inode(fh []byte) store.Ino {
	if len(fh) < 8 {
		return store.Root
	}
	return store.Ino(binary.BigEndian.Uint64(fh[len(fh)-8:]))
}

// attr converts attributes. For a file with holes it may wait for the server.
func (d *delegation) attr(by Caller, a store.Attr) proto.Attr {
	d.recount(by, a.Ino, a.Size)
	fh := binary.BigEndian.AppendUint64(append(make([]byte, 0, len(d.volume)+8), d.volume...), uint64(a.Ino))
	return proto.Attr{Type: a.Kind, Change: a.Change, Size: a.Size, Fileid: uint64(a.Ino), FH: fh, Mode: a.Mode, Nlink: a.Nlink,
		UID: a.UID, GID: a.GID, Major: a.Major, Minor: a.Minor, Used: d.usedBy(a.Ino, a.Size), Atime: a.Atime, Mtime: a.Mtime, Ctime: a.Ctime}
}

func (d *delegation) getattr(by Caller, fh []byte) (proto.Attr, error) {
	a, err := d.tree.Attr(inode(fh))
	return d.attr(by, a), err
}

func (d *delegation) setattr(by Caller, fh []byte, set proto.SetAttr) (proto.Attr, error) {
	if err := d.admit(by); err != nil {
		return proto.Attr{}, err
	}
	if !set.Mask.Has(proto.AttrSize) {
		a, err := d.tree.SetAttr(inode(fh), set)
		return d.attr(by, a), err
	}
	old, err := d.tree.Attr(inode(fh))
	if err != nil {
		return proto.Attr{}, err
	}
	a, err := d.tree.SetAttr(inode(fh), set)
	if err != nil {
		return proto.Attr{}, err
	}
	if d.resized(a.Ino, old.Size, a.Size, 0); a.Size < old.Size || a.Size == 0 {
		err = d.settle(by, a.Ino)
	}
	if err == nil && a.Size == 0 { // nothing that was synced is left
		d.c.synced.remove(a.Ino)
	}
	return d.attr(by, a), err
}

func (d *delegation) lookup(by Caller, dir []byte, name string) (proto.Attr, error) {
	if len(name) > proto.MaxName {
		return proto.Attr{}, syscall.ENAMETOOLONG
	}
	a, _, err := d.tree.Lookup(inode(dir), name)
	return d.attr(by, a), err
}

func (d *delegation) makeNode(by Caller, dir []byte, name string, n Node, set proto.SetAttr) (proto.Attr, error) {
	a, err := d.newInode(by, dir, name, store.Record{Kind: n.Kind, Target: n.Target, Major: n.Major, Minor: n.Minor, Set: set})
	return d.attr(by, a), err
}

func (d *delegation) newInode(by Caller, dir []byte, name string, r store.Record) (store.Attr, error) {
	if len(name) > proto.MaxName || len(r.Target) > proto.MaxTarget {
		return store.Attr{}, syscall.ENAMETOOLONG
	}
	if err := d.admit(by); err != nil {
		return store.Attr{}, err
	}
	a, _, err := d.tree.Create(inode(dir), name, r)
	return a, err
}

func (d *delegation) remove(by Caller, dir []byte, name string) error {
	if err := d.admit(by); err != nil {
		return err
	}
	a, _, err := d.tree.Lookup(inode(dir), name)
	if err == nil {
		_, err = d.tree.Remove(inode(dir), name, store.Origin{})
	}
	if err != nil {
		return err
	}
	return d.settle(by, a.Ino)
}

func (d *delegation) rename(by Caller, dir []byte, name string, dir2 []byte, name2 string) error {
	if len(name2) > proto.MaxName {
		return syscall.ENAMETOOLONG
	}
	if err := d.admit(by); err != nil {
		return err
	}
	a, _, _ := d.tree.Lookup(inode(dir), name)
	old, _, _ := d.tree.Lookup(inode(dir2), name2) // or none
	if _, err := d.tree.Rename(inode(dir), name, inode(dir2), name2, store.Origin{}); err != nil {
		return err
	}
	return d.settle(by, a.Ino, old.Ino)
}

func (d *delegation) link(by Caller, fh, dir []byte, name string) (proto.Attr, error) {
	if len(name) > proto.MaxName {
		return proto.Attr{}, syscall.ENAMETOOLONG
	}
	if err := d.admit(by); err != nil {
		return proto.Attr{}, err
	}
	if _, err := d.tree.Link(inode(fh), inode(dir), name, store.Origin{}); err != nil {
		return proto.Attr{}, err
	}
	return d.getattr(by, fh)
}

// readdirEntries is the number of entries in one part of a directory listing.
const readdirEntries = 512

func (d *delegation) readdir(dir []byte, cookie uint64) (out []Entry, end bool, err error) {
	list, _, err := d.tree.Readdir(inode(dir), cookie, readdirEntries)
	for _, e := range list {
		if a, err := d.tree.Attr(e.Ino); err == nil { // else it was removed just now
			out = append(out, Entry{e.Cookie, e.Name, proto.Attr{Type: a.Kind, Fileid: uint64(e.Ino)}})
		}
	}
	return out, len(list) < readdirEntries, err
}

func (d *delegation) open(fh []byte, fileid uint64) (*File, error) {
	f := d.c.file(fileid, fh)
	f.life <- struct{}{}
	defer func() { <-f.life }()
	if f.refs == 0 {
		if err := d.tree.Pin(store.Ino(fileid)); err != nil {
			d.c.drop(f)
			return nil, err
		}
	}
	f.refs++
	return f, nil
}

func (d *delegation) create(by Caller, dir []byte, name string, set proto.SetAttr, excl bool) (f *File, out proto.Attr, err error) {
	if len(name) > proto.MaxName {
		return nil, out, syscall.ENAMETOOLONG
	}
	if err := d.admit(by); err != nil {
		return nil, out, err
	}
	a, created, err := d.tree.Open(inode(dir), name, store.Record{Set: set}, excl)
	if err != nil {
		return nil, out, err
	}
	defer func() {
		if uerr := d.tree.Unpin(a.Ino); err == nil {
			err = uerr
		}
	}()
	out = d.attr(by, a)
	if !created && set.Mask.Has(proto.AttrSize) {
		if out, err = d.setattr(by, out.FH, proto.SetAttr{Mask: proto.Bits(proto.AttrSize)}); err != nil {
			return nil, out, err
		}
	}
	if f, err = d.open(out.FH, out.Fileid); err == nil && created {
		d.mu.Lock()
		f.name = name
		f.habit.steps = d.habits[name]
		d.mu.Unlock()
	}
	return f, out, err
}

func (d *delegation) close(f *File) error {
	f.life <- struct{}{}
	defer func() { <-f.life }()
	defer d.c.drop(f)
	if f.refs--; f.refs > 0 {
		return nil
	}
	f.mu.Lock()
	f.forgetOwners()
	f.mu.Unlock()
	d.mu.Lock()
	if f.name != "" && f.habit.steps != (steps{}) {
		if len(d.habits) >= maxHabits {
			clear(d.habits)
		}
		d.habits[f.name] = f.habit.steps
	}
	d.mu.Unlock()
	err := d.tree.Unpin(store.Ino(f.fileid))
	d.freed(store.Ino(f.fileid))
	return err
}

func (d *delegation) write(by Caller, f *File, off uint64, data []byte) error {
	if err := d.admit(by); err != nil {
		return err
	}
	if err := d.queueWrite(by, f, off, data); err != nil {
		return err
	}
	d.mu.Lock()
	f.written, f.last = true, d.next-1
	if f.habit.wrote() && d.sent == 0 && d.unsent < batchSize {
		d.start()
	}
	d.mu.Unlock()
	return nil
}

func (d *delegation) queueWrite(by Caller, f *File, off uint64, data []byte) error {
	if err := d.c.acquire(by, d.writing); err != nil { // its holder may wait for the server
		return err
	}
	defer func() { <-d.writing }()
	kept, before, err := d.keep(by, data)
	if err != nil {
		return err
	}
	old, err := d.tree.Attr(store.Ino(f.fileid))
	if err == nil {
		err = d.tree.Write(store.Ino(f.fileid), off, kept)
	}
	if err != nil {
		if len(data) > 0 { // no change will release it
			d.mu.Lock()
			d.data.head = before
			d.mu.Unlock()
		}
		return err
	}
	if off == proto.AppendOffset {
		off = old.Size
	}
	if len(data) > 0 {
		d.resized(old.Ino, old.Size, off, uint64(len(data)))
	}
	return nil
}

// keep copies data to the ring, whose head was before, and waits until there is room.
func (d *delegation) keep(by Caller, data []byte) (kept []byte, before uint64, err error) {
	d.mu.Lock()
	for {
		before = d.data.head
		if kept, d.kept, err = d.data.add(data); err != nil || kept != nil || len(data) == 0 {
			d.mu.Unlock()
			return kept, before, err
		}
		if err := d.waitMoved(by); err != nil {
			return nil, before, err
		}
	}
}

func (d *delegation) read(by Caller, f *File, off uint64, buf []byte) (n int, err error) {
	a, err := d.tree.Attr(store.Ino(f.fileid))
	if err != nil || off >= a.Size {
		return 0, err
	}
	buf = buf[:min(uint64(len(buf)), a.Size-off)]
	last := d.sendAll()
	for n < len(buf) {
		var sent *ops
		r, err := d.request(by, proto.ProcRead, func(o *ops) {
			sent = o
			o.e.U64(f.fileid)
			o.e.U64(off + uint64(n))
			o.e.U32(uint32(min(len(buf)-n, proto.MaxIO)))
			o.e.U32(last)
		})
		if err != nil {
			return 0, err
		}
		got := copy(buf[n:], r.Opaque(proto.MaxIO))
		buffer.Free(sent.reply)
		if got == 0 {
			break
		}
		n += got
	}
	return n, nil
}

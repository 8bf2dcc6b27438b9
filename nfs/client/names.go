package client

import (
	"slices"
	"syscall"

	"appliance/nfs/proto"
)

// outcome returns what the reply to a request has left in v. After an error it does not look: the reply to an interrupted
// request may be arriving.
func outcome[T any](v *T, err error) (none T, _ error) {
	if err != nil {
		return none, err
	}
	return *v, nil
}

// getattr returns a file's attributes; a nil handle is the root. A request also renews the directory leases that are due.
func (c *Client) getattr(by Caller, fh []byte) (proto.Attr, error) {
	if a, ok := c.leases.attr(fh); ok {
		return a, nil
	}
	var asked ticket
	var renewed [][]byte
	var a proto.Attr
	err := c.do(by, request{func(o *ops) {
		asked, renewed = c.leases.ticket(), c.leases.due()
		for _, fh := range append([][]byte{fh}, renewed...) {
			o.putfh(fh)
			o.getattr(leasedAttrs)
		}
	}, func(r *results) (err error) {
		a, err = c.noteAttr(r, asked, fh)
		for i, failed := 0, err; failed == nil && i < len(renewed); i++ { // the server stops at one that was removed
			_, failed = c.noteAttr(r, asked, renewed[i])
		}
		return err
	}})
	return outcome(&a, err)
}

// noteAttr reads the results of a PUTFH and a GETATTR with leasedAttrs.
func (c *Client) noteAttr(r *results, asked ticket, fh []byte) (a proto.Attr, err error) {
	if err = r.putfh(); err == nil {
		a, err = r.attr()
	}
	c.leases.note(asked, fh, a)
	return a, err
}

// Statfs returns the volume's space. It asks the server, also during a delegation.
func (c *Client) Statfs(by Caller) (proto.Attr, error) { return c.rootAttr(by, proto.FSAttrs) }

// rootAttr asks the server, also during a delegation.
func (c *Client) rootAttr(by Caller, want proto.Bitmap) (proto.Attr, error) {
	var a proto.Attr
	err := c.do(by, request{func(o *ops) {
		o.putfh(nil)
		o.getattr(want)
	}, func(r *results) (err error) {
		if err = r.putfh(); err == nil {
			a, err = r.attr()
		}
		return err
	}})
	return outcome(&a, err)
}

// setattr changes attributes. f is the open file if there is one.
func (c *Client) setattr(by Caller, fh []byte, f *File, set proto.SetAttr) (proto.Attr, error) {
	if set.Mask.Has(proto.AttrSize) || set.Mask.Has(proto.AttrMtimeSet) { // data that is sent again would change both
		if err := c.commitFile(by, fh); err != nil {
			return proto.Attr{}, err
		}
	}
	var a proto.Attr
	err := c.do(by, request{func(o *ops) {
		o.putfh(fh)
		o.op(proto.OpSetattr)
		sid := proto.Anonymous
		if f != nil {
			s, err := f.state(by)
			if err == nil {
				sid = s.sid
			}
			o.lost = err == syscall.EIO && set.Mask.Has(proto.AttrSize)
		}
		sid.Encode(&o.e)
		set.Encode(&o.e)
		o.getattr(proto.FileAttrs)
	}, func(r *results) (err error) {
		if err = r.putfh(); err != nil {
			return err
		}
		if err = r.next(proto.OpSetattr); err != nil {
			return err
		}
		proto.DecodeBitmap(r.d)
		a, err = r.attr()
		return err
	}})
	return outcome(&a, err)
}

// lookup returns the attributes of dir/name.
func (c *Client) lookup(by Caller, dir []byte, name string) (proto.Attr, error) {
	if a, exists, ok := c.leases.lookup(dir, name); exists {
		return a, nil
	} else if ok {
		return a, proto.ErrNoEnt
	}
	var asked ticket
	var a proto.Attr
	leased := c.leases.has(dir) // then the name is kept, with the attributes for which it is true
	err := c.do(by, request{func(o *ops) {
		asked = c.leases.ticket()
		o.putfh(dir)
		if leased {
			o.getattr(leasedAttrs)
		}
		o.op(proto.OpLookup)
		o.e.String(name)
		o.getattr(leasedAttrs)
	}, func(r *results) (err error) {
		var d proto.Attr
		if leased {
			d, err = c.noteAttr(r, asked, dir)
		} else {
			err = r.putfh()
		}
		if err != nil {
			return err
		}
		if err = r.next(proto.OpLookup); err == proto.ErrNoEnt {
			c.leases.noteName(d, name, proto.Attr{})
		}
		if err == nil {
			a, err = r.attr()
		}
		if err == nil {
			c.leases.note(asked, a.FH, a)
			c.leases.noteName(d, name, a)
		}
		return err
	}})
	return outcome(&a, err)
}

// Node describes a file for Make: a directory, symbolic link, device, socket or FIFO.
type Node struct {
	Kind         uint32
	Target       string
	Major, Minor uint32
}

// makeNode creates a file of another kind than a regular one.
func (c *Client) makeNode(by Caller, dir []byte, name string, n Node, set proto.SetAttr) (proto.Attr, error) {
	var a proto.Attr
	err := c.do(by, request{func(o *ops) {
		o.putfh(dir)
		o.op(proto.OpCreate)
		o.e.U32(n.Kind)
		switch n.Kind {
		case proto.Lnk:
			o.e.String(n.Target)
		case proto.Blk, proto.Chr:
			o.e.U32(n.Major)
			o.e.U32(n.Minor)
		}
		o.e.String(name)
		set.Encode(&o.e)
		o.op(proto.OpGetfh)
		o.getattr(proto.FileAttrs)
	}, func(r *results) (err error) {
		if err = r.putfh(); err == nil {
			err = r.next(proto.OpCreate)
		}
		if err != nil {
			return err
		}
		r.changeInfo()
		proto.DecodeBitmap(r.d)
		if err = r.next(proto.OpGetfh); err != nil {
			return err
		}
		fh := slices.Clone(r.d.Opaque(proto.MaxFH))
		if a, err = r.attr(); err == proto.ErrStale { // removed by another host already; after ESTALE the kernel would create it again
			a, err = proto.Attr{Type: n.Kind, Fileid: uint64(inode(fh)), FH: fh, Mode: set.Mode, UID: set.UID, GID: set.GID}, nil
		}
		return err
	}})
	return outcome(&a, err)
}

// remove removes a file or an empty directory.
func (c *Client) remove(by Caller, dir []byte, name string) error {
	return c.do(by, request{func(o *ops) {
		o.putfh(dir)
		o.op(proto.OpRemove)
		o.e.String(name)
	}, func(r *results) error {
		if err := r.putfh(); err != nil {
			return err
		}
		return r.next(proto.OpRemove)
	}})
}

// rename renames a file and replaces an existing one.
func (c *Client) rename(by Caller, dir []byte, name string, dir2 []byte, name2 string) error {
	return c.do(by, request{func(o *ops) {
		o.putfh(dir)
		o.op(proto.OpSavefh)
		o.putfh(dir2)
		o.op(proto.OpRename)
		o.e.String(name)
		o.e.String(name2)
	}, func(r *results) error { return twoHandles(r, proto.OpRename) }})
}

func twoHandles(r *results, op uint32) error {
	if err := r.putfh(); err != nil {
		return err
	}
	if err := r.next(proto.OpSavefh); err != nil {
		return err
	}
	if err := r.putfh(); err != nil {
		return err
	}
	return r.next(op)
}

// link adds a name for a file and returns its attributes.
func (c *Client) link(by Caller, fh, dir []byte, name string) (proto.Attr, error) {
	var a proto.Attr
	err := c.do(by, request{func(o *ops) {
		o.putfh(fh)
		o.op(proto.OpSavefh)
		o.putfh(dir)
		o.op(proto.OpLink)
		o.e.String(name)
		o.op(proto.OpRestorefh)
		o.getattr(proto.FileAttrs)
	}, func(r *results) (err error) {
		if err = twoHandles(r, proto.OpLink); err != nil {
			return err
		}
		r.changeInfo()
		if err = r.next(proto.OpRestorefh); err == nil {
			a, err = r.attr()
		}
		return err
	}})
	return outcome(&a, err)
}

// readlink reads a symbolic link.
func (c *Client) readlink(by Caller, fh []byte) (string, error) {
	var target string
	err := c.do(by, request{func(o *ops) {
		o.putfh(fh)
		o.op(proto.OpReadlink)
	}, func(r *results) error {
		if err := r.putfh(); err != nil {
			return err
		}
		if err := r.next(proto.OpReadlink); err != nil {
			return err
		}
		target = r.d.String(proto.MaxTarget)
		return r.d.Err()
	}})
	return outcome(&target, err)
}

// Entry is one name of a directory listing.
type Entry struct {
	Cookie uint64
	Name   string
	Attr   proto.Attr // type and fileid only
}

// readdirBytes is the size of one part of a directory listing.
const readdirBytes = 64 << 10

// readdir returns entries after cookie (0: from the start); end means that there are no more.
func (c *Client) readdir(by Caller, dir []byte, cookie uint64) ([]Entry, bool, error) {
	var entries []Entry
	var end bool
	err := c.do(by, request{func(o *ops) {
		o.putfh(dir)
		o.op(proto.OpReaddir)
		o.e.U64(cookie)
		o.e.U64(0)
		o.e.U32(readdirBytes)
		o.e.U32(readdirBytes)
		proto.Bits(proto.AttrType, proto.AttrFileid).Encode(&o.e)
	}, func(r *results) error {
		if err := r.putfh(); err != nil {
			return err
		}
		if err := r.next(proto.OpReaddir); err != nil {
			return err
		}
		r.d.U64()
		entries = nil
		for r.d.Bool() && r.d.Err() == nil {
			entries = append(entries, Entry{r.d.U64(), r.d.String(proto.MaxName), proto.DecodeAttr(r.d)})
		}
		end = r.d.Bool()
		return r.d.Err()
	}})
	if err != nil {
		return nil, false, err
	}
	return entries, end, nil
}

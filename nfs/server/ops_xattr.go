package server

import (
	"slices"

	"appliance/nfs/proto"
	"appliance/nfs/store"
)

// These operations are of NFSv4.2 (RFC 8276).

func (c *compound) xattrName() (string, proto.Status) {
	name := c.d.String(proto.MaxTarget)
	switch {
	case c.d.Err() != nil:
		return "", proto.ErrBadXDR
	case name == "" || len(name) > proto.MaxName:
		return "", proto.ErrInval
	}
	return name, proto.OK
}

// xattrs returns the extended attributes of the current file if the caller has some permissions for it.
func (c *compound) xattrs(needs uint32) ([]store.Xattr, proto.Status) {
	a, st := c.attr()
	switch {
	case st != proto.OK:
		return nil, st
	case !c.may(a, needs):
		return nil, proto.ErrAccess
	}
	all, err := c.x.vol.Xattrs(c.cur)
	return all, c.fail(err)
}

func opGetxattr(c *compound) proto.Status {
	name, st := c.xattrName()
	if st != proto.OK {
		return st
	}
	all, st := c.xattrs(4)
	if st != proto.OK {
		return st
	}
	i := slices.IndexFunc(all, func(x store.Xattr) bool { return x.Name == name })
	if i < 0 {
		return proto.ErrNoXattr
	}
	c.e.String(all[i].Value)
	return proto.OK
}

// opListxattrs always returns all names: they are short.
func opListxattrs(c *compound) proto.Status {
	cookie, maxcount := c.d.U64(), c.d.U32()
	if c.d.Err() != nil {
		return proto.ErrBadXDR
	}
	all, st := c.xattrs(0) // as on a disk; ls -l asks for those of all files
	switch {
	case st != proto.OK:
		return st
	case cookie != 0:
		return proto.ErrBadCookie
	}
	at := c.e.Len()
	c.e.U64(0)
	c.e.U32(uint32(len(all)))
	for _, x := range all {
		c.e.String(x.Name)
	}
	c.e.Bool(true)
	if c.e.Len()-at > int(maxcount) {
		return proto.ErrTooSmall
	}
	return proto.OK
}

func opSetxattr(c *compound) proto.Status {
	how := c.d.U32()
	name, st := c.xattrName()
	value := c.d.String(proto.MaxIO)
	switch {
	case c.d.Err() != nil:
		return proto.ErrBadXDR
	case how > proto.XattrReplace:
		return proto.ErrInval
	case st != proto.OK:
		return st
	}
	return c.setXattr(store.Xattr{Name: name, Value: value}, how)
}

func opRemovexattr(c *compound) proto.Status {
	name, st := c.xattrName()
	if st != proto.OK {
		return st
	}
	return c.setXattr(store.Xattr{Name: name}, proto.XattrRemove)
}

func (c *compound) setXattr(x store.Xattr, how uint32) proto.Status {
	a, st := c.attr()
	if st != proto.OK {
		return st
	}
	if _, done := c.x.vol.Done(c.currentOrigin()); !done {
		if !c.may(a, 2) {
			return proto.ErrAccess
		}
		defer c.awaitLeases(changeOf{in: a})()
		lsn, err := c.x.vol.SetXattr(c.cur, x, how, c.currentOrigin())
		c.waitFor(lsn)
		if err != nil {
			return c.fail(err)
		}
	}
	c.changeInfo(a.Change, c.wait)
	return proto.OK
}

package client

import (
	"syscall"

	"appliance/nfs/proto"
	"appliance/nfs/store"
)

// Extended attributes are those of RFC 8276, which our server takes in any minor version. Their names have no prefix
// "user.", and must have 1 to proto.MaxName bytes.

// GetXattr returns the value of an extended attribute. A missing one is ENODATA or proto.ErrNoXattr.
func (c *Client) GetXattr(by Caller, fh []byte, name string) (string, error) {
	return do1(c, by, func(d *delegation) (string, error) {
		all, err := d.tree.Xattrs(inode(fh))
		if err != nil {
			return "", err
		}
		for _, x := range all {
			if x.Name == name {
				return x.Value, nil
			}
		}
		return "", syscall.ENODATA
	}, func() (string, error) {
		var value string
		return outcome(&value, c.do(by, xattrRequest(fh, proto.OpGetxattr,
			func(o *ops) { o.e.String(name) },
			func(r *results) { value = r.d.String(proto.MaxTarget) })))
	})
}

// ListXattrs returns the names of a file's extended attributes.
func (c *Client) ListXattrs(by Caller, fh []byte) ([]string, error) {
	return do1(c, by, func(d *delegation) (names []string, err error) {
		all, err := d.tree.Xattrs(inode(fh))
		for _, x := range all {
			names = append(names, x.Name)
		}
		return names, err
	}, func() ([]string, error) {
		var names []string
		return outcome(&names, c.do(by, xattrRequest(fh, proto.OpListxattrs, func(o *ops) {
			o.e.U64(0)
			o.e.U32(proto.MaxIO) // so one reply has them all
		}, func(r *results) {
			r.d.U64()
			names = make([]string, r.d.Count(proto.MaxTarget, 4))
			for i := range names {
				names[i] = r.d.String(proto.MaxName)
			}
		})))
	})
}

// SetXattr sets or removes an extended attribute; how is a proto.Xattr constant. For limits see [store.Tree.SetXattr].
func (c *Client) SetXattr(by Caller, fh []byte, name, value string, how uint32) error {
	return do0(c, by, func(d *delegation) error {
		if err := d.admit(by); err != nil {
			return err
		}
		_, err := d.tree.SetXattr(inode(fh), store.Xattr{Name: name, Value: value}, how, store.Origin{})
		return err
	}, func() error {
		if how == proto.XattrRemove {
			return c.do(by, xattrRequest(fh, proto.OpRemovexattr, func(o *ops) { o.e.String(name) }, (*results).changeInfo))
		}
		return c.do(by, xattrRequest(fh, proto.OpSetxattr, func(o *ops) {
			o.e.U32(how)
			o.e.String(name)
			o.e.String(value)
		}, (*results).changeInfo))
	})
}

// xattrRequest returns a request with one operation. parse is called if that has succeeded.
func xattrRequest(fh []byte, op uint32, args func(*ops), parse func(*results)) request {
	return request{func(o *ops) {
		o.putfh(fh)
		o.op(op)
		args(o)
	}, func(r *results) error {
		err := r.putfh()
		if err == nil {
			err = r.optional(op)
		}
		if err == nil {
			parse(r)
		}
		return err
	}}
}

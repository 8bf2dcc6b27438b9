package store

import (
	"slices"
	"syscall"

	"appliance/nfs/proto"
	"appliance/nfs/xdr"
)

// Extended attributes are where symbolic links have their target, in snapshots too: releases that do not
// know them read such volumes, and keep the attributes.

// Xattr is an extended attribute of a file or directory.
type Xattr struct{ Name, Value string }

func (n *inode) hasXattrs() bool { return n.Kind == proto.Reg || n.Kind == proto.Dir }

func (n *inode) xattrs() (out []Xattr) {
	if !n.hasXattrs() {
		return nil
	}
	for d := xdr.NewDecoder([]byte(n.target)); d.Len() > 0 && d.Err() == nil; {
		out = append(out, Xattr{d.String(proto.MaxName), d.String(proto.MaxTarget)})
	}
	return out
}

// Xattrs returns the extended attributes of an inode.
func (v *Tree) Xattrs(ino Ino) ([]Xattr, error) {
	v.mu.RLock()
	defer v.mu.RUnlock()
	n, err := v.get(ino)
	if err != nil {
		return nil, err
	}
	return n.xattrs(), nil
}

// SetXattr sets an extended attribute. how is a proto.Xattr constant. All of an inode together have at most
// proto.MaxTarget bytes; more is E2BIG. At the FileLimit, more than it has is ENOSPC.
func (v *Tree) SetXattr(ino Ino, x Xattr, how uint32, o Origin) (lsn uint64, err error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	n, err := v.get(ino)
	if err != nil {
		return 0, err
	}
	all := n.xattrs()
	i := slices.IndexFunc(all, func(old Xattr) bool { return old.Name == x.Name })
	switch {
	case !n.hasXattrs():
		return 0, syscall.EPERM
	case how == proto.XattrCreate && i >= 0:
		return 0, syscall.EEXIST
	case (how == proto.XattrReplace || how == proto.XattrRemove) && i < 0:
		return 0, syscall.ENODATA
	}
	if i >= 0 {
		all = slices.Delete(all, i, i+1)
	}
	if how != proto.XattrRemove {
		all = append(all, x)
	}
	var e xdr.Encoder
	for _, x := range all {
		e.String(x.Name)
		e.String(x.Value)
	}
	if e.Len() > proto.MaxTarget {
		return 0, syscall.E2BIG
	}
	if e.Len() > len(n.target) {
		err = v.roomInTable(uint64(e.Len()))
	} else if how != proto.XattrRemove {
		err = v.room(uint64(e.Len()))
	}
	if err != nil {
		return 0, err
	}
	return v.commit(&Record{Op: OpSetAttr, Time: v.now(), Ino: ino, Origin: o, Target: string(e.B),
		Set: proto.SetAttr{Mask: proto.Bits(proto.AttrXattrSupport)}})
}

package mount

import (
	"strings"
	"syscall"

	"appliance/nfs/proto"

	"github.com/hanwen/go-fuse/v2/fuse"
)

// userPrefix begins the names of all extended attributes that NFS has, see xattr(7). The kernel checks who may use them.
// Others, for which it asks before a write, are refused without the server.
const userPrefix = "user."

// xattrIn begins the requests that set, get and list attributes. Size is that of the value, or of the room for the reply.
type xattrIn struct {
	fuse.InHeader
	Size, Flags uint32
}

// xattrOf returns the server's handle of a node, and its name of an attribute.
func (fs *fileSystem) xattrOf(ino uint64, name string) ([]byte, string, error) {
	name, user := strings.CutPrefix(name, userPrefix)
	fh, ok := fs.fh(ino)
	switch {
	case !user:
		return nil, "", syscall.EOPNOTSUPP
	case name == "":
		return nil, "", syscall.EINVAL
	case !ok:
		return nil, "", syscall.ESTALE
	}
	return fh, name, nil
}

func (fs *fileSystem) GetXattr(cancel <-chan struct{}, h *fuse.InHeader, name string) (value string, st fuse.Status) {
	fh, name, err := fs.xattrOf(h.NodeId, name)
	if err == nil {
		value, err = fs.c.GetXattr(wait(cancel, h), fh, name)
	}
	return value, fs.xattrStatus(h, err, fuse.ENODATA)
}

// ListXattr returns names that each end with a zero byte.
func (fs *fileSystem) ListXattr(cancel <-chan struct{}, h *fuse.InHeader) (string, fuse.Status) {
	fh, ok := fs.fh(h.NodeId)
	if !ok {
		return "", fuse.Status(syscall.ESTALE)
	}
	names, err := fs.c.ListXattrs(wait(cancel, h), fh)
	var list strings.Builder
	for _, name := range names {
		list.WriteString(userPrefix + name + "\x00")
	}
	return list.String(), fs.xattrStatus(h, err, fuse.OK)
}

// xattrStatus is statusOfNode, but none for what is open and removed, see removedAttr: that has no attributes.
func (fs *fileSystem) xattrStatus(h *fuse.InHeader, err error, none fuse.Status) fuse.Status {
	st := fs.statusOfNode(h, err)
	if st == fuse.Status(syscall.ESTALE) && fs.removedAttr(h.NodeId, new(fuse.Attr)) == fuse.OK {
		return none
	}
	return st
}

// SetXattr relies on XATTR_CREATE and XATTR_REPLACE having the same values in NFS.
func (fs *fileSystem) SetXattr(cancel <-chan struct{}, in *xattrIn, name, value string) fuse.Status {
	if in.Flags > proto.XattrReplace {
		return fuse.EINVAL
	}
	return fs.changeXattr(cancel, &in.InHeader, name, value, in.Flags)
}

func (fs *fileSystem) RemoveXattr(cancel <-chan struct{}, h *fuse.InHeader, name string) fuse.Status {
	return fs.changeXattr(cancel, h, name, "", proto.XattrRemove)
}

func (fs *fileSystem) changeXattr(cancel <-chan struct{}, h *fuse.InHeader, name, value string, how uint32) fuse.Status {
	fh, name, err := fs.xattrOf(h.NodeId, name)
	if err == nil {
		err = fs.c.SetXattr(wait(cancel, h), fh, name, value, how)
	}
	if how == proto.XattrReplace || how == proto.XattrRemove {
		return fs.xattrStatus(h, err, fuse.ENODATA)
	}
	return fs.xattrStatus(h, err, fuse.OK)
}

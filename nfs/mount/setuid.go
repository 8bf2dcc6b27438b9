package mount

import (
	"appliance/nfs/client"
	"appliance/nfs/proto"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// From Linux 5.11 on, setuid bits are cleared here (FUSE_HANDLE_KILLPRIV_V2). If that were left to the kernel, it would ask
// for the extended attribute security.capability before each write. So it asks only before a change of size or owner, and
// before the first write after it has got new attributes.

func (fs *fileSystem) noteMode(a *proto.Attr) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if n := fs.nodes[a.Fileid]; n != nil {
		n.setuid = proto.SetuidBits(a.Mode) != 0
	}
}

// knownSetuid returns the server's handle of a node, and whether its last known mode has setuid bits.
func (fs *fileSystem) knownSetuid(ino uint64) (fh []byte, setuid bool) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if n := fs.nodes[ino]; n != nil {
		return n.fh, n.setuid
	}
	return nil, false
}

// keepsSetuid reports whether the caller of a request has CAP_FSETID. Other users than root have it only in a user namespace
// of their own, where it does not count.
func keepsSetuid(h *fuse.InHeader) bool {
	var caps [2]unix.CapUserData
	return h.Uid == 0 && h.Pid != 0 &&
		unix.Capget(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3, Pid: int32(h.Pid)}, &caps[0]) == nil &&
		caps[0].Effective&(1<<unix.CAP_FSETID) != 0
}

// withoutSetuid adds to a change of owner or size that the setuid bits are cleared. The kernel asks for that whatever the mode is.
// As for a write, a truncation relies on the last known one; a new owner must not get bits that another host has set since.
func (fs *fileSystem) withoutSetuid(by client.Caller, ino uint64, set *proto.SetAttr) error {
	fh, setuid := fs.knownSetuid(ino)
	owner := set.Mask.Has(proto.AttrOwner) || set.Mask.Has(proto.AttrGroup)
	if !setuid && !owner || set.Mask.Has(proto.AttrMode) {
		return nil
	}
	a, err := fs.c.Getattr(by, fh)
	if err == nil && proto.SetuidBits(a.Mode) != 0 {
		set.Mask.Set(proto.AttrMode)
		set.Mode = a.Mode &^ proto.SetuidBits(a.Mode)
	}
	return err
}

// clearSetuid clears the setuid bits of a file before a write.
func (fs *fileSystem) clearSetuid(by client.Caller, h *handle) error {
	fh, setuid := fs.knownSetuid(h.ino)
	if !setuid {
		return nil
	}
	a, err := fs.c.Getattr(by, fh)
	if err == nil && proto.SetuidBits(a.Mode) != 0 {
		a, err = fs.c.Setattr(by, fh, h.f, proto.SetAttr{Mask: proto.Bits(proto.AttrMode), Mode: a.Mode &^ proto.SetuidBits(a.Mode)})
		fs.kernel.drop(h.ino, -1, 0) // only the attributes
	}
	if err == nil {
		fs.noteMode(&a)
	}
	return err
}

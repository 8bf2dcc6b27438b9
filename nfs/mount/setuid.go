package mount

import (
	"syscall"

	"appliance/nfs/client"
	"appliance/nfs/proto"
)

// From Linux 5.11 on, setuid bits are cleared here (FUSE_HANDLE_KILLPRIV_V2). If that were left to the kernel, it would ask
// for the extended attribute security.capability before each write.

// setuidBits returns the bits of a mode that a write without CAP_FSETID clears: S_ISUID, and S_ISGID if the group may
// execute the file.
func setuidBits(mode uint32) uint32 {
	if mode&syscall.S_IXGRP == 0 {
		return mode & syscall.S_ISUID
	}
	return mode & (syscall.S_ISUID | syscall.S_ISGID)
}

func (fs *fileSystem) noteMode(a *proto.Attr) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if n := fs.nodes[a.Fileid]; n != nil {
		n.setuid = setuidBits(a.Mode) != 0
	}
}

// withoutSetuid adds to a change of owner or size that the setuidBits are cleared.
func (fs *fileSystem) withoutSetuid(by client.Caller, fh []byte, set *proto.SetAttr) error {
	a, err := fs.c.Getattr(by, fh)
	if err == nil && setuidBits(a.Mode) != 0 && !set.Mask.Has(proto.AttrMode) {
		set.Mask.Set(proto.AttrMode)
		set.Mode = a.Mode &^ setuidBits(a.Mode)
	}
	return err
}

// clearSetuid clears the setuidBits of a file before a write.
func (fs *fileSystem) clearSetuid(by client.Caller, h *handle) error {
	fs.mu.Lock()
	n := fs.nodes[h.ino]
	setuid := n != nil && n.setuid
	fs.mu.Unlock()
	if !setuid {
		return nil
	}
	a, err := fs.c.Getattr(by, n.fh)
	if err == nil && setuidBits(a.Mode) != 0 {
		a, err = fs.c.Setattr(by, n.fh, h.f, proto.SetAttr{Mask: proto.Bits(proto.AttrMode), Mode: a.Mode &^ setuidBits(a.Mode)})
		fs.kernel.drop(h.ino, -1, 0) // only the attributes
	}
	if err == nil {
		fs.noteMode(&a)
	}
	return err
}

package mount

import (
	"syscall"

	"appliance/nfs/client"
	"appliance/nfs/proto"
)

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

// clearSetuid clears the setuidBits of a file before a direct write. For cached writes the kernel does it.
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

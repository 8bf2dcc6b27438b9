package shell

import (
	"io/fs"
	"syscall"
)

// Linked is what a Tree other than Dir returns for a file that has several names.
type Linked struct {
	fs.FileInfo
	Inode uint64 // its number, the same for all names
}

// inode identifies a file and its content. The number alone may be that of another file a moment later.
type inode struct {
	device, number uint64
	size, modified int64
}

// inodeOf returns what all names of a file have in common, and whether it has several.
func inodeOf(info fs.FileInfo) (id inode, several bool) {
	id = inode{size: info.Size(), modified: info.ModTime().UnixNano()}
	if st, ok := info.Sys().(*syscall.Stat_t); ok {
		id.device, id.number = st.Dev, st.Ino
		return id, st.Nlink > 1
	}
	l, several := info.(Linked)
	id.number = l.Inode
	return id, several
}

// linked reports whether a file has other names, too.
func linked(info fs.FileInfo) bool {
	_, several := inodeOf(info)
	return several
}

const (
	maxFirstNames = 64 << 20 // bytes of memory; later files are copied once for each name
	perFirstName  = 100      // bytes besides the name
)

// firstNames has the paths in an archive of the files with several names. The zero value is empty.
type firstNames struct {
	paths map[inode]string
	bytes int
}

// of returns the path under which the archive has a file already. Otherwise it returns "", and takes name for that path.
func (n *firstNames) of(info fs.FileInfo, name string) string {
	id, several := inodeOf(info)
	if !several || id.size == 0 { // with several names, an empty one would be replaced: see mayBeMountPoint
		return ""
	}
	first, known := n.paths[id]
	if !known && n.bytes < maxFirstNames {
		if n.paths == nil {
			n.paths = map[inode]string{}
		}
		n.paths[id] = name
		n.bytes += perFirstName + len(name)
	}
	return first
}

package store

import (
	"iter"
	"strings"
	"sync"
)

// paths returns each path that some files have, beginning with a slash. It goes through all directories, since only those
// know their parent.
func (t *Table) paths(files map[Ino]bool) iter.Seq2[Ino, string] {
	return func(yield func(Ino, string) bool) {
		type open struct {
			name string
			left []*DirEntry
		}
		for dirs := []open{{"", t.inodes[Root].dir.order}}; len(dirs) > 0; {
			d := &dirs[len(dirs)-1]
			if len(d.left) == 0 {
				dirs = dirs[:len(dirs)-1]
				continue
			}
			e := d.left[0]
			d.left = d.left[1:]
			if n := t.inodes[e.Ino]; n != nil && n.dir != nil { // a removed entry has no inode
				dirs = append(dirs, open{e.Name, n.dir.order})
			} else if files[e.Ino] {
				var path strings.Builder
				for _, d := range dirs {
					path.WriteString(d.name + "/")
				}
				if !yield(e.Ino, path.String()+e.Name) {
					return
				}
			}
		}
	}
}

// resolve returns the inode at one of paths; 0: there is none.
func (t *Table) resolve(path string) Ino {
	ino := Root
	for name := range strings.SplitSeq(strings.TrimPrefix(path, "/"), "/") {
		dir := t.inodes[ino].dir
		if dir == nil || dir.names[name] == nil {
			return 0
		}
		ino = dir.names[name].Ino
	}
	return ino
}

// pathCache remembers where the files of the last search were, because a search holds up all changes of a large volume.
// Safe for concurrent use.
type pathCache struct {
	mu    sync.Mutex
	paths map[Ino]string
}

// find returns one path for each of the files that has any. The caller must not modify the result.
func (c *pathCache) find(t *Table, files iter.Seq[Ino]) map[Ino]string {
	c.mu.Lock()
	defer c.mu.Unlock()
	found, missing := map[Ino]string{}, map[Ino]bool{}
	for ino := range files {
		if path := c.paths[ino]; t.resolve(path) == ino {
			found[ino] = path
		} else if n := t.inodes[ino]; n != nil && n.Nlink > 0 {
			missing[ino] = true
		}
	}
	if len(missing) > 0 {
		for ino, path := range t.paths(missing) {
			found[ino] = path
			if delete(missing, ino); len(missing) == 0 {
				break
			}
		}
	}
	c.paths = found
	return found
}

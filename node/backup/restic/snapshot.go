package restic

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"time"
)

// Snapshot is one backup.
type Snapshot struct {
	ID       ID        `json:"-"`
	Time     time.Time `json:"time"`
	Tree     ID        `json:"tree"`
	Paths    []string  `json:"paths"`
	Hostname string    `json:"hostname,omitempty"`
	Username string    `json:"username,omitempty"`
	Tags     []string  `json:"tags,omitempty"`
	Program  string    `json:"program_version,omitempty"`
}

// node is an entry of a directory.
type node struct {
	Name    string      `json:"name"`
	Type    string      `json:"type"` // "file", "dir", or a kind of file that we do not write
	Mode    fs.FileMode `json:"mode,omitempty"`
	ModTime time.Time   `json:"mtime"`
	Access  time.Time   `json:"atime"`
	Change  time.Time   `json:"ctime"`
	UID     uint32      `json:"uid"`
	GID     uint32      `json:"gid"`
	Size    int64       `json:"size,omitempty"`
	Links   uint64      `json:"links,omitempty"`
	Content []ID        `json:"content"`
	Subtree *ID         `json:"subtree,omitempty"`
}

type directory struct {
	Nodes []node `json:"nodes"`
}

// maxDepth limits nested directories.
const maxDepth = 1000

// Prepare stores all that a snapshot with files needs, which are named by paths without a leading slash. It returns
// the Snapshot for Check and Commit.
func (r *Repository) Prepare(ctx context.Context, s Snapshot, files map[string]File) (Snapshot, error) {
	if err := r.readIndex(ctx); err != nil {
		return s, err
	}
	root, err := r.saveTree(ctx, s.Time, files)
	if err != nil {
		return s, err
	}
	s.Tree = root
	// The order matters: what a file refers to must be there.
	if err := cmp.Or(r.flush(ctx, data), r.flush(ctx, tree)); err != nil {
		return s, err
	}
	return s, r.flushIndex(ctx)
}

// Commit adds a snapshot of Prepare to the repository, and returns it with its ID.
func (r *Repository) Commit(ctx context.Context, s Snapshot) (_ Snapshot, err error) {
	if err := r.stillLocked(ctx); err != nil {
		return s, err
	}
	if s.ID, err = r.saveDocument(ctx, snapshotDir, s); err != nil {
		return s, err
	}
	r.seen[snapshotDir+"/"+s.ID.String()] = s.ID
	return s, r.present(ctx)
}

// saveTree stores a directory and those below.
func (r *Repository) saveTree(ctx context.Context, at time.Time, files map[string]File) (ID, error) {
	below := map[string]map[string]File{} // by directory
	var d directory
	for _, path := range slices.Sorted(maps.Keys(files)) {
		f := files[path]
		if name, rest, nested := strings.Cut(path, "/"); nested {
			if below[name] == nil {
				below[name] = map[string]File{}
			}
			below[name][rest] = f
			continue
		}
		d.Nodes = append(d.Nodes, node{Name: path, Type: "file", Mode: 0o600, Size: f.Size, Links: 1, Content: append([]ID{}, f.Pieces...)})
	}
	for name, files := range below {
		id, err := r.saveTree(ctx, at, files)
		if err != nil {
			return id, err
		}
		d.Nodes = append(d.Nodes, node{Name: name, Type: "dir", Mode: fs.ModeDir | 0o700, Subtree: &id})
	}
	for i := range d.Nodes {
		d.Nodes[i].ModTime, d.Nodes[i].Access, d.Nodes[i].Change = at, at, at
	}
	slices.SortFunc(d.Nodes, func(a, b node) int { return cmp.Compare(a.Name, b.Name) })
	raw, err := json.Marshal(d)
	if err != nil {
		return ID{}, err
	}
	if len(raw) > maxDocument {
		return ID{}, errors.New("the volumes are too large for one backup: at most 5 TiB of data, or 2 TiB of zeros")
	}
	return r.save(ctx, tree, raw)
}

// Snapshots returns all snapshots, the oldest first. If files are damaged, it returns the others with ErrDamaged.
func (r *Repository) Snapshots(ctx context.Context) ([]Snapshot, error) {
	return r.snapshots(ctx, false)
}

// snapshots is Snapshots. With the exclusive lock nobody else removes one, so it is an error if one is listed and missing.
func (r *Repository) snapshots(ctx context.Context, exclusive bool) ([]Snapshot, error) {
	files, err := r.storage.List(ctx, snapshotDir)
	if err != nil {
		return nil, err
	}
	listed := map[string]bool{}
	for _, f := range files {
		if id, ok := f.id(); ok {
			listed[f.Name], r.seen[f.Name] = true, id
		}
	}
	var out []Snapshot
	var damage error
	for name, id := range r.seen {
		s := Snapshot{}
		switch err := r.loadDocument(ctx, name, &s); {
		case errors.Is(err, fs.ErrNotExist) && exclusive && listed[name]:
			return nil, fmt.Errorf("%s is listed, but cannot be read: %v", name, err)
		case errors.Is(err, fs.ErrNotExist): // removed meanwhile
			delete(r.seen, name)
		case errors.Is(err, ErrDamaged):
			damage = fmt.Errorf("%w (delete that file)", err)
		case err != nil:
			return nil, err
		default:
			s.ID = id
			out = append(out, s)
		}
	}
	slices.SortFunc(out, func(a, b Snapshot) int { return cmp.Or(a.Time.Compare(b.Time), slices.Compare(a.ID[:], b.ID[:])) })
	return out, damage
}

// Files returns the files of a snapshot by path.
func (r *Repository) Files(ctx context.Context, s Snapshot) (map[string]File, error) {
	out := map[string]File{}
	return out, r.walk(ctx, s.Tree, "", 0, func(path string, n *node) bool {
		if n.Type == "file" {
			out[path] = File{Size: n.Size, Pieces: n.Content}
		}
		return true
	})
}

// walk calls visit for everything below a directory. It enters directories for which visit returns
// true.
func (r *Repository) walk(ctx context.Context, id ID, prefix string, depth int, visit func(path string, n *node) bool) error {
	raw, err := r.load(ctx, id)
	if err != nil {
		return err
	}
	var d directory
	if err := json.Unmarshal(raw, &d); err != nil {
		return damaged("directory "+id.String(), err)
	}
	if depth > maxDepth {
		return damaged("directory "+id.String(), errors.New("it is nested too deeply"))
	}
	for i := range d.Nodes {
		n := &d.Nodes[i]
		path := prefix + n.Name
		if !visit(path, n) || n.Subtree == nil {
			continue
		}
		if err := r.walk(ctx, *n.Subtree, path+"/", depth+1, visit); err != nil {
			return err
		}
	}
	return nil
}

package build

import (
	"archive/tar"
	"compress/gzip"
	"errors"
	"io"
	"maps"
	"path"
	"strings"

	"appliance/registry"
)

// directories has the directories of an image, and the symbolic links that may lead to them, by their relative names.
type directories map[string]tar.Header

// read adds those of the next layer. It skips layers that are not compressed with gzip.
func (dirs directories) read(from *Layout, layer registry.Descriptor) error {
	if layer.MediaType != mediaLayer {
		return nil
	}
	f, err := from.Open(layer.Digest)
	if err != nil {
		return err
	}
	defer f.Close()
	z, err := gzip.NewReader(f)
	if errors.Is(err, gzip.ErrHeader) {
		return nil
	} else if err != nil {
		return err
	}
	added, emptied := directories{}, map[string]bool{}
	for files := tar.NewReader(z); ; {
		h, err := files.Next()
		if err == io.EOF {
			break
		} else if err != nil {
			return err
		}
		name := path.Clean("/" + h.Name)[1:]
		dir, base := path.Split(name)
		if gone := dir + strings.TrimPrefix(base, ".wh."); base == ".wh..wh..opq" {
			emptied[path.Dir(name)] = true
		} else if _, ok := dirs[gone]; ok && h.Typeflag != tar.TypeDir { // it is replaced, or removed by a whiteout
			emptied[gone] = true
			delete(dirs, gone)
		}
		if h.Typeflag == tar.TypeDir || h.Typeflag == tar.TypeSymlink {
			added[name] = *h
		}
	}
	maps.DeleteFunc(dirs, func(name string, _ tar.Header) bool {
		for name != "." {
			if name = path.Dir(name); emptied[name] {
				return true
			}
		}
		return false
	})
	maps.Copy(dirs, added)
	return nil
}

// has reports whether there is a directory of that name, and not just a link to one.
func (dirs directories) has(name string) bool {
	return name == "" || dirs[name].Typeflag == tar.TypeDir
}

// maxLinks is how many symbolic links Linux follows in a path.
const maxLinks = 40

// resolve returns a name without the links in it that lead to directories, such as /bin on Debian. A layer that had a
// directory of their name would replace them.
func (dirs directories) resolve(name string) string {
	links := maxLinks
	var walk func(at, rest string) string
	walk = func(at, rest string) string {
		if path.IsAbs(rest) {
			at = ""
		}
		for part := range strings.SplitSeq(rest, "/") {
			next := path.Join("/", at, part)[1:]
			if h := dirs[next]; h.Typeflag == tar.TypeSymlink && links > 0 {
				links--
				if target := walk(at, h.Linkname); dirs.has(target) {
					next = target
				}
			}
			at = next
		}
		return at
	}
	return walk("", name)
}

// resolveParent is resolve for a file, which replaces a link of its name.
func (dirs directories) resolveParent(name string) string {
	return path.Join(dirs.resolve(path.Dir(name)), path.Base(name))
}

package compose

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/compose-spec/compose-go/v2/template"
	"go.yaml.in/yaml/v4"
)

// verbatim hands compose-go copies of the files in which values are quoted that YAML would
// change: the environment variable ZIP: 01234 would arrive as 668, and 1.10 as 1.1. Files
// without such values are read where they are. It is a loader.ResourceLoader for the copies,
// since these have to be read as if they were in the directory of the original.
type verbatim struct {
	dir    string                           // for the copies
	lookup func(name string) (string, bool) // variables in the paths of included files
	copies map[string]string                // by the path of the original, which is its own copy if it needs none
	homes  map[string]string                // directory of the original, by the path of the copy
}

func (v *verbatim) Accept(path string) bool { return v.homes[path] != "" }

func (v *verbatim) Load(_ context.Context, path string) (string, error) { return path, nil }

func (v *verbatim) Dir(path string) string { return v.homes[path] }

// file returns the path to read instead of a compose file. Relative paths in it are relative
// to home. A file that cannot be read or parsed is left to compose-go, which says why.
func (v *verbatim) file(path, home string) (string, error) {
	if copied, ok := v.copies[path]; ok {
		return copied, nil
	}
	v.copies[path] = path // also while it is being read: files may include each other
	raw, err := readFile(path)
	if err != nil {
		return path, nil
	}
	var out bytes.Buffer
	changed := false
	enc := yaml.NewEncoder(&out)
	for dec := yaml.NewDecoder(bytes.NewReader(raw)); ; {
		var doc yaml.Node
		err := dec.Decode(&doc)
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return path, nil
		}
		changed = quote(&doc) || changed
		redirected, err := v.redirect(&doc, home)
		if err != nil {
			return "", err
		}
		changed = changed || redirected
		if err := enc.Encode(&doc); err != nil {
			return path, nil
		}
	}
	if !changed {
		return path, nil
	}
	copied, err := v.write(out.Bytes())
	if err != nil {
		return "", err
	}
	v.copies[path], v.homes[copied] = copied, home
	return copied, nil
}

func (v *verbatim) write(raw []byte) (path string, err error) {
	f, err := os.CreateTemp(v.dir, "compose-*.yaml")
	if err != nil {
		return "", err
	}
	_, err = f.Write(raw)
	return f.Name(), errors.Join(err, f.Close())
}

// quote makes strings of the plain values that would be printed in another way than they are
// written, and reports whether there are any.
func quote(n *yaml.Node) (changed bool) {
	for i, c := range n.Content {
		if n.Kind == yaml.MappingNode && i%2 == 0 {
			continue
		}
		if c.Kind != yaml.ScalarNode {
			changed = quote(c) || changed
			continue
		}
		const quoted = yaml.SingleQuotedStyle | yaml.DoubleQuotedStyle | yaml.LiteralStyle | yaml.FoldedStyle | yaml.TaggedStyle
		var value any
		lost := c.Value == "<<" // findings/yaml-drops-merge-sign-as-value.sh
		if c.Style&quoted != 0 || !lost && (c.Decode(&value) != nil || value == nil || fmt.Sprint(value) == c.Value) {
			continue
		}
		c.Style, c.Tag, changed = yaml.DoubleQuotedStyle, "!!str", true
	}
	return changed
}

// redirect replaces the paths of included and extended files by those of their copies, and
// reports whether there are any.
func (v *verbatim) redirect(doc *yaml.Node, home string) (changed bool, err error) {
	if len(doc.Content) == 0 {
		return false, nil
	}
	top := doc.Content[0]
	if list := field(top, "include"); list != nil && list.Kind == yaml.SequenceNode {
		for i := range list.Content {
			one, err := v.include(list.Content[i], home)
			if err != nil {
				return false, err
			}
			if one != nil {
				list.Content[i], changed = one, true
			}
		}
	}
	services := field(top, "services")
	if services == nil {
		return changed, nil
	}
	for _, s := range services.Content {
		file := field(field(s, "extends"), "file")
		if file == nil || file.Kind != yaml.ScalarNode {
			continue
		}
		path := v.path(file.Value, home)
		copied, err := v.file(path, filepath.Dir(path))
		if err != nil {
			return false, err
		}
		if copied != path {
			file.Value, changed = copied, true
		}
	}
	return changed, nil
}

// include returns the entry of "include" that reads copies, nil if none is needed.
func (v *verbatim) include(entry *yaml.Node, home string) (*yaml.Node, error) {
	paths, changed := entry, false
	if entry.Kind == yaml.MappingNode {
		paths = field(entry, "path")
	}
	if paths == nil {
		return nil, nil
	}
	list := []*yaml.Node{paths}
	if paths.Kind == yaml.SequenceNode {
		list = paths.Content
	}
	within := ""
	if dir := field(entry, "project_directory"); dir != nil {
		within = v.path(dir.Value, home)
	}
	read := &yaml.Node{Kind: yaml.SequenceNode}
	for _, p := range list {
		path := v.path(p.Value, home)
		if within == "" {
			within = filepath.Dir(path)
		}
		copied, err := v.file(path, within)
		if err != nil {
			return nil, err
		}
		changed = changed || copied != path
		read.Content = append(read.Content, text(copied))
	}
	if !changed {
		return nil, nil
	}
	out := &yaml.Node{Kind: yaml.MappingNode, Content: []*yaml.Node{text("path"), read, text("project_directory"), text(within)}}
	if env := field(entry, "env_file"); env != nil {
		out.Content = append(out.Content, text("env_file"), env)
	}
	return out, nil
}

// path returns the absolute path that a file names.
func (v *verbatim) path(written, home string) string {
	if path, err := template.Substitute(written, v.lookup); err == nil {
		written = path
	}
	if filepath.IsAbs(written) || strings.Contains(written, "://") {
		return written
	}
	return filepath.Join(home, written)
}

// field returns the value of a key, nil if there is none.
func field(n *yaml.Node, key string) *yaml.Node {
	if n == nil || n.Kind != yaml.MappingNode {
		return nil
	}
	for i := 0; i+1 < len(n.Content); i += 2 {
		if n.Content[i].Value == key {
			return n.Content[i+1]
		}
	}
	return nil
}

func text(s string) *yaml.Node {
	return &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!str", Value: s, Style: yaml.DoubleQuotedStyle}
}

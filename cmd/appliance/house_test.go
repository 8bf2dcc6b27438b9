package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"appliance/raft/model"
	"appliance/raft/needs"
)

// The rules for the structure of the repository, as tests. Whoever changes a rule
// changes it here, and gives the reason in a DESIGN.md.

const root = "../.."

// file is one parsed Go file.
type file struct {
	path, dir string // relative to the root
	test      bool
	ast       *ast.File
}

func (f *file) imports() []string {
	var out []string
	for _, i := range f.ast.Imports {
		path, _ := strconv.Unquote(i.Path.Value) // valid, as the file has been parsed
		out = append(out, path)
	}
	return out
}

// calls returns the first use of one of the names from an imported package.
func (f *file) calls(pkg string, names ...string) string {
	local := ""
	for _, i := range f.ast.Imports {
		if path, _ := strconv.Unquote(i.Path.Value); path == pkg {
			local = filepath.Base(pkg)
			if i.Name != nil {
				local = i.Name.Name
			}
		}
	}
	found := ""
	ast.Inspect(f.ast, func(n ast.Node) bool {
		if s, ok := n.(*ast.SelectorExpr); ok && local != "" {
			if x, ok := s.X.(*ast.Ident); ok && x.Name == local && slices.Contains(names, s.Sel.Name) {
				found = pkg + "." + s.Sel.Name
			}
		}
		return found == ""
	})
	return found
}

// sources returns every Go file of the module, without testdata.
func sources(t *testing.T) []*file {
	t.Helper()
	all, err := parseAll()
	if err != nil {
		t.Fatal(err)
	}
	if len(all) < 100 {
		t.Fatalf("only %d files were found", len(all))
	}
	return all
}

var parseAll = sync.OnceValues(func() (out []*file, err error) {
	fset := token.NewFileSet()
	err = filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() && path != root && (strings.HasPrefix(d.Name(), ".") || d.Name() == "testdata" || d.Name() == "bin") {
			return filepath.SkipDir
		}
		if d.IsDir() || filepath.Ext(path) != ".go" {
			return nil
		}
		parsed, err := parser.ParseFile(fset, path, nil, parser.ParseComments)
		if err != nil {
			return err
		}
		rel, err := filepath.Rel(root, path)
		out = append(out, &file{path: rel, dir: filepath.Dir(rel), test: strings.HasSuffix(path, "_test.go"), ast: parsed})
		return err
	})
	return out, err
})

func below(dir string, trees ...string) bool {
	return slices.ContainsFunc(trees, func(tree string) bool { return dir == tree || strings.HasPrefix(dir, tree+"/") })
}

const module = "appliance/"

func TestModelImportsTheStandardLibraryOnly(t *testing.T) {
	for _, f := range sources(t) {
		for _, i := range f.imports() {
			if f.dir == "raft/model" && !f.test && (strings.HasPrefix(i, module) || strings.Contains(strings.Split(i, "/")[0], ".")) {
				t.Errorf("%s imports %s", f.path, i)
			}
		}
	}
}

// pure packages have no side effects, and take the time and random numbers as
// arguments.
var pure = []string{"raft/model", "raft/state", "raft/command", "raft/archive", "raft/autopilot", "sched", "sched/deploy", "discovery", "registry/gc", "registry/ref",
	"nfs/lockrange", "nfs/xdr"}

// shells are files in pure packages that call them, and may have side effects.
var shells = []string{"sched/loop.go", "sched/volumes.go", "sched/meter.go", "discovery/watcher.go"}

func TestPurePackagesHaveNoSideEffects(t *testing.T) {
	outside := []string{"net", "net/http", "os", "os/exec", "os/signal", "syscall", "io/ioutil", "database/sql"}
	for _, f := range sources(t) {
		if f.test || !slices.Contains(pure, f.dir) || slices.Contains(shells, f.path) {
			continue
		}
		for _, i := range f.imports() {
			if slices.Contains(outside, i) || strings.HasPrefix(i, "math/rand") || i == "crypto/rand" {
				t.Errorf("%s imports %s: take it as an argument", f.path, i)
			}
		}
		if use := f.calls("time", "Now", "Since", "Until", "After", "AfterFunc", "Tick", "NewTimer", "NewTicker", "Sleep"); use != "" {
			t.Errorf("%s uses %s: take the time as an argument", f.path, use)
		}
	}
}

// layers are the top-level directories, the lowest layer first. A package and its
// tests may import only from lower layers and from their own directory.
var layers = [][]string{{"raft"}, {"lb", "nfs", "registry"}, {"discovery"}, {"sched"}, {"node"}, {"vagrant"}, {"cmd"}}

func TestImportsRunDown(t *testing.T) {
	layer := func(dir string) (top string, number int) {
		top, _, _ = strings.Cut(dir, "/")
		return top, slices.IndexFunc(layers, func(f []string) bool { return slices.Contains(f, top) })
	}
	for _, f := range sources(t) {
		from, above := layer(f.dir)
		for _, i := range f.imports() {
			dir, ours := strings.CutPrefix(i, module)
			if !ours {
				continue
			}
			if to, below := layer(dir); to != from && below >= above {
				t.Errorf("%s imports %s, which is not in a lower layer", f.path, i)
			}
			if !f.test && slices.Contains(pure, f.dir) && !slices.Contains(pure, dir) {
				t.Errorf("%s imports %s, which is not pure", f.path, i)
			}
		}
	}
}

// engines are the third-party modules, each with the packages that may import it.
// Tests may import all of them.
var engines = map[string][]string{
	"github.com/hashicorp/raft":         {"raft"},
	"github.com/hashicorp/raft-wal":     {"raft"},
	"github.com/tidwall/btree":          {"raft/state"},
	"github.com/hashicorp/memberlist":   {"discovery/gossip", "vagrant/demo"},
	"github.com/hashicorp/go-bexpr":     {"discovery/consul"},
	"github.com/hashicorp/consul":       {},
	"github.com/mesos/mesos-go":         {},
	"github.com/miekg/dns":              {"discovery/dns"},
	"github.com/distribution/reference": {"registry/ref"},
	"github.com/docker/docker":          {"sched/runtime/docker"},
	"github.com/containerd":             {"sched/runtime/containerd", "sched/runtime/docker"}, // docker: its client's error classes
	"github.com/google/nftables":        {"sched/runtime/network", "vagrant/lab", "vagrant/chaos/fault", "lb/vip"},
	"github.com/vishvananda/netlink":    {"sched/runtime/network", "sched/runtime/runtimetest", "vagrant/lab", "vagrant/chaos/fault", "lb/vip"},
	"github.com/vishvananda/netns":      {"sched/runtime/network", "vagrant/lab", "vagrant/chaos/fault"},
	"github.com/hanwen/go-fuse":         {"nfs/mount", "vagrant/chaos/lyingfs", "raft/needs/badsync"},
	"github.com/klauspost/compress":     {"sched/runtime/containerd/runc", "node/backup/restic"},
	"github.com/restic/chunker":         {"node/backup/restic"},
	"github.com/minio/minio-go":         {"node/backup/restic"},
	"github.com/pkg/sftp":               {"node/backup/restic"},
	"github.com/spf13/cobra":            {"cmd/cli"},
	"go.etcd.io/bbolt":                  {"node/agent"},
	"go.yaml.in/yaml":                   {"vagrant", "cmd/cli", "cmd/compose"},
	"golang.org/x/crypto":               {"cmd/notejam", "lb", "lb/certs", "node/backup/restic"},
	"github.com/letsencrypt":            {"lb/certs/certstest"},
	"golang.org/x/term":                 {"cmd/cli/ui"},
	"google.golang.org/protobuf":        {"sched/mesos"},
	"modernc.org/sqlite":                {"cmd/notejam", "vagrant/vm/hammer"},
	"pgregory.net/rapid":                {},
	"github.com/anishathalye/porcupine": {"vagrant/register", "vagrant/sim", "vagrant/chaos"},

	"github.com/compose-spec/compose-go": {"cmd/compose"},
	"github.com/pires/go-proxyproto":     {"lb"},
	"github.com/summerwind/h2spec":       {},
}

func TestEnginesStayBehindOnePackage(t *testing.T) {
	for _, f := range sources(t) {
		for _, i := range f.imports() {
			for engine, homes := range engines {
				if !f.test && below(i, engine) && !below(f.dir, homes...) {
					t.Errorf("%s imports %s: only %v may", f.path, i, homes)
				}
			}
		}
	}
}

var modulePath = regexp.MustCompile(`[a-z]+\.[a-z.]+/[A-Za-z0-9._/-]+`)

func TestEveryDependencyHasAReason(t *testing.T) {
	design, err := os.ReadFile(filepath.Join(root, "node/DESIGN.md"))
	if err != nil {
		t.Fatal(err)
	}
	listed := modulePath.FindAllString(string(design), -1)
	for i := range listed {
		listed[i] = strings.TrimRight(listed[i], "./")
	}
	for _, f := range sources(t) {
		for _, i := range f.imports() {
			if strings.Contains(strings.Split(i, "/")[0], ".") && !below(i, listed...) {
				t.Errorf("%s imports %s, and node/DESIGN.md does not say why", f.path, i)
			}
		}
	}
}

func TestTypesAreNamedByWhatTheyAre(t *testing.T) {
	for _, f := range sources(t) {
		ast.Inspect(f.ast, func(n ast.Node) bool {
			if s, ok := n.(*ast.TypeSpec); ok {
				for _, vague := range []string{"Manager", "Helper", "Util", "Utils"} {
					if strings.HasSuffix(s.Name.Name, vague) {
						t.Errorf("%s: type %s says nothing by %s", f.path, s.Name.Name, vague)
					}
				}
			}
			return true
		})
	}
}

func TestEveryPackageHasAComment(t *testing.T) {
	commented := map[string]bool{}
	for _, f := range sources(t) {
		if !f.test {
			commented[f.dir] = commented[f.dir] || f.ast.Doc != nil
		}
	}
	for dir, ok := range commented {
		if !ok {
			t.Errorf("package %s has no comment", dir)
		}
	}
}

// tracked lists the files in git. It needs a work tree.
func tracked(t *testing.T) []string {
	t.Helper()
	out, err := exec.Command(needs.Tool(t, "git", "git"), "-C", root, "ls-files", "-z").Output()
	if err != nil {
		needs.Missing(t, "no git work tree: %v", err)
	}
	return strings.Split(strings.TrimRight(string(out), "\x00"), "\x00")
}

// Documents name the test that shows a fault or a rule.
func TestDocumentsNameExistingTests(t *testing.T) {
	known := map[string]bool{}
	for _, f := range sources(t) {
		for _, d := range f.ast.Decls {
			if fn, ok := d.(*ast.FuncDecl); ok && f.test {
				known[fn.Name.Name] = true
			}
		}
	}
	for _, path := range tracked(t) {
		if filepath.Ext(path) != ".md" {
			continue
		}
		raw, err := os.ReadFile(filepath.Join(root, path))
		if err != nil {
			continue // removed and not committed yet
		}
		for _, name := range testName.FindAllString(string(raw), -1) {
			if !known[name] {
				t.Errorf("%s names %s, which does not exist", path, name)
			}
		}
	}
}

var testName = regexp.MustCompile(`\b(Test|Fuzz|Benchmark)[A-Z]\w+`)

// Users configure firewalls from this table.
func TestDocumentsListEveryPort(t *testing.T) {
	page, err := os.ReadFile(filepath.Join(root, ".github/OPERATIONS.md"))
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range model.NodePorts {
		if row := fmt.Sprintf("| %s | %s | %s | %s | %s |\n", p.Ports(), p.Protocol, p.On, p.From, p.Use); !strings.Contains(string(page), row) {
			t.Errorf("OPERATIONS.md lacks %s", row)
		}
	}
}

func TestTopLevelIsTheAgreedOne(t *testing.T) {
	dirs := []string{"cmd", "discovery", "lb", "nfs", "node", "raft", "registry", "sched", "vagrant"}
	files := []string{"go.mod", "go.sum", "Makefile", "README.md"}
	for _, path := range tracked(t) {
		top, _, nested := strings.Cut(path, "/")
		if !strings.HasPrefix(top, ".") && !(nested && (top == "findings" || slices.Contains(dirs, top))) && !(!nested && slices.Contains(files, top)) {
			t.Errorf("%s does not belong at the top level", path)
		}
	}
	for _, dir := range dirs {
		if _, err := os.Stat(filepath.Join(root, dir, "DESIGN.md")); err != nil {
			t.Errorf("%s has no DESIGN.md", dir)
		}
	}
}

func TestNoTrackedFileNamesThisMachine(t *testing.T) {
	here, err := filepath.Abs(root)
	if err != nil {
		t.Fatal(err)
	}
	var banned []string
	common := []string{"/", "/home", "/mnt", "/opt", "/root", "/srv", "/tmp", "/usr", "/usr/src", "/var"} // too common to be banned
	for _, dir := range []string{here, filepath.Dir(here)} {
		if !slices.Contains(common, dir) {
			banned = append(banned, dir+"/")
		}
	}
	if out, err := exec.Command("go", "env", "GOPROXY").Output(); err == nil {
		for _, proxy := range strings.FieldsFunc(strings.TrimSpace(string(out)), func(r rune) bool { return r == ',' || r == '|' }) {
			if host, ok := strings.CutPrefix(proxy, "https://"); ok {
				banned = append(banned, host)
			}
		}
	}
	for _, path := range tracked(t) {
		raw, err := os.ReadFile(filepath.Join(root, path))
		if err != nil {
			continue // removed and not committed yet
		}
		for _, word := range banned {
			if strings.Contains(string(raw), word) {
				t.Errorf("%s contains %q, which exists on this machine only", path, word)
			}
		}
	}
}

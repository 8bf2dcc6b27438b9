package main

import (
	"go/ast"
	"maps"
	"slices"
	"strings"
	"testing"
)

// unconnected are the functions and log commands that only tests use, with the
// reason why they exist.
var unconnected = map[string]string{

	"ServeVolume":  "tests of nfs/client serve one volume without a cluster",
	"ForceUnmount": "tests of nfs/mount end a mount whose server is gone",
	"AllowAll":     "tests of the registry need no accounts",
	"RowTypes":     "the test of protocol levels checks every field of the state",
	"RepairTail":   "simulated disks repair a log that is not open",
}

// foreign are the methods that only libraries call, by interface.
var foreign = map[string][]string{
	"encoding.TextMarshaler":        {"MarshalText"},
	"slog.LogValuer":                {"LogValue"},
	"logrus.Hook":                   {"Fire", "Levels"},
	"raft log stores and snapshots": {"StoreLog", "IsMonotonic", "Persist"},
	"memberlist delegates": {
		"GetBroadcasts", "LocalState", "MergeRemoteState", "NotifyMsg", "NotifyJoin", "NotifyLeave", "NotifyUpdate", "NotifyConflict",
	},
	"memberlist transports": {"FinalAdvertiseAddr"},
	"netlink filters":       {"MatchConntrackFlow"},
	"go-fuse file systems":  {"CopyFileRange"},
}

// linked returns the files of all packages that are linked into a program of this
// module, without tests.
func linked(t *testing.T) []*file {
	t.Helper()
	dirs := map[string][]*file{}
	var next []string
	for _, f := range sources(t) {
		if f.test {
			continue
		}
		dirs[f.dir] = append(dirs[f.dir], f)
		if f.ast.Name.Name == "main" {
			next = append(next, f.dir)
		}
	}
	var out []*file
	for len(next) > 0 {
		dir := next[0]
		next = next[1:]
		for _, f := range dirs[dir] {
			for _, path := range f.imports() {
				if own, ok := strings.CutPrefix(path, "appliance/"); ok {
					next = append(next, own)
				}
			}
			out = append(out, f)
		}
		delete(dirs, dir)
	}
	return out
}

// A function that only tests call has no effect in production.
func TestEverythingIsConnected(t *testing.T) {
	declared, commands, used := map[string]string{}, map[string]bool{}, map[string]bool{}
	inside := map[string]bool{} // named in raft/command, which names every command
	for _, f := range linked(t) {
		own := map[*ast.Ident]bool{}
		for _, d := range f.ast.Decls {
			fn, ok := d.(*ast.FuncDecl)
			if !ok {
				continue
			}
			own[fn.Name] = true
			if fn.Name.Name == "kind" && f.dir == "raft/command" {
				command := fn.Recv.List[0].Type.(*ast.StarExpr).X.(*ast.Ident).Name
				declared[command], commands[command] = f.path, true
			} else if !slices.Contains([]string{"main", "init", "_"}, fn.Name.Name) {
				declared[fn.Name.Name] = f.path
			}
		}
		ast.Inspect(f.ast, func(n ast.Node) bool {
			if id, ok := n.(*ast.Ident); ok && !own[id] {
				if f.dir == "raft/command" {
					inside[id.Name] = true
				} else {
					used[id.Name] = true
				}
			}
			return true
		})
	}
	known := maps.Clone(unconnected)
	for by, names := range foreign {
		for _, name := range names {
			known[name] = by
		}
	}
	for _, name := range slices.Sorted(maps.Keys(declared)) {
		use := used[name] || inside[name] && !commands[name] || commands[name] && used["New"+name]
		if _, listed := known[name]; !use && !listed {
			t.Errorf("%s: only tests use %s: use it or remove it", declared[name], name)
		} else if use && listed {
			t.Errorf("%s is used by a program: remove it from the list", name)
		}
	}
	for name := range known {
		if declared[name] == "" {
			t.Errorf("%s does not exist any more: remove it from the list", name)
		}
	}
}

package main

import (
	"go/ast"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// skips are the functions that may skip a test, with the reason why that is safe.
// All others use raft/needs, which fails instead if CI is set.
var skips = map[string]string{
	"raft/needs/needs.go Missing":                    "fails if CI is set",
	"sched/runtime/runtimetest/conformance.go needs": "for the fake engine only, which has no processes",
}

// skipping returns the functions of a file that call Skip, except on a *rapid.T,
// where it skips only one step of a random test.
func skipping(f *file) []string {
	var out []string
	for _, d := range f.ast.Decls {
		fn, ok := d.(*ast.FuncDecl)
		if !ok {
			continue
		}
		random := map[string]bool{} // parameters of type *rapid.T
		ast.Inspect(fn, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.Field:
				if star, ok := n.Type.(*ast.StarExpr); ok {
					if s, ok := star.X.(*ast.SelectorExpr); ok && s.Sel.Name == "T" && s.X.(*ast.Ident).Name == "rapid" {
						for _, name := range n.Names {
							random[name.Name] = true
						}
					}
				}
			case *ast.CallExpr:
				s, ok := n.Fun.(*ast.SelectorExpr)
				if !ok || !slices.Contains([]string{"Skip", "Skipf", "SkipNow"}, s.Sel.Name) {
					break
				}
				if id, ok := s.X.(*ast.Ident); !ok || !random[id.Name] {
					out = append(out, f.path+" "+fn.Name.Name)
				}
			}
			return true
		})
	}
	return out
}

func TestOnlyNeedsSkipsTests(t *testing.T) {
	found := map[string]bool{}
	for _, f := range sources(t) {
		if !slices.ContainsFunc(f.imports(), func(i string) bool { return i == "testing" || i == "pgregory.net/rapid" }) {
			continue
		}
		for _, where := range skipping(f) {
			found[where] = true
			if skips[where] == "" {
				t.Errorf("%s skips a test, also in CI: use raft/needs", where)
			}
		}
	}
	for where := range skips {
		if !found[where] {
			t.Errorf("%s skips nothing any more", where)
		}
	}
}

// Tests that `make test` excludes by name are run by a target that it calls, and
// .ci/run installs the tools that tests need.
func TestCIRunsExcludedTests(t *testing.T) {
	raw, err := os.ReadFile(filepath.Join(root, "Makefile"))
	if err != nil {
		t.Fatal(err)
	}
	text := string(raw)
	for _, variable := range regexp.MustCompile(`(?m)^([A-Z]+)\s*:=\s*(.*)$`).FindAllStringSubmatch(text, -1) {
		text = strings.ReplaceAll(text, "$("+variable[1]+")", variable[2])
	}
	rules := map[string]string{} // target: recipe
	for _, rule := range regexp.MustCompile(`(?m)^([a-z0-9-]+):.*\n((?:\t.*\n?)+)`).FindAllStringSubmatch(text, -1) {
		rules[rule[1]] = rule[2]
	}
	left := regexp.MustCompile(`-skip '\^\((.*?)\)\$\$'`).FindStringSubmatch(rules["test"])
	calls := regexp.MustCompile(`\$\(MAKE\) --no-print-directory ([a-z0-9 -]+)\)`).FindStringSubmatch(rules["test"])
	if left == nil || calls == nil {
		t.Fatalf("the test target does not have the expected form: %s", rules["test"])
	}
	for name := range strings.SplitSeq(left[1], "|") {
		if !slices.ContainsFunc(strings.Fields(calls[1]), func(target string) bool {
			run := regexp.MustCompile(`-run '\^\((.*?)\)\$\$'`).FindStringSubmatch(rules[target])
			return run != nil && slices.Contains(strings.Split(run[1], "|"), name)
		}) {
			t.Errorf("`make test` leaves %s out, and no target that it calls runs it: %v", name, calls[1])
		}
	}
	ci, err := os.ReadFile(filepath.Join(root, ".ci/run"))
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"export CI=true", "\tmake test\n", "make --no-print-directory sim SEEDS=20", "make --no-print-directory demo", "make --no-print-directory chaos"} {
		if !strings.Contains(string(ci), want) {
			t.Errorf(".ci/run does not say %q", want)
		}
	}
	for target, recipe := range rules {
		if strings.Contains(recipe, "-short") && target != "quick" {
			t.Errorf("make %s runs tests with -short", target)
		}
	}
	var installed []string
	for _, list := range regexp.MustCompile(`(?m)^TEST_(?:DEPS|TOOLS)\s*:=(.*)$`).FindAllStringSubmatch(string(raw), -1) {
		for p := range strings.FieldsSeq(list[1]) {
			module, _, _ := strings.Cut(p, "@")
			installed = append(installed, path.Base(module))
		}
	}
	for _, f := range sources(t) {
		ast.Inspect(f.ast, func(n ast.Node) bool {
			call, ok := n.(*ast.CallExpr)
			if !ok || len(call.Args) != 3 || f.dir == "raft/needs" {
				return true
			}
			s, ok := call.Fun.(*ast.SelectorExpr)
			if !ok || s.Sel.Name != "Tool" {
				return true
			}
			if lit, ok := call.Args[2].(*ast.BasicLit); ok {
				if pkg, _ := strconv.Unquote(lit.Value); !slices.Contains(installed, pkg) {
					t.Errorf("%s needs %s, which test-deps in the Makefile does not install", f.path, pkg)
				}
			}
			return true
		})
	}
}

package chaos

import (
	"fmt"
	"slices"
	"strings"
	"sync"
)

// Rule is an invariant with the results of its checks.
type Rule struct {
	Name       string   `json:"name"`
	Checks     int      `json:"checks"`
	Violations int      `json:"violations"`
	Examples   []string `json:"examples,omitempty"`
}

const maxExamples = 5 // violations of one rule that are kept: the first ones

// results collects the results of all checks. Safe for concurrent use.
type results struct {
	logf func(format string, args ...any) // prints violations at once

	mu    sync.Mutex
	rules map[string]*Rule
	notes []string
	where string // see enter
}

func newResults(logf func(format string, args ...any)) *results {
	return &results{logf: logf, rules: map[string]*Rule{}}
}

// enter names the scenario that the report gives for violations from now on; "": none.
func (v *results) enter(scenario string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.where = scenario
}

func (v *results) rule(name string) *Rule {
	r := v.rules[name]
	if r == nil {
		r = &Rule{Name: name}
		v.rules[name] = r
	}
	return r
}

func (v *results) check(rule string, n int) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.rule(rule).Checks += n
}

func (v *results) checks(rule string) int {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.rule(rule).Checks
}

func (v *results) violate(rule, format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	v.mu.Lock()
	r := v.rule(rule)
	r.Violations++
	if v.where != "" && !strings.HasPrefix(text, v.where) {
		text = v.where + ": " + text
	}
	told := len(r.Examples) < maxExamples
	if told {
		r.Examples = append(r.Examples, text)
	}
	v.mu.Unlock()
	if told {
		v.logf("VIOLATION: %s: %s", rule, text)
	}
}

// note records something for the reader of the report that is no violation.
func (v *results) note(format string, args ...any) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if text := fmt.Sprintf(format, args...); len(v.notes) < 20 && !slices.Contains(v.notes, text) {
		v.notes = append(v.notes, text)
	}
}

func (v *results) list() (list []Rule, notes []string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, r := range v.rules {
		list = append(list, *r)
	}
	slices.SortFunc(list, func(a, b Rule) int { return strings.Compare(a.Name, b.Name) })
	return list, slices.Clone(v.notes)
}

func (v *results) violations() (n int) {
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, r := range v.rules {
		n += r.Violations
	}
	return n
}

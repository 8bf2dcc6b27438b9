// Package doctor finds what is wrong with a node and its cluster, if possible
// before it does harm. Each finding has a fixed code, a severity, and says what
// is wrong, why, and what to do.
//
// The checks are pure functions from a Sample of figures to findings. A Board
// keeps the findings of one node over time, so that a figure near a threshold
// makes one warning and not a hundred. The *_linux.go files read the figures of
// the machine.
package doctor

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"appliance/raft/model"
)

// Code names a kind of finding. A number never gets another meaning: scripts
// and run books refer to it.
type Code uint16

// String returns the displayed form, such as D012.
func (c Code) String() string { return fmt.Sprintf("D%03d", uint16(c)) }

// MarshalText implements encoding.TextMarshaler.
func (c Code) MarshalText() ([]byte, error) { return []byte(c.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (c *Code) UnmarshalText(b []byte) error {
	digits, ok := strings.CutPrefix(string(b), "D")
	n, err := strconv.ParseUint(digits, 10, 16)
	if !ok || err != nil {
		return fmt.Errorf("%q is not the code of a finding, such as D012", b)
	}
	*c = Code(n)
	return nil
}

// Severity is how bad a finding is.
type Severity string

const (
	Fine    Severity = ""        // no finding
	Warning Severity = "warning" // works, with less reserve than it should have
	Error   Severity = "error"   // something is lost, or will be soon
)

func (s Severity) rank() int { return map[Severity]int{Warning: 1, Error: 2}[s] }

// Worse reports whether s is worse than o.
func (s Severity) Worse(o Severity) bool { return s.rank() > o.rank() }

// Finding is one thing that is wrong.
type Finding struct {
	Code     Code      `json:"code"`
	Severity Severity  `json:"severity"`
	Node     string    `json:"node,omitempty"`    // name; empty: the cluster as a whole
	Subject  string    `json:"subject,omitempty"` // which link, part or node, if there may be several
	What     string    `json:"what"`
	Why      string    `json:"why,omitempty"`
	Fix      string    `json:"fix,omitempty"`
	Since    time.Time `json:"since,omitzero"`
	// Hidden is how many findings were left out because they may follow from
	// this one.
	Hidden int `json:"hidden,omitempty"`

	// hold is how long the condition must last before the finding is opened.
	hold time.Duration
	// hung: the silent node has reported that its disk hangs.
	hung bool
}

// Report is the result of a checkup of all nodes.
type Report struct {
	Node     string    `json:"node"`    // the node that asked the others
	Checked  []string  `json:"checked"` // names of the nodes that answered
	Checks   []string  `json:"checks"`  // what was examined
	Findings []Finding `json:"findings"`
	// BackedUp is when the last backup was made that was complete and could be read; zero: never. Older versions do not tell.
	BackedUp *time.Time `json:"backedUp,omitempty"`
	// Ports must be reachable. Only links between nodes are tested; a blocked
	// one is a finding.
	Ports []model.NodePort `json:"ports"`
}

// Bad reports whether there is a finding of severity error.
func (r Report) Bad() bool {
	return slices.ContainsFunc(r.Findings, func(f Finding) bool { return f.Severity == Error })
}

// Sort orders findings: the worst first, then by node and code.
func Sort(list []Finding) {
	slices.SortStableFunc(list, worstFirst)
}

func worstFirst(a, b Finding) int {
	return cmp.Or(cmp.Compare(b.Severity.rank(), a.Severity.rank()), cmp.Compare(a.Node, b.Node),
		cmp.Compare(a.Code, b.Code), cmp.Compare(a.Subject, b.Subject))
}

// Package ui formats output for people: aligned tables, and progress that redraws
// on a terminal and prints plain lines elsewhere. It uses no colours.
package ui

import (
	"bufio"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"
	"unicode"
	"unicode/utf8"

	"golang.org/x/term"
)

// Printer writes tables and lines.
type Printer struct {
	w   *bufio.Writer // it keeps the first error
	tab *tabwriter.Writer
}

// NewPrinter returns a printer to w. Call Flush at the end.
func NewPrinter(w io.Writer) *Printer {
	buf := bufio.NewWriter(w)
	return &Printer{w: buf, tab: tabwriter.NewWriter(buf, 0, 4, 2, ' ', 0)}
}

// Row writes one row of a table. Its cells are escaped, also their tabs and line breaks.
func (p *Printer) Row(cells ...any) {
	for i, c := range cells {
		if i > 0 {
			fmt.Fprint(p.tab, "\t")
		}
		fmt.Fprint(p.tab, escape(fmt.Sprint(c), ""))
	}
	fmt.Fprintln(p.tab)
}

// Line ends the table before it and writes a line of text, see Escape.
func (p *Printer) Line(format string, args ...any) {
	_ = p.tab.Flush() // errors are reported by Flush at the end
	fmt.Fprintln(p.w, Escape(fmt.Sprintf(format, args...)))
	_ = p.w.Flush()
}

// Flush writes what is buffered. It also fails if an earlier write has.
func (p *Printer) Flush() error { return cmp.Or(p.tab.Flush(), p.w.Flush()) }

// Escape writes control characters, except for tabs and line breaks, and bytes that are not UTF-8 as Go does in strings:
// \x1b. Apps choose the names of their files and the output of their checks, and must not control a terminal with them.
func Escape(s string) string { return escape(s, "\t\n") }

func escape(s, keep string) string {
	var out strings.Builder
	for len(s) > 0 {
		r, n := utf8.DecodeRuneInString(s)
		if r == utf8.RuneError && n == 1 || unicode.IsControl(r) && !strings.ContainsRune(keep, r) {
			out.WriteString(strings.Trim(strconv.Quote(s[:n]), `"`))
		} else {
			out.WriteString(s[:n])
		}
		s = s[n:]
	}
	return out.String()
}

// JSON writes a value with indentation. It also escapes the control characters from U+0080 on, which JSON allows.
func JSON(w io.Writer, v any) error {
	raw, err := json.MarshalIndent(v, "", "  ")
	if err == nil {
		_, err = fmt.Fprintln(w, escape(strings.ToValidUTF8(string(raw), "\ufffd"), "\n\x7f")) // JSON has no \x
	}
	return err
}

// Progress shows a block of lines that changes.
type Progress struct {
	w     io.Writer
	tty   bool
	lines int
	last  map[string]string
}

// NewProgress returns a progress on w; it redraws if w is a terminal.
func NewProgress(w io.Writer) *Progress {
	return &Progress{w: w, tty: IsTerminal(w), last: map[string]string{}}
}

// Item is one line with a stable key.
type Item struct{ Key, Text string }

// Update draws the items. If the output is not a terminal, it prints only those
// that have changed.
func (p *Progress) Update(items []Item) {
	if p.tty {
		if p.lines > 0 {
			fmt.Fprintf(p.w, "\x1b[%dA", p.lines)
		}
		for _, it := range items {
			fmt.Fprintf(p.w, "\x1b[2K%s\n", Escape(it.Text))
		}
		for range p.lines - len(items) {
			fmt.Fprint(p.w, "\x1b[2K\n")
		}
		p.lines = max(p.lines, len(items))
		return
	}
	for _, it := range items {
		if p.last[it.Key] != it.Text {
			p.last[it.Key] = it.Text
			fmt.Fprintln(p.w, Escape(it.Text))
		}
	}
}

// Age formats a duration in one or two units.
func Age(d time.Duration) string {
	switch {
	case d < time.Second:
		return fmt.Sprintf("%dms", d.Milliseconds())
	case d < 10*time.Second:
		return fmt.Sprintf("%.1fs", d.Seconds())
	case d < time.Minute:
		return fmt.Sprintf("%ds", int(d.Seconds()))
	case d < time.Hour:
		return fmt.Sprintf("%dm%ds", int(d.Minutes()), int(d.Seconds())%60)
	case d < 48*time.Hour:
		return fmt.Sprintf("%dh%dm", int(d.Hours()), int(d.Minutes())%60)
	}
	return fmt.Sprintf("%dd", int(d.Hours()/24))
}

// Since is the Age of t, "-" for the zero time. It is 0 if t is in the future, because clocks differ.
func Since(t time.Time) string {
	if t.IsZero() {
		return "-"
	}
	return Age(max(0, time.Since(t)))
}

// Short returns the first 12 digits of a digest.
func Short(digest string) string {
	d := strings.TrimPrefix(digest, "sha256:")
	if len(d) > 12 {
		d = d[:12]
	}
	if d == "" {
		return "-"
	}
	return d
}

// Or is s, or a dash if s is empty.
func Or(s string) string {
	if s == "" {
		return "-"
	}
	return s
}

// IsTerminal reports whether w is a terminal.
func IsTerminal(w io.Writer) bool {
	f, ok := w.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// ReadHidden reads a line from a terminal without showing it.
func ReadHidden(f *os.File) ([]byte, error) { return term.ReadPassword(int(f.Fd())) }

// Count formats a number with its noun: "1 node", "7 nodes".
func Count(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}

package ui

import (
	"errors"
	"strings"
	"syscall"
	"testing"
)

func TestTextOfAppsDoesNotControlTheTerminal(t *testing.T) {
	const text = "grün\x1b[2J\r\u009b\xff\t\n."
	var out strings.Builder
	p := NewPrinter(&out)
	p.Row(text, 1)
	p.Line("%s", text)
	NewProgress(&out).Update([]Item{{"key", text}})
	const escaped = `grün\x1b[2J\r\u009b\xff`
	if want := escaped + `\t\n.  1` + "\n" + strings.Repeat(escaped+"\t\n.\n", 2); out.String() != want {
		t.Errorf("got %q, want %q", out.String(), want)
	}
}

func TestJSONDoesNotControlTheTerminal(t *testing.T) {
	var out strings.Builder
	if err := JSON(&out, "ü\x1b\u009b\x7f"); err != nil || out.String() != `"ü\u001b\u009b`+"\x7f\"\n" {
		t.Errorf("%q: %v", out.String(), err)
	}
}

// full refuses the first write, as a disk does that is full for a moment.
type full struct{ refused bool }

func (f *full) Write(p []byte) (int, error) {
	if f.refused {
		return len(p), nil
	}
	f.refused = true
	return 0, syscall.ENOSPC
}

// A token, for example, is shown only once.
func TestLostOutputIsAnError(t *testing.T) {
	for name, write := range map[string]func(*Printer){
		"a line":              func(p *Printer) { p.Line("a") },
		"a table":             func(p *Printer) { p.Row("a", "b") },
		"a row of one cell":   func(p *Printer) { p.Row("a") },
		"a table with a line": func(p *Printer) { p.Row("a", "b"); p.Line("c") },
	} {
		p := NewPrinter(&full{})
		write(p)
		if err := p.Flush(); !errors.Is(err, syscall.ENOSPC) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

package ui

import (
	"strings"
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

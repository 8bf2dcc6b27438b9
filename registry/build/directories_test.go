package build

import (
	"slices"
	"strings"
	"testing"

	"appliance/registry"
)

// On Debian /bin is a link to /usr/bin. An image in which a directory has replaced it has no /bin/sh.
func TestCopyFollowsLinksToDirectoriesOfTheImage(t *testing.T) {
	dir := buildContext(t, map[string]string{
		"os/usr/bin/sh": "sh", "os/bin": "->usr/bin", "os/run/lock": "", "os/var/run": "->/run", "os/var/up": "->../../../bin",
		"os/usr/link": "->bin/sh", "os/loop": "->loop", "os/gone/sub/x": "", "os/old": "->gone/sub", "os/opaque/sub/x": "",
		"removals/.wh.gone": "", "removals/opaque/.wh..wh..opq": "",
		"f": "f", "tree/bin/f": "f",
	})
	for _, c := range []struct{ from, to, want string }{
		{"f", "/bin/", "usr/ usr/bin/ usr/bin/f"},
		{"f", "/bin", "usr/ usr/bin/ usr/bin/f"},
		{"f", "/bin/g", "usr/ usr/bin/ usr/bin/g"},
		{"f", "/run", "run/ run/f"},
		{"f", "/var/run/new/", "run/ run/new/ run/new/f"},
		{"f", "/var/up/", "usr/ usr/bin/ usr/bin/f"},
		{"tree", "/", "usr/ usr/bin/ usr/bin/f"},
		{"f", "/usr/link", "usr/ usr/link"},
		{"f", "/loop/", "loop/ loop/f"},
		{"f", "/old", "old"},
		{"f", "/opaque/sub", "opaque/ opaque/sub"},
	} {
		l := newLayout(t)
		d, err := Build(t.Context(), Spec{Context: dir, Copies: []Copy{
			{Sources: []string{"os"}, To: "/"}, {Sources: []string{"removals"}, To: "/"}, {Sources: []string{c.from}, To: c.to}}}, l)
		if err != nil {
			t.Fatal(err)
		}
		layers := load[registry.Document](t, l, d.Digest).Layers
		var got []string
		for _, line := range contents(t, l, layers[len(layers)-1].Digest) {
			got = append(got, strings.Fields(line)[1])
		}
		if !slices.Equal(got, strings.Fields(c.want)) {
			t.Errorf("COPY %s %s writes %v, want %s", c.from, c.to, got, c.want)
		}
	}
}

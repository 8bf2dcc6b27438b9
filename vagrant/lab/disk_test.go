package lab

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestLyingDiskLosesWhatWasNotSynced(t *testing.T) {
	c, o := testCluster(t)
	c.Machines, o.Lying = c.Machines[:1], true
	l := startLab(t, c, o)
	sh := func(script string) string {
		out, err := l.Output(t.Context(), "mm1", "sh", "-ec", "cd "+dataDir+"; "+script)
		must(t, err)
		return string(out)
	}
	const files = "synced cached direct " + directDir + "/cached"
	eventually(t, "the loss", func() error { // sync(2) by any program of the host saves the data
		sh(`put() { yes $1 | dd of=$2 bs=4096 count=1 iflag=fullblock conv=notrunc status=none $3; }
			for f in ` + files + `; do put old $f conv=fsync; done
			for f in ` + files + `; do put new $f; done
			put new direct oflag=direct; sync synced`)
		must(t, l.PowerOff(t.Context(), "mm1"))
		must(t, l.Start(t.Context(), "mm1"))
		got := sh("head -qn1 " + files)
		if !strings.HasPrefix(got, "new\n") {
			t.Fatalf("synced data is lost: %q", got)
		}
		if got != "new\nold\nold\nold\n" {
			return fmt.Errorf("the files %s have %q", files, got)
		}
		return nil
	})

	must(t, os.RemoveAll(o.Dir)) // Down needs no state
	must(t, Down(t.Context(), o))
	eventually(t, "the end of the loop device", func() error {
		loops, err := filepath.Glob("/sys/block/loop*/loop/backing_file")
		for _, loop := range loops {
			if image, _ := os.ReadFile(loop); strings.Contains(string(image), strings.TrimPrefix(o.Dir, "/tmp")) {
				return fmt.Errorf("%s is %s", loop, image)
			}
		}
		return err
	})
}

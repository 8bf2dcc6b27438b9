package restic

import (
	"bytes"
	"os"
	"os/exec"
	"testing"
	"time"

	"appliance/raft/needs"
)

// BenchmarkWrite stores data that is new and cannot be compressed, and then the same again, beside the original program.
// That uses all processors, and a master only one: it also serves volumes.
func BenchmarkWrite(b *testing.B) {
	program, content := needs.Tool(b, "restic", "restic"), random(1, 400<<20)
	for b.Loop() {
		ours, theirs := create(b, Dir(b.TempDir())), b.TempDir()
		create(b, Dir(theirs))
		for _, data := range []string{"new", "unchanged"} {
			began := time.Now()
			if _, err := ours.Write(b.Context(), bytes.NewReader(content)); err != nil {
				b.Fatal(err)
			}
			took := time.Since(began)
			cmd := exec.Command(program, "--no-cache", "--repo", theirs, "backup", "--stdin")
			cmd.Env, cmd.Stdin = append(os.Environ(), "RESTIC_PASSWORD="+password), bytes.NewReader(content)
			if out, err := cmd.CombinedOutput(); err != nil {
				b.Fatalf("%v: %s", err, out)
			}
			b.ReportMetric(float64(len(content)>>20)/took.Seconds(), data+"-MiB/s")
			b.ReportMetric((time.Since(began)-took).Seconds()/took.Seconds(), data+"-of-restic")
		}
	}
}

package mount

import (
	"fmt"
	"os"
	"strings"
	"testing"
)

func TestLogKeepsItsNewestLines(t *testing.T) {
	path := t.TempDir() + "/log"
	file, err := os.OpenFile(path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	must(t, err)
	defer file.Close()
	var all strings.Builder
	for i := 0; all.Len() < 3*maxLog; i++ {
		line := fmt.Sprintln(i, strings.Repeat("x", 3000+i))
		all.WriteString(line)
		_, err := shortLog{file, path}.Write([]byte(line))
		must(t, err)
		kept, err := os.ReadFile(path)
		must(t, err)
		if len(kept) > maxLog || len(kept) < min(all.Len(), maxLog/3) || !strings.HasSuffix("\n"+all.String(), "\n"+string(kept)) {
			t.Fatalf("after %d bytes the log has %d, and begins with %.10q", all.Len(), len(kept), kept)
		}
	}
}

package agent

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"
)

func TestOnlyTheOldestDirectoriesOfEndedTasksAreRemoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := oneTask(t, 0)
		b.stop()
		tasks := []string{"web.1"} // by age, which is not the order of their names
		for i := range keepDirs + 2 {
			tasks = append(tasks, fmt.Sprint("web.", 900-i))
		}
		for i, id := range tasks {
			if err := os.MkdirAll(LogDir(b.dir, id), 0o700); err != nil {
				t.Fatal(err)
			}
			if err := os.Chtimes(filepath.Dir(LogDir(b.dir, id)), time.Time{}, time.Unix(int64(1+i), 0)); err != nil {
				t.Fatal(err)
			}
		}
		b.start()
		synctest.Wait()
		for i, id := range tasks {
			if _, err := os.Stat(LogDir(b.dir, id)); (err != nil) != (i == 1 || i == 2) {
				t.Errorf("%s: removed: %v", id, err != nil)
			}
		}
	})
}

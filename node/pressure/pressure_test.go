package pressure

import (
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"
)

func TestTheOwnControlGroupComesFirst(t *testing.T) {
	dir, old := t.TempDir(), roots
	defer func() { roots = old }()
	roots = []string{filepath.Join(dir, "own-%s"), filepath.Join(dir, "all-%s")}
	for name, text := range map[string]string{
		"own-cpu": "some avg10=62.50 avg60=1.00 avg300=0.00 total=9\nfull avg10=0.00 avg60=0.00 avg300=0.00 total=0\n",
		"all-cpu": "some avg10=99.00 avg60=1.00 avg300=0.00 total=9\n",
		"all-io":  "some avg10=25.00 avg60=1.00 avg300=0.00 total=9\n",
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if p, err := Read(); err != nil || p != (Pressure{CPU: 0.625, IO: 0.25}) {
		t.Errorf("%+v, %v", p, err)
	}
	roots = roots[:1]
	if _, err := Read(); err == nil {
		t.Error("no error without the pressure of io")
	}
}

func TestLag(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l Lag
		l.expect(time.Now().Add(beat))
		time.Sleep(beat + 3*time.Second)
		if got := l.Worst(); got != 3*time.Second {
			t.Errorf("a beat that is 3 s overdue: %v", got)
		}
		l.arrive(time.Now())
		done := make(chan struct{})
		go l.Run(done)
		time.Sleep(5 * time.Second)
		if got := l.Worst(); got != 3*time.Second {
			t.Errorf("5 s later: %v", got)
		}
		time.Sleep(6 * time.Second)
		if got := l.Worst(); got != 0 {
			t.Errorf("after more than ten seconds without delay: %v", got)
		}
		close(done)
	})
}

func TestProcessorTimeGrowsWithWork(t *testing.T) {
	before, idle := ProcessorTime()
	if before <= 0 || idle <= 0 {
		t.Fatalf("the processors have worked for %s and been idle for %s", before, idle)
	}
	for began := time.Now(); time.Since(began) < time.Minute; {
		if busy, _ := ProcessorTime(); busy > before {
			return
		}
	}
	t.Errorf("the processors have still worked for %s", before)
}

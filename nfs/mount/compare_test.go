package mount

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// measure returns how often per second something can be done in a directory.
type measure struct {
	name string
	run  func(b *testing.B, dir string) float64
}

// writes measures n writes of a size and an fsync, at the end of a file or always at its beginning.
func writes(n, size int, grow bool) func(*testing.B, string) float64 {
	return func(b *testing.B, dir string) float64 {
		f := create(b, dir)
		defer os.Remove(f.Name())
		defer f.Close()
		buf, off := make([]byte, size), int64(0)
		return rate(b, func() (err error) {
			if !grow {
				off = 0
			}
			for i := 0; i < n && err == nil; i++ {
				_, err = f.WriteAt(buf, off)
				off += int64(size)
			}
			return errors.Join(err, f.Sync())
		})
	}
}

// sequentialRead measures what BenchmarkSequentialRead does. The file is cached, but larger than the caches of a processor.
func sequentialRead(b *testing.B, dir string) float64 {
	f := createWith(b, dir, make([]byte, seqSize))
	defer os.Remove(f.Name())
	f.Close()
	buf := make([]byte, 1<<20)
	read := func() error { return readThrough(f.Name(), buf) }
	if err := read(); err != nil { // fills the cache, which an emulated machine may take all of measureTime for
		b.Fatal(err)
	}
	return rate(b, read)
}

var measures = []measure{
	{"fsync", writes(1, 4<<10, false)},
	{"append-fsync", writes(1, 4<<10, true)},
	{"write", writes(32, 1<<20, false)},
	{"append-write", writes(32, 1<<20, true)},
	{"read", sequentialRead},
	{"read-at-once", func(b *testing.B, dir string) float64 { // of several files, since it matters where their pages are in memory
		buf := make([]byte, 8<<20)
		var files []*os.File
		for range 8 {
			files = append(files, createWith(b, dir, buf))
		}
		var sum float64
		for _, f := range files {
			sum += rateFor(b, measureTime/time.Duration(len(files)), func() error { _, err := f.ReadAt(buf, 0); return err })
			f.Close()
		}
		return sum / float64(len(files))
	}},
	{"uncached-read", func(b *testing.B, dir string) float64 { // a directory reads its disk, a volume the cache of its server
		f := createWith(b, dir, make([]byte, 32<<20))
		defer f.Close()
		buf := make([]byte, 1<<20)
		return rate(b, func() error {
			err := unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)
			for off := int64(0); off < 32<<20 && err == nil; off += int64(len(buf)) {
				_, err = f.ReadAt(buf, off)
			}
			return err
		})
	}},
	{"SQLite", func(b *testing.B, dir string) float64 {
		dir, err := os.MkdirTemp(dir, "db")
		if err != nil {
			b.Fatal(err)
		}
		db := openDB(b, dir)
		defer db.Close()
		if _, err := db.Exec("create table counter (n int); insert into counter values (0); create table log (id text primary key)"); err != nil {
			b.Fatal(err)
		}
		n := 0
		return rate(b, func() error { n++; return increment(db, fmt.Sprint(n)) })
	}},
	{"names", func(b *testing.B, dir string) float64 {
		return rate(b, func() error {
			f, err := os.Create(dir + "/name")
			if err != nil {
				return err
			}
			f.Close()
			_, err = os.Stat(dir + "/name")
			return errors.Join(err, os.Remove(dir+"/name"))
		})
	}},
	{"path", func(b *testing.B, dir string) float64 {
		dir += "/vendor/maker/package/src"
		if err := os.MkdirAll(dir, 0o755); err != nil {
			b.Fatal(err)
		}
		return rate(b, func() error { _, err := os.Stat(dir); return err })
	}},
}

// programs are what people run on volumes. prepare runs once for each directory.
var programs = []struct{ name, prepare, run string }{
	{"git-status", `git init -q && mkdir $(seq 50) && for i in $(seq 2000); do echo $i > $((i % 50 + 1))/$i; done
		git add -A && git -c user.name=a -c user.email=a@example.org commit -qm all`, `git status --porcelain`},
	{"npm-install", `npm pack --silent ${APPLIANCE_TEST_LODASH:-lodash@4.18.1}`,
		`rm -rf node_modules && npm install --offline --no-audit --no-fund --silent ./lodash-4.18.1.tgz`},
	{"php", `for i in $(seq 400); do echo "<?php function f$i() { return $i; }" > f$i.php; echo "require 'f$i.php';" >> all; done
		(echo "<?php"; cat all) > app.php`, `for i in 1 2 3 4 5; do php app.php; done`},
	{"initdb", `true`, `rm -rf db && install -d -o postgres db && cd db &&
		setpriv --reuid postgres --regid postgres --clear-groups $(ls -d /usr/lib/postgresql/*/bin | tail -1)/initdb -D . > /dev/null`},
}

// program returns the measure of one of programs.
func program(name, prepare, run string) measure {
	prepared := map[string]bool{}
	return measure{name, func(b *testing.B, dir string) float64 {
		dir += "/" + name
		sh := func(script string) time.Duration {
			cmd := exec.Command("sh", "-ec", script)
			cmd.Dir = dir
			began := time.Now()
			if out, err := cmd.CombinedOutput(); err != nil {
				b.Fatalf("%s in %s: %v\n%s", name, dir, err, out)
			}
			return time.Since(began)
		}
		if !prepared[dir] {
			if err := os.Mkdir(dir, 0o755); err != nil {
				b.Fatal(err)
			}
			sh(prepare)
			prepared[dir] = true
		}
		return 1 / sh(run).Seconds()
	}}
}

const measureTime = 2 * time.Second

// rate returns how often per second something can be done.
func rate(b *testing.B, do func() error) float64 { return rateFor(b, measureTime, do) }

func rateFor(b *testing.B, lasts time.Duration, do func() error) float64 {
	n, began := 0, time.Now()
	for ; time.Since(began) < lasts; n++ {
		if err := do(); err != nil {
			b.Fatal(err)
		}
	}
	return float64(n) / time.Since(began).Seconds()
}

// targets are the parts of the first directory's rates that the second one shall have. The zero value has none.
type targets struct {
	floor float64            // a measure with a goal fails below it
	goals map[string]float64 // by the name of the measure
}

var (
	oneWriter = targets{floor: 0.3, goals: map[string]float64{
		"fsync": 0.5, "append-fsync": 0.5, "write": 0.5, "append-write": 0.5, "read": 0.8, "read-at-once": 0.8, "SQLite": 0.5}}
	twoCopies = targets{goals: map[string]float64{
		"fsync": 0.6, "append-fsync": 0.6, "write": 0.5, "append-write": 0.5, "read": 0.95, "read-at-once": 0.95, "SQLite": 0.6}}
)

func (t targets) judge(b *testing.B, measure, dir string, part float64) {
	switch goal, ok := t.goals[measure]; {
	case !ok:
	case part >= goal:
		b.Logf("%s has %.3f: goal of %g met", dir, part, goal)
	case part >= t.floor:
		b.Logf("%s has %.3f: goal of %g NOT MET", dir, part, goal)
	default:
		b.Errorf("%s has %.3f: below the floor of %g; the goal is %g", dir, part, t.floor, goal)
	}
}

// compare reports the rates of directories as parts of that of the first one, with a benchmark for each measure. It
// takes the median of five measurements, in turn, since the disk's speed changes. An emulated processor has time for one.
func compare(b *testing.B, measures []measure, want targets, names, dirs []string) {
	rounds := 5
	if kernelClient {
		rounds = 1
	}
	for _, m := range measures {
		b.Run(m.name, func(b *testing.B) {
			for b.Loop() {
				got := make([][]float64, len(dirs))
				for range rounds {
					for i, dir := range dirs {
						got[i] = append(got[i], m.run(b, dir))
					}
				}
				for i, name := range names {
					slices.Sort(got[i])
					if i > 0 {
						b.ReportMetric(got[i][rounds/2]/got[0][rounds/2], name)
					}
					b.Logf("%s: %.6g/s", name, got[i][rounds/2])
				}
				want.judge(b, m.name, names[1], got[1][rounds/2]/got[0][rounds/2])
			}
		})
	}
}

// BenchmarkCopies compares a volume that has copies on two and three masters with one that has none. All are on
// the same disk, which so writes two and three times as much.
func BenchmarkCopies(b *testing.B) {
	var dirs []string
	for copies := range 3 {
		dirs = append(dirs, newCopiedVolume(b, copies).mount(1))
	}
	fmt.Println("all copies share one disk and the processors")
	compare(b, measures, twoCopies, []string{"alone", "on-two", "on-three"}, dirs)
}

// BenchmarkVolume compares volumes with a directory of the same disk: one that one host uses, one to which two may write,
// and one that the second host only reads.
func BenchmarkVolume(b *testing.B) {
	shared, read := newVolume(b), newVolume(b)
	read.mount(readingHost)
	dirs := []string{b.TempDir(), newVolume(b).mount(1), shared.mount(1), read.mount(1)}
	if _, err := os.Stat(shared.mount(2) + "/none"); !errors.Is(err, os.ErrNotExist) {
		b.Fatal(err)
	}
	if err := os.Chmod(filepath.Dir(dirs[0]), 0o755); err != nil { // initdb does not run as root
		b.Fatal(err)
	}
	compare(b, allMeasures(), oneWriter, []string{"directory", "one-host", "two-hosts", "with-reader"}, dirs)
}

// BenchmarkVolumeOnBusyMachine is BenchmarkVolume for small requests of one host, while other programs use all processors.
func BenchmarkVolumeOnBusyMachine(b *testing.B) {
	dirs := []string{b.TempDir(), newVolume(b).mount(1)}
	for range runtime.NumCPU() {
		busy := exec.CommandContext(b.Context(), "sh", "-c", "while :; do :; done")
		busy.SysProcAttr = &unix.SysProcAttr{Pdeathsig: unix.SIGKILL}
		must(b, busy.Start())
		b.Cleanup(func() { busy.Wait() })
	}
	small := slices.DeleteFunc(slices.Clone(measures), func(m measure) bool { return m.name != "fsync" && m.name != "SQLite" })
	compare(b, small, targets{}, []string{"directory", "one-host"}, dirs)
}

// allMeasures returns measures and those of programs.
func allMeasures() []measure {
	all := slices.Clone(measures)
	for _, p := range programs {
		all = append(all, program(p.name, p.prepare, p.run))
	}
	return all
}

func create(b *testing.B, dir string) *os.File {
	f, err := os.CreateTemp(dir, "f")
	if err != nil {
		b.Fatal(err)
	}
	return f
}

// createWith returns a file whose data is durable, so that nothing is written while it is read.
func createWith(b *testing.B, dir string, data []byte) *os.File {
	f := create(b, dir)
	if _, err := f.Write(data); err != nil || f.Sync() != nil {
		b.Fatal("cannot write a file:", err)
	}
	return f
}

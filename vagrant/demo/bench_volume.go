package demo

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"appliance/node/config"
)

const (
	fileRounds = 21
	fileTime   = 500 * time.Millisecond // of one round in one directory
	fileSize   = 32 << 20
)

// fileMeasure is something that is done with a file of fileSize bytes again and again.
type fileMeasure struct {
	what string
	unit string  // of its rate
	each float64 // units of one time
	goal float64 // for two copies, as a part of the rate of one
	do   func(f *os.File, buf []byte) error
}

var fileMeasures = []fileMeasure{
	{"writes of 4 KiB with fsync", "/s", 1, 0.6, func(f *os.File, buf []byte) error {
		_, err := f.WriteAt(buf[:4<<10], 0)
		return errors.Join(err, f.Sync())
	}},
	{"appends of 4 KiB with fsync", "/s", 1, 0.6, func(f *os.File, buf []byte) error {
		_, err := f.Write(buf[:4<<10])
		return errors.Join(err, f.Sync())
	}},
	{"writes of 32 MiB with fsync", "MiB/s", fileSize >> 20, 0.5, fill},
	{"reads that the app's machine has not cached", "MiB/s", fileSize >> 20, 0.95, func(f *os.File, buf []byte) error {
		return errors.Join(unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED), inPieces(f.ReadAt, buf))
	}},
}

func fill(f *os.File, buf []byte) error { return errors.Join(inPieces(f.WriteAt, buf), f.Sync()) }

func inPieces(transfer func([]byte, int64) (int, error), buf []byte) (err error) {
	for off := 0; off < fileSize && err == nil; off += len(buf) {
		_, err = transfer(buf, int64(off))
	}
	return err
}

// volume compares the volume of an app with one instance with a directory of the same disk. In between are all that
// the benchmarks of nfs/mount leave out: the agent, TLS, the network, and masters that are processes of their own.
func (b *Bench) volume(ctx context.Context) error {
	mount, err := b.ownVolume(ctx, envProd)
	if err != nil {
		return err
	}
	return compareFiles(ctx, mount, b.s.lab.Dir(), func(m fileMeasure, part float64, note string) {
		b.info("volume with three copies / directory: "+m.what, "x", part, note)
	})
}

// copies compares such a volume in a lab with two masters with that of a lab with one.
func (b *Bench) copies(ctx context.Context, o Options) error {
	with := func(p shape, use func(mount string) error) error {
		return b.inLab(ctx, o, p, func() error {
			if _, err := b.s.run(ctx, "build", b.s.o.App); err != nil {
				return err
			}
			mount, err := b.ownVolume(ctx, envTest)
			if err != nil {
				return err
			}
			return use(mount)
		})
	}
	return with(shape{masters: 1, agents: 1}, func(one string) error {
		return with(shape{masters: 2, agents: 1, beside: true}, func(two string) error {
			return compareFiles(ctx, two, one, func(m fileMeasure, part float64, note string) {
				b.more("volume with two copies / with one: "+m.what, "x", part, m.goal, m.goal, note)
			})
		})
	})
}

// compareFiles reports the median rates of dir as parts of those of base.
func compareFiles(ctx context.Context, dir, base string, report func(m fileMeasure, part float64, note string)) error {
	for _, m := range fileMeasures {
		rates, err := m.inTurns(ctx, dir, base)
		if err != nil {
			return err
		}
		report(m, rates[0]/rates[1], fmt.Sprintf("%.0f and %.0f %s; all machines share one disk and the processors", rates[0], rates[1], m.unit))
	}
	return nil
}

// ownVolume deploys one instance of the app, and returns the host's path of its volume when all masters have that.
func (b *Bench) ownVolume(ctx context.Context, env string) (string, error) {
	if _, err := b.s.run(ctx, "deploy", appName, "--env", env, "--instances", "1"); err != nil {
		return "", err
	}
	if _, err := b.s.copied(ctx, appName+"-"+env); err != nil {
		return "", err
	}
	tasks, err := b.s.tasks(ctx, b.s.master(), env)
	if err != nil || len(tasks) != 1 {
		return "", errors.Join(err, fmt.Errorf("%d instances instead of one", len(tasks)))
	}
	first, err := b.s.lab.Proc(tasks[0].NodeName, 1)
	if err != nil {
		return "", err
	}
	mounts, err := filepath.Glob(filepath.Join(first, "root", config.DefaultData, "mounts", appName+"-"+env+"@*"))
	if err != nil || len(mounts) != 1 {
		return "", errors.Join(err, fmt.Errorf("%s has %d mounts of the app's volume instead of one", tasks[0].NodeName, len(mounts)))
	}
	return mounts[0], nil
}

// inTurns returns the median rate with a new file in each directory. The turns are short, since the machine's speed changes.
func (m fileMeasure) inTurns(ctx context.Context, dirs ...string) (medians []float64, err error) {
	var files []*os.File
	buf := make([]byte, 1<<20)
	for _, dir := range dirs {
		f, err := os.CreateTemp(dir, "bench")
		if err != nil {
			return nil, err
		}
		defer os.Remove(f.Name())
		defer f.Close()
		if _, err := f.Seek(fileSize, io.SeekStart); err != nil { // where appends begin
			return nil, err
		}
		if err := fill(f, buf); err != nil {
			return nil, err
		}
		files = append(files, f)
	}
	rates := make([][]float64, len(files))
	for range fileRounds {
		for i, f := range files {
			n, began := 0.0, time.Now()
			for ; time.Since(began) < fileTime; n++ {
				if err := errors.Join(m.do(f, buf), ctx.Err()); err != nil {
					return nil, err
				}
			}
			rates[i] = append(rates[i], n*m.each/time.Since(began).Seconds())
		}
	}
	for _, r := range rates {
		slices.Sort(r)
		medians = append(medians, r[fileRounds/2])
	}
	return medians, nil
}

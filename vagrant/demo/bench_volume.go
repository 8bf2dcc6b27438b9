package demo

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"appliance/node/config"
)

const (
	fileRounds = 3
	fileTime   = 2 * time.Second // of one round in one directory
	fileSize   = 32 << 20
)

// fileMeasure is something that is done with a file of fileSize bytes again and again.
type fileMeasure struct {
	what string
	unit string  // of its rate
	each float64 // units of one time
	do   func(f *os.File, buf []byte) error
}

var fileMeasures = []fileMeasure{
	{"writes of 4 KiB with fsync", "/s", 1, func(f *os.File, buf []byte) error {
		_, err := f.WriteAt(buf[:4<<10], 0)
		return errors.Join(err, f.Sync())
	}},
	{"writes of 32 MiB with fsync", "MiB/s", fileSize >> 20, fill},
	{"reads that the app's machine has not cached", "MiB/s", fileSize >> 20, func(f *os.File, buf []byte) error {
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
	if _, err := b.s.run(ctx, "deploy", appName, "--env", envProd, "--instances", "1"); err != nil {
		return err
	}
	mount, err := b.mountOf(ctx, envProd)
	if err != nil {
		return err
	}
	for _, m := range fileMeasures {
		var local, volume []float64
		for range fileRounds {
			l, err := m.rate(b.s.lab.Dir())
			v, verr := m.rate(mount)
			if err := errors.Join(err, verr, ctx.Err()); err != nil {
				return err
			}
			local, volume = append(local, l), append(volume, v)
		}
		slices.Sort(local)
		slices.Sort(volume)
		l, v := local[fileRounds/2], volume[fileRounds/2]
		b.info("volume with three copies / directory: "+m.what, "x", v/l,
			fmt.Sprintf("%.0f and %.0f %s; all machines share one disk and the processors", v, l, m.unit))
	}
	return nil
}

// mountOf returns the host's path of the volume that the only instance of the app uses.
func (b *Bench) mountOf(ctx context.Context, env string) (string, error) {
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

// rate measures with a new file in dir.
func (m fileMeasure) rate(dir string) (float64, error) {
	f, err := os.CreateTemp(dir, "bench")
	if err != nil {
		return 0, err
	}
	defer os.Remove(f.Name())
	defer f.Close()
	buf := make([]byte, 1<<20)
	err = fill(f, buf)
	n, began := 0.0, time.Now()
	for ; err == nil && time.Since(began) < fileTime; n++ {
		err = m.do(f, buf)
	}
	return n * m.each / time.Since(began).Seconds(), err
}

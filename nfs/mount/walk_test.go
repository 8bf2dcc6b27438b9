package mount

import (
	"os"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"appliance/nfs/proto"

	"golang.org/x/sys/unix"
)

func TestLookupAnswersOnlyTheNextGetattr(t *testing.T) {
	const thread, ino = 7, 9
	a := proto.Attr{Fileid: ino}
	for name, between := range map[string]func(*walks){
		"nothing":        func(*walks) {},
		"time":           func(*walks) { time.Sleep(walkTime) },
		"a change":       (*walks).changed,
		"a getattr":      func(w *walks) { w.take(thread, ino) },
		"another lookup": func(w *walks) { w.found(thread, w.begin(), proto.Attr{Fileid: ino + 1}) },
		"a lookup during a change": func(w *walks) {
			begun := w.begin()
			w.changed()
			w.found(thread, begun, a)
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			var w walks
			w.found(0, w.begin(), a)
			w.found(thread, w.begin(), a)
			for _, other := range []uint32{0, thread + 1} {
				if _, ok := w.take(other, ino); ok {
					t.Errorf("thread %d gets an answer", other)
				}
			}
			between(&w)
			if _, ok := w.take(thread, ino); ok != (name == "nothing") {
				t.Errorf("with %s between: answered is %v", name, ok)
			}
		})
	}
}

// A thread sees each change of either host at once, also right after a system call that ends with a lookup.
func TestAttributesAreNeverOld(t *testing.T) {
	t.Parallel()
	v := newVolume(t)
	hosts := []string{v.mount(1), v.mount(2)}
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	must(t, os.Mkdir(hosts[1]+"/d", 0o755))
	for i := range 400 {
		fd, err := unix.Open(hosts[0]+"/d", unix.O_PATH|unix.O_CLOEXEC, 0)
		must(t, err)
		must(t, os.Chown(hosts[i%2]+"/d", i, i))
		var byFD, byName unix.Stat_t
		must(t, unix.Fstat(fd, &byFD))
		must(t, unix.Stat(hosts[0]+"/d", &byName))
		must(t, unix.Close(fd))
		if int(byFD.Uid) != i || int(byName.Uid) != i {
			t.Fatalf("the owner is %d and %d, not %d", byFD.Uid, byName.Uid, i)
		}
	}
}

package client

import (
	"bytes"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"appliance/nfs/proto"
	"appliance/nfs/store"

	"golang.org/x/sys/unix"
	"pgregory.net/rapid"
)

// withFiles returns a delegation with two empty files, all of whose changes have been sent.
func withFiles(t *testing.T) (d *delegation, files []*File) {
	d = newDelegation(t)
	d.used, d.filled = map[store.Ino]*space{}, make(chan struct{}, 1)
	t.Cleanup(func() { d.c.cancel(); _ = unix.Munmap(d.data.mapped) })
	for _, name := range []string{"a", "b"} {
		a, _, err := d.tree.Open(store.Root, name, store.Record{}, true)
		if err != nil {
			t.Fatal(err)
		}
		files = append(files, &File{fileid: uint64(a.Ino)})
	}
	d.batch(false, false)
	return d, files
}

// A server that executes each number once gets all data, also at the end of the ring, and if changes are sent again.
func TestMergedWritesHaveAllData(t *testing.T) {
	source, merged := rand.NewChaCha8([32]byte{}), 0
	rapid.Check(t, func(r *rapid.T) {
		d, files := withFiles(t)
		d.data.head = ringSize - rapid.Uint64Range(0, 40).Draw(r, "room")
		d.data.tail = d.data.head
		var want, got [8][1 << 10]byte // by inode
		off, next := 0, d.next
		send := func() {
			for _, ch := range d.batch(false, false).changes {
				if ch.no == next {
					copy(got[ch.r.Ino][ch.r.Off:], ch.r.Data)
					next++
				}
			}
		}
		for _, step := range rapid.SliceOfN(rapid.IntRange(0, 9), 1, 60).Draw(r, "steps") {
			switch step {
			case 0:
				send()
			case 1:
				d.sent = 0 // as after a restart of the server
			case 2:
				off /= 2
			case 3:
				files[0], files[1] = files[1], files[0]
			default:
				data, before := want[files[0].fileid][off:][:step], d.next
				source.Read(data)
				if err := d.queueWrite(Caller{}, files[0], uint64(off), data); err != nil {
					r.Fatal(err)
				}
				if off += step; d.next == before {
					merged++
				}
			}
		}
		send()
		for ino := range want {
			if !bytes.Equal(got[ino][:], want[ino][:]) {
				r.Fatalf("inode %d has other data", ino)
			}
		}
	})
	if merged == 0 {
		t.Error("no writes were merged")
	}
}

func TestChangesWaitOnlyUntilTheyFillARequest(t *testing.T) {
	for size, want := range map[int]time.Duration{1: gatherTime, proto.MaxIO: gatherTime / 2} {
		synctest.Test(t, func(t *testing.T) {
			d, files := withFiles(t)
			chmodRoot(t, d)
			time.AfterFunc(gatherTime/2, func() {
				if err := d.queueWrite(Caller{}, files[0], 0, make([]byte, size)); err != nil {
					t.Error(err)
				}
			})
			began := time.Now()
			if d.gather(); time.Since(began) != want {
				t.Errorf("with %d bytes more, a change waits for %v, not %v", size, time.Since(began), want)
			}
			synctest.Wait()
		})
	}
}

// skip lets n changes pass, after all earlier ones have become durable.
func (d *delegation) skip(n uint32) {
	d.batch(true, false)
	d.forget(d.next)
	d.next += n
	d.done, d.saved, d.sure = d.next, d.next, d.next
}

// The numbers of changes wrap, and some are kept for any time.
func TestOldChangesStayOld(t *testing.T) {
	killed := make(chan struct{})
	close(killed)
	impatient := Caller{C: killed}
	for _, age := range []uint32{1, 1<<31 - 2, 1 << 31, 3 << 30} {
		d, files := withFiles(t)
		f := files[0]
		if err := d.write(Caller{}, f, 0, []byte("data")); err != nil {
			t.Fatal(err)
		}
		old := f.last
		d.skip(age)
		chmodRoot(t, d)
		chmodRoot(t, d)
		d.batch(true, false) // without a reply
		if err := d.deliver(impatient, f); err != nil {
			t.Errorf("a close waits for a write %d changes ago: %v", age, err)
		}
		if d.spoilUntil(old); d.c.unsaved.has(store.Root) {
			t.Errorf("a refusal %d changes ago spoils new ones", age)
		}
	}
}

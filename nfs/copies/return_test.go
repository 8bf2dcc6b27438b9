package copies

import (
	"bytes"
	"errors"
	"net"
	"os"
	"testing"

	"appliance/nfs/proto"
	"appliance/nfs/store"
)

// To make a copy again, two masters read the whole volume. A restart must not cost that, whatever checkpoints there are
// meanwhile: neither that of a copy, nor that of a primary which has handed the volume over.
func TestRestartedMasterContinuesWithTheLog(t *testing.T) {
	for _, away := range []string{"b", "a"} {
		c, v, p, ino := leadWith(t, func(c net.Conn) net.Conn { return c })
		write := func(n byte, size int) {
			t.Helper()
			_, err := v.Write(ino, uint64(n)*proto.MaxIO, bytes.Repeat([]byte{n}, size), false, store.Origin{})
			if err = errors.Join(err, v.Checkpoint()); err != nil {
				t.Fatal(err)
			}
		}
		write(30, 1)
		if away == "a" {
			p.Close()
			c.running.Wait()
			if err := v.Close(); err != nil {
				t.Fatal(err)
			}
			c.inSync = nil
			v, p = c.serve("b")
			defer v.Close()
		}
		p.recording.Lock()
		p.Record = c.record(c.primary)
		p.recording.Unlock()
		c.lose(away)
		p.Want([]string{away})
		before, _ := os.Stat(c.path(away))
		for n := range byte(2) {
			write(1+n, 100_000)
		}
		c.heal(away)
		c.complete(1)
		p.Close()
		c.running.Wait()
		if now, _ := os.Stat(c.path(away)); !os.SameFile(before, now) {
			t.Errorf("%s has got a new copy", away)
		}
		if inos := []store.Ino{ino}; !bytes.Equal(contents(t, v, inos)[0], contents(t, c.copies[away].Open(), inos)[0]) {
			t.Errorf("%s has other data", away)
		}
	}
}

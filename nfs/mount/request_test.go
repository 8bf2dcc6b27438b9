package mount

import (
	"bytes"
	"context"
	"encoding/binary"
	"log/slog"
	"net"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"appliance/nfs/client"
	"appliance/nfs/proto"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// The server of go-fuse 2.12.1 keeps the first name for itself, see findings/go-fuse-reserved-name.sh. The others end at
// each position of a word, since structures of FUSE are aligned and names are not.
func TestAnyNameIsUsable(t *testing.T) {
	aloneAndShared(t, func(t *testing.T, dir string) {
		names := []string{".go-fuse-epoll-hack", strings.Repeat("n", proto.MaxName)}
		for n := range 8 {
			names = append(names, strings.Repeat("x", n+1))
		}
		for _, name := range names {
			path := dir + "/" + name
			must(t, os.WriteFile(path, []byte(name), 0o644))
			must(t, os.Symlink(name, dir+"/link"))
			wantContent(t, dir+"/link", name)
			must(t, os.Rename(dir+"/link", path))
			if target, err := os.Readlink(path); target != name {
				t.Errorf("the link to %q leads to %q: %v", name, target, err)
			}
			must(t, os.Remove(path))
		}
	})
}

// Through FUSE, programs get the errors after which they use another way, or the kernel does the work.
func TestCallsWithoutARequestOfTheirOwn(t *testing.T) {
	aloneAndShared(t, func(t *testing.T, dir string) {
		must(t, os.WriteFile(dir+"/f", []byte("data"), 0o644))
		f, err := os.Open(dir + "/f")
		must(t, err)
		defer f.Close()
		fd := int(f.Fd())
		_, ioctl := unix.IoctlGetTermios(fd, unix.TCGETS)
		_, xattr := unix.Fgetxattr(fd, "security.capability", nil)
		for call, errs := range map[string][2]error{
			"ioctl":     {ioctl, unix.ENOTTY},
			"getxattr":  {xattr, unix.EOPNOTSUPP},
			"renameat2": {unix.Renameat2(unix.AT_FDCWD, dir+"/f", unix.AT_FDCWD, dir+"/g", unix.RENAME_NOREPLACE), unix.EINVAL},
			"syncfs":    {unix.Syncfs(fd), nil},
		} {
			if errs[0] != errs[1] {
				t.Errorf("%s: %v, want %v", call, errs[0], errs[1])
			}
		}
	})
}

// message returns a request of the kernel.
func message(t *testing.T, opcode uint32, body ...any) []byte {
	b, err := binary.Append(nil, binary.NativeEndian, fuse.InHeader{Opcode: opcode, Unique: 2, NodeId: fuse.FUSE_ROOT_ID})
	must(t, err)
	for _, part := range body {
		b, err = binary.Append(b, binary.NativeEndian, part)
		must(t, err)
	}
	return b[:len(b):len(b)]
}

// deviceWithoutKernel returns a device, and a function that returns the reply to a message; empty if there is none.
func deviceWithoutKernel(t *testing.T) (*device, func([]byte) []byte) {
	r, w, err := os.Pipe()
	must(t, err)
	t.Cleanup(func() { r.Close(); w.Close() })
	d := &device{fs: newFileSystem(nil, proto.Attr{}), log: slog.New(slog.DiscardHandler), cancels: map[uint64]chan struct{}{}}
	d.conn.RawConn, err = w.SyscallConn()
	must(t, err)
	return d, func(message []byte) []byte {
		d.answer(message)
		_, err := w.WriteString("end")
		must(t, err)
		must(t, r.SetReadDeadline(time.Now().Add(time.Minute)))
		b := make([]byte, 1<<10)
		n, err := r.Read(b)
		must(t, err)
		return bytes.TrimSuffix(b[:n], []byte("end"))
	}
}

func TestFeaturesAreThoseOfTheKernel(t *testing.T) {
	_, ask := deviceWithoutKernel(t)
	const all = ^uint32(0)
	for name, c := range map[string]struct {
		init         []uint32
		mapsDirectIO bool
	}{
		"Linux 5.10": {[]uint32{7, 32, 1 << 17, fuse.CAP_INIT_EXT - 1}, false},
		"Linux 6.6":  {append([]uint32{7, 39, 1 << 17, all, all}, make([]uint32, 11)...), true},
	} {
		var out struct {
			fuse.OutHeader
			Major, Minor, ReadAhead, Flags uint32
			_                              [4]uint32
			Flags2                         uint32
		}
		_, err := binary.Decode(ask(message(t, opInit, c.init)), binary.NativeEndian, &out)
		must(t, err)
		if out.Status != 0 || out.Major != 7 || out.Flags&^c.init[3] != 0 || out.Flags&fuse.CAP_POSIX_LOCKS == 0 ||
			out.Flags&fuse.CAP_WRITEBACK_CACHE != 0 || (out.Flags2 == fuse.CAP_DIRECT_IO_ALLOW_MMAP>>32) != c.mapsDirectIO {
			t.Errorf("%s gets %+v", name, out)
		}
	}
}

func TestNodesAreForgottenWithoutAReply(t *testing.T) {
	d, ask := deviceWithoutKernel(t)
	d.fs.nodes[5], d.fs.nodes[6], d.fs.nodes[7] = &node{lookups: 1}, &node{lookups: 3}, &node{lookups: 2}
	reply := ask(message(t, opBatchForget, []uint32{3, 0}, []forgetOne{{5, 1}, {6, 2}, {7, 2}}))
	reply = append(reply, ask(message(t, opForget, uint64(1)))...)
	if len(reply) > 0 || len(d.fs.nodes) != 2 || d.fs.nodes[6].lookups != 1 {
		t.Errorf("the reply is %x, and these nodes are left: %v", reply, d.fs.nodes)
	}
}

func TestRequestsThatFail(t *testing.T) {
	d, ask := deviceWithoutKernel(t)
	for name, c := range map[string]struct {
		message []byte
		want    syscall.Errno
	}{
		"an unknown kind":                {message(t, 4000), syscall.ENOSYS},
		"a write without its file":       {message(t, opWrite, [40]byte{}), syscall.EBADF},
		"a panic":                        {message(t, opWrite), syscall.EIO},
		"an interrupt of an unknown one": {message(t, opInterrupt, uint64(4)), syscall.EAGAIN},
	} {
		want, _ := binary.Append(nil, binary.NativeEndian, fuse.OutHeader{Length: 16, Status: -int32(c.want), Unique: 2})
		if got := ask(c.message); !bytes.Equal(got, want) || len(d.cancels) > 0 {
			t.Errorf("%s: the reply is %x, want %x; %d requests still run", name, got, want, len(d.cancels))
		}
	}
}

// The kernel repeats an interrupt after EAGAIN, before all other requests. So none may get that while its request waits.
func TestInterruptsOfAWaitingRequestGetNoReply(t *testing.T) {
	d, ask := deviceWithoutKernel(t)
	waiting := make(chan struct{})
	dialed := sync.OnceFunc(func() { close(waiting) })
	d.fs.c = client.New(client.Config{Dial: func(context.Context) (net.Conn, error) { dialed(); return nil, syscall.ECONNREFUSED }})
	statfs, interrupt := message(t, opStatfs), message(t, opInterrupt, uint64(2))
	d.running.Go(func() { d.answer(statfs) })
	<-waiting
	for i := range 3 {
		if reply := ask(interrupt); len(reply) > 0 {
			t.Errorf("interrupt %d gets %x", i+1, reply)
		}
	}
	d.fs.c.Close()
	d.running.Wait()
	if len(d.cancels) > 0 {
		t.Error("the request is remembered after its end")
	}
}

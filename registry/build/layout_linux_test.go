package build

import (
	"errors"
	"io"
	"runtime"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"

	"appliance/registry/ref"
)

// failClose makes close(2) fail in the thread of the calling goroutine, which ends with it.
func failClose(errno unix.Errno) error {
	runtime.LockOSThread()
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}, // the number of the call
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.SYS_CLOSE, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ERRNO | uint32(errno)},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW},
	}
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return err
	}
	program := &unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	if _, _, e := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, 0, uintptr(unsafe.Pointer(program))); e != 0 {
		return e
	}
	return nil
}

// NFS reports a full disk only when the file is closed. Later builds would take the blob for complete.
func TestBlobThatCannotBeClosedIsNotStored(t *testing.T) {
	l, added := newLayout(t), make(chan error)
	go func() {
		_, err := l.add(mediaLayer, "", func(io.Writer) error { return failClose(unix.EDQUOT) })
		added <- err
	}()
	if err := <-added; !errors.Is(err, unix.EDQUOT) || l.Has(ref.FromHash(ref.Digest(ref.SHA256).Hash())) {
		t.Errorf("it is stored, or the error is wrong: %v", err)
	}
}

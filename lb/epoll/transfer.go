package epoll

import (
	"syscall"
	"unsafe"
)

// TransferSize is how much one Transfer moves at most.
const TransferSize = 32 << 10

// A Transfer moves what has arrived at one socket to another. That one must be open, and
// nothing may be pending there.
type Transfer struct {
	From, To *Socket
	N        int   // bytes that were read
	Err      error // of Read or Write
}

// Transfer does all in the list, and sets their results. Where io_uring is permitted, it needs
// two system calls for many of them, not two for each.
func (l *Loop) Transfer(list []Transfer) {
	for len(list) > 0 {
		n := min(len(list), ringSize)
		l.transfer(list[:n])
		list = list[n:]
	}
}

func (l *Loop) transfer(list []Transfer) {
	for len(l.rooms) < len(list) {
		l.rooms, l.ops = append(l.rooms, make([]byte, TransferSize)), append(l.ops, operation{})
	}
	reads := l.ops[:0]
	for i := range list {
		t := &list[i]
		if t.Err = t.From.err; t.Err == nil {
			reads = append(reads, operation{opcode: opRecv, of: i, fd: t.From.fd, b: l.rooms[i]})
		}
	}
	l.do(reads)
	writes := reads[:0]
	for i := range reads {
		o := &reads[i]
		t := &list[o.of]
		if t.N, t.Err = t.From.got(o.n, TransferSize, o.err); t.Err != nil {
			continue
		}
		if t.Err = t.To.err; t.Err == nil {
			writes = append(writes, operation{opcode: opSend, of: o.of, fd: t.To.fd, b: o.b[:o.n]})
		}
	}
	l.do(writes)
	for i := range writes {
		o := &writes[i]
		t := &list[o.of]
		if n, err := t.To.put(o.n, o.err); err != nil {
			t.Err = err
		} else if n < len(o.b) {
			t.To.out = append(t.To.out, o.b[n:]...)
		}
	}
}

// do does several operations together if it can, and otherwise one by one.
func (l *Loop) do(ops []operation) {
	if len(ops) > 1 && !l.asked {
		l.asked = true
		l.ring, _ = newRing()
	}
	if len(ops) > 1 && l.ring != nil {
		ops = ops[l.ring.do(ops):]
	}
	for i := range ops {
		o := &ops[i]
		call := uintptr(syscall.SYS_RECVFROM)
		if o.opcode == opSend {
			call = syscall.SYS_SENDTO
		}
		n, _, err := syscall.RawSyscall6(call, uintptr(o.fd), uintptr(unsafe.Pointer(unsafe.SliceData(o.b))), uintptr(len(o.b)), syscall.MSG_NOSIGNAL, 0, 0)
		o.n, o.err = int(n), err
	}
}

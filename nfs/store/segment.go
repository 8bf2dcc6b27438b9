package store

import (
	"errors"
	"os"
	"path/filepath"

	"appliance/nfs/buffer"

	"golang.org/x/sys/unix"
)

// zeroAhead is how much of a segment is written before it is needed. A sync after a write that makes the file
// longer also has to write the file system's journal, which takes longer than the data.
const zeroAhead = 1 << 20

// osFile is a log segment on disk. After the last record there may be zeros or old records.
type osFile struct {
	f    *os.File
	at   int64 // end of the records
	size int64 // of the file

	// The log is written past the page cache: that takes less time until it is on disk, and no memory for what is hardly ever
	// read. It is possible only for whole blocks, so the last one is written again with the next records.
	direct *os.File // nil: the file system cannot do it
	tail   []byte   // the records of the last block
}

const (
	diskBlock  = 4 << 10
	smallWrite = 64 << 10 // bytes below which a batch gets zeroAhead
)

// spareName is a segment that was not needed any more. The next one gets its disk space: to free and allocate as much
// takes longer than to write it. Its records are older than those of the snapshot, so replay leaves out what is not
// overwritten. Open deletes it, because the directory may have got another volume.
const spareName = "spare"

func openSegment(path string) (syncFile, error) {
	flags := os.O_CREATE | os.O_RDWR
	if os.Rename(filepath.Join(filepath.Dir(path), spareName), path) != nil {
		flags |= os.O_TRUNC
	}
	f, err := os.OpenFile(path, flags, 0o600)
	if err != nil {
		return nil, err
	}
	st, err := f.Stat()
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	o := &osFile{f: f, size: st.Size()}
	o.direct, _ = os.OpenFile(path, os.O_WRONLY|unix.O_DIRECT, 0)
	return o, nil
}

func (o *osFile) Writev(bufs [][]byte) error {
	n := 0
	for _, b := range bufs {
		n += len(b)
	}
	if n == 0 {
		return nil
	}
	if o.direct != nil {
		if err := o.write(o.direct, bufs, n); !errors.Is(err, unix.EINVAL) { // else its blocks are larger
			return err
		}
		o.direct.Close()
		o.direct = nil
	}
	return o.write(o.f, bufs, n)
}

// write appends n bytes. A small batch that makes the file longer is followed by zeroAhead.
func (o *osFile) write(to *os.File, bufs [][]byte, n int) error {
	size := o.size
	if err := o.writeBlocks(to, bufs, n); err != nil || o.size == size || n >= smallWrite {
		return err
	}
	ahead, err := buffer.GetAligned(zeroAhead)
	if err != nil {
		return err
	}
	defer ahead.Free()
	clear(ahead.B)
	if _, err := to.WriteAt(ahead.B, o.size); err == nil { // else the disk is full, but had room for the records
		o.size += zeroAhead
	}
	return nil
}

// writeBlocks appends n bytes, in whole blocks that are aligned in the file and in memory.
func (o *osFile) writeBlocks(to *os.File, bufs [][]byte, n int) error {
	memory, err := buffer.GetAligned(wholeBlocks(len(o.tail) + n))
	if err != nil {
		return err
	}
	defer memory.Free()
	blocks, size := memory.B, len(memory.B)
	start, used := o.at-int64(len(o.tail)), copy(blocks, o.tail)
	for _, b := range bufs {
		for len(b) > 0 {
			if used == size {
				if _, err := to.WriteAt(blocks, start); err != nil {
					return err
				}
				start, used = start+int64(size), 0
			}
			taken := copy(blocks[used:], b)
			b, used = b[taken:], used+taken
		}
	}
	blocks = blocks[:wholeBlocks(used)]
	clear(blocks[used:])
	if _, err := to.WriteAt(blocks, start); err != nil {
		return err
	}
	o.at, o.size = start+int64(used), max(o.size, start+int64(len(blocks)))
	o.tail = append(o.tail[:0], blocks[used-used%diskBlock:used]...)
	return nil
}

func wholeBlocks(n int) int { return (n + diskBlock - 1) &^ (diskBlock - 1) }

func (o *osFile) Sync() error { return unix.Fdatasync(int(o.f.Fd())) }

// Close leaves what follows the last record, since the file may be used again.
func (o *osFile) Close() error {
	if o.direct != nil {
		o.direct.Close()
	}
	return o.f.Close()
}

package copies

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync"

	"appliance/nfs/store"
)

// A copy that cannot be continued with the log has most of the data nevertheless. So the primary sends the SHA-256 of
// each piece of the data files first, and then only the pieces that the copy does not have. The checksums of blocks
// would not do: after two histories, blocks with equal CRCs may differ.

const (
	chunkSize = 128 << 10 // whole blocks of the store
	maxChunks = 1024      // in a message
	maxBatch  = 2 << 20   // bytes of them
)

// chunk is a piece of a data file.
type chunk struct {
	ino       store.Ino
	off, size uint64
	sum       [sha256.Size]byte
}

// Chunks of zeros, as in small holes, are neither hashed nor sent.
var (
	zeros    [chunkSize]byte
	zerosSum = sync.OnceValue(func() [sha256.Size]byte { return sha256.Sum256(zeros[:]) })
)

func sumOf(data []byte) [sha256.Size]byte {
	if bytes.Equal(data, zeros[:]) {
		return zerosSum()
	}
	return sha256.Sum256(data)
}

const chunkHead = 3*8 + sha256.Size

func (c chunk) append(out []byte) []byte {
	out = binary.BigEndian.AppendUint64(out, uint64(c.ino))
	out = binary.BigEndian.AppendUint64(out, c.off)
	return append(binary.BigEndian.AppendUint64(out, c.size), c.sum[:]...)
}

func readChunk(b []byte) (c chunk) {
	c.ino, c.off, c.size = store.Ino(binary.BigEndian.Uint64(b)), binary.BigEndian.Uint64(b[8:]), binary.BigEndian.Uint64(b[16:])
	copy(c.sum[:], b[24:])
	return c
}

// comparer sends data files. Not safe for concurrent use.
type comparer struct {
	to    io.ReadWriter
	heads []byte
	ends  []int // of the chunks in data
	data  []byte
}

// add sends a range of a data file, except for its last chunks, which wait for more.
func (s *comparer) add(ino store.Ino, from, to uint64, r io.Reader) error {
	for off := from; off < to; off += chunkSize {
		c := chunk{ino: ino, off: off, size: min(to-off, chunkSize)}
		if len(s.ends) == maxChunks || len(s.data)+int(c.size) > maxBatch {
			if err := s.flush(); err != nil {
				return err
			}
		}
		if s.data == nil {
			s.data = make([]byte, 0, maxBatch)
		}
		at := len(s.data)
		s.data = s.data[:at+int(c.size)]
		if _, err := io.ReadFull(r, s.data[at:]); err != nil {
			return err
		}
		c.sum = sumOf(s.data[at:])
		s.heads, s.ends = c.append(s.heads), append(s.ends, len(s.data))
	}
	return nil
}

// flush sends what waits.
func (s *comparer) flush() error {
	if len(s.ends) == 0 {
		return nil
	}
	if _, err := s.to.Write(append(binary.BigEndian.AppendUint64([]byte{chunksMessage}, uint64(len(s.ends))), s.heads...)); err != nil {
		return err
	}
	missing := make([]byte, len(s.ends))
	if _, err := io.ReadFull(s.to, missing); err != nil {
		return err
	}
	at := 0
	for i, end := range s.ends {
		if missing[i] != 0 {
			if _, err := s.to.Write(s.data[at:end]); err != nil {
				return err
			}
		}
		at = end
	}
	s.heads, s.ends, s.data = s.heads[:0], s.ends[:0], s.data[:0]
	return nil
}

// assembly makes the data files of a new copy from chunks. Not safe for concurrent use.
type assembly struct {
	old, made string // directories of stores; made may have data of an interrupted attempt
	ino       store.Ino
	file      *store.NewData // of ino; nil: none
	size      uint64         // written to it
	buf       []byte
}

// receive handles a message with chunks.
func (a *assembly) receive(r io.Reader, w io.Writer) error {
	n, err := readNumber(r)
	if err != nil || n > maxChunks {
		return errors.Join(err, fmt.Errorf("a message with %d chunks", n))
	}
	heads := make([]byte, n*chunkHead)
	if _, err := io.ReadFull(r, heads); err != nil {
		return err
	}
	chunks, total := make([]chunk, n), uint64(0)
	for i := range chunks {
		chunks[i] = readChunk(heads[i*chunkHead:])
		if total += min(chunks[i].size, maxBatch+1); total > maxBatch {
			return fmt.Errorf("chunks of more than %d bytes", maxBatch)
		}
	}
	if a.buf == nil {
		a.buf = make([]byte, maxBatch)
	}
	there, missing := a.find(chunks)
	if _, err := w.Write(missing); err != nil {
		return err
	}
	rest := a.buf
	for i, c := range chunks {
		data := rest[:c.size]
		rest = rest[c.size:]
		if missing[i] != 0 {
			if _, err := io.ReadFull(r, data); err != nil {
				return err
			}
		}
		if err := a.put(c, data, there[i]); err != nil {
			return err
		}
	}
	return nil
}

// find reads the chunks that this node has into buf. there are those that are at their place in the new copy.
func (a *assembly) find(chunks []chunk) (there []bool, missing []byte) {
	there, missing = make([]bool, len(chunks)), make([]byte, len(chunks))
	var made, old *os.File
	rest := a.buf
	for i, c := range chunks {
		if i == 0 || c.ino != chunks[i-1].ino {
			closeAll(made, old)
			made, _ = store.OpenData(a.made, c.ino) // without a file, nothing is equal
			old, _ = store.OpenData(a.old, c.ino)
		}
		data := rest[:c.size]
		rest = rest[c.size:]
		switch there[i] = has(made, c, data); {
		case there[i]:
		case c.sum == zerosSum():
			clear(data)
		case !has(old, c, data):
			missing[i] = 1
		}
	}
	closeAll(made, old)
	return there, missing
}

func closeAll(files ...*os.File) {
	for _, f := range files {
		if f != nil {
			f.Close() // it was only read
		}
	}
}

// has reads a chunk of a file, and reports whether it is the one that is wanted.
func has(f *os.File, c chunk, data []byte) bool {
	if f == nil {
		return false
	}
	n, err := f.ReadAt(data, int64(c.off))
	return n == len(data) && (err == nil || err == io.EOF) && sumOf(data) == c.sum
}

// put appends a chunk to its file. What is left out before it is a hole.
func (a *assembly) put(c chunk, data []byte, there bool) (err error) {
	if a.file == nil || a.ino != c.ino {
		if err := a.finish(); err != nil {
			return err
		}
		if a.file, err = store.CreateData(a.made, c.ino); err != nil {
			return err
		}
		a.ino, a.size = c.ino, 0
	}
	if c.off < a.size || c.off%chunkSize != 0 || a.size%chunkSize != 0 {
		return fmt.Errorf("the chunk at %d of file %d follows %d bytes", c.off, c.ino, a.size)
	}
	if c.off > a.size {
		if err := a.file.PutHole(c.off); err != nil {
			return err
		}
	}
	a.size = c.off + c.size
	return a.file.Put(data, there)
}

// finish ends the last file.
func (a *assembly) finish() error {
	if a.file == nil {
		return nil
	}
	f := a.file
	a.file = nil
	return f.Close()
}

// restart leaves only the data files of an interrupted attempt in the directory of a new copy.
func restart(made string) error {
	var errs []error
	for _, dir := range []string{made, filepath.Join(made, "store")} {
		entries, err := os.ReadDir(dir)
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
		for _, e := range entries {
			if e.Name() != "store" && e.Name() != "data" {
				errs = append(errs, os.RemoveAll(filepath.Join(dir, e.Name())))
			}
		}
	}
	return errors.Join(errs...)
}

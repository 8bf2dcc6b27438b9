package store

import (
	"errors"
	"hash/crc32"
	"math/rand/v2"
	"testing"

	"pgregory.net/rapid"
)

// Other releases and replays compute the CRC of a frame from all its bytes.
func TestSumsOfPiecesGiveTheCRCOfAFrame(t *testing.T) {
	source := rand.NewChaCha8([32]byte{})
	rapid.Check(t, func(r *rapid.T) {
		size := rapid.IntRange(0, 5).Draw(r, "pieces")*sumBlock + rapid.SampledFrom([]int{0, 1, sumBlock - 1}).Draw(r, "rest")
		record := &Record{Op: OpWrite, Off: rapid.Uint64().Draw(r, "offset"), Data: make([]byte, size)}
		source.Read(record.Data)
		body := encoded(record)
		if record.sum(); record.crc(body[:len(body)-size]) != crc32.Checksum(body, castagnoli) {
			r.Fatal("it has another CRC")
		}
		frame := append(appendHead(nil, body), body...)
		if got, _, err := firstRecord(append(frame, 1, 2, 3)); err != nil || len(got) != len(frame) {
			r.Fatalf("a frame of %d bytes is read as %d: %v", len(frame), len(got), err)
		}
		frame[rapid.IntRange(0, len(frame)-1).Draw(r, "damaged")] ^= 1 << rapid.IntRange(0, 7).Draw(r, "bit")
		if _, _, err := firstRecord(frame); !errors.Is(err, errTorn) {
			r.Fatalf("a damaged frame: %v", err)
		}
	})
}

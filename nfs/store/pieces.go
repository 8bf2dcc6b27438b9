package store

import (
	"hash/crc32"
	"sync"
)

// pieceSums has the CRC-32C of each sumBlock bytes of some data, without a shorter rest. They give that of its log record
// and, if the data begins with a block, the checksums of its blocks. So it is read once for both. nil has none.
type pieceSums []uint32

// sum computes the sums of the record's data, unless it has them. That takes long, so few locks should be held.
func (r *Record) sum() {
	if r.pieces == nil {
		r.pieces = sumPieces(r.Data)
	}
}

func sumPieces(data []byte) pieceSums {
	sums := make(pieceSums, len(data)/sumBlock)
	for i := range sums {
		sums[i] = crc32.Checksum(data[i*sumBlock:][:sumBlock], castagnoli)
	}
	return sums
}

// crc returns the CRC-32C of the record's body: its encoded head, and its data.
func (r *Record) crc(head []byte) uint32 {
	crc := crc32.Checksum(head, castagnoli)
	for _, sum := range r.pieces {
		t := pieceShift()
		crc = t[0][byte(crc)] ^ t[1][byte(crc>>8)] ^ t[2][byte(crc>>16)] ^ t[3][crc>>24] ^ sum
	}
	return crc32.Update(crc, castagnoli, r.Data[len(r.pieces)*sumBlock:])
}

// pieceShift has, for each byte of a CRC, its part in the CRC after one more piece. A CRC is linear, so that is the same
// for all data, and the parts are added with XOR.
var pieceShift = sync.OnceValue(func() *[4][256]uint32 {
	var t [4][256]uint32
	zeros := crc32.Checksum(zeroBlock[:], castagnoli)
	for i := range t {
		for b := range t[i] {
			t[i][b] = crc32.Update(uint32(b)<<(8*i), castagnoli, zeroBlock[:]) ^ zeros
		}
	}
	return &t
})

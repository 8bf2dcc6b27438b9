package buffer

import (
	"math/rand/v2"
	"testing"
)

func TestBuffersHaveTheirSizeAndLittleMore(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 500 {
		n := max(0, r.IntN(9)<<r.IntN(20)+r.IntN(3)-1) // around the borders of sizes
		b := Get(n)
		if len(b) != n || cap(b) > n+n/4 {
			t.Fatalf("Get(%d) has %d bytes, and room for %d", n, len(b), cap(b))
		}
		if r.IntN(4) == 0 {
			b = make([]byte, n) // not from Get
		}
		Free(b)
	}
}

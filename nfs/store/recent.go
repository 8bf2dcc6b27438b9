package store

import "maps"

// The checksum of a changed block is computed from the data of the change, when that is written to the data file, and
// is kept in memory (file.recent) until a checkpoint has stored it. To compute it from the file later would make
// damage of the meantime look valid. The length of the log limits their number.
//
// All functions here are called with the file's mu held, before the data file changes.

// keeps reports whether a block of a file with size bytes has data outside of the bytes from off to end.
func keeps(block, size, off, end uint64) bool {
	start := block * sumBlock
	return start < min(off, size) || end < min(start+sumBlock, size)
}

// sumWrite records the checksums that blocks have after a write.
func (fs *files) sumWrite(ino Ino, f *file, w dataWrite) (err error) {
	from, to := span(w.off, uint64(len(w.data)))
	sums := make([]uint32, to-from)
	for b := from; b < to; b++ {
		at := max(w.off, b*sumBlock)
		part := w.data[at-w.off : min(w.end(), (b+1)*sumBlock)-w.off]
		if w.off%sumBlock == 0 && b-from < uint64(len(w.pieces)) {
			sums[b-from] = blockSum(w.pieces[b-from])
		} else if len(part) == sumBlock {
			sums[b-from] = sumOf(part)
		} else if sums[b-from], err = fs.sumPart(ino, f, dataWrite{lsn: w.lsn, old: w.old, off: at, data: part}); err != nil {
			return err
		}
	}
	fs.remember(f, from, sums...)
	return nil
}

// sumCut records the checksums after a record has made a file shorter.
func (fs *files) sumCut(ino Ino, f *file, lsn, old, size uint64) error {
	if kept := size % sumBlock; kept != 0 {
		sum, err := fs.sumPart(ino, f, dataWrite{lsn: lsn, old: old, off: size, data: zeroBlock[kept:]})
		if err != nil {
			return err
		}
		fs.remember(f, size/sumBlock, sum)
	}
	fs.mu.Lock()
	defer fs.mu.Unlock()
	from, to := (size+sumBlock-1)/sumBlock, (old+sumBlock-1)/sumBlock
	if to-from > uint64(len(f.recent)) { // whichever takes fewer steps
		maps.DeleteFunc(f.recent, func(b uint64, _ uint32) bool { return b >= from })
		return nil
	}
	for b := from; b < to; b++ {
		delete(f.recent, b)
	}
	return nil
}

// sumPart returns the checksum of a block after a write to a part of it. If the block is damaged, that is sumLost: the
// write is in the log, and cannot be refused any more.
func (fs *files) sumPart(ino Ino, f *file, w dataWrite) (uint32, error) {
	block, data := w.off/sumBlock, make([]byte, sumBlock)
	if keeps(block, w.old, w.off, w.end()) {
		sums, err := fs.sumsOf(ino, f, block, block+1)
		if err == nil {
			err = fs.fill(ino, f, w.old, block*sumBlock, data)
		}
		if err != nil {
			return 0, err
		}
		replay := fs.log == nil // then the block may have this change already, and later ones
		if sum := sums[0]; sum != 0 && sum != sumOf(data) && (sum == sumLost || !replay) {
			fs.addDamage(f, block)
			fs.lostWith(w.lsn)
			return sumLost, fs.replaceStored(ino, f, block, sumLost) // for a replay
		}
	}
	copy(data[w.off%sumBlock:], w.data)
	return sumOf(data), nil
}

// remember records the checksums of consecutive blocks.
func (fs *files) remember(f *file, from uint64, sums ...uint32) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if f.recent == nil {
		f.recent = make(map[uint64]uint32, len(sums))
	}
	for i, sum := range sums {
		f.recent[from+uint64(i)] = sum
	}
}

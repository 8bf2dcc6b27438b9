package store

import (
	"context"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"maps"
	"os"
	"slices"
	"sync"
)

// inventoryName is the file with the numbers of an inventory, followed by their CRC.
const inventoryName = "inventory"

// inventory is the set of inodes that have a checksum file. Without it, a file that the disk has lost together with its checksums
// would look like one that is all holes. A checksum file is deleted only with its inode, whose number is not used again. So
// an old inventory stays true, unless checksums were discarded under a release that does not know it. Safe for concurrent use.
type inventory struct {
	path string

	mu      sync.Mutex
	inodes  map[Ino]bool
	unsaved bool
}

// load reads the saved inventory. One that is missing or damaged is empty, and is made again from the directory.
func (in *inventory) load() map[Ino]bool {
	saved := map[Ino]bool{}
	raw, _ := os.ReadFile(in.path)
	end := len(raw) - crc32.Size
	if end < 0 || crc32.Checksum(raw[:end], castagnoli) != binary.BigEndian.Uint32(raw[end:]) {
		return saved
	}
	for at := 0; at+8 <= end; at += 8 {
		saved[Ino(binary.BigEndian.Uint64(raw[at:]))] = true
	}
	return saved
}

// isUnsaved reports whether the file lacks inodes.
func (in *inventory) isUnsaved() bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.unsaved
}

// save must be called only when all checksum files are durable, and no checkpoint adds one.
func (in *inventory) save() error {
	in.mu.Lock()
	if !in.unsaved {
		in.mu.Unlock()
		return nil
	}
	raw := make([]byte, 0, 8*len(in.inodes)+crc32.Size)
	for ino := range in.inodes {
		raw = binary.BigEndian.AppendUint64(raw, uint64(ino))
	}
	in.mu.Unlock()
	if err := replaceFile(in.path, binary.BigEndian.AppendUint32(raw, crc32.Checksum(raw, castagnoli))); err != nil {
		return err
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	in.unsaved = false
	return nil
}

func (in *inventory) add(ino Ino) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.inodes[ino], in.unsaved = true, true
}

// remove causes no save: freed inodes in the file do no harm.
func (in *inventory) remove(ino Ino) {
	in.mu.Lock()
	defer in.mu.Unlock()
	delete(in.inodes, ino)
}

func (in *inventory) has(ino Ino) bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.inodes[ino]
}

// takeInventory fills the inventory from the directory, and fails if the saved one has more inodes of the table. It follows
// the replay, which creates no checksum file, and frees the inodes of those that were deleted.
func (fs *files) takeInventory(t *Table) error {
	found := map[Ino]bool{}
	if err := eachInode(context.Background(), fs.sumDir, func(ino Ino) { found[ino] = true }); err != nil {
		return err
	}
	saved, freed := fs.inventory.load(), func(ino Ino, _ bool) bool { return t.inodes[ino] == nil }
	maps.DeleteFunc(saved, freed)
	maps.DeleteFunc(found, freed) // what a crash has left may have the number of a future file
	fs.inventory.inodes, fs.inventory.unsaved = found, len(found) > len(saved)
	if maps.DeleteFunc(saved, func(ino Ino, _ bool) bool { return found[ino] }); len(saved) > 0 {
		return fs.lost(slices.Sorted(maps.Keys(saved))...)
	}
	return nil
}

// lost returns the error for at least one inode whose checksum file is gone.
func (fs *files) lost(inodes ...Ino) error {
	return fmt.Errorf("checksum files are gone, and maybe their data (%d, such as %s; inodes %v): restore the volume from "+
		"a replica or a backup, or remove %s to continue with zeros for what is lost",
		len(inodes), fs.sumPath(inodes[0]), inodes[:min(len(inodes), maxDamage)], fs.inventory.path)
}

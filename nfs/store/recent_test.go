package store

import (
	"bytes"
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"os"
	"testing"
	"time"
)

// closeUnused closes files as a volume with too many does.
func closeUnused(v *Volume) {
	v.files.mu.Lock()
	defer v.files.mu.Unlock()
	for f := range v.files.isOpen {
		if f.users == 0 {
			v.files.closeFile(f)
		}
	}
}

// A checkpoint does not make damage of new data look valid.
func TestDamageBeforeTheFirstCheckpoint(t *testing.T) {
	for name, damage := range map[string]func(path string) error{
		"a bit":            func(path string) error { flip(t, path, sumBlock+1); return nil },
		"the file is cut":  func(path string) error { return os.Truncate(path, sumBlock) },
		"data is appended": func(path string) error { return os.WriteFile(path, bytes.Repeat([]byte("x"), sumBlock+10), 0o600) },
		"the file is gone": os.Remove,
	} {
		v, data := open(t, t.TempDir(), Options{}), bytes.Repeat([]byte("x"), sumBlock+9)
		ino := create(t, v, "f")
		put(t, v, ino, 0, data)
		good := copyOf(t, v)
		closeUnused(v)
		if err := damage(v.files.path(ino)); err != nil {
			t.Fatal(err)
		}
		for _, when := range []string{"before", "after"} {
			if err := errors.Join(readBlock(v, ino, 1), v.Checkpoint()); !isDamage(err) {
				t.Errorf("%s, %s the checkpoint: %v", name, when, err)
			}
		}
		if n := len(v.files.byNo[ino].recent); n > 0 {
			t.Errorf("%s: %d stored checksums stay in memory", name, n)
		}
		v.o.Others = blocksOf(good)
		if err := v.Scrub(t.Context(), 0); err != nil || !bytes.Equal(content(t, v, ino), data) {
			t.Errorf("%s: not repaired: %v", name, err)
		}
		good.Close()
		v.Close()
	}
}

// A write that the disk has lost looks like a damaged checksum beside a copy which lacks it.
func TestLostWriteBeforeItsCheckpoint(t *testing.T) {
	v, ino, data := filled(t, t.TempDir())
	defer v.Close()
	behind := copyOf(t, v)
	defer behind.Close()
	put(t, v, ino, 0, []byte("changed"))
	if err := os.WriteFile(v.files.path(ino), data, 0o600); err != nil {
		t.Fatal(err)
	}
	v.o.Others = blocksOf(behind)
	if err := readBlock(v, ino, 0); !isDamage(err) || v.Mend(err) {
		t.Error("old data has a valid checksum:", err)
	}
}

// A replay cannot verify a block of which the log has a part. It must know of its damage, and of its repair.
func TestKnownDamageSurvivesAReplay(t *testing.T) {
	for _, repair := range []bool{false, true} {
		v, ino, _ := filled(t, t.TempDir())
		put(t, v, ino, 2, []byte("x"))
		good := copyOf(t, v)
		if repair {
			v.o.Others = blocksOf(good)
		}
		flip(t, v.files.path(ino), 77)
		v.Mend(readBlock(v, ino, 0))
		crash(v)
		v = open(t, v.dir, Options{Others: blocksOf(good)})
		err := readBlock(v, ino, 0)
		if v.Mend(err) == repair || !bytes.Equal(content(t, v, ino), content(t, good, ino)) {
			t.Errorf("repaired before: %v; after the replay: %v", repair, err)
		}
		good.Close()
		v.Close()
	}
}

// Of two readers of a damaged block, the second finds it repaired.
func TestMendAfterAnotherRepair(t *testing.T) {
	v, ino, _ := filled(t, t.TempDir())
	defer v.Close()
	flip(t, v.files.path(ino), 1)
	err := readBlock(v, ino, 0)
	put(t, v, ino, 0, make([]byte, sumBlock))
	if !v.Mend(err) || v.Mend(nil) || v.Mend(os.ErrNotExist) {
		t.Error("exactly the call that has found damage must be repeated")
	}
}

func TestBlockOfACopyHasWhatWasAcknowledged(t *testing.T) {
	v, ino, _ := filled(t, t.TempDir())
	defer v.Close()
	y := copyOf(t, v)
	defer y.Close()
	put(t, v, ino, 0, []byte("changed"))
	applied := make(chan error, 1)
	if err := v.ReadLog(y.Position().LSN, v.Position().LSN, func(frames []byte, _ uint64) error {
		_, apply, err := y.Receive(frames)
		if err == nil {
			time.AfterFunc(20*time.Millisecond, func() { applied <- apply() })
		}
		return err
	}); err != nil {
		t.Fatal(err)
	}
	if b, err := y.Block(ino, 0); errors.Join(err, <-applied) != nil || !bytes.HasPrefix(b.Data, []byte("changed")) {
		t.Errorf("%.10q, %v", b.Data, err)
	}
}

// badDisk is a file of a primary and its copy. The disk of one of them changes bytes at any time.
type badDisk struct {
	*testing.T
	*rand.Rand
	primary, copy, bad *Volume
	ino                Ino
	model              []byte
}

// Apps get the right data and no error, and the good disk never has damage.
func TestDamageAtAnyTimeAgainstModel(t *testing.T) {
	for seed := range uint64(8) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			v := open(t, t.TempDir(), Options{})
			defer v.Close()
			ino := create(t, v, "f")
			y := copyOf(t, v)
			defer y.Close()
			m := &badDisk{T: t, Rand: rand.New(rand.NewPCG(seed, 0)), primary: v, copy: y, bad: v, ino: ino}
			good := y
			if seed&1 != 0 {
				m.bad, good = y, v
			}
			if seed&2 != 0 {
				delegate(t, v)
			}
			m.bad.o.Others = func(ino Ino, block uint64) iter.Seq[Block] {
				m.check(shipDurable(v, y))
				return blocksOf(good)(ino, block)
			}
			for range 20 {
				for range 30 {
					m.step()
				}
				m.check(errors.Join(ship(v, y), m.bad.Scrub(t.Context(), 0)))
				if !bytes.Equal(content(t, v, ino), m.model) || !bytes.Equal(content(t, y, ino), m.model) {
					t.Fatal("wrong data after a scrub")
				}
			}
		})
	}
}

func (m *badDisk) check(err error) {
	m.Helper()
	if err != nil {
		m.Fatal(err)
	}
}

// request repeats a call as the server does.
func (m *badDisk) request(call func() (uint64, error)) {
	m.Helper()
	_, err := call()
	for m.primary.Mend(err) {
		_, err = call()
	}
	m.check(err)
}

// position returns a number up to max, often a multiple of the size of a block.
func (m *badDisk) position(max int) int {
	n := m.IntN(max + 1)
	return n - m.IntN(2)*(n%sumBlock)
}

// step makes no holes, which have no checksums and no sectors.
func (m *badDisk) step() {
	v, off := m.primary, m.position(len(m.model))
	switch m.IntN(13) {
	case 0:
		m.check(errors.Join(ship(v, m.copy), m.bad.Checkpoint()))
	case 1:
		m.check(ship(v, m.copy))
	case 2:
		m.request(func() (uint64, error) { return v.SetAttr(m.ino, toSize(uint64(off)), Origin{}) })
		m.model = m.model[:off]
	case 3:
		got := make([]byte, len(m.model)-off)
		m.request(func() (uint64, error) { _, _, _, err := v.Read(m.ino, uint64(off), got); return 0, err })
		if !bytes.Equal(got, m.model[off:]) {
			m.Fatal("wrong data is read")
		}
	case 4:
		closeUnused(v)
		closeUnused(m.copy)
	case 5, 6:
		path := m.bad.files.path(m.ino)
		if st, err := os.Stat(path); err == nil && st.Size() > 0 {
			flip(m.T, path, m.Int64N(st.Size()))
		}
	default:
		for range 1 + m.IntN(3) { // writes that touch may be coalesced
			p := bytes.Repeat([]byte{byte(m.Uint32())}, m.position(3*sumBlock))
			m.request(func() (uint64, error) { return v.Write(m.ino, uint64(off), p, false, Origin{}) })
			m.model = append(m.model, p[copy(m.model[off:], p):]...)
			off += len(p) - m.IntN(2)*m.IntN(len(p)+1)
		}
	}
}

// A change that the disk has refused leaves a block that does not fit its checksum in memory. That is no damage, and must not
// be stored as such.
func TestRefusedChangeIsNoDamage(t *testing.T) {
	text := []byte("text")
	for name, c := range map[string]struct {
		alone  bool
		change Record
		effect func([]byte) []byte
	}{
		"write":           {false, Record{Op: OpWrite, Off: 7, Data: text}, func(d []byte) []byte { return written(d, 7, text) }},
		"postponed write": {true, Record{Op: OpWrite, Off: 7, Data: text}, func(d []byte) []byte { return written(d, 7, text) }},
		"truncation":      {false, Record{Op: OpSetAttr, Set: toSize(100)}, func(d []byte) []byte { return d[:100] }},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			v, ino, want := filled(t, dir)
			idle(v)
			if c.alone {
				delegate(t, v)
			}
			put(t, v, ino, 0, want[:1]) // the next change of the block does not wait for its record
			content(t, v, ino)
			f := v.files.acquire(ino)
			defer f.f.Close()
			var err error
			if f.f, err = os.Open(v.files.path(ino)); err != nil { // cannot be written
				t.Fatal(err)
			}
			c.change.Ino = ino
			if _, _, err = v.Execute([]*Record{&c.change}); err == nil {
				err = v.files.settleFile(ino, true) // others may come before its caller stops the volume
			}
			if err == nil {
				t.Fatal("the disk has refused nothing")
			}
			if _, _, _, err := v.Read(ino, 0, make([]byte, 50)); !errors.Is(err, ErrFailed) {
				t.Error("a read returns", err)
			}
			crash(v)
			v = open(t, dir, Options{})
			defer v.Close()
			if got := content(t, v, ino); !bytes.Equal(got, c.effect(want)) && !bytes.Equal(got, want) { // it was not acknowledged
				t.Error("the file has other data")
			}
		})
	}
}

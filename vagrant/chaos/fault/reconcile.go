package fault

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

// Machine describes the machine on which faults are injected.
type Machine struct {
	Dir  string // of the records; emptied at power-off
	Link string // network interface
	Disk string // address of the lying disk, "" if there is none
	API  string // unix socket of the service's API
}

// reconcile applies exactly the faults that are in force at now, except the one with
// the id over. It continues after errors. The caller holds the lock.
func (m Machine) reconcile(now time.Time, over string) error {
	list, err := List(m.Dir)
	if err != nil {
		return err
	}
	active := list[:0]
	for _, f := range list {
		if f.Until.After(now) && f.ID != over {
			active = append(active, f)
		}
	}
	return errors.Join(m.network(active, now), m.rate(active), m.disk(active), m.clock(active), m.address(active), m.resumeStopped(active))
}

// begin records and applies a fault. After an error neither remains.
func (m Machine) begin(f Fault, now time.Time) error {
	if err := f.check(now); err != nil {
		return err
	}
	unlock, err := lock(m.Dir)
	if err != nil {
		return err
	}
	defer unlock()
	list, err := List(m.Dir)
	if err != nil {
		return err
	}
	if len(list) >= maxRecords {
		return fmt.Errorf("%d faults are in force: end them first with 'appliance chaos heal'", len(list))
	}
	path := filepath.Join(m.Dir, f.ID+recordExt)
	if err := write(path, f); err != nil {
		return err
	}
	err = m.reconcile(now, "")
	if err == nil && f.Kind == Pause {
		err = signalAll(f.Service, syscall.SIGSTOP)
	}
	if err != nil {
		return errors.Join(err, os.Remove(path), m.reconcile(now, ""))
	}
	return nil
}

// end ends one fault and records its result. It is idempotent.
func (m Machine) end(f Fault, by string, hits uint64) error {
	unlock, err := lock(m.Dir)
	if err != nil {
		return err
	}
	defer unlock()
	path := filepath.Join(m.Dir, f.ID+recordExt)
	switch err := read(path, &f); { // markSeen may have changed it
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return errors.Join(err, os.Remove(path), m.reconcile(time.Now(), f.ID))
	}
	hits += m.hits(f)
	err = write(filepath.Join(m.Dir, f.ID+endedExt), Ended{f, hits, by})
	return errors.Join(err, m.reconcile(time.Now(), f.ID), os.Remove(path)) // last: without a record the fault counts as ended
}

// hits returns what the kernel and the disk have counted for the fault, or 1 if the
// service has confirmed it. Concurrent faults of one kind share their count: it only
// shows whether there was an effect.
func (m Machine) hits(f Fault) uint64 {
	switch f.Kind {
	case Cut, Loss:
		return m.drops()
	case SlowLink:
		return m.drops() + m.queued()
	case FullDisk, SlowDisk, HungDisk, BadDisk:
		return m.diskHits()
	case Pause:
		return uint64(len(stopped(f.Service)))
	case Clock, Address:
		if f.Seen {
			return 1
		}
	}
	return 0
}

// Heal ends every fault, and removes the remains of faults without a record.
func (m Machine) Heal() error {
	err := m.End("")
	unlock, lerr := lock(m.Dir)
	if lerr != nil {
		return errors.Join(err, lerr)
	}
	defer unlock()
	return errors.Join(err, m.reconcile(time.Now(), ""))
}

// End ends the fault with the id, or all if it is empty. It is no error if the fault
// has ended already.
func (m Machine) End(id string) error {
	list, err := List(m.Dir)
	for _, f := range list {
		if id != "" && f.ID != id {
			continue
		}
		err = errors.Join(err, m.end(f, "heal", 0))
		if f.Keeper > 0 && isKeeper(f.Keeper) {
			_ = syscall.Kill(f.Keeper, syscall.SIGTERM) // it exits, as its fault has ended
		}
	}
	return err
}

// sweepGrace is how late a keeper may be on a busy machine.
const sweepGrace = 3 * time.Second

// Sweep ends faults that are past their deadline or whose keeper has died. The machine's
// first process calls it once a second.
func (m Machine) Sweep(now time.Time) error {
	list, err := List(m.Dir)
	for _, f := range list {
		orphan := f.Keeper > 0 && !isKeeper(f.Keeper) && now.After(f.Began.Add(sweepGrace))
		if orphan || now.After(f.Until.Add(sweepGrace)) {
			err = errors.Join(err, m.end(f, "sweep", 0))
		}
	}
	return errors.Join(err, m.restoreAddress(list, now))
}

// restoreAddress retries to restore the address if no address fault is in force.
func (m Machine) restoreAddress(list []Fault, now time.Time) error {
	mv, err := m.currentMove()
	if err != nil || mv == nil || slices.ContainsFunc(list, func(f Fault) bool { return f.Kind == Address }) {
		return err
	}
	unlock, err := lock(m.Dir)
	if err != nil {
		return err
	}
	defer unlock()
	return m.reconcile(now, "")
}

// isKeeper says whether the process is a keeper; its pid may have been reused.
func isKeeper(pid int) bool {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
	return strings.HasPrefix(string(text), keeperName+"\x00")
}

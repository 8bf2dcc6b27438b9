package fault

import (
	"fmt"

	"appliance/vagrant/chaos/lyingfs"
)

// disk sets the behaviour of the lying disk: the fault that began last wins.
func (m Machine) disk(active []Fault) error {
	var b lyingfs.Behaviour
	for _, f := range active {
		switch f.Kind {
		case FullDisk:
			b = lyingfs.Behaviour{Full: true, Until: f.Until}
		case HungDisk:
			b = lyingfs.Behaviour{Hung: true, Until: f.Until}
		case BadDisk:
			b = lyingfs.Behaviour{Bad: true, Until: f.Until}
		case SlowDisk:
			b = lyingfs.Behaviour{Fsync: f.Delay, Write: f.Delay / 10, Until: f.Until}
		}
	}
	if m.Disk == "" {
		if b != (lyingfs.Behaviour{}) {
			return fmt.Errorf("disk faults need a lab that was started with --lying-disks")
		}
		return nil
	}
	_, err := lyingfs.Set(m.Disk, b)
	return err
}

func (m Machine) diskHits() uint64 {
	if m.Disk == "" {
		return 0
	}
	hits, _ := lyingfs.Hits(m.Disk)
	return hits
}

package demo

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"time"

	"go.yaml.in/yaml/v4"

	"appliance/vagrant"
	"appliance/vagrant/lab"
)

// shape is the part of a cluster that a lab of the benchmark has.
type shape struct {
	masters, agents int  // at most
	beside          bool // another lab runs, so this one has another directory, name and network
}

// every is more than the machines of any cluster.
const every = 1 << 10

// of returns that part of a cluster.
func (p shape) of(c vagrant.Cluster) vagrant.Cluster {
	c.Machines = slices.DeleteFunc(slices.Clone(c.Machines), func(m vagrant.Machine) bool {
		left := &p.agents
		if m.Master() {
			left = &p.masters
		}
		*left--
		return *left < 0
	})
	if !p.beside {
		return c
	}
	size := uint32(1) << (32 - c.Network.Bits())
	next := func(a netip.Addr) netip.Addr { // in the network after this one
		if !a.IsValid() {
			return a
		}
		return netip.AddrFrom4([4]byte(binary.BigEndian.AppendUint32(nil, binary.BigEndian.Uint32(a.AsSlice())+size)))
	}
	c.Network, c.Host, c.VIP = netip.PrefixFrom(next(c.Network.Addr()), c.Network.Bits()), next(c.Host), next(c.VIP)
	for i := range c.Machines {
		c.Machines[i].Address = next(c.Machines[i].Address)
	}
	return c
}

// inLab calls measure while a lab runs, and makes that the present one (b.s).
func (b *Bench) inLab(ctx context.Context, o Options, p shape, measure func() error) error {
	s, err := New(o)
	if err != nil {
		return err
	}
	if p.beside {
		s.o.Dir, s.o.Name = filepath.Clean(s.o.Dir)+"2", s.o.Name+"2"
	}
	s.cluster = p.of(s.cluster)
	f, err := os.CreateTemp("", "cluster-*.yaml")
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())
	if err := errors.Join(yaml.NewEncoder(f).Encode(s.cluster), f.Close()); err != nil {
		return err
	}
	s.o.ClusterFile, b.s = f.Name(), s
	defer func() {
		clean, cancel := context.WithTimeout(context.WithoutCancel(ctx), stepTime)
		defer cancel()
		if err := lab.Down(clean, lab.Options{Dir: s.o.Dir, Name: s.o.Name}); err != nil {
			fmt.Fprintln(b.progress, "cannot remove the lab:", err)
		}
	}()
	fmt.Fprintf(b.progress, "starting a lab of %d machines\n", len(s.cluster.Machines))
	if err := s.machines(ctx); err != nil {
		return fmt.Errorf("starting the lab: %w", err)
	}
	b.started = time.Now()
	return measure()
}

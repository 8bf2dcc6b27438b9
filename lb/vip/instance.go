package vip

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vishvananda/netlink"
)

// DefaultInterval between adverts. A dead holder is replaced within about four
// intervals.
const DefaultInterval = 100 * time.Millisecond

// A Lease ensures that at most one node holds a VIP, for example by an entry in
// the replicated log. Methods may block until ctx ends.
type Lease interface {
	// Acquire acquires or renews the lease of the named VIP. ok: this node has it
	// until the given time of its monotonic clock; it is not granted to another
	// node before. !ok without an error: another node has it. An error: the
	// request got no answer.
	Acquire(ctx context.Context, vip string) (ok bool, until time.Time, err error)
	// Release releases it before it expires. It is called after the address has
	// been removed.
	Release(ctx context.Context, vip string) error
}

// An Instance is one virtual router: addresses of one family that move
// together. Set the fields before Run, and do not change them afterwards.
type Instance struct {
	Name      string // for logs and the lease
	Interface string
	VRID      uint8          // 1..255; virtual routers with different addresses may share it
	Priority  uint8          // 11..254; 255 for the owner of the addresses
	Interval  time.Duration  // default DefaultInterval. Peers wait for more than three of them before they take over
	Every     time.Duration  // how often a holder really sends adverts, default Interval; see Gone
	Addresses []netip.Prefix // with the prefix length of the link, to which the machine has a route
	NoPreempt bool           // a node of higher priority does not take over from a healthy one
	// Health reports how well this node's proxy serves. It is called every Interval
	// and must not block. The node yields to those that serve better.
	// nil means that it serves.
	Health func() Health
	// Gone reports whether the process or the machine of a holder has ended, within about
	// 100 ms. It is called when the holder is silent for more than Every. If
	// the answer is not known, or Gone is nil, only the silence counts.
	Gone func(ctx context.Context, holder netip.Addr) (gone, known bool)
	// Peers returns nodes that get each advert by unicast, too, for networks without
	// multicast. May be nil. It has no effect for addresses of IPv6.
	Peers func() []netip.Addr
	// Late is how long packets of new visitors may still arrive at a node that has lost the
	// addresses. It accepts them. Default 2 s.
	Late time.Duration
	// Previous is the phase of another process of this machine, Active or Backup. The next
	// Run continues in its place, so that no connection to the addresses is cut.
	Previous Phase
	Lease    Lease // nil: no fencing
	Log      *slog.Logger
	// Changed is called after each change of phase, by Run's goroutine; it must
	// not block. May be nil.
	Changed func(Status)

	lingers atomic.Bool // see Lingers

	mu     sync.Mutex
	status Status
	served *serving // of the last Run
}

// Status of an instance.
type Status struct {
	Name     string    `json:"name"`
	Phase    Phase     `json:"phase"`
	Since    time.Time `json:"since"`
	Impaired bool      `json:"impaired,omitempty"`
	// Holder is the source address of the node that holds the addresses, if known.
	Holder netip.Addr `json:"holder,omitzero"`
	// Contests counts the adverts of other holders that this node got while it held the
	// addresses, and kept them.
	Contests int `json:"contests,omitempty"`
	// Outdated is a neighbour that announces the addresses with VRRP version 2, and
	// OutdatedAt when it last did. It takes no notice of this node, nor this node of it.
	Outdated   netip.Addr `json:"outdated,omitzero"`
	OutdatedAt time.Time  `json:"outdated_at,omitzero"`
}

// Status returns the current status. It is safe for concurrent use.
func (i *Instance) Status() Status {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.status
}

// Lingers reports whether another node holds the addresses, while this one serves the
// connections that it accepted as holder. It is safe for concurrent use.
func (i *Instance) Lingers() bool { return i.lingers.Load() }

func (i *Instance) check() error {
	switch {
	case i.VRID == 0:
		return errors.New("VRID is 1..255")
	case i.Priority <= impaired:
		return fmt.Errorf("priority %d: use %d..254, lower ones are reserved for nodes whose proxy does not serve", i.Priority, impaired+1)
	case len(i.Addresses) == 0:
		return errors.New("no address")
	case i.Interval < centisecond || i.Interval > maxAdvert || i.Interval%centisecond != 0:
		return fmt.Errorf("interval %v: use whole centiseconds to 40.95s", i.Interval)
	}
	for _, p := range i.Addresses {
		if !p.IsValid() || p.Addr().Is4() != i.Addresses[0].Addr().Is4() {
			return fmt.Errorf("address %v: invalid, or not of the family of the first", p)
		}
	}
	return nil
}

// ErrLeave is the cause with which the context of Run ends if another process of
// this machine continues as holder or backup, see Previous.
var ErrLeave = errors.New("another process of this machine continues")

// Run takes part in the election until ctx ends, then hands over and returns.
// It needs CAP_NET_ADMIN and CAP_NET_RAW.
func (i *Instance) Run(ctx context.Context) error {
	if i.Interval == 0 {
		i.Interval = DefaultInterval
	}
	if i.Every == 0 {
		i.Every = i.Interval
	}
	if i.Log == nil {
		i.Log = slog.Default()
	}
	if err := i.check(); err != nil {
		return fmt.Errorf("vip %s: %w", i.Name, err)
	}
	link, err := netlink.LinkByName(i.Interface)
	if err != nil {
		return fmt.Errorf("vip %s: interface %s: %w", i.Name, i.Interface, err)
	}
	previous := i.Previous
	if i.Previous = ""; previous == "" {
		if err := i.Clear(); err != nil {
			return err
		}
	}
	src, err := sourceOf(link, i.Addresses[0].Addr().Is4(), i.Addresses)
	if err != nil {
		return fmt.Errorf("vip %s: %w", i.Name, err)
	}
	sock, err := openSocket(&net.Interface{Index: link.Attrs().Index, Name: i.Interface}, src)
	if err != nil {
		return fmt.Errorf("vip %s: %w", i.Name, err)
	}
	sock.peers = i.Peers
	i.served = newServing(i, link, src)
	if previous != "" {
		i.served.inherited = time.Now().Add(inheritFor)
	}
	r := &runner{
		Instance: i, link: link, sock: sock,
		set: Settings{
			Source: src, Priority: i.Priority, Interval: i.Interval, Every: i.Every,
			Preempt: !i.NoPreempt, Asks: i.Gone != nil, Fenced: i.Lease != nil,
		},
		events: make(chan Event, 64), serving: i.served, previous: previous,
	}
	return r.run(ctx)
}

// Clear removes the addresses if a previous process has left them on this
// machine. Run does so too; call it before anything listens, because
// connections accepted on an address that is then removed would be cut.
func (i *Instance) Clear() error {
	link, err := netlink.LinkByName(i.Interface)
	if err != nil {
		return fmt.Errorf("vip %s: interface %s: %w", i.Name, i.Interface, err)
	}
	for _, p := range i.Addresses {
		if err := dropAddress(link, p); err != nil {
			return fmt.Errorf("vip %s: %w", i.Name, err)
		}
	}
	if err := i.clearLoopback(); err != nil {
		return fmt.Errorf("vip %s: %w", i.Name, err)
	}
	_ = filter{}.apply(link, i.Addresses) // without nftables there is none
	return nil
}

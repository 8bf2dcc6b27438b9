package virtualip

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"appliance/lb/vip"
	"appliance/node/config"
	"appliance/node/membership"
	"appliance/raft/command"
	"appliance/raft/command/commandtest"
	"appliance/raft/model"
	"appliance/raft/needs"
	"appliance/sched/runtime/runtimetest"

	"golang.org/x/sys/unix"
)

func TestMain(m *testing.M) { os.Exit(runtimetest.Isolate(m)) }

// The tests play the other node. Its address is on the same interface.
const (
	ownAddr, otherAddr = "10.77.0.1", "10.77.0.2"
	vip4, vip6         = "10.77.0.100", "fd77::100"
)

// node is a candidate on the interface eth0.
type node struct {
	*Candidate
	t       *testing.T
	cluster *commandtest.Cluster
	dir     string   // of the hook
	broken  sync.Map // what the doctor is told, by part
}

// newNode returns a node of a cluster whose other node is a master. With a script it has a hook.
func newNode(t *testing.T, role model.Role, address, script string) *node {
	return newNodeAt(t, levelAgentHooks, role, address, script)
}

func newNodeAt(t *testing.T, level int, role model.Role, address, script string) *node {
	runtimetest.NeedsRoot(t)
	ip := func(args string) {
		if out, err := exec.Command(needs.Tool(t, "ip", "iproute2"), strings.Fields(args)...).CombinedOutput(); err != nil {
			t.Fatalf("ip %s: %v: %s", args, err, out)
		}
	}
	ip("link add eth0 type veth peer name hub")
	t.Cleanup(func() { ip("link del eth0") })
	for _, a := range []string{ownAddr + "/24", otherAddr + "/24", "fd77::1/64 nodad", "fe80::2/64 nodad"} {
		ip("addr add " + a + " dev eth0")
	}
	ip("link set hub up")
	ip("link set eth0 up")

	n := &node{t: t, cluster: commandtest.New(), dir: t.TempDir()}
	was := hookFile
	t.Cleanup(func() { hookFile = was })
	if hookFile = filepath.Join(n.dir, "hook"); script != "" {
		if err := os.WriteFile(hookFile, fmt.Appendf(nil, "#!/bin/sh\ncd %s\n%s\n", n.dir, script), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	n.cluster.Must(&command.InitCluster{Cluster: model.Cluster{ID: "house", VIP: address, Level: level}})
	n.add("own", ownAddr, role)
	n.add("other", otherAddr, model.RoleMaster)
	cfg, quiet := config.Config{ID: "own", Name: "own", Role: role, Advertise: ownAddr, Ingress: true, VIP: address, Data: t.TempDir()}, slog.New(slog.DiscardHandler)
	var err error
	n.Candidate, err = New(Config{Node: cfg, Store: n.cluster.Store, Proposer: n.cluster, Members: membership.New(cfg, n.cluster.Store, quiet), Log: quiet,
		Ready: func(context.Context) {}, Health: func() vip.Health { return vip.Serves }, Report: func(part, why, _ string) { n.broken.Store(part, why) }})
	if err != nil {
		t.Fatal(err)
	}
	return n
}

func (n *node) add(id, addr string, role model.Role) {
	n.cluster.Must(&command.RegisterNode{At: commandtest.Start, Node: model.Node{ID: id, Name: id, Role: role, Addr: addr, Status: model.NodeReady, Ingress: true, Level: levelAgentHooks}})
}

// start runs the node until the end of the test.
func (n *node) start() *node {
	var parts sync.WaitGroup
	parts.Go(func() { _ = n.Elect(n.t.Context()) }) // always nil
	parts.Go(func() { _ = n.Run(n.t.Context()) })
	n.t.Cleanup(parts.Wait)
	return n
}

func (n *node) until(what string, ok func() bool) {
	n.t.Helper()
	for end := time.Now().Add(20 * time.Second); !ok(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			n.t.Fatalf("not within the time limit: %s; the hook has written %q", what, n.written())
		}
	}
}

// written returns what the hook has written to the file log.
func (n *node) written() string {
	text, _ := os.ReadFile(filepath.Join(n.dir, "log")) // missing at first
	return string(text)
}

// ran waits until the script logged has run so many times.
func (n *node) ran(times int) {
	n.t.Helper()
	n.until(fmt.Sprint("run ", times), func() bool { return strings.Count(n.written(), "take "+vip4+" eth0\n") >= times })
}

const logged = `echo "$@" >>log`

// advertise sends an advert of the other node, which asks for much time until its next one.
func (n *node) advertise(priority uint8) {
	n.t.Helper()
	from, to := netip.MustParseAddr(otherAddr), netip.MustParseAddr(ownAddr)
	b, err := vip.Advert{VRID: vrid, Priority: priority, Interval: 30 * time.Second, Addrs: []netip.Addr{netip.MustParseAddr(vip4)}}.Marshal(from, to)
	if err != nil {
		n.t.Fatal(err)
	}
	c, err := net.DialIP(fmt.Sprint("ip4:", vip.Protocol), &net.IPAddr{IP: from.AsSlice()}, &net.IPAddr{IP: to.AsSlice()})
	if err != nil {
		n.t.Fatal(err)
	}
	defer c.Close()
	if _, err := c.Write(b); err != nil {
		n.t.Fatal(err)
	}
}

// lose makes the other node the holder, until the end of the test.
func (n *node) lose() {
	n.t.Helper()
	var adverts sync.WaitGroup
	adverts.Go(func() {
		for ; n.t.Context().Err() == nil; time.Sleep(every) {
			n.advertise(254)
		}
	})
	n.t.Cleanup(adverts.Wait)
	port, err := net.Listen("tcp", otherAddr+":80") // a late advert is no reason to take over
	if err != nil {
		n.t.Fatal(err)
	}
	n.t.Cleanup(func() { port.Close() })
	n.until("it steps down", func() bool { return !n.Holds(0) })
}

// The other one has had the provider send visitors to it, and steps down.
func TestHookRunsAgainAfterASecondHolder(t *testing.T) {
	n := newNode(t, model.RoleMaster, vip4, logged).start()
	n.ran(1)
	time.Sleep(hookRetry + 10*hookPoll)
	if got := n.written(); strings.Count(got, "\n") != 1 {
		t.Fatalf("without a reason: %q", got)
	}
	n.advertise(masters.least - 1)
	n.ran(2)
}

// A second holder may end before this one hears of it.
func TestHookIsRepeated(t *testing.T) {
	was := hookEvery
	t.Cleanup(func() { hookEvery = was })
	hookEvery = hookRetry
	n := newNode(t, model.RoleMaster, vip4, logged).start()
	n.ran(1)
	time.Sleep(hookEvery + 20*hookPoll)
	if got := n.written(); strings.Count(got, "\n") != 1 {
		t.Fatalf("a master that is cut off takes the address back: %q", got)
	}
	n.add("other", otherAddr, model.RoleAgent) // this one is the majority now
	n.ran(2)
}

// Scripts leave the request to the provider to another program.
func TestHookEndsWithTheAddress(t *testing.T) {
	n := newNode(t, model.RoleMaster, vip4, `flock lock sh -c 'echo begun >>log; sleep 60'; exit`).start()
	n.until("it runs", func() bool { return n.written() != "" })
	n.lose()
	lock, err := os.Open(filepath.Join(n.dir, "lock"))
	if err != nil {
		t.Fatal(err)
	}
	defer lock.Close()
	n.until("its processes end", func() bool { return unix.Flock(int(lock.Fd()), unix.LOCK_EX|unix.LOCK_NB) == nil })
}

func TestHookThatFails(t *testing.T) {
	n := newNode(t, model.RoleMaster, vip4, logged+"; echo no credit >&2; exit 1").start()
	n.ran(2)
	if why, _ := n.broken.Load(hookPart); !strings.HasSuffix(fmt.Sprint(why), "no credit") {
		t.Errorf("the doctor is told %q", why)
	}
	n.lose()
	n.until("the doctor forgets it", func() bool { why, _ := n.broken.Load(hookPart); return why == "" })
}

// No master answers here.
func TestAgentRunsTheHook(t *testing.T) {
	newNode(t, model.RoleAgent, vip4, logged).start().ran(1)
}

// Those who get no adverts would take the address from a holder that lives.
func TestCandidatesOfACloudKnowEachOther(t *testing.T) {
	n := newNode(t, model.RoleAgent, vip4, logged)
	for i := range maxStandbys {
		if _, err := n.router(vip4, standbys); err != nil {
			t.Fatalf("beside %d agents: %v", i, err)
		}
		n.add(fmt.Sprint("agent", i), fmt.Sprint("10.77.0.", 10+i), model.RoleAgent)
	}
	if _, err := n.router(vip4, standbys); err == nil {
		t.Error("an agent takes part to which nobody sends adverts")
	}
	if peers := n.peers(); len(peers) != 1+maxStandbys {
		t.Errorf("adverts go to %v", peers)
	}
}

// Without multicast every master would hold it.
func TestCloudRefusesIPv6(t *testing.T) {
	if err := Check(newNode(t, model.RoleMaster, vip4, logged).Node, vip6); model.CodeOf(err) != model.CodeInvalid {
		t.Errorf("got %v", err)
	}
}

func TestCloudAcceptsAnAddressThatTheMachineHas(t *testing.T) {
	n := newNode(t, model.RoleMaster, vip4, logged)
	if out, err := exec.Command("ip", "addr", "add", vip4+"/32", "dev", "eth0").CombinedOutput(); err != nil {
		t.Fatal(string(out), err)
	}
	t.Cleanup(func() { _ = exec.Command("ip", "addr", "del", vip4+"/32", "dev", "eth0").Run() }) // the next test fails if not
	n.Node.Advertise = "::ffff:" + ownAddr                                                       // as somebody may type it
	if err := Check(n.Node, vip4); err != nil {
		t.Error(err)
	}
}

// Older versions accepted that.
func TestMasterWithIPv6AndAHookStarts(t *testing.T) {
	for _, address := range []string{vip6, "fd78::100"} { // the second is in no network of the machine
		t.Run(address, func(t *testing.T) {
			n := newNode(t, model.RoleMaster, address, logged).start()
			n.until("it holds the address", func() bool { return n.Holds(10 * hookPoll) })
			if why, _ := n.broken.Load(hookPart); !strings.Contains(fmt.Sprint(why), address) || n.written() != "" {
				t.Errorf("the doctor is told %q, and the hook has written %q", why, n.written())
			}
		})
	}
}

// The agent does not learn that it counts as down.
func TestAgentThatIsDownGetsAdverts(t *testing.T) {
	n := newNode(t, model.RoleMaster, vip4, logged)
	n.add("agent", "10.77.0.10", model.RoleAgent)
	n.cluster.Must(&command.SetNodeStatus{Node: "agent", Status: model.NodeDown, At: commandtest.Start})
	if peers := n.peers(); len(peers) != 2 {
		t.Errorf("adverts go to %v", peers)
	}
}

// Older masters send it no adverts.
func TestAgentOfAnOlderClusterRunsNoHook(t *testing.T) {
	n := newNodeAt(t, levelAgentHooks-1, model.RoleAgent, vip4, logged).start()
	n.until("it holds the address", func() bool { return n.Holder() == "own" })
	time.Sleep(10 * hookPoll)
	if got := n.written(); got != "" {
		t.Errorf("the hook has written %q", got)
	}
}

// hides reports whether the address is on the loopback interface, and whether the node has changed how ARP is answered.
func (n *node) hides() (address, settings bool) {
	lo, err := exec.Command("ip", "addr", "show", "dev", "lo").Output()
	ignore, err2 := os.ReadFile("/proc/sys/net/ipv4/conf/eth0/arp_ignore")
	if err != nil || err2 != nil {
		n.t.Fatal(err, err2)
	}
	return strings.Contains(string(lo), vip4), string(ignore) != "0\n"
}

// The provider delivers to the previous holder until the hook of the next one has done its work.
func TestPreviousHolderWaitsForTheHook(t *testing.T) {
	n := newNode(t, model.RoleMaster, vip4, logged).start()
	n.ran(1)
	n.lose()
	time.Sleep(4 * time.Second)
	if address, _ := n.hides(); !address {
		t.Error("it takes no more visitors")
	}
}

func TestAddressThatIsRemovedLeavesNothingBehind(t *testing.T) {
	n := newNode(t, model.RoleMaster, vip4, "").start()
	n.until("it holds the address", func() bool { return n.Holds(0) })
	port, err := net.Listen("tcp", vip4+":22") // of another program, whose connection stays
	if err != nil {
		t.Fatal(err)
	}
	defer port.Close()
	c, err := net.Dial("tcp", port.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	n.cluster.Must(&command.SetVIP{})
	n.until("it has no address", func() bool { return n.own.Load() == nil })
	if address, settings := n.hides(); address || settings {
		t.Errorf("the address is left: %v; the settings: %v", address, settings)
	}
}

package vip

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"text/tabwriter"
	"time"

	"appliance/raft/needs"
)

const (
	// takeovers is how often a benchmark moves the address in each way.
	takeovers = 5
	// lostTarget limits the time without an answer after the holder's machine is lost.
	lostTarget = 150 * time.Millisecond
)

// contender is a program that holds the address.
type contender struct {
	name  string
	start func(h *host, priority uint8)
	took  string // in its log, for each takeover
}

// contenders are this package with the timers of a node, and Debian's keepalived: with its
// defaults, and with the shortest interval that is common.
func contenders(b testing.TB) []contender {
	bin := needs.Tool(b, "keepalived", "keepalived")
	keepalived := func(version int, interval string) func(*host, uint8) {
		return func(h *host, priority uint8) {
			conf := filepath.Join(h.l.t.TempDir(), "keepalived.conf")
			err := os.WriteFile(conf, fmt.Appendf(nil, `global_defs {
  vrrp_version %d
}
vrrp_instance test {
  interface eth0
  state BACKUP
  nopreempt
  virtual_router_id 51
  advert_int %s
  priority %d
  virtual_ipaddress {
    %s
  }
}
`, version, interval, priority, vip4), 0o600)
			if err != nil {
				h.l.t.Fatal(err)
			}
			if h.log == nil { // its server outlives keepalived
				h.start(h.self("echo", ""))
			}
			h.log = &logTail{}
			h.keepalived(bin, conf, h.log)
		}
	}
	return []contender{
		{"appliance", func(h *host, priority uint8) {
			h.node(wireConfig{Priority: priority, Addr: vip4, NoPreempt: true, Asks: true})
		}, "to=active"},
		{"keepalived", keepalived(2, "1"), "Entering MASTER STATE"},
		{"keepalived-50ms", keepalived(3, "0.05"), "Entering MASTER STATE"},
	}
}

// figure is a row of a comparison, with a value for each contender. Less is better.
type figure struct {
	what   string
	target int // of the first contender; noTarget: none
	values []int
}

const noTarget = -1

// compare prints the figures, and fails the benchmark for each target that is missed.
func compare(b *testing.B, all []contender, figures ...figure) {
	w := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	for _, c := range all {
		fmt.Fprintf(w, "\t%s", c.name)
	}
	fmt.Fprintln(w, "\ttarget")
	for _, f := range figures {
		fmt.Fprint(w, f.what)
		for _, v := range f.values {
			fmt.Fprintf(w, "\t%d", v)
		}
		switch {
		case f.target == noTarget:
			fmt.Fprintln(w, "\t-")
		case f.values[0] <= f.target:
			fmt.Fprintf(w, "\t%d: met\n", f.target)
		default:
			fmt.Fprintf(w, "\t%d: MISSED\n", f.target)
			b.Errorf("%s: %d, the target is at most %d", f.what, f.values[0], f.target)
		}
	}
	w.Flush()
	b.ReportMetric(0, "ns/op")
}

// BenchmarkTakeover measures for how long a third host gets no answer from the address: when
// the holder's machine is lost, and when its process stops. In the latter case it also counts
// the connections that fail, which last up to 6 s.
func BenchmarkTakeover(b *testing.B) {
	all := contenders(b)
	var lost, lostWorst, stopped, stoppedWorst, failed, ended []int
	for _, c := range all {
		gaps, _, _ := c.takeovers(b, true)
		lost, lostWorst = append(lost, gaps[len(gaps)/2]), append(lostWorst, slices.Max(gaps))
	}
	for i, c := range all {
		gaps, n, cut := c.takeovers(b, false)
		stopped, stoppedWorst = append(stopped, gaps[len(gaps)/2]), append(stoppedWorst, slices.Max(gaps))
		failed, ended = append(failed, len(cut)), append(ended, n)
		if i == 0 && len(cut) > 0 {
			b.Logf("the first failure: %s", cut[0])
		}
	}
	if slices.Contains(ended, 0) {
		b.Errorf("there were no visitors: %v connections", ended)
	}
	compare(b, all,
		figure{"holder lost: ms without an answer, median", noTarget, lost},
		figure{fmt.Sprintf("holder lost: ms without an answer, worst of %d", takeovers), int(lostTarget.Milliseconds()), lostWorst},
		figure{"planned move: ms without an answer, median", noTarget, stopped},
		figure{fmt.Sprintf("planned move: ms without an answer, worst of %d", takeovers), noTarget, stoppedWorst},
		figure{"planned moves: connections", noTarget, ended},
		figure{"planned moves: failed connections", 0, failed})
}

// takeovers stops one holder after the other, and returns the gaps in ms, sorted. If lost, the
// holder is unplugged before. If not, there are visitors: ended counts their connections, and
// cut has the errors.
func (c contender) takeovers(b testing.TB, lost bool) (gaps []int, ended int, cut []string) {
	own := &scope{TB: b}
	defer own.end()
	l := newLink(own, "a", "b", "client")
	holder, other := l.hosts["a"], l.hosts["b"]
	c.start(holder, 200)
	wait(b, "the first holder", 10*time.Second, func() bool { return holder.holds(vip4) })
	c.start(other, 100)
	p := l.hosts["client"].probe(vip4)
	v := &visits{}
	if !lost {
		v = l.hosts["client"].visits(vip4)
	}
	for range takeovers {
		time.Sleep(2 * time.Second) // the other one has got adverts
		at := time.Now()
		if lost {
			holder.plug(false)
		}
		holder.signal(syscall.SIGTERM)
		wait(b, "takeover", 10*time.Second, func() bool { return other.holds(vip4) })
		gaps = append(gaps, int(p.gap(b, at).Milliseconds()))
		_ = holder.cmd.Wait() // its status tells nothing new
		holder.plug(true)
		c.start(holder, 100)
		holder, other = other, holder
	}
	if !lost {
		time.Sleep(6 * time.Second) // until connections that hang have failed
	}
	slices.Sort(gaps)
	v.mu.Lock()
	defer v.mu.Unlock()
	return gaps, int(v.ended.Load()), slices.Clone(v.cut) // later ones fail because the nodes are killed
}

// scope is a part of a benchmark with cleanups of its own, so that its processes do not
// disturb the next part.
type scope struct {
	testing.TB
	cleanups []func()
}

func (s *scope) Cleanup(f func()) { s.cleanups = append(s.cleanups, f) }

func (s *scope) Output() io.Writer { return io.Discard }

func (s *scope) end() {
	for _, f := range slices.Backward(s.cleanups) {
		f()
	}
}

// BenchmarkFalseTakeovers counts how often the address moves without need while the processors
// are overloaded: for a minute, or as long as VIP_FOR says. VIP_BUSY is the number of processes
// that do nothing but compute. All contenders run at the same time, each on its own link.
func BenchmarkFalseTakeovers(b *testing.B) {
	length, err := time.ParseDuration(cmp.Or(os.Getenv("VIP_FOR"), "1m"))
	if err != nil {
		b.Fatal(err)
	}
	busy, err := strconv.Atoi(cmp.Or(os.Getenv("VIP_BUSY"), "20"))
	if err != nil {
		b.Fatal(err)
	}
	all := contenders(b)
	var links []*link
	changes := func(i int) (n int) {
		for _, h := range links[i].hosts {
			n += strings.Count(h.log.String(), all[i].took)
		}
		return n
	}
	for i, c := range all {
		links = append(links, newLink(b, "a", "b", "c"))
		for name, priority := range map[string]uint8{"a": 200, "b": 150, "c": 100} {
			c.start(links[i].hosts[name], priority)
		}
		wait(b, "the first holder", 10*time.Second, func() bool { return changes(i) > 0 })
	}
	time.Sleep(2 * time.Second)
	counts := make([]int, len(all))
	for i := range all {
		counts[i] = changes(i)
	}
	for range busy {
		links[0].hosts["a"].start(exec.Command("sh", "-c", "while :; do :; done"))
	}
	time.Sleep(length)
	for i := range all {
		counts[i] = changes(i) - counts[i]
	}
	compare(b, all, figure{fmt.Sprintf("false takeovers in %s beside %d busy processes", length, busy), 0, counts})
}

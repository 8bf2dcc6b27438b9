package lb

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"slices"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

const (
	peerClients = 48
	peerRounds  = 7
	goalRounds  = 21          // where there is a goal: the median of seven varies by a tenth
	peerTime    = time.Second // for each proxy in a round
)

// BenchmarkPeers compares the processor time that this proxy needs for a request with
// that of Debian's nginx and HAProxy, which do the same in front of the same backend:
// in turns, since the speed of a machine changes. The metrics are medians, the ratios those of each round.
func BenchmarkPeers(b *testing.B) {
	http := func(p peer) string { return p.http }
	https := func(p peer) string { return p.https }
	tcp := func(p peer) string { return p.tcp }
	web := goals{"x-nginx": 0.8, "x-haproxy": 0.85, "p99-x-nginx": 1, "p99-x-haproxy": 1}
	for _, l := range []struct {
		name     string
		size     int
		addr     func(peer) string
		tls, new bool // by TLS; each request on a new connection
		goals    goals
	}{
		{name: "http/128B", size: 128, addr: http, goals: web},
		{name: "http/16KiB", size: 16 << 10, addr: http, goals: web},
		{name: "http/1MiB", size: 1 << 20, addr: http, goals: web},
		{name: "tcp/128B", size: 128, addr: tcp, goals: goals{"x-haproxy": 0.65}},
		{name: "tcp/16KiB", size: 16 << 10, addr: tcp, goals: goals{"x-haproxy": 0.9}},
		{name: "tcp/1MiB", size: 1 << 20, addr: tcp, goals: goals{"x-haproxy": 0.65}},
		{name: "tcp/connections", size: 128, addr: tcp, new: true},
		{name: "https/128B", size: 128, addr: https, tls: true},
		{name: "https/16KiB", size: 16 << 10, addr: https, tls: true},
		{name: "https/1MiB", size: 1 << 20, addr: https, tls: true},
		{name: "https/handshakes", size: 128, addr: https, tls: true, new: true},
	} {
		b.Run(l.name, func(b *testing.B) {
			backend := answers(b, l.size)
			all := append([]peer{startProxy(b, backend)}, peers(b, backend)...)
			all = slices.DeleteFunc(all, func(p peer) bool { return l.addr(p) == "" })
			cpu, late := map[string][]float64{}, map[string][]float64{}
			rounds := peerRounds
			if l.goals != nil {
				rounds = goalRounds
			}
			for range b.N * rounds {
				for _, p := range all {
					us, p99 := load{addr: l.addr(p), size: l.size, tls: l.tls, new: l.new}.measure(b, p)
					cpu[p.name], late[p.name] = append(cpu[p.name], us), append(late[p.name], p99)
				}
			}
			for _, p := range all {
				b.ReportMetric(median(cpu[p.name]), p.name+"-us/op")
				b.ReportMetric(median(late[p.name]), p.name+"-p99-ms")
				if p.name != all[0].name {
					l.goals.report(b, "x-"+p.name, cpu[all[0].name], cpu[p.name])
					l.goals.report(b, "p99-x-"+p.name, late[all[0].name], late[p.name])
				}
			}
			b.ReportMetric(0, "ns/op")
		})
	}
}

// goals are the highest ratios that are wanted, by the name of their metric.
type goals map[string]float64

// report reports the median of the ratios of all rounds, and whether it meets its goal.
func (g goals) report(b *testing.B, metric string, ours, theirs []float64) {
	ratios := slices.Clone(ours)
	for round := range ratios {
		ratios[round] /= theirs[round]
	}
	got := median(ratios)
	b.ReportMetric(got, metric)
	if goal, ok := g[metric]; ok {
		b.Logf("%-13s %.2f, goal %.2f: %s", metric, got, goal, map[bool]string{true: "met", false: "MISSED"}[got <= goal])
	}
}

func median(v []float64) float64 {
	v = slices.Sorted(slices.Values(v))
	return v[len(v)/2]
}

// startProxy runs TestProxyProcess in a process of its own, to see what it costs.
func startProxy(b *testing.B, backend string) peer {
	exe, err := os.Executable()
	if err != nil {
		b.Fatal(err)
	}
	cmd := exec.Command(exe, "-test.run=^TestProxyProcess$")
	cmd.Env = append(os.Environ(), "LB_TEST_BACKEND="+backend)
	out, err := cmd.StdoutPipe()
	if err != nil {
		b.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	p := peer{name: "appliance", pid: cmd.Process.Pid}
	if _, err := fmt.Fscanln(out, &p.http, &p.https, &p.tcp); err != nil {
		b.Fatal(err)
	}
	return p
}

func TestProxyProcess(t *testing.T) {
	backend := os.Getenv("LB_TEST_BACKEND")
	if backend == "" {
		return
	}
	access := NewAccessLog("node") // as nodes have one
	go func() { _ = access.Run(context.Background(), io.Discard) }()
	p := New(Config{Log: slog.New(slog.DiscardHandler), Access: access})
	tab, err := NewTable([]Route{{Host: "app", Service: "svc", Options: Options{ShowBackend: true}}},
		[]Service{{Name: "svc", Backends: []Backend{{ID: "a", Addr: backend}}}})
	if err != nil {
		t.Fatal(err)
	}
	p.Swap(tab)
	var ports [3]net.Listener
	for i := range ports {
		if ports[i], err = net.Listen("tcp", "127.0.0.1:0"); err != nil {
			t.Fatal(err)
		}
	}
	fmt.Println(ports[0].Addr(), ports[1].Addr(), ports[2].Addr())
	go func() { _ = (&TCPServer{Proxy: p, Listener: ports[2], Service: "svc"}).Run(context.Background()) }()
	cert := selfSigned(t, "app")
	s := Server{Handler: p, Proxy: p, HTTP: ports[0], TLS: ports[1], Direct: func() bool { return true },
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return cert, nil }}
	_ = s.Run(context.Background())
}

// answers starts a backend that answers each request with size bytes, in one write.
func answers(b *testing.B, size int) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { l.Close() })
	answer := append(fmt.Appendf(nil, "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: %d\r\n\r\n", size), make([]byte, size)...)
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go func() {
				defer c.Close()
				for buf := make([]byte, 4096); ; {
					if _, err := c.Read(buf); err != nil {
						return
					}
					if _, err := c.Write(answer); err != nil {
						return
					}
				}
			}()
		}
	}()
	return l.Addr().String()
}

// load is what the clients of a proxy do.
type load struct {
	addr     string
	size     int    // of the answers
	tls, new bool   // by TLS; each request on a new connection
	fields   string // of the head, besides the usual ones
}

// measure has clients load p for a while. It returns the processor time per request, in
// microseconds, and the 99th percentile of the latency, in milliseconds.
func (l load) measure(b *testing.B, p peer) (us, p99 float64) {
	var all []time.Duration
	var mu sync.Mutex
	var wg sync.WaitGroup
	before, end := cpuOf(b, p.pid), time.Now().Add(peerTime)
	for range peerClients {
		wg.Go(func() {
			own, err := l.client(end)
			if err != nil {
				b.Error(p.name, err)
			}
			mu.Lock()
			defer mu.Unlock()
			all = append(all, own...)
		})
	}
	wg.Wait()
	used := cpuOf(b, p.pid) - before
	if len(all) == 0 {
		b.FailNow()
	}
	slices.Sort(all)
	return float64(used.Nanoseconds()) / 1000 / float64(len(all)), float64(all[len(all)*99/100].Microseconds()) / 1000
}

// client sends requests until the time has come, and returns what each took.
func (l load) client(end time.Time) (took []time.Duration, err error) {
	var c net.Conn
	defer func() {
		if c != nil {
			c.Close()
		}
	}()
	buf := make([]byte, 64<<10)
	for now := time.Now(); now.Before(end); {
		if c == nil {
			if c, err = l.dial(); err != nil {
				return took, err
			}
		}
		_, _ = io.WriteString(c, "GET /some/path?with=query HTTP/1.1\r\nHost: app\r\nUser-Agent: Mozilla/5.0 (X11; Linux x86_64)\r\nAccept: */*\r\nAccept-Encoding: gzip\r\nCookie: session=0123456789abcdef\r\n\r\n")
		if err := skip(c, buf, l.size); err != nil {
			return took, err
		}
		if l.new {
			c.Close()
			c = nil
		}
		done := time.Now()
		took, now = append(took, done.Sub(now)), done
	}
	return took, nil
}

func (l load) dial() (net.Conn, error) {
	if l.tls {
		return tls.Dial("tcp", l.addr, &tls.Config{InsecureSkipVerify: true}) // self-signed
	}
	return net.Dial("tcp", l.addr)
}

// cpuOf returns the processor time of a process, by its clock (clock_getcpuclockid(3)).
func cpuOf(b *testing.B, pid int) time.Duration {
	var ts unix.Timespec
	if err := unix.ClockGettime(int32(^pid<<3|2), &ts); err != nil {
		b.Fatal(err)
	}
	return time.Duration(ts.Nano())
}

package demo

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/net/ipv4"
	"golang.org/x/sys/unix"
)

const (
	rateTime  = 3 * time.Second
	kvClients = 64
	kvWindows = 5
)

// writes measures the rate of 64 clients that write through the three masters. It repeats the measurement, because
// on a virtual machine with shared processors the rate of the same binary varies by half.
func (b *Bench) writes(ctx context.Context) error {
	var rates []float64
	for range kvWindows {
		rate, err := b.writeRate(ctx)
		if err != nil {
			return err
		}
		rates = append(rates, rate)
	}
	slices.Sort(rates)
	b.more("durable KV writes/s, three masters, 64 clients", "/s", rates[len(rates)/2], 5000, 15000,
		fmt.Sprintf("over HTTP, median of %d measurements from %.0f to %.0f; clients, masters and agents share the cores", len(rates), rates[0], rates[len(rates)-1]))
	return nil
}

func (b *Bench) writeRate(ctx context.Context) (float64, error) {
	masters := b.s.cluster.Masters()
	return requestRate(ctx, kvClients, func(ctx context.Context, client int) (*rawClient, error) {
		return b.s.raw(ctx, masters[client%len(masters)].Name)
	}, putKey)
}

// dns queries one master as fast as it answers, and relates the answers to the
// processor time that its process has used.
func (b *Bench) dns(ctx context.Context) error {
	if err := b.s.register(ctx, "bench-dns", 1); err != nil {
		return err
	}
	machine := b.s.cluster.Masters()[2].Name
	pid, err := b.s.hostPid(ctx, machine)
	if err != nil {
		return err
	}
	addr := net.JoinHostPort(b.s.addr(machine), "8600")
	err = await(ctx, stepTime, func(ctx context.Context) error {
		n, err := srvCount(ctx, b.s.addr(machine), "bench-dns")
		if err == nil && n == 0 {
			err = errors.New("the service is not in the catalog yet")
		}
		return err
	})
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, rateTime)
	defer cancel()
	used := cpuTime(pid)
	began := time.Now()
	var answers, wrong atomic.Int64
	var clients sync.WaitGroup
	for range 2 {
		clients.Go(func() { askDNS(ctx, addr, "bench-dns.service.consul", 1, &answers, &wrong) })
	}
	clients.Wait()
	took := time.Since(began)
	if wrong.Load() > 0 || answers.Load() == 0 {
		return fmt.Errorf("%d answers, %d of them wrong", answers.Load(), wrong.Load())
	}
	cpu := cpuTime(pid) - used
	b.more("DNS answers/s per core", "/s", float64(answers.Load())/cpu.Seconds(), 50000, 100000,
		fmt.Sprintf("per second of the node's processor time; %.0f /s in total while the client used the cores, too", float64(answers.Load())/took.Seconds()))
	return nil
}

// window is the number of outstanding queries of one client.
const window = 64

// askDNS sends windows of queries until ctx ends, with few system calls, since it shares the cores with the server.
func askDNS(ctx context.Context, addr, name string, records uint16, answers, wrong *atomic.Int64) {
	conn, err := net.Dial("udp", addr)
	if err != nil {
		wrong.Add(1)
		return
	}
	defer conn.Close()
	batches := ipv4.NewPacketConn(conn.(*net.UDPConn))
	out, in := make([]ipv4.Message, window), make([]ipv4.Message, window)
	for i := range out {
		q := question(name)
		binary.BigEndian.PutUint16(q, uint16(i))
		out[i].Buffers, in[i].Buffers = [][]byte{q}, [][]byte{make([]byte, 4096)}
	}
	for ctx.Err() == nil {
		for sent := 0; sent < window; {
			n, err := batches.WriteBatch(out[sent:], 0)
			if err != nil {
				wrong.Add(1)
				return
			}
			sent += n
		}
		conn.SetReadDeadline(time.Now().Add(100 * time.Millisecond)) // after a lost datagram
		for got := 0; got < window; {
			n, err := batches.ReadBatch(in, 0)
			if err != nil {
				break
			}
			for _, m := range in[:n] {
				a := m.Buffers[0][:m.N]
				if good := len(a) > 12 && a[3]&0xf == 0 && binary.BigEndian.Uint16(a[6:]) == records; !good {
					wrong.Add(1)
				}
			}
			got += n
			answers.Add(int64(n))
		}
	}
}

// question is a DNS query for A records (RFC 1035, section 4.1) that takes responses of 1,232 bytes (RFC 6891), as
// resolvers send it: Consul leaves out some of ten addresses otherwise.
func question(name string) []byte {
	q := []byte{0, 0, 1, 0, 0, 1, 0, 0, 0, 0, 0, 1} // recursion desired, one question, one additional record
	for label := range strings.SplitSeq(name, ".") {
		q = append(append(q, byte(len(label))), label...)
	}
	return append(q, 0, 0, 1, 0, 1, 0, 0, 41, 1232>>8, 1232&0xff, 0, 0, 0, 0, 0, 0)
}

// cpuTime is the processor time that a process has used, by its clock (clock_getcpuclockid(3)); 0 if it has ended.
func cpuTime(pid int) time.Duration {
	var used unix.Timespec
	_ = unix.ClockGettime(int32(^pid<<3|2), &used)
	return time.Duration(used.Nano())
}

// register adds a service to the catalog that does not belong to a task.
func (s *Demo) register(ctx context.Context, service string, port int) error {
	body, err := json.Marshal(map[string]any{"Node": "outside", "Address": "192.0.2.1",
		"Service": map[string]any{"Service": service, "Port": port, "Address": "192.0.2.1"}})
	if err != nil {
		return err
	}
	_, err = s.api(s.cluster.Masters()[0].Name).do(ctx, http.MethodPut, "/v1/catalog/register", string(body))
	return err
}

// catalog measures the time from a change of a service until every machine's DNS
// answers with it.
func (b *Bench) catalog(ctx context.Context) error {
	var acked, asked []time.Duration
	for i := range benchChanges {
		port := 10000 + i
		began := time.Now()
		if err := b.s.register(ctx, "bench-catalog", port); err != nil {
			return err
		}
		committed := time.Now()
		err := b.s.everyDNS(ctx, "bench-catalog", uint16(port))
		if err != nil {
			return err
		}
		asked, acked = append(asked, time.Since(began)), append(acked, time.Since(committed))
	}
	b.less("catalog change -> every DNS, p99", "s", quantile(acked, 0.99), 0.25, 0.05,
		fmt.Sprintf("all seven machines, from the acknowledged write (%.0f ms from the request); the proxies read the same table", quantile(asked, 0.99)*1000))
	return nil
}

func (s *Demo) everyDNS(ctx context.Context, service string, port uint16) error {
	var wg sync.WaitGroup
	failures := make([]error, len(s.cluster.Machines))
	for i, m := range s.cluster.Machines {
		wg.Go(func() {
			r := &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
				return (&net.Dialer{}).DialContext(ctx, network, net.JoinHostPort(m.Address.String(), "8600"))
			}}
			limit, cancel := context.WithTimeout(ctx, stepTime)
			defer cancel()
			for {
				_, list, err := r.LookupSRV(limit, "", "", service+".service.consul.")
				if err == nil && len(list) == 1 && list[0].Port == port {
					return
				}
				if limit.Err() != nil {
					failures[i] = fmt.Errorf("the DNS of %s does not answer with port %d: %v", m.Name, port, list)
					return
				}
				time.Sleep(time.Millisecond)
			}
		})
	}
	wg.Wait()
	return errors.Join(failures...)
}

package agent

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
	"sync"
	"time"

	"appliance/raft/model"
	"appliance/raft/shortage"
	"appliance/raft/sleep"
)

// eager is the interval of a check until its first success: it limits how long
// a ready instance waits for its first request. Commands cost more: each is a new
// process in the container.
const (
	eager        = 50 * time.Millisecond
	eagerCommand = 500 * time.Millisecond
)

// prober runs the health checks of one task and reports its health when it
// changes. An instance is healthy when the last run of each check passed, and
// unhealthy when a check has failed Failures times in a row. After KillAfter
// failures in a row it is ended.
type prober struct {
	addr   string // host part of http and tcp checks
	task   model.Task
	spec   model.AppSpec
	checks []model.Check // with defaults filled in
	exec   func(ctx context.Context, args []string) (int, error)
	set    func(healthy bool, why string)
	note   func(fault)      // reports why a check fails before it changes the health; the zero fault withdraws that
	kill   func(why string) // ends the task
	// listeners returns the open ports of the container, nil if that is
	// unknown.
	listeners func(ctx context.Context) []netip.AddrPort
	// waits returns what the task waits for, "" if nothing is known; nil: the same.
	waits func(ctx context.Context) string
	// replaceable reports whether ending the task would help; nil: always.
	replaceable func() bool
}

func (p *prober) run(ctx context.Context) {
	healthy := make([]bool, len(p.checks))
	faults := make([]fault, len(p.checks)) // the task has one message: that of a check which still fails
	turn := make(chan struct{}, 1)         // a semaphore for both
	var loops sync.WaitGroup
	for i, c := range p.checks {
		note := func(f fault) {
			turn <- struct{}{}
			defer func() { <-turn }()
			faults[i] = f
			p.note(cmp.Or(f, cmp.Or(faults...)))
		}
		report := func(ok bool, why string) {
			turn <- struct{}{}
			defer func() { <-turn }()
			failed := faults[i] != fault{}
			healthy[i], faults[i] = ok, fault{why: why}
			switch all := !slices.Contains(healthy, false); {
			case ctx.Err() != nil:
			case all || !ok:
				p.set(all, why)
			case failed:
				p.note(cmp.Or(faults...))
			}
		}
		loops.Go(func() { p.loop(ctx, c, note, report) })
	}
	loops.Wait()
}

// loop repeats one check. Until the first success it runs often, but failures
// count only after the grace period, and after one interval, since no app
// answers at the moment of its start.
func (p *prober) loop(ctx context.Context, c model.Check, note func(fault), report func(ok bool, why string)) {
	counts := time.Now().Add(max(c.Grace, c.Interval).D())
	failures, fatal := 0, 0 // in a row; fatal counts towards KillAfter
	known, ok := false, false
	n := notice{report: note}
	first := eager
	if c.Type == "command" {
		first = eagerCommand
	}
	for ctx.Err() == nil {
		began := time.Now()
		err := p.once(ctx, c)
		cause := func() fault { return p.cause(ctx, c, err) }
		if err != nil {
			n.begin(began)
		}
		switch {
		case ctx.Err() != nil:
			return
		case shortage.Is(err): // of this node: it says nothing about the app
		case err == nil:
			failures, fatal = 0, 0
			n.over(!known || !ok)
			if !known || !ok {
				known, ok = true, true
				report(true, "")
			}
		case !known && time.Now().Before(counts):
			n.failed(startNoise, cause)
			sleep.For(ctx, first)
			continue
		default:
			failures, fatal = failures+1, fatal+1
			down := c.Failures > 0 && failures >= c.Failures && (!known || ok)
			if down {
				known, ok = true, false
				n.reported(cause())
				report(false, n.last.why)
			}
			if p.replaceable != nil && !p.replaceable() {
				fatal = 0 // counted again when ending it would help
			}
			if c.KillAfter > 0 && fatal >= c.KillAfter {
				p.kill(fmt.Sprintf("health check failed %d times in a row: %s", failures, cause().why))
				return
			}
			if !down { // last, since replaceable waits for reports to be committed
				n.failed(0, cause)
			}
		}
		sleep.For(ctx, c.Interval.D())
	}
}

func (p *prober) once(ctx context.Context, c model.Check) error {
	ctx, cancel := context.WithTimeout(ctx, c.Timeout.D())
	defer cancel()
	switch c.Type {
	case "command":
		code, err := p.exec(ctx, c.Command)
		if err == nil && code != 0 {
			err = fmt.Errorf("command ended with %d", code)
		}
		return err
	case "tcp":
		conn, err := (&net.Dialer{}).DialContext(ctx, "tcp", p.target(c))
		if err == nil {
			conn.Close()
		}
		return err
	default:
		return p.http(ctx, c)
	}
}

func (p *prober) target(c model.Check) string {
	return net.JoinHostPort(p.addr, strconv.Itoa(p.port(c)))
}

// port returns the host port that a check connects to.
func (p *prober) port(c model.Check) int {
	if c.Port < len(p.task.Ports) {
		return p.task.Ports[c.Port]
	}
	return 0
}

// client does not follow redirects (a 3xx is an answer) nor keep connections.
var client = &http.Client{
	Transport: &http.Transport{DisableKeepAlives: true, DialContext: patient(&net.Dialer{}),
		DialTLSContext: patient(&tls.Dialer{Config: &tls.Config{InsecureSkipVerify: true}})}, // a check of the node itself only needs an answer
	CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
}

// patient makes connections on which nothing is read before the request is written. Servers
// of other protocols may speak first, and net/http logs that each time as unsolicited.
func patient(d interface {
	DialContext(ctx context.Context, network, addr string) (net.Conn, error)
}) func(ctx context.Context, network, addr string) (net.Conn, error) {
	return func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := d.DialContext(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		c := &patientConn{Conn: conn, asked: make(chan struct{})}
		c.ask = sync.OnceFunc(func() { close(c.asked) })
		return c, nil
	}
}

type patientConn struct {
	net.Conn
	asked chan struct{} // closed by ask
	ask   func()
}

func (c *patientConn) Read(b []byte) (int, error) {
	<-c.asked
	return c.Conn.Read(b)
}

func (c *patientConn) Write(b []byte) (int, error) {
	c.ask()
	return c.Conn.Write(b)
}

func (c *patientConn) Close() error {
	c.ask()
	return c.Conn.Close()
}

// maxCheckBody is how much of an answer is read.
const maxCheckBody = 4 << 10

func (p *prober) http(ctx context.Context, c model.Check) error {
	scheme := cmp.Or(c.Type, "http")
	path := cmp.Or(c.Path, "/")
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, scheme+"://"+p.target(c)+path, nil)
	if err != nil {
		return err
	}
	req.Header.Set("User-Agent", "appliance-check")
	resp, err := client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	_, _ = io.CopyN(io.Discard, resp.Body, maxCheckBody)
	if resp.StatusCode < 200 || resp.StatusCode >= 400 {
		return &answer{path, resp.Status, resp.StatusCode}
	}
	return nil
}

// answer is an error status of the app.
type answer struct {
	path, status string
	code         int
}

func (a *answer) Error() string { return a.path + " answered " + a.status }

package chaos

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"appliance/node/api"
	"appliance/node/pressure"
	"appliance/raft/sleep"
	"appliance/vagrant"
	"appliance/vagrant/demo"
)

// errSkip says that a client made no request.
var errSkip = errors.New("no request was made")

const (
	appName   = "notejam"
	envTest   = "test"
	appID     = "/test/notejam"
	appHost   = "app-test"
	service   = "notejam-test"
	appVolume = "notejam-test"
	instances = 3 // of the app, outside of the scale client's changes

	pageTime = 5 * time.Second // for one page: longer than a failover
	kvTime   = 4 * time.Second // for one key: longer than an election
	dnsTime  = time.Second     // for one server; the resolver has two

	notesAtOnce = 8 // that are read back: each page takes a while
	// maxNotes limits the notes of one scenario, which are all read back.
	maxNotes = 400
)

// load is the load of a run: its clients make requests until the run ends.
type load struct {
	cluster  vagrant.Cluster
	nodes    []*node
	stats    *recorder
	results  *results
	kv       *durable
	lin      *linear
	leases   *leases
	volumes  []*volume
	readFile reader      // of volumes
	writers  writers     // of all volumes
	steady   atomic.Bool // the number of instances must not change

	throttle throttle

	notesMu sync.Mutex
	notes   map[string]string // path -> name, acknowledged
	writer  *demo.Visitor
	email   int
}

// start starts all clients and returns a function that stops them.
func (l *load) start(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var group sync.WaitGroup
	client := func(name string, each, between time.Duration, do func(ctx context.Context) error) {
		group.Go(func() { l.repeat(ctx, name, each, between, do) })
	}
	vip := net.JoinHostPort(l.cluster.VIP.String(), "80")
	kept, fresh := demo.NewVisitor(vip, appHost, true), demo.NewVisitor(vip, appHost, false)
	client("page", pageTime, 30*time.Millisecond, func(ctx context.Context) error { return page(ctx, kept) })
	client("page, new connection", pageTime, 50*time.Millisecond, func(ctx context.Context) error { return page(ctx, fresh) })
	client("page, agents' ingress", pageTime, 100*time.Millisecond, l.agentsPage())
	client("note", pageTime, 150*time.Millisecond, l.note(vip))
	client("dns", 3*dnsTime, 50*time.Millisecond, l.lookup())
	client("scale", 10*time.Second, 9*time.Second, l.scale())
	for range 3 {
		client("kv write", kvTime, 20*time.Millisecond, l.kv.write)
	}
	for i := range 4 {
		client("kv history", kvTime, 40*time.Millisecond, l.lin.client(i))
	}
	for i := range 3 {
		client("lease", kvTime, 200*time.Millisecond, l.leases.client(i))
	}
	for _, w := range l.writers {
		client(w.client, settleTime, writePause, w.write) // a write waits for its volume as long as it takes
	}
	for _, v := range l.volumes {
		group.Go(func() { v.readOften(ctx, l.readFile) })
	}
	group.Go(func() { l.throttle.run(ctx, pressure.ProcessorTime) })
	group.Go(func() { l.kv.run(ctx) })
	group.Go(func() { l.lin.run(ctx) })
	return func() { cancel(); group.Wait(); l.lin.verify(true); kept.Close(); fresh.Close() }
}

// repeat calls do, which makes one request, until ctx ends. each is the timeout of a
// request, between the least pause after it. The last request is finished and counted.
func (l *load) repeat(ctx context.Context, client string, each, between time.Duration, do func(ctx context.Context) error) {
	for ctx.Err() == nil {
		began := time.Now()
		try, cancel := context.WithTimeout(context.WithoutCancel(ctx), each)
		err := do(try)
		cancel()
		if err != errSkip {
			l.stats.count(client, began, err)
		}
		sleep.For(ctx, between+l.throttle.pause())
	}
}

func page(ctx context.Context, v *demo.Visitor) error {
	body, err := v.Get(ctx, "/")
	if err == nil && !strings.Contains(body, `data-environment="`+envTest+`"`) {
		err = fmt.Errorf("a page of another environment")
	}
	return err
}

// agentsPage requests the page from the agents in turn. If one fails it tries the next,
// like a client with several addresses.
func (l *load) agentsPage() func(ctx context.Context) error {
	var list []*demo.Visitor
	for _, m := range l.cluster.Machines {
		if m.Role == vagrant.RoleAgent {
			list = append(list, demo.NewVisitor(net.JoinHostPort(m.Address.String(), "80"), appHost, true))
		}
	}
	n := 0
	return func(ctx context.Context) (err error) {
		for range 2 {
			n++
			try, cancel := context.WithTimeout(ctx, pageTime/2)
			err = page(try, list[n%len(list)])
			cancel()
			if err == nil {
				break
			}
		}
		return err
	}
}

// note writes notes through the virtual IP address, with a new account for each
// scenario.
func (l *load) note(vip string) func(ctx context.Context) error {
	n := 0
	return func(ctx context.Context) error {
		l.notesMu.Lock()
		v, full := l.writer, len(l.notes) >= maxNotes
		l.notesMu.Unlock()
		if full {
			l.stats.rest("note")
			return errSkip
		}
		if v == nil {
			l.email++
			v = demo.NewVisitor(vip, appHost, true)
			if err := v.SignUp(ctx, fmt.Sprintf("chaos-%d-%d@example.org", time.Now().UnixNano(), l.email)); err != nil {
				return fmt.Errorf("sign up: %w", err)
			}
			l.notesMu.Lock()
			l.writer, l.notes = v, map[string]string{}
			l.notesMu.Unlock()
			return nil
		}
		n++
		name := fmt.Sprintf("note %d", n)
		path, err := v.Write(ctx, name, "written in chaos")
		if err == nil {
			l.notesMu.Lock()
			if l.writer == v {
				l.notes[path] = name
			}
			l.notesMu.Unlock()
		}
		return err
	}
}

const noteRule = "no acknowledged note lost"

// checkNotes reads every acknowledged note back and returns their number. The next
// note starts a new account.
func (l *load) checkNotes(ctx context.Context) (count int) {
	l.notesMu.Lock()
	v, notes := l.writer, l.notes
	l.writer, l.notes = nil, nil
	l.notesMu.Unlock()
	if v == nil {
		return 0
	}
	try, cancel := context.WithTimeout(ctx, pageTime)
	newest, _ := v.Get(try, "/") // what this list does not show is read note by note
	cancel()
	var reads errgroup.Group
	reads.SetLimit(notesAtOnce)
	for path, name := range notes {
		if strings.Contains(newest, fmt.Sprintf(`<a href="%s">%s</a>`, path, name)) {
			l.results.check(noteRule, 1)
			continue
		}
		reads.Go(func() error {
			err := retry(ctx, settleTime, func(ctx context.Context) error {
				body, err := v.Get(ctx, path)
				if err == nil && !strings.Contains(body, name) {
					err = errors.New("the page does not show it")
				}
				return err
			})
			if ctx.Err() != nil {
				return nil // interrupted, which is no loss
			}
			l.results.check(noteRule, 1)
			if err != nil {
				l.results.violate(noteRule, "%s (%s): %v", path, name, err)
			}
			return nil
		})
	}
	_ = reads.Wait() // they return none
	v.Close()
	return len(notes)
}

// lookup resolves the app's service like a resolver with two DNS servers.
func (l *load) lookup() func(ctx context.Context) error {
	n := 0
	return func(ctx context.Context) (err error) {
		for range 2 {
			n++
			m := l.cluster.Machines[n%len(l.cluster.Machines)]
			try, cancel := context.WithTimeout(ctx, dnsTime)
			r := &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
				return (&net.Dialer{}).DialContext(ctx, network, net.JoinHostPort(m.Address.String(), "8600"))
			}}
			var list []*net.SRV
			_, list, err = r.LookupSRV(try, "", "", service+".service.consul.")
			cancel()
			if err == nil && len(list) == 0 {
				err = fmt.Errorf("the DNS of %s lists no instance of %s", m.Name, service)
			}
			if err == nil {
				break
			}
		}
		return err
	}
}

// scale changes the number of instances with each call.
func (l *load) scale() func(ctx context.Context) error {
	n := 0
	return func(ctx context.Context) error {
		if l.steady.Load() {
			return errSkip
		}
		n++
		return l.setScale(ctx, instances-n%2)
	}
}

func (l *load) setScale(ctx context.Context, count int) error {
	body, err := json.Marshal(api.ScaleRequest{App: appName, Env: envTest, Instances: count})
	if err != nil {
		return err
	}
	_, _, err = l.randomNode().do(ctx, http.MethodPost, api.Prefix+"/scale", string(body))
	return err
}

// resetScale sets the number of instances to the normal one, with retries.
func (l *load) resetScale(ctx context.Context) error {
	return retry(ctx, settleTime, func(ctx context.Context) error { return l.setScale(ctx, instances) })
}

// randomNode returns a random machine's API.
func (l *load) randomNode() *node { return l.nodes[rand.IntN(len(l.nodes))] }

// retry calls fn until it succeeds or the limit is over, and returns the last error.
func retry(ctx context.Context, limit time.Duration, fn func(ctx context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	var last error
	for {
		try, end := context.WithTimeout(ctx, pageTime)
		err := fn(try)
		end()
		if err == nil {
			return nil
		}
		if ctx.Err() == nil || last == nil {
			last = err
		}
		if ctx.Err() != nil {
			return last
		}
		sleep.For(ctx, 200*time.Millisecond)
	}
}

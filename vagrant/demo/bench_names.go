package demo

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"time"

	"appliance/node/pressure"
)

const (
	nameRounds   = 10
	nameConnects = 1000 // of one round
)

// path is a way to an instance, and what connections on it have cost.
type path struct {
	addr string
	took []time.Duration // of each connection
	busy []time.Duration // of all processors, for each round
}

// names compares connections to an app's cluster IP with those to a published port of the same container, which is how
// containers are reached through Docker's bridge. Only the first packet of a connection differs, so connections are
// opened and closed without a request.
func (b *Bench) names(ctx context.Context) error {
	if _, err := b.s.run(ctx, "scale", appName, "--env", envTest, "1"); err != nil {
		return err
	}
	app, err := b.s.app(ctx, envTest)
	if err != nil {
		return err
	}
	tasks, err := b.s.tasks(ctx, b.s.master(), envTest)
	if err != nil || len(tasks) != 1 {
		return fmt.Errorf("%d instances after scaling to one: %w", len(tasks), err)
	}
	on := tasks[0].NodeName
	for _, from := range []string{"ms1", "ms2"} {
		name := path{addr: net.JoinHostPort(app.ClusterIP, "8000")}
		port := path{addr: net.JoinHostPort(b.s.addr(on), strconv.Itoa(tasks[0].Ports[0]))}
		for range nameRounds {
			for _, p := range []*path{&port, &name} {
				var round error
				err := b.s.lab.Inside(from, func() { round = p.round(ctx) })
				if err := errors.Join(err, round); err != nil {
					return err
				}
			}
		}
		by, direct := quantile(name.took, 0.5), quantile(port.took, 0.5)
		note := fmt.Sprintf("median of %.0f and %.0f us", by*1e6, direct*1e6)
		if from != on { // without a name nothing is redirected there
			b.info("connection by name / by published port, to another node", "x", by/direct, note)
			continue
		}
		b.less("connection by name / by published port, to the same node", "x", by/direct, 1.1, 1, note)
		by, direct = quantile(name.busy, 0.5), quantile(port.busy, 0.5)
		b.less("the same: processor time", "x", by/direct, 1.1, 1,
			fmt.Sprintf("%.0f and %.0f us for each connection, with all else that runs", by*1e6/nameConnects, direct*1e6/nameConnects))
	}
	_, err = b.s.run(ctx, "scale", appName, "--env", envTest, strconv.Itoa(firstUsers))
	return err
}

func (p *path) round(ctx context.Context) error {
	if _, err := netip.ParseAddrPort(p.addr); err != nil {
		return err
	}
	before, _ := pressure.ProcessorTime()
	for range nameConnects {
		began := time.Now()
		c, err := (&net.Dialer{Timeout: stepTime}).DialContext(ctx, "tcp4", p.addr)
		if err != nil {
			return err
		}
		p.took = append(p.took, time.Since(began))
		_ = c.(*net.TCPConn).SetLinger(0) // a reset leaves nothing behind
		if err := c.Close(); err != nil {
			return err
		}
	}
	after, _ := pressure.ProcessorTime()
	p.busy = append(p.busy, after-before)
	return nil
}

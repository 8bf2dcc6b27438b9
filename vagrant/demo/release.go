package demo

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"appliance/node/api"
	"appliance/raft/model"
)

// deploy deploys the image to the test environment and checks the result.
func (s *Demo) deploy(ctx context.Context) error {
	if err := s.deployAndVisit(ctx, envTest, "deploy", appName, "--env", envTest); err != nil {
		return err
	}
	if err := s.checkReceipt(ctx, envTest); err != nil {
		return err
	}
	if err := s.checkPlacement(ctx, envTest, firstUsers, "ms1", "ms2"); err != nil {
		return err
	}
	if err := s.checkCatalog(ctx, envTest, firstUsers); err != nil {
		return err
	}
	return s.checkProxy(ctx, envTest, firstUsers)
}

// promote promotes the same image to production and checks the result.
func (s *Demo) promote(ctx context.Context) error {
	if err := s.deployAndVisit(ctx, envProd, "promote", appName, "--from", envTest, "--to", envProd); err != nil {
		return err
	}
	if err := s.checkReceipt(ctx, envProd); err != nil {
		return err
	}
	if err := s.checkPlacement(ctx, envProd, firstUsers, "ms3", "ms4"); err != nil {
		return err
	}
	if err := s.checkCatalog(ctx, envProd, firstUsers); err != nil {
		return err
	}
	if err := s.checkProxy(ctx, envProd, firstUsers); err != nil {
		return err
	}
	// The test environment is unchanged, and production has a database of its own.
	if err := s.checkPlacement(ctx, envTest, firstUsers, "ms1", "ms2"); err != nil {
		return err
	}
	stranger := newVisitor(s.vip(), "app-"+envProd, true)
	defer stranger.close()
	stranger.http.Jar = s.user.http.Jar
	p, err := stranger.get(ctx, "/")
	if err == nil && strings.Contains(p.body, s.user.email) {
		err = fmt.Errorf("production accepts the session of a user of %s", envTest)
	}
	return err
}

// deployAndVisit runs a command that deploys the app, and measures the time until
// its page answers.
func (s *Demo) deployAndVisit(ctx context.Context, env string, args ...string) error {
	ctx, cancel := context.WithTimeout(ctx, stepTime)
	defer cancel()
	began := time.Now()
	type visit struct {
		took time.Duration
		err  error
	}
	first := make(chan visit, 1)
	go func() {
		err := await(ctx, stepTime, s.front(s.vip(), env))
		first <- visit{time.Since(began), err}
	}()
	if _, err := s.run(ctx, args...); err != nil {
		return err
	}
	v := <-first
	if v.err != nil {
		return fmt.Errorf("the first visitor of app-%s: %w", env, v.err)
	}
	return s.measured(env+": from the command to the first page served", v.took, 0, "includes the first pull of the image and the creation of the volume")
}

// checkReceipt checks the receipt of the last deployment: the digest and the
// requests it has served.
func (s *Demo) checkReceipt(ctx context.Context, env string) error {
	d, err := s.last(ctx, env)
	if err != nil {
		return err
	}
	r := d.Receipt
	switch {
	case d.State != model.DeploymentSucceeded || r == nil:
		return fmt.Errorf("deployment %s is %s and has no receipt: %s", d.ID, d.State, d.Why)
	case r.Digest != s.digest:
		return fmt.Errorf("the receipt of %s has digest %s, but the build gave %s", env, r.Digest, s.digest)
	case r.Failed > 0:
		return fmt.Errorf("the receipt of %s has %d failed requests", env, r.Failed)
	case !r.Passed:
		return fmt.Errorf("the receipt of %s says that the deployment did not pass", env)
	}
	return nil
}

// checkPlacement waits for count ready instances of the built image, and checks that
// they run on all of the nodes and on no other.
func (s *Demo) checkPlacement(ctx context.Context, env string, count int, nodes ...string) error {
	var on map[string]int
	err := await(ctx, stepTime, func(ctx context.Context) error {
		var err error
		on, err = s.ready(ctx, s.master(), env, count)
		return err
	})
	if err != nil {
		return err
	}
	for node := range on {
		if !slices.Contains(nodes, node) {
			return fmt.Errorf("an instance of %s runs on %s", env, node)
		}
	}
	for _, node := range nodes {
		if on[node] == 0 {
			return fmt.Errorf("no instance of %s runs on %s: they are not spread", env, node)
		}
	}
	app, err := s.app(ctx, env)
	if err != nil {
		return err
	}
	if app.Digest != s.digest {
		return fmt.Errorf("%s runs %s, but the build gave %s", env, app.Digest, s.digest)
	}
	s.out.ok("%d instances run on %s and on no other machine, from image %.19s...", count, strings.Join(slices.Sorted(maps.Keys(on)), " and "), s.digest)
	return nil
}

// ready returns the number of ready instances by node. It returns an error unless
// there are exactly count instances and all are ready.
func (s *Demo) ready(ctx context.Context, machine, env string, count int) (map[string]int, error) {
	tasks, err := s.tasks(ctx, machine, env)
	if err != nil {
		return nil, err
	}
	on := map[string]int{}
	ready := 0
	for _, t := range tasks {
		if t.Ready {
			ready++
			on[t.NodeName]++
		}
	}
	if ready != count || len(tasks) != count {
		return nil, fmt.Errorf("%s has %d instances, %d of them ready; it should have %d", env, len(tasks), ready, count)
	}
	return on, nil
}

func (s *Demo) app(ctx context.Context, env string) (api.AppView, error) {
	return s.api(s.master()).get[api.AppView](ctx, "/apps"+model.AppID(env, appName))
}

// checkProxy checks that the VIP serves the environment's page from every instance. Several requests are on their way at
// a time: the proxy prefers idle instances, and would seldom choose one that has a slow request otherwise.
func (s *Demo) checkProxy(ctx context.Context, env string, count int) error {
	host := "app-" + env
	const requests = 60 // a proxy that balances reaches all instances with far fewer
	var (
		mu   sync.Mutex
		seen = map[string]bool{}
		all  errgroup.Group
		sent atomic.Int64
	)
	for range 2 * count {
		all.Go(func() error {
			v := newVisitor(s.vip(), host, true)
			defer v.close()
			for sent.Add(1) <= requests {
				p, err := v.get(ctx, "/")
				if err != nil {
					return err
				}
				if p.env != env {
					return fmt.Errorf("the page at http://%s shows environment %q", host, p.env)
				}
				mu.Lock()
				seen[p.instance] = true
				mu.Unlock()
			}
			return nil
		})
	}
	if err := all.Wait(); err != nil {
		return err
	}
	if len(seen) != count {
		return fmt.Errorf("%d requests to http://%s reached %d of %d instances", requests, host, len(seen), count)
	}
	s.out.ok("http://%s at %s serves environment %s, balanced over the containers %s", host, s.cluster.VIP, env, strings.Join(slices.Sorted(maps.Keys(seen)), ", "))
	return nil
}

// session signs a user up through one instance and checks that the session and a
// note are valid on all of them.
func (s *Demo) session(ctx context.Context) error {
	s.user, s.note = newVisitor(s.vip(), "app-"+envTest, false), "Shopping list"
	at, err := s.user.signUp(ctx, "newcomer@example.org")
	if err != nil {
		return err
	}
	s.out.line("   %s signs up and logs in through container %s", s.user.email, at)
	p, err := s.user.write(ctx, s.note, "milk, bread, seven machines")
	if err != nil {
		return err
	}
	s.out.line("   the note %q is written through container %s", s.note, p.instance)
	if err := s.checkInstances(ctx, firstUsers); err != nil {
		return err
	}
	return s.checkVolume(ctx)
}

// checkInstances waits until count instances have answered, each with the user's
// session and note.
func (s *Demo) checkInstances(ctx context.Context, count int) error {
	seen := map[string]bool{}
	err := await(ctx, stepTime, func(ctx context.Context) error {
		p, err := s.user.get(ctx, "/")
		if err != nil {
			return err
		}
		if err := s.user.checkPage(p, s.note); err != nil {
			return err
		}
		if seen[p.instance] = true; len(seen) < count {
			return fmt.Errorf("only %d of %d instances have answered", len(seen), count)
		}
		return nil
	})
	if err == nil {
		s.out.ok("the session is valid and the note visible on the containers %s", strings.Join(slices.Sorted(maps.Keys(seen)), ", "))
	}
	return err
}

// checkVolume checks that /data in every container is a cluster volume, mounted by
// NFS or by our FUSE client.
func (s *Demo) checkVolume(ctx context.Context) error {
	tasks, err := s.tasks(ctx, s.master(), envTest)
	if err != nil {
		return err
	}
	nodes := map[string]bool{}
	for _, t := range tasks {
		nodes[t.NodeName] = true
	}
	for _, node := range slices.Sorted(maps.Keys(nodes)) {
		out, err := s.run(ctx, "lab", "exec", node, "sh", "-c", `cat /proc/[0-9]*/mountinfo 2>/dev/null | grep -o " /data .*" | cut -d" " -f3- | sort -u`)
		if err != nil {
			return err
		}
		types := strings.Fields(out)
		if len(types) == 0 {
			return fmt.Errorf("no container on %s has /data mounted", node)
		}
		for line := range strings.Lines(out) {
			if !strings.Contains(line, "- nfs") && !strings.Contains(line, "- fuse") {
				return fmt.Errorf("/data on %s is neither NFS nor FUSE: %s", node, strings.TrimSpace(line))
			}
		}
	}
	s.out.ok("the containers of all machines have the database on one network volume")
	_, err = s.run(ctx, "volumes")
	return err
}

// checkCatalog waits until Consul API and DNS of every machine list count instances.
func (s *Demo) checkCatalog(ctx context.Context, env string, count int) error {
	service := appName + "-" + env
	began := time.Now()
	err := await(ctx, stepTime, func(ctx context.Context) error { return s.catalogHas(ctx, service, count) })
	if err != nil {
		return err
	}
	s.out.ok("Consul API and DNS of all %d machines list %d instances of %s (after %s)", len(s.cluster.Machines), count, service, short(time.Since(began)))
	s.out.line("   try: curl http://%s:8500/v1/health/service/%s?passing", s.cluster.Masters()[0].Address, service)
	s.out.line("   try: dig @%s -p 8600 %s.service.consul SRV", s.cluster.Masters()[0].Address, service)
	return nil
}

func (s *Demo) catalogHas(ctx context.Context, service string, count int) error {
	for _, m := range s.cluster.Machines {
		n, err := consulCount(ctx, m.Address.String(), service)
		if err == nil && n != count {
			err = fmt.Errorf("the Consul API of %s lists %d instances of %s, not %d", m.Name, n, service, count)
		}
		if err != nil {
			return err
		}
		n, err = srvCount(ctx, m.Address.String(), service)
		if err == nil && n != count {
			err = fmt.Errorf("the DNS of %s lists %d instances of %s, not %d", m.Name, n, service, count)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

var plain = &http.Client{Timeout: 5 * time.Second}

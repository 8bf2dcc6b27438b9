package demo

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"appliance/vagrant"
)

// testLostMasters stops so many masters that the rest has no majority. Changes must be
// refused, running apps must be served, and the remaining nodes must report the loss.
func testLostMasters(t *testing.T, s *Demo, gone int, says string) {
	fronts, resolvers, asked := []string{s.vip(), s.addr("ms1") + ":80"}, []string{"ms1", "ms4"}, "ms1"
	var names []string
	for _, m := range slices.Backward(s.cluster.Masters()) {
		if len(names) < gone {
			names = append(names, m.Name)
			continue
		}
		fronts, resolvers, asked = append(fronts, m.Address.String()+":80"), append(resolvers, m.Name), m.Name
	}
	instances := map[string]int{}
	for _, env := range []string{envTest, envProd} {
		app, err := s.app(t.Context(), env)
		if err != nil {
			t.Fatal(err)
		}
		instances[env] = app.Instances
	}
	if _, err := s.run(t.Context(), append([]string{"lab", "stop"}, names...)...); err != nil {
		t.Fatal(err)
	}
	for _, verb := range []string{"status", "doctor"} { // first: until the loss is noticed, the outcome of a change may be unknown
		t.Run(verb+" reports it", func(t *testing.T) { s.waitForText(t, verb, says) })
	}
	for _, tt := range []struct {
		name string
		args []string
		want []string
	}{
		{"write a key", []string{"kv", "put", "demo/lost", "x"}, []string{"cannot accept changes", "leader", "majority of the masters"}},
		{"scale", []string{"scale", appName, "--env", envTest, "5"}, []string{"cannot accept changes", "majority of the masters"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s.refused(t, 1, tt.want, func(ctx context.Context) (Result, error) { return s.Command(ctx, tt.args...) })
		})
	}
	t.Run("apps are served and names resolved", func(t *testing.T) {
		for env, want := range instances {
			s.serves(t, env, want, fronts, resolvers)
		}
	})
	began := time.Now()
	if _, err := s.run(t.Context(), append([]string{"lab", "start"}, names...)...); err != nil {
		t.Fatal(err)
	}
	err := await(t.Context(), stepTime, func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
		defer cancel()
		return s.api(asked).put(ctx, "demo/found", "x")
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("writes are accepted again %s after the masters came back", short(time.Since(began)))
	if err := s.settled(t.Context()); err != nil {
		t.Error(err)
	}
}

// reportTime limits the time until the loss of masters is reported: gossip has to detect it,
// and the doctor waits for a restart first.
const reportTime = 20 * time.Second

// waitForText waits until the output of a command contains what.
func (s *Demo) waitForText(t *testing.T, verb, what string) {
	t.Helper()
	err := await(t.Context(), reportTime, func(ctx context.Context) error {
		res, err := s.Command(ctx, verb)
		switch {
		case err != nil:
			return err
		case verb == "status" && (res.Code != 0 || !strings.Contains(res.Stdout, "warning")), !strings.Contains(res.Stdout, what):
			return fmt.Errorf("%+v", res)
		}
		return nil
	})
	if err != nil {
		t.Error(err)
	}
}

// serves checks that the app of an environment answers at all addresses of fronts, and
// that the DNS servers of resolvers list all its instances.
func (s *Demo) serves(t *testing.T, env string, instances int, fronts, resolvers []string) {
	t.Helper()
	for _, at := range fronts {
		if err := await(t.Context(), 5*time.Second, s.front(at, env)); err != nil {
			t.Errorf("%s at %s: %v", env, at, err)
		}
	}
	for _, m := range resolvers {
		n, err := srvCount(t.Context(), s.addr(m), appName+"-"+env)
		if err != nil || n != instances {
			t.Errorf("the DNS of %s knows %d of %d instances of %s: %v", m, n, instances, env, err)
		}
	}
}

// testAgentProcess kills every agent's process. No request may fail and no instance may be
// replaced.
func testAgentProcess(t *testing.T, s *Demo) {
	before := s.fingerprint(t)
	load, err := s.StartLoad(t.Context(), s.vip(), "app-"+envTest)
	if err != nil {
		t.Fatal(err)
	}
	defer load.cancel()
	for _, m := range s.cluster.Machines {
		if m.Role != vagrant.RoleAgent {
			continue
		}
		if _, err := s.run(t.Context(), "lab", "kill", m.Name); err != nil {
			t.Fatal(err)
		}
	}
	// The nodes restart after a second; settled must not see the state before.
	time.Sleep(1500 * time.Millisecond)
	if err := s.settled(t.Context()); err != nil {
		t.Fatal(err)
	}
	if _, err := s.finish(t.Context(), load); err != nil {
		t.Error(err)
	}
	if after := s.fingerprint(t); after != before {
		t.Errorf("instances were replaced:\nbefore %s\nafter  %s", before, after)
	}
}

// testStoppedAgent stops an agent gracefully, as an upgrade does, for longer than the time
// after which instances of a machine without power are replaced.
func testStoppedAgent(t *testing.T, s *Demo) {
	before := s.fingerprint(t)
	for _, verb := range []string{"stop", "start"} {
		if _, err := s.run(t.Context(), "lab", verb, "ms1"); err != nil {
			t.Fatal(err)
		}
		time.Sleep(8 * time.Second)
	}
	if err := s.settled(t.Context()); err != nil {
		t.Fatal(err)
	}
	if after := s.fingerprint(t); after != before {
		t.Errorf("instances were replaced:\nbefore %s\nafter  %s", before, after)
	}
}

const (
	killFor   = 12 * time.Second
	minWrites = 200 // acknowledged ones; with fewer the test has no result
)

// testAcknowledgedWrites kills random nodes at random times during writes through every
// node. Every master must have all acknowledged writes afterwards.
func testAcknowledgedWrites(t *testing.T, s *Demo) {
	seed := uint64(time.Now().UnixNano())
	t.Logf("seed %d", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	ctx, cancel := context.WithTimeout(t.Context(), killFor)
	defer cancel()
	var mu sync.Mutex
	acked := map[string]string{}
	var writers sync.WaitGroup
	for _, m := range s.cluster.Machines {
		api := s.api(m.Name)
		writers.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				key, value := fmt.Sprintf("durable/%s/%d", m.Name, n), fmt.Sprint(n*n)
				try, cancel := context.WithTimeout(context.WithoutCancel(ctx), 3*time.Second)
				err := api.put(try, key, value)
				cancel()
				if err != nil {
					time.Sleep(20 * time.Millisecond)
					continue
				}
				mu.Lock()
				acked[key] = value
				mu.Unlock()
			}
		})
	}
	kills := 0
	for ctx.Err() == nil {
		victim := s.cluster.Machines[random.IntN(len(s.cluster.Machines))].Name
		if err := s.lab.Kill(ctx, victim, false); err != nil && ctx.Err() == nil {
			t.Error(err)
		}
		kills++
		select {
		case <-ctx.Done():
		case <-time.After(time.Duration(300+random.IntN(1200)) * time.Millisecond):
		}
	}
	writers.Wait()
	if err := s.settled(t.Context()); err != nil {
		t.Fatal(err)
	}
	t.Logf("%d writes acknowledged, %d nodes killed", len(acked), kills)
	if len(acked) < minWrites {
		t.Errorf("only %d writes were acknowledged: too few for a result", len(acked))
	}
	for _, m := range s.cluster.Masters() {
		have := s.keys(t, m.Name, "durable/")
		lost := 0
		for key, value := range acked {
			if have[key] != value {
				if lost++; lost == 1 {
					t.Errorf("%s: %s is %q, %q was acknowledged", m.Name, key, have[key], value)
				}
			}
		}
		if lost > 0 {
			t.Errorf("%s has lost %d of %d acknowledged writes", m.Name, lost, len(acked))
		}
	}
}

// keys reads all keys below a prefix from one master, consistently.
func (s *Demo) keys(t *testing.T, master, prefix string) map[string]string {
	t.Helper()
	text, err := s.api(master).do(t.Context(), http.MethodGet, "/v1/kv/"+prefix+"?recurse&consistent", "")
	if err != nil {
		t.Fatal(err)
	}
	var list []struct{ Key, Value string }
	if err := json.Unmarshal(text, &list); err != nil {
		t.Fatal(err)
	}
	have := map[string]string{}
	for _, kv := range list {
		value, err := base64.StdEncoding.DecodeString(kv.Value)
		if err != nil {
			t.Fatal(err)
		}
		have[kv.Key] = string(value)
	}
	return have
}

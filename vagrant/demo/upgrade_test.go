package demo

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"appliance/raft/needs"

	"appliance/node/api"
	"appliance/raft/command"
)

// TestRollingUpgrade upgrades a cluster under load to the next binary, node by node, downgrades it again, and then
// upgrades it and finishes the upgrade. The next binary is this one with a higher protocol level, one more command and
// one more table (build tag nextlevel).
func TestRollingUpgrade(t *testing.T) {
	t.Parallel()
	needs.Root(t)
	s := newDemo(t)
	u := &upgrades{Demo: s, next: filepath.Join(filepath.Dir(s.o.Dir), "appliance-next")}
	programTagged(t, "NEXT_BINARY", "appliance", u.next, "nextlevel")
	for _, st := range s.Steps()[:3] { // machines, image, deploy
		if err := st.Run(t.Context()); err != nil {
			s.logDiagnostics(t)
			t.Fatal(err)
		}
	}
	before := s.fingerprint(t)
	load := u.startWrites(t)
	pages, err := s.StartLoad(t.Context(), s.vip(), "app-"+envTest)
	if err != nil {
		t.Fatal(err)
	}
	defer pages.cancel()
	u.step(t, "forward", func(t *testing.T) {
		u.must(t, "upgrade", "hold", "--for", "1h")
		u.roll(t, u.next)
		u.level(t, command.Speaks, command.Speaks+1)
		u.future(t, "too early", http.StatusConflict, "does not support this change yet")
	})
	u.step(t, "back", func(t *testing.T) {
		u.roll(t, s.o.Binary)
		u.level(t, command.Speaks, command.Speaks)
	})
	u.step(t, "forward for good", func(t *testing.T) {
		u.roll(t, u.next)
		u.must(t, "upgrade", "finish")
		u.level(t, command.Speaks+1, command.Speaks+1)
		u.future(t, "in time", http.StatusOK, "in time")
		u.sameState(t)
	})
	u.step(t, "nothing was disturbed", func(t *testing.T) {
		r := pages.Stop()
		t.Logf("pages: %d requests, %d failed, longest gap %s; %s", r.Requests, r.Failed, short(r.LongestGap), r.FirstError)
		// Stopping the node that holds the VIP cuts connections; this test does so nine times.
		if float64(r.Failed) > mayFail*float64(r.Requests) || r.Requests < minRequests {
			t.Errorf("%d of %d requests failed: %s", r.Failed, r.Requests, r.FirstError)
		}
		if err := await(t.Context(), stepTime, pages.Verify); err != nil {
			t.Error(err)
		}
		load.stop(t)
		if after := s.fingerprint(t); after != before {
			t.Errorf("instances were replaced:\nbefore %s\nafter  %s", before, after)
		}
	})
	u.step(t, "an old binary is refused", func(t *testing.T) { u.oldRefused(t, "mm3", "ms1") })
}

type upgrades struct {
	*Demo
	next string // path of the next binary
}

func (u *upgrades) step(t *testing.T, name string, run func(t *testing.T)) {
	t.Helper()
	began := time.Now()
	if !t.Run(name, run) {
		u.logDiagnostics(t)
		t.FailNow()
	}
	t.Logf("%s took %s", name, short(time.Since(began)))
}

func (u *upgrades) must(t *testing.T, args ...string) string {
	t.Helper()
	out, err := u.run(t.Context(), args...)
	if err != nil {
		t.Fatal(err)
	}
	return out
}

// roll replaces the binary of every machine, one after the other, and compares the nodes' states meanwhile.
func (u *upgrades) roll(t *testing.T, binary string) {
	t.Helper()
	for i, m := range u.cluster.Machines {
		u.must(t, "lab", "upgrade", m.Name, "--binary", binary)
		if err := u.settled(t.Context()); err != nil {
			t.Fatalf("after %s: %v", m.Name, err)
		}
		if i == 1 || i == len(u.cluster.Machines)-1 { // once with mixed binaries among the voters, once at the end
			u.sameState(t)
		}
	}
}

// sameState checks that all nodes have the same state.
func (u *upgrades) sameState(t *testing.T) {
	t.Helper()
	err := await(t.Context(), stepTime, func(ctx context.Context) error { // a leader may just be elected
		res, err := u.Command(ctx, "upgrade", "check", "--json", "--address", u.masterAPI())
		if err != nil {
			return err
		}
		var check api.StateCheck
		if json.Unmarshal([]byte(res.Stdout), &check) != nil {
			return fmt.Errorf("exit code %d: %s", res.Code, res.Stderr)
		}
		if len(check.Diverged) > 0 {
			t.Fatalf("the states differ: %+v", check)
		}
		if check.Nodes != len(u.cluster.Machines) {
			return fmt.Errorf("%d nodes were compared", check.Nodes)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

func (u *upgrades) masterAPI() string {
	return "unix://" + filepath.Join(u.o.Dir, u.master(), "run", "api.sock")
}

// level checks the cluster's protocol level and the highest one that all nodes support.
func (u *upgrades) level(t *testing.T, has, possible int) {
	t.Helper()
	for _, m := range []string{"mm1", "ms4"} {
		err := await(t.Context(), stepTime, func(ctx context.Context) error {
			st, err := u.api(m).get[api.UpgradeStatus](ctx, "/upgrade")
			if err == nil && (st.Level != has || st.Possible != possible || len(st.Missing) > 0) {
				err = fmt.Errorf("%s: %+v", m, st)
			}
			return err
		})
		if err != nil {
			t.Error(err)
		}
	}
}

// future requests a change that exists only at the next level.
func (u *upgrades) future(t *testing.T, name string, code int, want string) {
	t.Helper()
	body, _ := json.Marshal(map[string]string{"name": name, "value": "x"})
	resp, err := u.api(u.master()).http.Post("http://appliance"+api.Prefix+"/upgrade/future", "application/json", bytes.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	var text bytes.Buffer
	if _, err := text.ReadFrom(resp.Body); err != nil {
		t.Fatal(err)
	}
	if resp.StatusCode != code || !strings.Contains(text.String(), want) {
		t.Errorf("answered %s: %s", resp.Status, text.String())
	}
}

// oldRefused starts the old binary on some machines: it must exit with the reason and change nothing. Where the node
// runs, it continues.
func (u *upgrades) oldRefused(t *testing.T, machines ...string) {
	for _, m := range machines {
		if _, err := u.run(t.Context(), "lab", "upgrade", m, "--binary", u.o.Binary); err == nil || !strings.Contains(err.Error(), "this version is too old for the cluster") {
			t.Errorf("the old binary was installed on %s: %v", m, err)
		}
		u.must(t, "lab", "upgrade", m, "--binary", u.o.Binary, "--restart")
		err := await(t.Context(), stepTime, func(ctx context.Context) error {
			var b bytes.Buffer
			if err := u.lab.Logs(ctx, m, 20, false, &b); err != nil {
				return err
			}
			if !strings.Contains(b.String(), "this version is too old for the cluster") {
				return fmt.Errorf("the log of %s says: %s", m, b.String())
			}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
		u.must(t, "lab", "upgrade", m, "--binary", u.next, "--restart")
		if err := u.settled(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	u.sameState(t)
	if after, err := u.api("mm3").get[map[string]string](t.Context(), "/upgrade/future"); err != nil || after["in time"] != "x" {
		t.Errorf("the change of the new level is gone: %v %v", after, err)
	}
}

// writes sets keys through every machine until stop. A failed write is retried, as clients do, up to writeLimit.
type writes struct {
	demo   *Demo
	cancel context.CancelFunc
	ended  sync.WaitGroup

	mu      sync.Mutex
	acked   map[string]string
	retries int
	slowest time.Duration
	failed  []string
}

// mayFail is the share of page requests that may fail, because they are not retried.
const mayFail = 0.02

// writeLimit is longer than an election on a busy machine plus the restart of the node that the client uses.
const writeLimit = 30 * time.Second

func (u *upgrades) startWrites(t *testing.T) *writes {
	ctx, cancel := context.WithCancel(t.Context())
	w := &writes{demo: u.Demo, cancel: cancel, acked: map[string]string{}}
	for _, m := range u.cluster.Machines {
		client := u.api(m.Name)
		w.ended.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				w.one(ctx, client, fmt.Sprintf("rolling/%s/%d", m.Name, n), fmt.Sprint(n*n))
				pauseFor(ctx, 20*time.Millisecond)
			}
		})
	}
	t.Cleanup(func() { cancel(); w.ended.Wait() })
	return w
}

func (w *writes) one(ctx context.Context, client *apiClient, key, value string) {
	began := time.Now()
	for try := 0; ; try++ {
		once, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
		err := client.put(once, key, value)
		cancel()
		took := time.Since(began)
		w.mu.Lock()
		w.slowest = max(w.slowest, took)
		if err == nil {
			w.acked[key] = value
		} else {
			w.retries++
		}
		over := err != nil && took > writeLimit
		if over {
			w.failed = append(w.failed, fmt.Sprintf("%s: %v", key, err))
		}
		w.mu.Unlock()
		if err == nil || over || ctx.Err() != nil {
			return
		}
		pauseFor(ctx, 100*time.Millisecond)
	}
}

func pauseFor(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}

// stop ends the writes and checks that every master has all acknowledged ones.
func (w *writes) stop(t *testing.T) {
	t.Helper()
	w.cancel()
	w.ended.Wait()
	t.Logf("%d writes acknowledged, %d retries, the slowest write took %s", len(w.acked), w.retries, short(w.slowest))
	if len(w.acked) < minWrites {
		t.Errorf("only %d writes were acknowledged: too few for a result", len(w.acked))
	}
	for _, f := range w.failed {
		t.Errorf("a write failed after %s of retries: %s", writeLimit, f)
	}
	for _, m := range w.demo.cluster.Masters() {
		have := w.demo.keys(t, m.Name, "rolling/")
		var lost []string
		for key, value := range w.acked {
			if have[key] != value {
				lost = append(lost, key)
			}
		}
		slices.Sort(lost)
		if len(lost) > 0 {
			t.Errorf("%s has lost %d of %d acknowledged writes: %v", m.Name, len(lost), len(w.acked), lost[:min(5, len(lost))])
		}
	}
}

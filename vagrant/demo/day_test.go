package demo

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"appliance/raft/needs"

	"appliance/vagrant"
)

// TestMastersAwayForADay stops all masters and sets every clock 25 hours ahead, so that all certificates expire. Apps,
// DNS and ingress must keep working, also on a node whose process and container were killed meanwhile, and the nodes
// must report the situation. When the masters start, with expired certificates too, the cluster must recover by itself.
func TestMastersAwayForADay(t *testing.T) {
	t.Parallel()
	needs.Root(t)
	u := &upgrades{Demo: newDemoOf(t, "SKEWED_BINARY", "skewed")}
	for _, st := range u.Steps()[:4] { // machines, image, deploy, session
		if err := st.Run(t.Context()); err != nil {
			u.logDiagnostics(t)
			t.Fatal(err)
		}
	}
	var all, masters, agents []string
	fronts := []string{u.vip()}
	for _, m := range u.cluster.Machines {
		all = append(all, m.Name)
		if m.Role == vagrant.RoleMaster {
			masters = append(masters, m.Name)
			continue
		}
		agents, fronts = append(agents, m.Name), append(fronts, m.Address.String()+":80")
	}
	u.step(t, "a day without masters", func(t *testing.T) {
		u.must(t, append([]string{"lab", "stop"}, masters...)...)
		u.must(t, append(append([]string{"chaos", "clock"}, all...), "--dir", u.o.Dir, "--offset=25h", "--for=10m", "--accept-risk=lose-quorum")...)
		u.killContainer(t, "ms1")
		u.must(t, "lab", "kill", "ms2")
	})
	u.step(t, "apps are served and names resolved", func(t *testing.T) { u.serves(t, envTest, firstUsers, fronts, agents) })
	for _, m := range []string{"ms1", "ms2"} { // ms2 has restarted
		u.step(t, m+" reports it", func(t *testing.T) {
			u.waitForOutput(t, m, "status", "no contact with the masters", "0 of 3 masters answer", "it is what the node knew")
			u.waitForOutput(t, m, "doctor", "0 of 3 masters answer", m+": the node's certificate expired 1h")
		})
	}
	u.step(t, "the masters come back", func(t *testing.T) {
		u.must(t, append([]string{"lab", "start"}, masters...)...)
		began := time.Now()
		if err := await(t.Context(), stepTime, func(ctx context.Context) error {
			ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
			defer cancel()
			return u.api("ms2").put(ctx, "demo/day", "x")
		}); err != nil {
			t.Fatal(err)
		}
		t.Logf("writes are accepted %s after the masters started", short(time.Since(began)))
		if err := errors.Join(u.settled(t.Context()), u.checkInstances(t.Context(), firstUsers)); err != nil {
			t.Error(err)
		}
	})
}

// waitForOutput waits until the output of a command on a machine has all texts of want, and none that blames the
// network for the certificates or gives a wrong age of the state.
func (u *upgrades) waitForOutput(t *testing.T, machine, verb string, want ...string) {
	t.Helper()
	err := await(t.Context(), reportTime, func(ctx context.Context) error {
		res, err := u.Command(ctx, "lab", "exec", machine, "appliance", verb)
		text := res.Stdout + res.Stderr
		for _, w := range want {
			if !strings.Contains(text, w) {
				err = errors.Join(err, fmt.Errorf("%s on %s does not say %q:\n%s", verb, machine, w, text))
			}
		}
		for _, w := range []string{"does not send its findings", "before it started", "(for -"} {
			if strings.Contains(text, w) {
				err = errors.Join(err, fmt.Errorf("%s on %s says %q:\n%s", verb, machine, w, text))
			}
		}
		return err
	})
	if err != nil {
		t.Error(err)
	}
}

// killContainer kills a container of the app on a machine and waits until it is replaced.
func (u *upgrades) killContainer(t *testing.T, machine string) {
	t.Helper()
	running := func(ctx context.Context) []string {
		out, _ := u.lab.Output(ctx, machine, "sh", "-c", "grep -lx notejam /proc/[0-9]*/comm | cut -d/ -f3") // one may end meanwhile
		return strings.Fields(string(out))
	}
	before := running(t.Context())
	if len(before) == 0 {
		t.Fatal("no container runs on ", machine)
	}
	u.must(t, "lab", "exec", machine, "kill", "-9", before[0])
	if err := await(t.Context(), stepTime, func(ctx context.Context) error {
		if now := running(ctx); len(now) != len(before) || slices.Contains(now, before[0]) {
			return fmt.Errorf("%s runs %v, before %v", machine, now, before)
		}
		return nil
	}); err != nil {
		t.Fatal(err)
	}
}

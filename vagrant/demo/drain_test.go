package demo

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"appliance/node/api"
	"appliance/raft/needs"
)

// releasesEnv sets how many releases TestNobodyIsCut makes, each with five changes of the number of instances. With more
// than a few, transfers take 30 s.
const releasesEnv = "DRAIN_RELEASES"

// TestNobodyIsCut releases and scales an app that finishes nothing by itself when it is stopped, and renews its certificate,
// while visitors send short and slow requests, transfer files and keep connections open. None of that may fail.
func TestNobodyIsCut(t *testing.T) {
	t.Parallel()
	needs.Root(t)
	releases, transfer := 2, 6*time.Second
	if n, err := strconv.Atoi(os.Getenv(releasesEnv)); err == nil {
		releases, transfer = n, 30*time.Second
	}
	s, v, command := deployBusy(t)
	s.visitedMeanwhile(t, v, transfer, func() {
		began := time.Now()
		for range releases {
			command("deploy", "busy", "--env", envTest)
			command("cert", "renew", publicHost)
			for _, n := range []string{"5", "2", "4", "1", "3"} {
				command("scale", "busy", "--env", envTest, n)
			}
		}
		t.Logf("%d releases and %d changes of the number of instances took %s", releases, 5*releases, short(time.Since(began)))
	})
}

// TestUpgradesCutNobody has another process take over on every node, as an upgrade does, while the same visitors come.
// Then it installs a binary that cannot run.
func TestUpgradesCutNobody(t *testing.T) {
	needs.Root(t)
	s, v, command := deployBusy(t)
	const transfer = 30 * time.Second // longer than the upgrade of the node that holds the VIP
	s.visitedMeanwhile(t, v, transfer, func() {
		began := time.Now()
		for _, m := range s.cluster.Machines {
			command("lab", "upgrade", m.Name, "--binary", s.o.Binary)
			if err := s.settled(t.Context()); err != nil {
				t.Fatalf("after %s: %v", m.Name, err)
			}
		}
		t.Logf("%d upgrades took %s", len(s.cluster.Machines), short(time.Since(began)))
		for _, m := range []string{"mm1", "ms1"} {
			s.installBroken(t, m, "exit 1", "does not start")
			// This one fails after the previous process has closed the data.
			s.installBroken(t, m, `exec unshare --mount sh -c '
				mount -t tmpfs -o ro none /var/lib/appliance/blobs && exec /usr/local/bin/appliance.previous "$@"' sh "$@"`, "read-only file system")
			command("--lab", s.o.Name+"/"+m, "status")
		}
	})
}

// installBroken has a node continue in a program that fails.
func (s *Demo) installBroken(t *testing.T, machine, script, want string) {
	t.Helper()
	name := fmt.Sprint("broken", time.Now().UnixNano())
	if err := os.WriteFile(filepath.Join(s.o.Dir, machine, "bin", name), []byte("#!/bin/sh\n"+script+"\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	body, _ := json.Marshal(api.InstallRequest{Binary: "/usr/local/bin/" + name})
	resp, err := s.api(machine).http.Post("http://appliance"+api.Prefix+"/upgrade/install", "application/json", bytes.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if got, err := io.ReadAll(resp.Body); err != nil || !strings.Contains(string(got), want) {
		t.Errorf("%s: %s %s %v, want %q", machine, resp.Status, got, err, want)
	}
	if err := s.settled(t.Context()); err != nil {
		t.Fatal(err)
	}
}

// deployBusy starts the lab, a CA and the app. The visitors of b trust that CA. command runs a command that must succeed.
func deployBusy(t *testing.T) (s *Demo, b *Busy, command func(args ...string)) {
	t.Helper()
	s = newDemo(t)
	program(t, "PEBBLE_BINARY", "pebble", filepath.Join(filepath.Dir(s.o.Binary), "pebble"))
	program(t, "BUSY_BINARY", "busy", filepath.Join(filepath.Dir(s.o.Binary), "busy"))
	must := func(err error) {
		t.Helper()
		if err != nil {
			s.logDiagnostics(t)
			t.Fatal(err)
		}
	}
	must(s.machines(t.Context()))
	ca, stop, err := s.startCA(context.WithoutCancel(t.Context()))
	must(err)
	t.Cleanup(stop)
	must(s.trust(t.Context(), ca))
	b, err = s.deployBusy(t.Context(), publicHost, ca.Root)
	must(err)
	return s, b, func(args ...string) { t.Helper(); _, err := s.run(t.Context(), args...); must(err) }
}

// visitedMeanwhile fails the test if a visitor of the app notices anything of what do does.
func (s *Demo) visitedMeanwhile(t *testing.T, b *Busy, transfer time.Duration, do func()) {
	t.Helper()
	var mu sync.Mutex
	well, failed := map[string]int{}, map[string]int{} // by kind
	stop := make(chan struct{})
	var visitors sync.WaitGroup
	t.Cleanup(visitors.Wait) // if do ends the test
	visitors.Go(func() {
		b.Visit(t.Context(), Crowd{Each: 4, Transfer: transfer}, stop, func(kind string, began time.Time, err error) {
			mu.Lock()
			defer mu.Unlock()
			if err == nil {
				well[kind]++
			} else if failed[kind]++; failed[kind] <= 3 {
				t.Errorf("%s at %s, after %s: %v", kind, began.Format(time.TimeOnly), short(time.Since(began)), err)
			}
		})
	})
	do()
	close(stop)
	visitors.Wait()
	t.Logf("well: %v; failed: %v", well, failed)
	if t.Failed() {
		s.logDiagnostics(t)
	}
}

package demo

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"appliance/node/api"
	"appliance/raft/needs"
	"appliance/vagrant/lab"
)

// firstOrder is the longest time from a bare server to the first order that took the whole way.
const firstOrder = 3 * time.Minute

// TestComposeOnOneServer does what a newcomer with one server and a Compose file does: init, login to the registry that
// has the images, and deploy. Then nothing may be lost when the containers are killed and when the server is switched
// off, even if the registry is gone.
func TestComposeOnOneServer(t *testing.T) {
	t.Parallel()
	needs.Root(t)
	needs.Tool(t, "pgbench", "postgresql")
	needs.Tool(t, "redis-server", "redis-server")
	s := onlyMachines(t, newDemo(t), "mm1")
	images := newPrivateRegistry(t, s.o.Binary)
	shop := &shop{Demo: s, t: t}

	began := time.Now()
	shop.must(s.run(t.Context(), "lab", "up", "--cluster", s.o.ClusterFile, "--name", s.o.Name)) // with "appliance init"
	shop.must("", s.open())
	ca := images.serve(t, net.JoinHostPort(s.cluster.Host.String(), "443"))
	compose, err := os.ReadFile("testdata/shop/compose.yaml")
	shop.must("", err)
	shop.server(`mkdir /srv/shop && cd /srv/shop && cat >compose.yaml && echo DB_PASSWORD=s3cret >.env`, string(compose))
	shop.server("cat >/srv/ca.pem && echo "+s.cluster.Host.String()+" "+registryName+" >>/etc/hosts", ca)
	shop.server("appliance registry login "+registryName+" --username ci --ca /srv/ca.pem", registryPassword)
	shop.server("cd /srv/shop && appliance deploy -f compose.yaml", "")
	shop.order("the first")
	shop.must("", s.measured("from a bare server to an order that went through Redis, the worker and PostgreSQL", time.Since(began), firstOrder, ""))

	shop.deployAgain()
	for _, program := range []string{"shop", "redis-server", "postgres"} {
		shop.server("pids=$(pidof "+program+") && { kill -KILL $pids || true; }", "") // the first takes others along
		shop.order("after the end of " + program)
	}
	images.server.Close()
	shop.deployAgain()
	shop.must(s.run(t.Context(), "lab", "poweroff", "mm1"))
	shop.must(s.run(t.Context(), "lab", "start", "mm1"))
	shop.order("after a power failure")
}

// shop is the app in testdata/shop on its server.
type shop struct {
	*Demo
	t      *testing.T
	orders []string // acknowledged ones
}

func (s *shop) must(_ string, err error) {
	s.t.Helper()
	if err != nil {
		s.logDiagnostics(s.t)
		s.t.Fatal(err)
	}
}

// server runs a shell command on the server.
func (s *shop) server(command, input string) {
	s.t.Helper()
	began := time.Now()
	ctx, cancel := context.WithTimeout(s.t.Context(), 2*firstOrder)
	defer cancel()
	var out strings.Builder
	code, err := s.lab.Exec(ctx, "mm1", lab.Command{Args: []string{"sh", "-c", command}, Stdin: strings.NewReader(input), Stdout: &out, Stderr: &out})
	s.t.Logf("%s (%s)\n%s", command, short(time.Since(began)), out.String())
	if err == nil && code != 0 {
		err = fmt.Errorf("%s: exit code %d", command, code)
	}
	s.must("", err)
}

// deployAgain deploys the unchanged file, which must not replace any instance.
func (s *shop) deployAgain() {
	s.t.Helper()
	before := s.instances()
	s.server("cd /srv/shop && appliance deploy -f compose.yaml", "")
	if after := s.instances(); !slices.Equal(before, after) {
		s.t.Errorf("the same file replaced instances: %v, before %v", after, before)
	}
}

// order places an order, and waits until the page shows it with all previous ones. After several crashes in a row the
// worker starts again only after a while.
func (s *shop) order(name string) {
	s.t.Helper()
	began := time.Now()
	s.orders = append(s.orders, name)
	page := "http://" + s.addr("mm1") + "/"
	browser := &http.Client{Timeout: 5 * time.Second}
	s.must("", awaitEvery(s.t.Context(), firstOrder, 100*time.Millisecond, func(context.Context) error {
		resp, err := browser.PostForm(page, url.Values{"order": {name}}) // redirects to the page
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		text, err := io.ReadAll(io.LimitReader(resp.Body, maxResponse))
		for _, o := range s.orders {
			if err == nil && !strings.Contains(string(text), o) {
				err = fmt.Errorf("%s, without the order %q: %s", resp.Status, o, text)
			}
		}
		return err
	}))
	s.t.Logf("the order %q took %s", name, short(time.Since(began)))
}

// instances returns the ids of all instances.
func (s *shop) instances() []string {
	tasks, err := s.api("mm1").get[[]api.TaskView](s.t.Context(), "/tasks")
	s.must("", err)
	var ids []string
	for _, t := range tasks {
		ids = append(ids, t.ID)
	}
	slices.Sort(ids)
	return ids
}

package node

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"appliance/node/api"
	"appliance/node/config"
	"appliance/node/ingress"
	"appliance/node/trust"
	"appliance/raft"
	"appliance/raft/model"
	"appliance/raft/needs"
)

func TestAPartThatHangsDoesNotDelayTheEnd(t *testing.T) {
	hung := fmt.Errorf("log: %w: a write has been hanging", raft.ErrDisk)
	for name, c := range map[string]struct {
		cause error // why the context ends; nil: it does not
		took  time.Duration
		want  string
	}{
		"asked to stop":  {context.Canceled, stopGrace, "did not stop in time"},
		"disk hangs":     {hung, hungGrace, "a write has been hanging"},
		"part failed":    {errors.New("agent: broken"), stopGrace, "agent: broken"},
		"ends by itself": {nil, time.Hour, "the end"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithCancelCause(t.Context())
				defer cancel(nil)
				if c.cause != nil {
					cancel(c.cause)
				}
				begin := time.Now()
				err := bounded(ctx, stopGrace, func() error { time.Sleep(time.Hour); return errors.New("the end") })
				if err == nil || !strings.Contains(err.Error(), c.want) {
					t.Errorf("ended with %v", err)
				}
				if took := time.Since(begin); took != c.took {
					t.Errorf("took %v", took)
				}
				time.Sleep(time.Hour)
			})
		})
	}
}

func TestFailedStartIsRecorded(t *testing.T) {
	run := t.TempDir()
	if err := Start(t.Context(), t.TempDir(), run, "v1", "info"); err == nil {
		t.Fatal("a node without a configuration started")
	}
	if got := config.ReadLastStop(run); got == nil || got.Error.Code != model.CodeNotFound {
		t.Errorf("recorded: %+v", got)
	}
}

// inMachine reports whether the test runs as a machine of its own. If not, it runs it as one, and the caller returns.
func inMachine(t *testing.T) bool {
	needs.Root(t)
	needs.Tool(t, "ip", "iproute2")
	if os.Getenv(machineEnv) != "" {
		return true
	}
	t.Parallel()
	if err := asMachine(t, "only").Run(); err != nil {
		t.Fatal(err)
	}
	return false
}

// The requests that a stop waits for may need names and volumes.
func TestStopThatWaitsForAVisitor(t *testing.T) {
	if !inMachine(t) {
		return
	}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	configure(t, "ip link add eth0 type veth peer name hub; ip link set hub up")
	c := plugged(t, 1)
	_, err := trust.Init(c, founding)
	must(err)
	var parts sync.WaitGroup
	t.Cleanup(parts.Wait)
	var hurried, ended atomic.Bool
	earlier := ingress.Earlier{Dir: earlierDir(c.Run)}
	ln, err := earlier.Listen()
	must(err)
	parts.Go(func() { _ = earlier.Serve(t.Context(), ln, nil, func() { hurried.Store(true) }) })
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	parts.Go(func() {
		defer ended.Store(true)
		if err := Start(ctx, c.Data, c.Run, "v1", "error"); err != nil {
			t.Error(err)
		}
	})
	opens := func(network, addr string) bool {
		conn, err := net.Dial(network, addr)
		return err == nil && conn.Close() == nil
	}
	until := func(what string, ok func() bool) {
		for end := time.Now().Add(busyLimit); !ok(); time.Sleep(50 * time.Millisecond) {
			if time.Now().After(end) {
				t.Fatal("not within the time limit:", what)
			}
		}
	}
	until("port 80 is open", func() bool { return opens("tcp", c.Advertise+":80") })
	visitor, err := net.Dial("tcp", c.Advertise+":80")
	must(err)
	defer visitor.Close()
	fmt.Fprint(visitor, "GET / HTTP/1.1\r\nHost: shop\r\n\r\n")
	_, err = visitor.Read(make([]byte, 4096))
	must(err)
	fmt.Fprint(visitor, "POST / HTTP/1.1\r\nHost: shop\r\nContent-Length: 9\r\n\r\nhalf")
	time.Sleep(200 * time.Millisecond)

	stop()
	until("the other parts end", func() bool { return !opens("unix", filepath.Join(c.Run, "api.sock")) })
	time.Sleep(time.Second)
	names, volumes := opens("tcp", "127.0.0.1:"+portDNS), opens("unix", filepath.Join(c.Run, "volumes.sock"))
	if !names || !volumes || !hurried.Load() || ended.Load() {
		t.Errorf("DNS: %v, volumes: %v, earlier processes are told: %v, ended: %v", names, volumes, hurried.Load(), ended.Load())
	}
	visitor.Close()
	until("the node ends", ended.Load)
}

// A lock that stays makes --keep fail for 30 minutes, or all backups.
func TestStopEndsABackupInOrder(t *testing.T) {
	if !inMachine(t) {
		return
	}
	configure(t, "ip link add eth0 type veth peer name hub; ip link set hub up")
	c, repo := plugged(t, 1), t.TempDir()
	if _, err := trust.Init(c, founding); err != nil {
		t.Fatal(err)
	}
	var node sync.WaitGroup
	defer node.Wait()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	node.Go(func() {
		if err := Start(ctx, c.Data, c.Run, "v1", "error"); err != nil {
			t.Error(err)
		}
	})
	client := http.Client{Transport: &http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) {
		return net.Dial("unix", filepath.Join(c.Run, "api.sock"))
	}}}
	locks := func() []string { found, _ := filepath.Glob(repo + "/locks/*"); return found }
	var steps io.Reader
	for end := time.Now().Add(busyLimit); len(locks()) == 0; time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("no backup has begun")
		}
		if steps != nil {
			continue
		}
		resp, err := client.Post("http://node"+api.Prefix+"/backups", "application/json", strings.NewReader(`{"repository": "`+repo+`", "password": "long enough"}`))
		if err == nil {
			defer resp.Body.Close()
			if resp.StatusCode == http.StatusOK {
				steps = resp.Body
			}
		}
	}
	stop()
	node.Wait()
	left := locks()
	said, err := io.ReadAll(steps)
	if explained := regexp.MustCompile(`being stopped|"result"`); len(left) > 0 || !explained.Match(said) { // on a busy machine it may be complete
		t.Errorf("locks: %v, answer: %s, %v", left, said, err)
	}
}

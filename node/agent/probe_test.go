package agent

import (
	"context"
	"fmt"
	"io"
	stdlog "log"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"appliance/raft/model"
)

// TestChecksCount runs checks in simulated time: what they report, and when
// they end the task.
func TestChecksCount(t *testing.T) {
	sec := func(n int) model.Duration { return model.Duration(time.Duration(n) * time.Second) }
	from := func(begin, end int) func(time.Duration) bool { // passes between these seconds
		return func(at time.Duration) bool { return at >= sec(begin).D() && at < sec(end).D() }
	}
	for _, c := range []struct {
		name         string
		check        model.Check
		ok           func(at time.Duration) bool
		allUnhealthy bool // the app's other instances are unhealthy too, until 30s
		want         string
	}{
		{"failures take traffic away, killAfter ends it", model.Check{Failures: 2, KillAfter: 4}, from(0, 10), false, "0s up, 11s down, 13s killed"},
		{"it comes back before", model.Check{Failures: 2, KillAfter: 9}, func(at time.Duration) bool { return at < sec(10).D() || at > sec(15).D() }, false, "0s up, 11s down, 16s up"},
		{"killAfter 0 never ends it", model.Check{Failures: 2}, from(0, 10), false, "0s up, 11s down"},
		{"failures 0 never takes traffic away", model.Check{KillAfter: 5}, from(0, 10), false, "0s up, 14s killed"},
		{"the end comes first", model.Check{Failures: 5, KillAfter: 3}, from(0, 10), false, "0s up, 12s killed"},
		{"grace 0 counts from the first interval on", model.Check{Failures: 1, KillAfter: 3}, from(0, 0), false, "1s down, 3s killed"},
		{"grace 0 and a start that takes a while", model.Check{Interval: sec(60), Failures: 1, KillAfter: 1}, from(3, 100), false, "3s up"},
		{"grace is over", model.Check{Grace: sec(20), Failures: 1, KillAfter: 3}, from(0, 0), false, "20s down, 22s killed"},
		{"all are unhealthy: counted again when another instance is healthy", model.Check{Failures: 1, KillAfter: 3}, from(0, 10), true, "0s up, 10s down, 32s killed"},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute-time.Millisecond)
				defer cancel()
				began := time.Now()
				var mu sync.Mutex // protects got: the checks' loops and the prober report
				var got []string
				report := func(what string) {
					mu.Lock()
					defer mu.Unlock()
					got = append(got, fmt.Sprintf("%v %s", time.Since(began).Truncate(time.Second), what))
				}
				c.check.Type, c.check.Timeout = "command", sec(1)
				if c.check.Interval == 0 {
					c.check.Interval = sec(1)
				}
				p := &prober{checks: []model.Check{c.check}, note: func(fault) {},
					exec: func(context.Context, []string) (int, error) {
						if c.ok(time.Since(began)) {
							return 0, nil
						}
						return 1, nil
					},
					set: func(healthy bool, _ string) { report(map[bool]string{true: "up", false: "down"}[healthy]) },
					kill: func(string) {
						report("killed")
						cancel()
					},
					replaceable: func() bool { return !c.allUnhealthy || time.Since(began) >= sec(30).D() },
				}
				p.run(ctx)
				if all := strings.Join(got, ", "); all != c.want {
					t.Errorf("got  %s\nwant %s", all, c.want)
				}
			})
		})
	}
}

// A check that this node cannot run says nothing about the app.
func TestCheckOfExhaustedNodeEndsNoTask(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		began := time.Now()
		check := model.Check{Type: "command", Interval: model.Duration(time.Second), Timeout: model.Duration(time.Second), Failures: 1, KillAfter: 2}
		p := &prober{checks: []model.Check{check}, note: func(fault) {},
			exec: func(context.Context, []string) (int, error) {
				if time.Since(began) > 10*time.Second {
					return 0, fmt.Errorf("exec: %w", syscall.EMFILE)
				}
				return 0, nil
			},
			set: func(healthy bool, why string) {
				if !healthy {
					t.Errorf("unhealthy after %v: %s", time.Since(began), why)
				}
			},
			kill: func(why string) { t.Errorf("killed after %v: %s", time.Since(began), why); cancel() },
		}
		p.run(ctx)
	})
}

// The first failed check has a cause, whether it counts yet or not, and so has each change of it.
func TestCauseIsReportedAtOnce(t *testing.T) {
	const s = model.Duration(time.Second)
	for _, c := range []struct {
		name  string
		check model.Check
		exec  func(ctx context.Context, at time.Duration) (int, error)
		want  string
	}{
		{"it hangs during the grace period", model.Check{Grace: 60 * s, Failures: 3}, hang, "2s deadline"},
		{"it hangs without a grace period", model.Check{Failures: 3}, hang, "2s deadline, 10s down"},
		{"another cause later", model.Check{Failures: 1}, func(_ context.Context, at time.Duration) (int, error) {
			return 1 + int(at/(20*time.Second)), nil
		}, "1s with 1, 2s down, 20s with 2, 40s with 3"},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), 50*time.Second)
				defer cancel()
				began := time.Now()
				c.check.Type, c.check.Interval, c.check.Timeout = "command", 2*s, 2*s
				var mu sync.Mutex // protects got, as in TestChecksCount
				var got []string
				report := func(what string) {
					mu.Lock()
					defer mu.Unlock()
					words := strings.Fields(what)
					got = append(got, fmt.Sprintf("%v %s", time.Since(began).Truncate(time.Second), strings.Join(words[max(0, len(words)-2):], " ")))
				}
				p := &prober{checks: []model.Check{c.check}, note: func(f fault) { report(strings.TrimSuffix(f.why, " exceeded")) },
					exec: func(ctx context.Context, _ []string) (int, error) { return c.exec(ctx, time.Since(began)) },
					set:  func(bool, string) { report("down") }}
				p.run(ctx)
				if all := strings.ReplaceAll(strings.Join(got, ", "), "context ", ""); all != c.want {
					t.Errorf("got  %s\nwant %s", all, c.want)
				}
			})
		})
	}
}

func hang(ctx context.Context, _ time.Duration) (int, error) {
	<-ctx.Done()
	return 0, ctx.Err()
}

func TestAnswersOfAnAppAreExplained(t *testing.T) {
	const patience = 10 * time.Second
	var status atomic.Int32
	web := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if code := status.Load(); code > 0 {
			w.WriteHeader(int(code))
			return
		}
		<-r.Context().Done()
	})
	plain := httptest.NewServer(web)
	defer plain.Close()
	other, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()
	go func() {
		for c, err := other.Accept(); err == nil; c, err = other.Accept() {
			defer c.Close()
			_, _ = io.WriteString(c, "+OK this is no HTTP\r\n")
		}
	}()
	for _, c := range []struct {
		kind   string
		addr   net.Addr
		status int32
		want   string
		wrong  bool
	}{
		{"http", plain.Listener.Addr(), 500, "/ answered 500 Internal Server Error", true},
		{"http", plain.Listener.Addr(), 503, "/ answered 503 Service Unavailable", false},
		{"http", plain.Listener.Addr(), 404, "/ answered 404 Not Found; name a path that the app has at its check", true},
		{"http", plain.Listener.Addr(), 401, "/ answered 401 Unauthorized; name a path that needs no login at its check", true},
		{"http", plain.Listener.Addr(), 0, "no answer within 100ms; if it may take longer, set that at its check, for example timeout: 500ms", false},
		{"https", plain.Listener.Addr(), 200, "the app answers without TLS; write type: http at the check", true},
		{"http", other.Addr(), 200, "the answer is not HTTP; write type: tcp at the check, or https", true},
	} {
		status.Store(c.status)
		port := c.addr.(*net.TCPAddr).Port
		p := &prober{addr: "127.0.0.1", task: model.Task{Ports: []int{port}}}
		check := model.Check{Type: c.kind, Timeout: model.Duration(patience)}
		if c.status == 0 {
			check.Timeout = model.Duration(100 * time.Millisecond)
		}
		err := p.once(t.Context(), check)
		if err == nil {
			t.Errorf("%+v passes", c)
			continue
		}
		if got := p.cause(t.Context(), check, err); got.why != fmt.Sprintf("%s check on port %d: %s", c.kind, port, c.want) || got.wrong != c.wrong {
			t.Errorf("got %+v, want %+v", got, c)
		}
	}
}

// Each check would put a line into the node's log.
func TestServerThatSpeaksFirstIsNotLogged(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	go func() {
		for c, err := ln.Accept(); err == nil; c, err = ln.Accept() {
			_, _ = io.WriteString(c, "220 mail.example.com ESMTP\r\n")
			defer c.Close()
		}
	}()
	var logged strings.Builder
	stdlog.SetOutput(&logged)
	defer stdlog.SetOutput(os.Stderr)
	p := &prober{addr: "127.0.0.1", task: model.Task{Ports: []int{ln.Addr().(*net.TCPAddr).Port}}}
	for range 100 {
		if err := p.once(t.Context(), model.Check{Type: "http", Timeout: model.Duration(10 * time.Second)}); err == nil || !strings.Contains(err.Error(), "malformed HTTP") {
			t.Fatal(err)
		}
	}
	stdlog.SetOutput(os.Stderr) // waits for other users of logged
	if logged.Len() > 0 {
		t.Error(logged.String())
	}
}

// The task has one message for all of its checks.
func TestCheckThatRecoversLeavesTheCauseOfAnother(t *testing.T) {
	for _, failsFor := range []time.Duration{time.Second, 10 * time.Second} { // too short to count, and long enough
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			check := func(name string) model.Check {
				return model.Check{Type: "command", Command: []string{name}, Interval: model.Duration(time.Second), Timeout: model.Duration(time.Second), Failures: 3}
			}
			var message atomic.Value
			from := time.Now().Add(20 * time.Second)
			p := &prober{checks: []model.Check{check("flaky"), check("broken")},
				note: func(f fault) { message.Store(f.why) }, set: func(_ bool, why string) { message.Store(why) },
				exec: func(_ context.Context, args []string) (int, error) {
					if since := time.Since(from); args[0] == "broken" || since >= 0 && since < failsFor {
						return 1, nil
					}
					return 0, nil
				}}
			if p.run(ctx); !strings.Contains(message.Load().(string), "broken") {
				t.Errorf("after failures for %v: %q", failsFor, message.Load())
			}
		})
	}
}

package demo

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"testing"
	"time"

	"appliance/node/api"
	"appliance/raft/model"
	"appliance/raft/needs"
)

// neighbour makes an app that reaches Notejam by its name, again and again, from both nodes of the environment. The
// file /tmp/count of each instance has how often that went well, and how often not. It asks for /readyz, because the
// query of /healthz takes too long for Notejam's limit when the machine that runs the test is busy.
const neighbour = `set -e
dir=/srv/neighbour; mkdir -p $dir/root/tmp
for f in /bin/bash /bin/sleep $(ldd /bin/bash /bin/sleep | grep -o '/[^ ]*\.so[^ ]*' | sort -u); do mkdir -p $dir/root$(dirname $f); cp -L $f $dir/root$f; done
cat >$dir/start <<'END'
#!/bin/bash
well=0 failed=0
while :; do
  line=
  { printf 'GET /readyz HTTP/1.0\r\n\r\n' >&3; read -t 60 -r line <&3; } 3<>/dev/tcp/notejam/8000
  case $line in *200*) well=$((well + 1)) ;; *) failed=$((failed + 1)); echo "$EPOCHREALTIME: failed with the answer '$line'" ;; esac
  echo $well $failed 1<>/tmp/count # not truncated, so that nobody finds it empty
  sleep 0.02
done
END
chmod 755 $dir/start
cat >$dir/appliance.yaml <<'END'
name: neighbour
build:
  files: {root: /, start: /start}
  entrypoint: [/start]
app:
  instances: 2
  resources: {cpus: 0.1, mem: 64}
  constraints: [{attribute: hostname, operator: UNIQUE}]
END
appliance build $dir
appliance deploy neighbour --env test
`

// TestNames has one app reach another by name while that is scaled, restarted, released again, while nodes restart and
// when one is lost. Only the last may fail a request.
func TestNames(t *testing.T) {
	t.Parallel()
	needs.Root(t)
	s := newDemo(t)
	step := func(name string, failures bool, run func(ctx context.Context) error) {
		t.Helper()
		began := time.Now()
		before, _ := s.counts(t.Context())
		err := run(t.Context())
		if err == nil {
			err = s.reached(t.Context(), before, failures)
		}
		if err != nil {
			s.logDiagnostics(t)
			res, _ := s.Command(t.Context(), "logs", "neighbour", "--env", envTest)
			t.Logf("log of the neighbour:\n%s%s", res.Stdout, res.Stderr)
			t.Fatalf("%s: %v", name, err)
		}
		t.Logf("%s took %s", name, short(time.Since(began)))
	}
	command := func(args ...string) func(context.Context) error {
		return func(ctx context.Context) error { _, err := s.run(ctx, args...); return err }
	}
	start := func(ctx context.Context) error {
		_, err := s.lab.Output(ctx, s.master(), "sh", "-c", neighbour)
		return err
	}
	partly := func(ctx context.Context) error { // one of the nodes holds only a part of the state, as in large clusters
		if _, err := s.lab.Output(ctx, "ms2", "sh", "-c", "echo 1 >/var/lib/appliance/part.from"); err != nil {
			return err
		}
		if _, err := s.run(ctx, "lab", "kill", "ms2"); err != nil {
			return err
		}
		return await(ctx, stepTime, func(ctx context.Context) error {
			_, err := s.lab.Output(ctx, "ms2", "test", "-e", "/var/lib/appliance/feed/feed.part")
			return err
		})
	}
	for _, prepare := range []func(context.Context) error{s.machines, partly, s.image, s.deploy, start} {
		if err := prepare(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	step("scale up", false, command("scale", appName, "--env", envTest, "6"))
	step("scale down", false, command("scale", appName, "--env", envTest, "2"))
	step("restart", false, command("restart", appName, "--env", envTest))
	step("new release", false, command("deploy", appName, "--env", envTest))
	for _, m := range []string{"ms1", "ms2", s.master()} {
		step("the process of "+m+" restarts", false, func(ctx context.Context) error {
			if _, err := s.run(ctx, "lab", "kill", m); err != nil {
				return err
			}
			return s.settled(ctx)
		})
	}
	step("a node loses power", true, command("lab", "poweroff", "ms2"))
}

// counts returns what the instances of the neighbour have counted, by task. Those on lost nodes are missing.
func (s *Demo) counts(ctx context.Context) (map[string][2]int, error) {
	tasks, err := s.api(s.master()).get[[]api.TaskView](ctx, "/tasks?"+url.Values{"app": {model.AppID(envTest, "neighbour")}}.Encode())
	out, failed := map[string][2]int{}, error(nil)
	for _, task := range tasks {
		if !task.Ready {
			continue
		}
		ctx, cancel := context.WithTimeout(ctx, 5*time.Second) // its node may just have been lost
		res, err := s.Command(ctx, "exec", "--no-tty", task.ID, "--", "/bin/bash", "-c", "echo $(</tmp/count)")
		cancel()
		if err != nil {
			failed = fmt.Errorf("%s: %w", task.ID, err)
		}
		var n [2]int
		if _, scan := fmt.Sscan(res.Stdout, &n[0], &n[1]); err == nil && scan == nil {
			out[task.ID] = n
		}
	}
	if err == nil && len(out) == 0 {
		err = errors.Join(errors.New("no instance of the neighbour has counted"), failed)
	}
	return out, err
}

// reached waits until every instance of the neighbour has reached Notejam some more times, and checks whether requests
// have failed since before.
func (s *Demo) reached(ctx context.Context, before map[string][2]int, mayFail bool) error {
	const some = 50
	var start, now map[string][2]int
	err := await(ctx, stepTime, func(ctx context.Context) (err error) {
		start, err = s.counts(ctx)
		return err
	})
	if err != nil {
		return err
	}
	err = await(ctx, stepTime, func(ctx context.Context) (err error) {
		now, err = s.counts(ctx)
		for task, n := range now {
			if n[0] < start[task][0]+some {
				err = fmt.Errorf("%s got %d answers, %d before", task, n[0], start[task][0])
			}
		}
		return err
	})
	for task, n := range now {
		if failed := n[1] - before[task][1]; err == nil && failed > 0 && !mayFail {
			err = fmt.Errorf("%d requests of %s failed", failed, task)
		}
	}
	return err
}

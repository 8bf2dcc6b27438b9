package demo

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"appliance/vagrant/lab"
)

const (
	swarmDeploys = 5
	swarmMachine = 6 // index in cluster.yaml: an agent
)

// swarmSetup runs a Docker engine as a Swarm of one node until it is killed, with the image of $1, Notejam's program, under
// six names. Their registry refuses connections, so that Docker takes the image that is there without a wait. The kernel
// may have no IPVS, so the instances use the machine's network. $2 is the machine's address.
const swarmSetup = `set -e
mkdir -p /run/swarm /run/image
export DOCKER_HOST=unix:///run/swarm/sock
dockerd --host $DOCKER_HOST --data-root /var/lib/appliance/swarm --exec-root /run/swarm/exec --pidfile /run/swarm/pid \
	--bridge none --iptables=false >/run/swarm/log 2>&1 &
trap 'kill $!; wait; tail -n 20 /run/swarm/log' EXIT
until docker version >/dev/null 2>&1; do kill -0 $!; sleep 0.2; done
cp "$1" /run/image/notejam
printf 'FROM scratch\nCOPY notejam /notejam\nENTRYPOINT ["/notejam"]\n' >/run/image/Dockerfile
DOCKER_BUILDKIT=0 docker build -q -t 127.0.0.1:1/notejam:1 /run/image
for i in 2 3 4 5 6; do docker tag 127.0.0.1:1/notejam:1 127.0.0.1:1/notejam:$i; done
docker swarm init --advertise-addr "$2"
docker service create --detach --name notejam --no-resolve-image --network host --replicas 3 \
	--env 'PORT=80{{.Task.Slot}}0' --mount type=tmpfs,destination=/data --env APPLIANCE_RELEASE=1 127.0.0.1:1/notejam:1
touch /run/swarm/ready
wait $!`

// swarm measures Docker Swarm's 'service update' as deployments were measured, and adds the ratio. ours is the 95th
// percentile of those, in seconds.
func (b *Bench) swarm(ctx context.Context, ours float64) error {
	if _, err := exec.LookPath("dockerd"); err != nil {
		fmt.Fprintln(b.progress, "no comparison with Docker Swarm: dockerd is not installed")
		return nil
	}
	m, program := b.s.cluster.Machines[min(swarmMachine, len(b.s.cluster.Machines)-1)], "/tmp/"+appName
	if err := b.s.lab.Put(ctx, m.Name, filepath.Join(filepath.Dir(b.s.o.Binary), appName), program, "755"); err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	var log strings.Builder
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		code, err := b.s.lab.Exec(ctx, m.Name, lab.Command{Stdout: &log, Stderr: &log,
			Args: []string{"sh", "-c", swarmSetup, "sh", program, m.Address.String()}})
		cancel(errors.Join(err, fmt.Errorf("the engine ended with exit code %d: %s", code, log.String())))
	}()
	defer func() { cancel(nil); <-ended }()
	docker := func(args ...string) error {
		_, err := b.s.lab.Output(ctx, m.Name, append([]string{"env", "DOCKER_HOST=unix:///run/swarm/sock", "docker"}, args...)...)
		return err
	}
	err := await(ctx, stepTime, func(ctx context.Context) error {
		_, err := b.s.lab.Output(ctx, m.Name, "test", "-e", "/run/swarm/ready")
		return err
	})
	var all []time.Duration
	for release := 1; err == nil && release <= swarmDeploys+1; release++ {
		if release > 1 {
			err = docker("service", "update", "--detach", "--no-resolve-image", "--image", fmt.Sprintf("127.0.0.1:1/notejam:%d", release),
				"--env-add", fmt.Sprintf("APPLIANCE_RELEASE=%d", release), "notejam")
		}
		began := time.Now()
		var first time.Duration
		if err == nil {
			first, err = swarmServes(ctx, m.Address.String(), release, began)
		}
		if release > 1 {
			all = append(all, first)
		}
	}
	if err != nil {
		return errors.Join(err, context.Cause(ctx))
	}
	theirs := quantile(all, 0.95)
	b.less("the same, over Docker Swarm's 'service update'", "x", ours/theirs, 0.5, 0.3,
		fmt.Sprintf("Docker: p50 %.2f s, p95 %.2f s of %d on one machine, without the load", quantile(all, 0.5), theirs, len(all)))
	return nil
}

// swarmServes waits until all instances serve a release. It returns when the first did.
func swarmServes(ctx context.Context, addr string, release int, began time.Time) (first time.Duration, err error) {
	var visitors []*visitor
	for slot := range firstUsers {
		v := newVisitor(net.JoinHostPort(addr, fmt.Sprintf("80%d0", slot+1)), "app-"+envTest, false)
		defer v.close()
		visitors = append(visitors, v)
	}
	err = awaitEvery(ctx, commandTime, 5*time.Millisecond, func(ctx context.Context) error {
		ready := 0
		for _, v := range visitors {
			if p, err := v.get(ctx, "/"); err == nil && strings.Contains(p.body, fmt.Sprintf(`data-release="%d"`, release)) {
				ready++
			}
		}
		if ready > 0 && first == 0 {
			first = time.Since(began)
		}
		if ready < len(visitors) {
			return fmt.Errorf("the service serves release %d with %d of %d instances", release, ready, len(visitors))
		}
		return nil
	})
	return first, err
}

// Command vm proves on a real boot what namespaces cannot: it starts Debian in
// QEMU (by software emulation, so it needs no KVM) and makes the virtual machines
// nodes of a cluster whose other machines are in a lab.
//
//	vm test DIR     # with the binaries of `make vm-test` in bin; DIR keeps the disk image
//	vm bench DIR    # compares a volume with NFS-Ganesha instead, for `make bench-kernel`
package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"appliance/raft/sleep"
)

// limit is for everything, on a machine with two cores.
const limit = 90 * time.Minute

func main() {
	if len(os.Args) != 3 || os.Args[1] != "test" && os.Args[1] != "bench" {
		fmt.Fprintln(os.Stderr, "usage: vm test|bench DIR")
		os.Exit(2)
	}
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	ctx, stop := signal.NotifyContext(ctx, syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	t := &test{dir: os.Args[2], bench: os.Args[1] == "bench", began: time.Now()}
	err := t.run(ctx)
	if err != nil {
		t.diagnose()
	}
	t.end()
	if err != nil {
		fmt.Fprintln(os.Stderr, "vm:", err)
		os.Exit(1)
	}
	t.say("done")
}

type test struct {
	dir    string
	bench  bool
	began  time.Time
	mu     sync.Mutex // for output
	guests []*guest
}

func (t *test) say(format string, args ...any) {
	t.mu.Lock()
	defer t.mu.Unlock()
	fmt.Printf("%4.0fs  %s\n", time.Since(t.began).Seconds(), fmt.Sprintf(format, args...))
}

// run starts everything. While one machine tests the kernel's NFS client alone, the other one is a
// cluster of its own; then both join the one in the lab. Tests of FUSE are divided so that neither waits long.
func (t *test) run(ctx context.Context) error {
	if err := t.image(ctx); err != nil {
		return fmt.Errorf("disk image: %w", err)
	}
	if err := t.startLab(ctx); err != nil {
		return err
	}
	if t.bench {
		if err := t.boot(ctx, "vm1"); err != nil {
			return err
		}
		return t.ganesha(ctx, t.guests[0])
	}
	if err := t.boot(ctx, "vm1", "vm2"); err != nil {
		return err
	}
	vm1, vm2 := t.guests[0], t.guests[1]
	if err := both(vm1.inTurn(ctx, t.fuseClient("files and locks", fileTests), t.kernelClient, t.join),
		vm2.inTurn(ctx, t.fuseClient("the cache", cacheTests), t.sizedVolumes, t.firstMaster, t.join)); err != nil {
		return err
	}
	if err := t.deploy(ctx); err != nil {
		return err
	}
	if err := t.hammer(ctx); err != nil {
		return err
	}
	return both(vm1.inTurn(ctx, t.reboot), vm2.inTurn(ctx, t.fuseClient("signals and rare calls", signalTests)))
}

// part is a part of the test that needs one machine.
type part func(context.Context, *guest) error

// inTurn returns a function that runs parts of the test on the machine, until one fails.
func (g *guest) inTurn(ctx context.Context, parts ...part) func() error {
	return func() error {
		for _, run := range parts {
			if err := run(ctx, g); err != nil {
				return err
			}
		}
		return nil
	}
}

func both(a, b func() error) error {
	done := make(chan error, 1)
	go func() { done <- a() }()
	return errors.Join(b(), <-done)
}

// output runs a program and returns its standard output.
func output(ctx context.Context, name string, args ...string) (string, error) {
	var out, errs bytes.Buffer
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Stdout, cmd.Stderr = &out, &errs
	cmd.WaitDelay = time.Second
	if err := cmd.Run(); err != nil {
		return out.String(), fmt.Errorf("%s %s: %w\n%s%s", name, strings.Join(args, " "), err, last(out.String()), last(errs.String()))
	}
	return out.String(), nil
}

// last returns the end of a text.
func last(text string) string { return text[max(0, len(text)-4000):] }

// cluster runs the command line against the first of the lab's masters that answers.
func (t *test) cluster(ctx context.Context, args ...string) (out string, err error) {
	for _, m := range []string{"mm1", "mm2", "mm3"} {
		socket := "unix://" + filepath.Join(t.lab(), m, "run/api.sock")
		if _, err = output(ctx, appliance, "--address", socket, "status"); err == nil {
			return output(ctx, appliance, append([]string{"--address", socket}, args...)...)
		}
	}
	return "", err
}

func decode[T any](text string, err error) (T, error) {
	var out T
	if err == nil {
		err = json.Unmarshal([]byte(text), &out)
	}
	return out, err
}

// eventually repeats a check.
func eventually(ctx context.Context, length time.Duration, check func() error) error {
	for end := time.Now().Add(length); ; {
		began := time.Now()
		err := check()
		if err == nil || time.Now().After(end) || ctx.Err() != nil {
			return err
		}
		sleep.For(ctx, min(max(time.Second, 4*time.Since(began)), 30*time.Second)) // a login takes all of an emulated processor, which the guest needs
	}
}

func (t *test) diagnose() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	out, _ := t.cluster(ctx, "status")
	more, _ := t.cluster(ctx, "ps")
	fmt.Fprintln(os.Stderr, out+more)
	for _, g := range t.guests {
		log, err := g.run(ctx, "journalctl -b -u appliance -o cat --no-pager | grep -v msg=gossip | tail -n 15; cat /run/appliance/mounts/*.log; dmesg | tail -n 5")
		fmt.Fprintf(os.Stderr, "%s:\n%s%v\n", g.name, log, err)
	}
}

func (t *test) end() {
	for _, g := range t.guests {
		g.kill()
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if _, err := output(ctx, appliance, "lab", "down", "--dir", t.lab()); err != nil {
		fmt.Fprintln(os.Stderr, err)
	}
}

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"appliance/vagrant/demo"
	"appliance/vagrant/lab"
)

// differs lists the tests of nfs/mount that the kernel's client cannot pass: it caches attributes and data, does
// not append atomically, and lists a replaced file again. In TestReleaseAfterReboot it would have to reboot.
const differs = "TestPOSIX/(append_from_two_hosts|^attributes|random_access|listing_while_replacing)|TestReleaseAfterReboot|TestAcknowledgedIsDurable"

// kernelClient runs the tests of nfs/mount with the kernel's NFS client.
func (t *test) kernelClient(ctx context.Context, g *guest) error {
	out, err := g.run(ctx, "cd /tmp && APPLIANCE_TEST_KERNEL_CLIENT=1 CI=true /vagrant/bin/mount.test -test.v -test.timeout 15m -test.parallel 1 -test.run '^("+tests+")$' -test.skip '"+differs+"'")
	if err != nil {
		log := t.file("kernel-client.log") // the error has only its end
		return errors.Join(fmt.Errorf("tests of the kernel's NFS client, see %s: %w", log, err), os.WriteFile(log, []byte(out), 0o644))
	}
	t.say("%s: the kernel's NFS client passes %d tests of locks, SQLite, restarts and fencing", g.name, strings.Count(out, "--- PASS"))
	return nil
}

// These also run with FUSE, whose features and messages depend on the kernel's version.
const (
	fileTests   = "TestPOSIX"
	signalTests = "TestHugeSparseFile|TestAnyNameIsUsable|TestCallsWithoutARequestOfTheirOwn|TestKillWhileServerAway|" +
		"TestSignalsEndAWriterWhileServerAway|Test.*Privileges|TestRemovedWhileOpen"
	cacheTests = "TestFollowingWhatAnotherHostAppends|TestEndOfAFileUnderALock|TestAnotherHostCutsWhatWasWritten|TestWritesToAFileThatAnotherHostExtends|" +
		"TestAnotherHostRewritesWhatIsRead|TestLockDropsThePagesOfADirectFile|TestWriteIsReadBackWhileAppendersCome|" +
		"TestDataIsCachedWhileNoOtherHostWrites|TestCachedDataFollowsAnUnexpectedWrite|TestWriteIsReadBackWhileItsPageIsDroppedAndRead"
)

// fuseClient returns the part that runs some tests with FUSE.
func (t *test) fuseClient(subject, names string) part {
	return func(ctx context.Context, g *guest) error {
		out, err := g.run(ctx, "cd /tmp && CI=true /vagrant/bin/mount.test -test.v -test.timeout 10m -test.parallel 1 -test.run '^("+names+")$'")
		if err != nil {
			return fmt.Errorf("tests of FUSE: %w", err)
		}
		t.say("%s: FUSE passes %d tests of %s", g.name, strings.Count(out, "--- PASS"), subject)
		return nil
	}
}

// sizedVolumes runs the tests of loopfs with all capabilities, which root lacks in containers.
func (t *test) sizedVolumes(ctx context.Context, g *guest) error {
	if _, err := g.run(ctx, "cd /tmp && CI=true /vagrant/bin/loopfs.test -test.timeout 5m"); err != nil {
		return fmt.Errorf("tests of local volumes with a size: %w", err)
	}
	t.say("%s: a local volume with a size is limited, and grows while it is used", g.name)
	return nil
}

// ganesha compares a volume with NFS-Ganesha, and prints each result at once, since some take many minutes. The
// processor is emulated, so only the ratios count: both take turns.
func (t *test) ganesha(ctx context.Context, g *guest) error {
	cmd := exec.CommandContext(ctx, "ssh", g.login("cd /tmp && APPLIANCE_TEST_KERNEL_CLIENT=1 APPLIANCE_TEST_LODASH=$(ls /vagrant/bin/lodash*) /vagrant/bin/mount.test -test.run '^$' -test.bench KernelClient -test.benchtime 1x")...)
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("comparison with NFS-Ganesha: %w", err)
	}
	return nil
}

const tests = "TestPOSIX|TestHosts|TestMount.*|TestKill.*|TestAgentRestart|TestSQLite.*"

// provision does what Vagrant does.
func (g *guest) provision(ctx context.Context, shared, role, first string) error {
	out, err := g.run(ctx, fmt.Sprintf("SHARED=%s NODE_NAME=%s NODE_ROLE=%s NODE_ADDRESS=%s FIRST_MASTER=%s HOSTS='%s %s' WAIT=1 sh %[1]s/vagrant/provision.sh",
		shared, g.name, role, g.address, first, g.address, g.name))
	if err == nil && !strings.Contains(out, g.name+" is ready") {
		err = errors.New(out)
	}
	return err
}

// firstMaster makes the machine a cluster of its own, which uses another NFS server and makes backups, and removes it.
func (t *test) firstMaster(ctx context.Context, g *guest) error {
	// The first master writes tokens into the folder.
	if _, err := g.run(ctx, "cp -r /vagrant /srv && rm -r /srv/vagrant/vagrant/.join"); err != nil {
		return err
	}
	if err := g.provision(ctx, "/srv/vagrant", "master,agent", g.address); err != nil {
		return err
	}
	t.say("%s: provision.sh has made a cluster", g.name)
	if err := t.externalServer(ctx, g); err != nil {
		return err
	}
	if err := t.steps(ctx, g, []step{
		{"systemctl is-enabled appliance && systemctl show -p Delegate --value appliance | grep yes && appliance kv put before backup", "the unit is enabled and has its own control groups"},
		{"echo secret123 >/root/password && mkdir /var/backup && cp $(command -v appliance) /root/download && " +
			"/root/download backup schedule /var/backup --at weekly --keep 3 --password-file /root/password && rm /root/download", "appliance backup schedule has made the first backup"},
	}); err != nil {
		return err
	}
	if err := t.powerCut(ctx, g); err != nil {
		return err
	}
	return t.steps(ctx, g, []step{
		{"systemctl is-active appliance-backup.timer && systemctl list-timers --no-pager appliance-backup.timer | grep appliance-backup.service", "its timer is active"},
		{"systemctl start appliance-backup.service && appliance backup list /var/backup --password-file /root/password --json | grep -c '\"id\"' | grep -x 2", "its service has made the second backup"},
		{`mount -t tmpfs none /var/backup && for verb in create schedule; do appliance backup $verb /var/backup --password-file /root/password 2>&1; done | grep -c 'may not be mounted' | grep -x 2 &&
			appliance backup create /var/backup --existing=false --password-file /root/password && umount /var/backup`, "makes no new repository in place of that one, unless it is told to"},
		{"appliance backup schedule --off && ! systemctl cat appliance-backup.timer 2>/dev/null", "and is gone after --off"},
		{"appliance backup schedule /var/backup --password-file /root/password && appliance leave --accept-risk=lose-local-data && ! systemctl is-active appliance appliance-backup.timer", "the machine has left"},
		{"appliance leave --accept-risk=lose-local-data", "that can be repeated"},
	})
}

// step is a shell command, and what its success shows.
type step struct{ command, what string }

func (t *test) steps(ctx context.Context, g *guest, steps []step) error {
	for _, step := range steps {
		if _, err := g.run(ctx, step.command); err != nil {
			return fmt.Errorf("%s: not so: %s: %w", g.name, step.what, err)
		}
		t.say("%s: %s", g.name, step.what)
	}
	return nil
}

// join makes the machine an agent of the cluster in the lab, which uses the kernel's NFS client.
func (t *test) join(ctx context.Context, g *guest) error {
	if _, err := g.run(ctx, `mkdir -p /etc/systemd/system/appliance.service.d
printf '[Service]\nEnvironment=APPLIANCE_VOLUME_CLIENT=kernel\n' >/etc/systemd/system/appliance.service.d/kernel.conf`); err != nil {
		return err
	}
	// Overloaded, the node may not answer in time. Provisioning can be repeated.
	if err := eventually(ctx, 5*time.Minute, func() error { return g.provision(ctx, "/vagrant", "agent", network+"11") }); err != nil {
		return err
	}
	t.say("%s: provision.sh has joined the cluster", g.name)
	return nil
}

const volume = "notejam-test"

// deploy runs Notejam on all three agents.
func (t *test) deploy(ctx context.Context) error {
	// An emulated processor answers late.
	const script = `set -e
mkdir -p $1/notejam
cp bin/notejam $1/notejam
sed "s|../../bin/||; s/interval: 1s, timeout: 3s/interval: 5s, timeout: 30s/
s/^  instances: 3/&\n  constraints: [{attribute: hostname, operator: UNIQUE}]/" cmd/notejam/appliance.yaml >$1/notejam/appliance.yaml`
	if _, err := output(ctx, "sh", "-c", script, "sh", t.dir); err != nil {
		return err
	}
	if _, err := t.cluster(ctx, "build", t.file("notejam")); err != nil {
		return err
	}
	if err := eventually(ctx, 3*time.Minute, func() error {
		nodes, err := decode[[]struct{ Name, Status string }](t.cluster(ctx, "nodes", "--json"))
		for _, n := range nodes {
			if n.Status != "ready" {
				err = errors.Join(err, fmt.Errorf("%s is %s", n.Name, n.Status))
			}
		}
		return err
	}); err != nil {
		return err
	}
	if _, err := t.cluster(ctx, "deploy", "notejam", "--env", "test"); err != nil {
		return err
	}
	for _, g := range t.guests {
		out, err := g.run(ctx, "grep ' nfs4 ' /proc/mounts")
		if err != nil || !strings.Contains(out, "lookupcache=pos") || !strings.Contains(out, "vers=4.2") {
			return fmt.Errorf("%s does not use the kernel's client: %s %w", g.name, out, err)
		}
		// In the namespace of the mount, the identifier is that of the node.
		out, err = g.run(ctx, `set -e
id=$(sed -n 's/.*"id": *"\([^"]*\)".*/\1/p' /var/lib/appliance/config.json | head -n 1)
pin=$(ls /run/appliance/mounts/*.net)
nsenter --net=$pin unshare -m sh -c 'mount -t sysfs sysfs /sys && cat /sys/fs/nfs/net/nfs_client/identifier' | grep -x "$id"
! timeout 5 bash -c ': </dev/tcp/127.0.0.1/2049' 2>/dev/null`)
		if err != nil {
			return fmt.Errorf("%s: identifier or endpoint: %s: %w", g.name, out, err)
		}
	}
	t.say("Notejam runs on vm1 and vm2 with the kernel's client, and on ms1 with FUSE")
	return t.visit(ctx)
}

// visit writes notes and reads each three times, so that every instance gets requests.
func (t *test) visit(ctx context.Context) error {
	v := demo.NewVisitor(t.guests[0].address+":80", "app-test", false)
	defer v.Close()
	if err := v.SignUp(ctx, "vm@example.com"); err != nil {
		return fmt.Errorf("sign up at Notejam: %w", err)
	}
	for i := range 6 {
		name := fmt.Sprint("note ", i)
		path, err := v.Write(ctx, name, "text")
		if err != nil {
			return fmt.Errorf("write %s: %w", name, err)
		}
		for range 3 {
			if page, err := v.Get(ctx, path); err != nil || !strings.Contains(page, name) {
				return fmt.Errorf("%s is not there: %w", name, err)
			}
		}
	}
	t.say("a visitor finds each of 6 notes on all of them")
	return nil
}

// hammered is the output of the program hammer.
type hammered struct {
	Transactions       int
	Transaction, Stall period
}

type period struct {
	Began time.Time
	Took  time.Duration
}

func (p period) after(start time.Time) string {
	return fmt.Sprintf("%.1f s from %.0fs", p.Took.Seconds(), p.Began.Sub(start).Seconds())
}

// hammer has all three agents write to one SQLite database, while one agent restarts and the master of the
// volume loses power.
func (t *test) hammer(ctx context.Context) error {
	const binary = "/tmp/hammer" // machines of a lab do not see all directories of the host, such as its /tmp
	l, err := lab.Open(t.lab(), nil)
	if err == nil {
		err = l.Put(ctx, "ms1", "bin/vm/hammer", binary, "755")
	}
	if err != nil {
		return err
	}
	const dir = " $(ls -d /var/lib/appliance/mounts/" + volume + "@*)"
	ms1 := func(command string) (string, error) {
		return output(ctx, appliance, "lab", "exec", "--dir", t.lab(), "ms1", "--", "sh", "-c", command)
	}
	on := map[string]func(string) (string, error){"ms1": func(host string) (string, error) { return ms1(binary + dir + " " + host) }}
	for _, g := range t.guests {
		on[g.name] = func(host string) (string, error) { return g.run(ctx, "/vagrant/bin/hammer"+dir+" "+host) }
	}
	type end struct {
		host string
		hammered
		err error
	}
	results := make(chan end, len(on))
	for host, run := range on {
		go func() {
			out, err := decode[hammered](run(host))
			results <- end{host, out, err}
		}()
	}
	for host := range on { // a guest may need a minute
		if err := eventually(ctx, 5*time.Minute, func() error { _, err := ms1("ls" + dir + "/" + host + ".began"); return err }); err != nil {
			if len(results) > 0 {
				err = (<-results).err
			}
			return fmt.Errorf("SQLite does not begin: %w", err)
		}
	}
	t.say("all three write to one SQLite database")
	if _, err := t.guests[0].run(ctx, "systemctl restart appliance"); err != nil {
		return err
	}
	t.say("vm1: its service is restarted")
	lost, err := t.loseMaster(ctx)
	if err != nil {
		return err
	}
	t.say("%s: has lost power", lost)
	time.Sleep(15 * time.Second)
	if _, err := ms1("touch" + dir + "/stop"); err != nil {
		return err
	}
	want := 0
	for range on {
		r := <-results
		if r.err != nil {
			err = errors.Join(err, fmt.Errorf("SQLite on %s: %w", r.host, r.err))
		}
		t.say("%s: %d SQLite transactions; the longest %s, the longest stall %s", r.host, r.Transactions, r.Transaction.after(t.began), r.Stall.after(t.began))
		want += r.Transactions
	}
	for host, run := range on {
		got, cerr := decode[hammered](run(""))
		if cerr == nil && got.Transactions != want {
			cerr = fmt.Errorf("%d of %d transactions", got.Transactions, want)
		}
		if cerr != nil {
			err = errors.Join(err, fmt.Errorf("the database on %s: %w", host, cerr))
		}
	}
	if err == nil {
		t.say("all %d are there on each machine, though %s lost power and the service on vm1 was restarted", want, lost)
	}
	return err
}

// loseMaster switches the master off that serves the volume.
func (t *test) loseMaster(ctx context.Context) (string, error) {
	time.Sleep(25 * time.Second) // the restarted node needs about half of that
	volumes, err := decode[[]struct{ Name, Primary string }](t.cluster(ctx, "volumes", "--json"))
	if err != nil {
		return "", err
	}
	for _, v := range volumes {
		for _, m := range []string{"mm1", "mm2", "mm3"} {
			config, err := os.ReadFile(filepath.Join(t.lab(), m, "data/config.json"))
			if err != nil {
				return "", err
			}
			if v.Name == volume && strings.Contains(string(config), `"`+v.Primary+`"`) {
				_, err := output(ctx, appliance, "lab", "poweroff", "--dir", t.lab(), m)
				return m, err
			}
		}
	}
	return "", fmt.Errorf("no master serves %s: %v", volume, volumes)
}

// saver is an app that writes to its volume when it is stopped, later than a stop of the node may take. It uses the shell
// of the machine whose name is filled in.
const saver = `name: saver
build: {files: {appliance.yaml: /empty}}
app:
  command: [/usr/bin/sh, -c, "trap 'sleep 30; echo saved >/data/exit; exit' TERM; : >/data/ready; while :; do sleep 1; done"]
  killGrace: 1m
  constraints: [{attribute: hostname, operator: IS, value: %s}]
  resources: {cpus: 0.1, mem: 64}
  volumes: [{name: saver, path: /data}, {hostPath: /usr, path: /usr, readOnly: true}, {hostPath: /usr/lib, path: /lib, readOnly: true},
    {hostPath: /usr/lib64, path: /lib64, readOnly: true}]
`

// reboot shuts the machine down while it uses volumes, and starts it again.
func (t *test) reboot(ctx context.Context, g *guest) error {
	dir := t.file("saver")
	if err := errors.Join(os.MkdirAll(dir, 0o755), os.WriteFile(dir+"/appliance.yaml", fmt.Appendf(nil, saver, g.name), 0o644)); err != nil {
		return err
	}
	for _, args := range [][]string{{"build", dir}, {"deploy", "saver", "--env", "test"}, {"volumes", "ls", "saver:/ready"}} {
		if err := eventually(ctx, time.Minute, func() error { _, err := t.cluster(ctx, args...); return err }); err != nil {
			return err
		}
	}
	if err := t.restart(ctx, g, step{"systemctl reboot", "shut down with volumes in use"},
		step{"grep -q ' nfs4 ' /proc/mounts && appliance ps | grep -q notejam.*vm1.*ready", "runs Notejam again"}); err != nil {
		return err
	}
	if out, err := t.cluster(ctx, "volumes", "cp", "saver:/exit", "-"); err != nil || !strings.Contains(out, "saved") {
		return fmt.Errorf("what an app has written at the shutdown is missing: %w", err)
	}
	t.say("%s: an app has saved its data 30 s after its signal", g.name)
	return nil
}

// powerCut resets the machine of firstMaster, which loses what was not synced.
func (t *test) powerCut(ctx context.Context, g *guest) error {
	return t.restart(ctx, g, step{"sync /root/password; (sleep 1; echo b >/proc/sysrq-trigger) >/dev/null 2>&1 </dev/null &", "lost power"},
		step{"appliance kv get before | grep backup && appliance kv put after cut", "has its cluster again"})
}

// restart ends a machine with one step, starts it, and waits until another one succeeds.
func (t *test) restart(ctx context.Context, g *guest, end, back step) error {
	began := time.Now()
	_, _ = g.run(ctx, end.command) // the connection may break
	select {
	case <-g.ended:
	case <-time.After(5 * time.Minute):
		return fmt.Errorf("%s does not shut down: see %s", g.name, g.t.file(g.name+".log"))
	}
	t.say("%s: %s after %.0f s", g.name, end.what, time.Since(began).Seconds())
	if err := g.start(); err != nil {
		return err
	}
	if err := g.awaitBoot(ctx); err != nil {
		return err
	}
	if err := eventually(ctx, 5*time.Minute, func() error { return t.steps(ctx, g, []step{back}) }); err != nil {
		return fmt.Errorf("after the reboot: %w", err)
	}
	return nil
}

package demo

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"appliance/node/api"
	"appliance/raft/needs"
)

// repository is where a machine of a lab has backups.
const repository = "/var/lib/appliance/elsewhere"

// TestCareOfVolumes does to Notejam's volume what an operator does: it moves it, upgrades and stops its master,
// returns to a snapshot, clones and resizes it, and makes a backup. The master of another backup crashes, and so
// does a mount. Then all machines are lost, and one command brings the notes back on another one.
func TestCareOfVolumes(t *testing.T) {
	t.Parallel()
	needs.Root(t)
	const volume = appName + "-" + envTest
	password, large := filepath.Join(t.TempDir(), "password"), filepath.Join(t.TempDir(), "large")
	for file, text := range map[string]string{password: "correct horse\n", large: strings.Repeat("x", 3<<20)} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	c := newCare(t, "mm1", "mm2", "mm3")
	c.must("volumes", "create", volume, "--size", "100M", "--env", envTest)
	c.must("build", c.o.App)
	c.must("deploy", appName, "--instances", "1")
	user := c.visitor()
	_, err := user.signUp(t.Context(), "newcomer@example.org")
	c.check(err)
	c.write(user, "first")

	// Three ways in which another master gets the volume.
	to := "mm2"
	if c.volume(volume).PrimaryName == to {
		to = "mm3"
	}
	c.says(to+" serves "+volume+" now", "volumes", "move", volume, to)
	c.refuses("serves volume "+volume+" already", "volumes", "move", volume, to)
	c.write(user, "moved")
	c.handsOver(volume, func(master string) { c.must("lab", "upgrade", master, "--binary", c.o.Binary) })
	c.write(user, "upgraded")
	c.handsOver(volume, func(master string) { c.must("lab", "stop", master); c.must("lab", "start", master) })
	c.write(user, "stopped")

	var snapshot api.CloneVolume
	c.check(json.Unmarshal([]byte(c.must("volumes", "snapshot", volume, "--json")), &snapshot))
	c.write(user, "regretted")
	c.must("volumes", "resize", volume, "200M")
	c.refuses("is in use", "volumes", "restore", volume, snapshot.To)
	c.must("scale", appName, "0")
	c.must("volumes", "restore", volume, snapshot.To)
	if v := c.volume(volume); len(v.InSync) < 2 {
		t.Errorf("the restored volume would be lost with %s", v.PrimaryName)
	}
	c.must("scale", appName, "1")
	c.shows(user, "regretted", "first", "moved", "upgraded", "stopped")

	c.refuses("environment tset does not exist", "volumes", "clone", volume, "trial", "--env", "tset")
	c.must("volumes", "clone", volume, "trial", "--env", "test")
	if v := c.volume("trial"); v.Env != "test" {
		c.t.Errorf("the clone is of the environment %q", v.Env)
	}
	c.says("notejam", "volumes", "ls", "trial")
	c.must("volumes", "resize", "trial", "2M")
	c.refuses("no space left", "volumes", "cp", large, "trial:/large")

	c.write(user, "last")
	c.says("this cluster has made no complete backup", "doctor")
	c.must("lab", "exec", "mm1", "mkdir", repository)
	c.must("backup", "create", repository, "--password-file", password)
	c.says("the last complete backup is from", "doctor")
	c.refuses("does not exist", "backup", "create", "/not/mounted", "--password-file", password)
	c.eventually(func(ctx context.Context) error { return c.prints(ctx, "a backup has failed", "doctor") })

	saved := filepath.Join(t.TempDir(), "saved")
	c.check(os.CopyFS(saved, os.DirFS(c.onHost(repository))))
	keys, _ := filepath.Glob(saved + "/keys/*")
	if key, _ := os.ReadFile(strings.Join(keys, "")); !strings.Contains(string(key), `"N":32768,`) { // other tests lower it
		c.t.Errorf("the password is cheap to try: %s", key)
	}
	c.losesBackup("backup", "create", repository, "--password-file", password)
	c.losesMount()
	c.must("lab", "down")
	c = newCare(t, "mm3")
	c.check(os.CopyFS(c.onHost(repository), os.DirFS(saved)))
	c.says("1 app, 3 volumes", "backup", "restore", repository, "--password-file", password)
	back := c.visitor()
	back.email, back.http.Jar = user.email, user.http.Jar // the session is on the volume
	c.shows(back, "regretted", "first", "stopped", "last")
	for name, limit := range map[string]uint64{volume: 200 << 20, snapshot.To: 100 << 20} {
		if v := c.volume(name); v.MaxBytes != limit || v.Env != envTest {
			t.Errorf("the settings have changed: %+v", v.Volume)
		}
	}
	c.refuses("no space left", "volumes", "cp", large, "trial:/again")
	c.must("volumes", "cp", large, volume+":/large")
	c.must("volumes", "resize", volume, "2M")
	for _, name := range []string{"full1", "full2", "full3"} { // one master does not wait for a second copy
		if res, err := c.Command(t.Context(), "volumes", "clone", volume, name); err != nil || !strings.Contains(res.Stderr, "more than its limit") {
			t.Errorf("a clone above its limit: %q, %v", res.Stderr, err)
		}
	}
}

// answersFile is for deployShell. It shows that the app can use its volume.
const answersFile = `
  args: [sh, -c, "while sleep 0.2; do test -e /data/file && : >/data/seen; done"]`

// TestPartialPartitions cuts only some links of a volume's master, so that gossip still counts it as alive.
func TestPartialPartitions(t *testing.T) {
	t.Parallel()
	needs.Root(t)
	c := newCare(t, "mm1", "mm2", "mm3", "ms1")
	for i, cut := range []string{"PRIMARY / ms1", "PRIMARY / LEADER", "PRIMARY / LEADER THIRD"} {
		name := fmt.Sprint("app", i)
		c.deployShell(name, "ms1", answersFile)
		leader := c.leader()
		followers := slices.DeleteFunc([]string{"mm1", "mm2", "mm3"}, func(m string) bool { return m == leader })
		primary, third := followers[0], followers[1]
		if c.volume(name).PrimaryName != primary {
			c.eventually(func(ctx context.Context) error { return c.prints(ctx, "serves", "volumes", "move", name, primary) })
			c.volume(name)
		}
		cut = strings.NewReplacer("PRIMARY", primary, "LEADER", leader, "THIRD", third).Replace(cut)
		c.must(append(strings.Fields("chaos partition "+cut), "--for", "5m", "--dir", c.o.Dir)...)
		volumes := []string{"lab", "exec", third, "--", "appliance", "volumes"}
		c.eventually(func(ctx context.Context) error {
			_, err := c.run(ctx, append(volumes, "cp", "/etc/passwd", name+":/file")...)
			return err
		})
		c.eventually(func(ctx context.Context) error { return c.prints(ctx, "seen", append(volumes, "ls", name)...) })
		c.must("chaos", "heal", "--dir", c.o.Dir)
		c.volume(name)
	}
}

// TestFullMaster changes volumes while a master cannot write its log. That one does not learn what it shall do.
func TestFullMaster(t *testing.T) {
	t.Parallel()
	c := newCareWithFaultyDisks(t)
	c.must("volumes", "create", "old")
	full := "mm3"
	if c.leader() == full {
		full = "mm2" // a master ends if it cannot store the term of an election
	}
	if c.volume("old").PrimaryName != full {
		c.must("volumes", "move", "old", full)
		c.volume("old")
	}
	c.deployShell("old", full, answersFile)
	c.must("chaos", "fulldisk", full, "--for", "5m", "--dir", c.o.Dir)
	c.says("serves old now", "volumes", "move", "old")
	for _, name := range []string{"first", "second"} {
		c.must("volumes", "create", name)
	}
	for _, name := range []string{"old", "first", "second"} {
		c.must("volumes", "cp", c.o.ClusterFile, name+":/file")
	}
	c.eventually(func(ctx context.Context) error { return c.prints(ctx, "seen", "volumes", "ls", "old") }) // its app has followed
	// Its commands name the cause, also if an election has ended it.
	c.eventually(func(ctx context.Context) error {
		_, err := c.run(ctx, "lab", "exec", full, "--", "appliance", "volumes", "snapshot", "old")
		if said := fmt.Sprint(err); !strings.Contains(said, "cannot write its log") && !strings.Contains(said, "is full: only") {
			return fmt.Errorf("a snapshot on %s: %s", full, said)
		}
		return nil
	})
	c.refuses("would stop without this master", "lab", "exec", c.leader(), "--", "appliance", "leave", "--accept-risk=lose-local-data")
	c.must("chaos", "heal", "--dir", c.o.Dir)
	c.volume("old")
}

// TestMasterThatIsBehind sends changes to a master whose disk stalls. The others commit them seconds before it applies them.
func TestMasterThatIsBehind(t *testing.T) {
	t.Parallel()
	c := newCareWithFaultyDisks(t)
	c.buildShell("web", "mm1", "")
	leader, slow := c.leader(), "mm3"
	if leader == slow {
		slow = "mm2"
	}
	on := func(machine string, command ...string) []string {
		return append([]string{"lab", "exec", machine, "--"}, command...)
	}
	marathon := func(machine, method, path, body string) []string {
		return on(machine, "curl", "-sS", "-X", method, "-H", "Content-Type: application/json", "-d", body, "localhost:8080/v2/apps"+path)
	}
	stall := func() { // for each step anew: a disk that stays slow adds up to more than a request waits
		c.eventually(func(ctx context.Context) error { // refused until all three vote
			_, err := c.run(ctx, "chaos", "hungdisk", slow, "--for", "2s", "--dir", c.o.Dir)
			return err
		})
	}
	stall()
	c.says("203.0.113.0/24", on(slow, "appliance", "ports", "set", "--trust-proxies", "203.0.113.0/24")...)
	stall()
	c.says(`"deployments"`, marathon(slow, "POST", "", `{"id": "web", "instances": 0, "container": {"docker": {"image": "web"}}}`)...)
	stall()
	c.says("deploymentId", marathon(leader, "PUT", "/web?force=true", `{"env": {"FIRST": "1"}}`)...)
	c.says("deploymentId", marathon(slow, "PUT", "/web?force=true", `{"labels": {"SECOND": "2"}}`)...)
	for _, change := range []string{"FIRST", "SECOND"} {
		c.says(change, marathon(leader, "GET", "/web", "")...)
	}
	stall()
	c.says("sha256:", on(slow, "appliance", "restart", "web", "--detach", "--json")...)
}

// care is a lab whose machines are masters that run apps. Its methods end the test if something fails.
type care struct {
	*Demo
	t *testing.T
}

func newCare(t *testing.T, machines ...string) care {
	t.Helper()
	c := care{onlyMachines(t, newDemo(t), machines...), t}
	c.must("lab", "up", "--cluster", c.o.ClusterFile, "--name", c.o.Name)
	c.check(c.open())
	return c
}

// newCareWithFaultyDisks returns three masters whose disks chaos can fill or stall.
func newCareWithFaultyDisks(t *testing.T) care {
	t.Helper()
	needs.Root(t)
	c := care{onlyMachines(t, newDemo(t), "mm1", "mm2", "mm3"), t}
	c.must("lab", "up", "--cluster", c.o.ClusterFile, "--name", c.o.Name, "--lying-disks")
	c.check(c.open())
	return c
}

func (c care) check(err error) {
	c.t.Helper()
	if err != nil {
		c.logDiagnostics(c.t)
		c.t.Fatal(err)
	}
}

func (c care) eventually(check func(context.Context) error) {
	c.t.Helper()
	c.check(await(c.t.Context(), stepTime, check))
}

func (c care) must(args ...string) string {
	c.t.Helper()
	out, err := c.run(c.t.Context(), args...)
	c.check(err)
	return out
}

// prints returns an error unless the output of a command has the text, whatever its exit code.
func (c care) prints(ctx context.Context, text string, args ...string) error {
	res, err := c.Command(ctx, args...)
	if err == nil && !strings.Contains(res.Stdout, text) {
		err = fmt.Errorf("appliance %v does not say %q:\n%s%s", args, text, res.Stdout, res.Stderr)
	}
	return err
}

func (c care) says(text string, args ...string) {
	c.t.Helper()
	c.check(c.prints(c.t.Context(), text, args...))
}

func (c care) refuses(why string, args ...string) {
	c.t.Helper()
	if _, err := c.run(c.t.Context(), args...); err == nil || !strings.Contains(err.Error(), why) {
		c.check(fmt.Errorf("appliance %v: want the error %q, got %v", args, why, err))
	}
}

// leader returns the name of its machine.
func (c care) leader() string {
	c.t.Helper()
	var status api.Status
	c.eventually(func(ctx context.Context) error {
		out, err := c.run(ctx, "status", "--json")
		if err = errors.Join(err, json.Unmarshal([]byte(out), &status)); err == nil && status.Leader == "" {
			return errors.New("there is no leader")
		}
		return err
	})
	return status.Leader
}

// onHost returns where the host has a directory below the data of the first machine.
func (c care) onHost(dir string) string {
	return filepath.Join(c.o.Dir, c.cluster.Machines[0].Name, "data", filepath.Base(dir))
}

// volume returns a volume when all masters have it.
func (c care) volume(name string) api.VolumeView {
	c.t.Helper()
	v, err := c.copied(c.t.Context(), name)
	c.check(err)
	return v
}

// handsOver checks that the master of a volume gives it to another one before its process ends.
func (c care) handsOver(volume string, end func(master string)) {
	c.t.Helper()
	before := c.volume(volume)
	end(before.PrimaryName)
	if v := c.volume(volume); v.Primary == before.Primary || !v.Handed {
		c.check(fmt.Errorf("%s has not handed the volume over: %+v", before.PrimaryName, v.Volume))
	}
}

// deployShell runs an idle app on a machine, with the volume of the same name at /data, and more lines for its file.
func (c care) deployShell(name, machine, more string) {
	c.t.Helper()
	c.buildShell(name, machine, more)
	c.must("deploy", name)
}

// buildShell makes the image for deployShell.
func (c care) buildShell(name, machine, more string) {
	c.t.Helper()
	app := fmt.Appendf(nil, `name: %s
build: {files: {root: /}, env: {PATH: /usr/bin:/bin}, cmd: [sleep, "3600"]}
app:
  instances: 1
  volumes: [{name: %[1]s, path: /data}]
  constraints: [{attribute: hostname, operator: IS, value: %s}]%s`, name, machine, more)
	dir := c.t.TempDir()
	c.check(errors.Join(os.MkdirAll(filepath.Join(dir, "root/etc"), 0o755), os.WriteFile(filepath.Join(dir, "appliance.yaml"), app, 0o644)))
	c.check(exec.CommandContext(c.t.Context(), "sh", "-c", collect, filepath.Join(dir, "root"), "/bin/sh", "/usr/bin/sleep", "/usr/bin/mv").Run())
	c.must("build", dir)
}

// losesBackup checks that an app goes on which a backup has frozen, if the master that makes it crashes. The app is
// on that machine, so the command before the copy survives, and must be killed first.
func (c care) losesBackup(backup ...string) {
	c.t.Helper()
	c.deployShell("cold", "mm1", `
  backup:
    before: [sh, -c, "echo $$ >/data/frozen; sleep 3600"]
    after: [sh, -c, "read pid </data/frozen; test -e /proc/$pid/cwd || mv /data/frozen /data/thawed"]
`)
	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithCancel(c.t.Context())
	defer cancel()
	running.Go(func() { _, _ = c.run(ctx, backup...) }) // it fails
	c.eventually(func(ctx context.Context) error { return c.prints(ctx, "frozen", "volumes", "ls", "cold") })
	c.must("lab", "kill", "mm1")
	c.eventually(func(ctx context.Context) error { return c.prints(ctx, "thawed", "volumes", "ls", "cold") })
}

// losesMount checks that the app of losesBackup, which has no checks, gets its volume back after a crash of the mount process.
func (c care) losesMount() {
	c.t.Helper()
	c.must("lab", "exec", "mm1", "sh", "-c", `kill -9 $(sed -n '/"cold@/s/.*"pid":\([0-9]*\).*/\1/p' /run/appliance/mounts/*.json)`)
	c.eventually(func(ctx context.Context) error {
		return c.prints(ctx, "/data/thawed", "exec", "cold", "--", "sh", "-c", "echo /data/*")
	})
}

// visitor waits until the app answers on the first machine.
func (c care) visitor() *visitor {
	c.t.Helper()
	addr := net.JoinHostPort(c.cluster.Machines[0].Address.String(), "80")
	c.eventually(c.front(addr, envTest))
	return newVisitor(addr, "app-"+envTest, false)
}

func (c care) write(user *visitor, note string) {
	c.t.Helper()
	c.visitor() // its machine may just have started
	_, err := user.write(c.t.Context(), note, "text")
	c.check(err)
}

// shows checks that the user has the notes, and not the one that is gone.
func (c care) shows(user *visitor, gone string, notes ...string) {
	c.t.Helper()
	c.visitor()
	p, err := user.get(c.t.Context(), "/")
	c.check(err)
	for _, note := range notes {
		c.check(user.checkPage(p, note))
	}
	if user.checkPage(p, gone) == nil {
		c.check(fmt.Errorf("the note %q is still there", gone))
	}
}

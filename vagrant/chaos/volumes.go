package chaos

import (
	"archive/tar"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"appliance/node/api"
	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/vagrant"
	"appliance/vagrant/chaos/writer"
	"appliance/vagrant/lab"
)

const (
	// ownVolume is used by one host, which therefore gets a delegation (nfs/DESIGN.md), and sharedVolume by two.
	ownVolume    = "chaos-own"
	sharedVolume = "chaos-shared"
	// volumeClient begins the names of their clients on agents.
	volumeClient = "volume write"

	writerSocket = "chaos-writer.sock"   // beside that of the machine's API
	writePause   = 30 * time.Millisecond // between two writes of a client
	maxCopies    = 3                     // of a volume, if there are so many masters
)

// writtenOn returns the volumes that the writer app of a machine mounts; none if it has no such app.
func writtenOn(m vagrant.Machine) []string {
	switch {
	case m.Name == "ms1":
		return []string{ownVolume, sharedVolume}
	case m.Name == "ms2", m.Role == vagrant.RoleBoth:
		return []string{sharedVolume}
	}
	return nil
}

// deployWriters deploys the writer apps and adds their clients to the load. They run
// the machine's own binary, so that any image will do.
func (r *run) deployWriters(ctx context.Context) error {
	r.load.readFile = r.readPrimary
	volumes := map[string]*volume{}
	for _, name := range []string{ownVolume, sharedVolume} {
		volumes[name] = &volume{name: name, results: r.results}
		r.load.volumes = append(r.load.volumes, volumes[name])
	}
	for _, m := range r.cluster.Machines {
		if len(writtenOn(m)) == 0 {
			continue
		}
		app := newNodeAt(m.Name, filepath.Join(filepath.Dir(r.lab.APISocket(m.Name)), writerSocket))
		mounts := []model.VolumeMount{{HostPath: "/usr/local/bin", Path: "/host/bin", ReadOnly: true}, {HostPath: "/run/appliance", Path: "/host/run"}}
		for _, name := range writtenOn(m) {
			mounts = append(mounts, model.VolumeMount{Name: name, Path: "/" + name, Shared: name == sharedVolume})
			w := &volumeWriter{client: fmt.Sprintf("%s, %s on %s", volumeClient, name, m.Name), app: app, volume: volumes[name]}
			if m.Master() {
				w.client = "master's " + w.client
			}
			volumes[name].writers, r.load.writers = append(volumes[name].writers, w), append(r.load.writers, w)
		}
		spec, err := json.Marshal(map[string]any{
			"command": []string{"/host/bin/appliance"}, "env": map[string]string{writer.SocketEnv: "/host/run/" + writerSocket},
			"network": "none", "volumes": mounts, "killGrace": "1s", "upgrade": map[string]string{"settle": "0s"},
			"constraints": []model.Constraint{{Attribute: "hostname", Operator: "IS", Value: m.Name}},
		})
		if err == nil {
			err = r.post(ctx, "/deploy", api.DeployRequest{App: "chaos-writer-" + m.Name, Env: envTest, Image: appName, Spec: spec})
		}
		if err != nil {
			return fmt.Errorf("deploy the app that writes to volumes on %s: %w", m.Name, err)
		}
	}
	if err := retry(ctx, settleTime, r.monitor.settled); err != nil { // else the apps of an earlier run answer, and are then replaced
		return fmt.Errorf("the apps that write to volumes are not deployed: %w", err)
	}
	for _, w := range r.load.writers {
		if err := retry(ctx, settleTime, func(ctx context.Context) error { return w.remove(ctx, "none") }); err != nil {
			return fmt.Errorf("the app of client %q does not answer: %w: see why with 'appliance ps'", w.client, err)
		}
	}
	return nil
}

// post makes a request to the API of a master.
func (r *run) post(ctx context.Context, path string, request any) error {
	body, err := json.Marshal(request)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, settleTime)
	defer cancel()
	_, _, err = r.anyMaster().do(ctx, http.MethodPost, api.Prefix+path, string(body))
	return err
}

// readPrimary is a reader that asks the present master of the volume.
func (r *run) readPrimary(ctx context.Context, volume, file string) (map[string][]byte, error) {
	data, err := r.readFile(ctx, volume, file)
	return map[string][]byte{"its master": data}, err
}

// readCopies is a reader that moves the volume to each master with a copy, and last to the one that has served it. Otherwise
// a copy that counts as complete could lack writes unnoticed.
func (r *run) readCopies(ctx context.Context, volume, file string) (map[string][]byte, error) {
	volumes, err := r.anyMaster().get[[]api.VolumeView](ctx, api.Prefix+"/volumes")
	if err == nil {
		err = copied(volumes, len(r.cluster.Masters()))
	}
	i := slices.IndexFunc(volumes, func(v api.VolumeView) bool { return v.Name == volume })
	if err != nil || i < 0 {
		return nil, cmp.Or(err, errors.New("it does not exist"))
	}
	primary := volumes[i].PrimaryName
	others := slices.DeleteFunc(volumes[i].InSyncNames, func(name string) bool { return name == primary })
	copies := map[string][]byte{}
	for _, master := range append(others, primary) {
		if len(others) > 0 {
			moveThere := func(context.Context) error {
				return r.post(ctx, "/volumes/move", api.MoveVolume{Name: volume, To: master})
			}
			if err := retry(ctx, settleTime, moveThere); err != nil { // a previous primary needs a moment to catch up
				return nil, err
			}
		}
		if copies[master], err = r.readFile(ctx, volume, file); err != nil {
			return nil, err
		}
	}
	return copies, nil
}

// readFile has the master of a volume read a file. One that does not exist is empty.
func (r *run) readFile(ctx context.Context, volume, file string) ([]byte, error) {
	var out, errs bytes.Buffer
	code, err := r.lab.Exec(ctx, r.anyMaster().name, lab.Command{Args: []string{"appliance", "volumes", "cp", volume + ":/" + file, "-"}, Stdout: &out, Stderr: &errs})
	switch {
	case err != nil:
		return nil, err
	case strings.Contains(errs.String(), "there is no "+file):
		return nil, nil
	case code != 0:
		return nil, errors.New(strings.TrimSpace(errs.String()))
	}
	archive := tar.NewReader(&out)
	if _, err := archive.Next(); err != nil {
		return nil, err
	}
	return io.ReadAll(archive)
}

// readOften reads records back during long scenarios.
func (v *volume) readOften(ctx context.Context, read reader) {
	for sleep.For(ctx, time.Second) == nil {
		if v.many() {
			try, cancel := context.WithTimeout(ctx, settleTime)
			_ = v.check(try, read) // may fail during a fault; it is retried after a second
			cancel()
		}
	}
}

// readVolumes reads back after a scenario, from all copies if that is long or about volumes. It leaves out the volume of one
// host: that would lose its delegation, and get it again only after the next scenario's first fault.
func (r *run) readVolumes(ctx context.Context, sc Scenario) {
	read := r.readPrimary
	if sc.Long || slices.ContainsFunc(sc.Steps, func(st Step) bool { return st.On == "volume" }) {
		read = r.readCopies
	}
	for _, v := range r.load.volumes {
		if v.name != ownVolume {
			r.readVolume(ctx, v, read)
		}
	}
}

// readVolume checks that every acknowledged write to a volume can be read.
func (r *run) readVolume(ctx context.Context, v *volume, read reader) {
	long, cancel := context.WithTimeout(ctx, settleTime) // a large file may take longer than one attempt of retry
	defer cancel()
	if err := retry(long, settleTime, func(context.Context) error { return v.check(long, read) }); err != nil && ctx.Err() == nil {
		r.results.violate(targetRule, "volume %s cannot be read back: %v", v.name, err)
	}
}

// writers are clients that write to volumes.
type writers []*volumeWriter

// split returns those on a machine, and the others.
func (ws writers) split(machine string) (on, others writers) {
	for _, w := range ws {
		if w.app.name == machine {
			on = append(on, w)
		} else {
			others = append(others, w)
		}
	}
	return on, others
}

// awaitWrites waits until each writer has completed a new write.
func (ws writers) awaitWrites(ctx context.Context) error {
	began := time.Now()
	for _, w := range ws {
		for !w.wrote(began) {
			if sleep.For(ctx, writePause) != nil || time.Since(began) > settleTime {
				return fmt.Errorf("no write of client %q was acknowledged for %s", w.client, time.Since(began).Round(time.Second))
			}
		}
	}
	return nil
}

// gather moves the writers' volumes to the master that a target names, so that a fault
// there hits them. It returns that master when they have all copies and are in use again.
func (r *run) gather(ctx context.Context, target string) (master string, err error) {
	err = retry(ctx, settleTime, func(ctx context.Context) error {
		list, err := r.control.pick(ctx, target, nil)
		if err != nil {
			return err
		}
		master = list[0]
		volumes, err := r.anyMaster().get[[]api.VolumeView](ctx, api.Prefix+"/volumes")
		if err != nil {
			return err
		}
		var moves errgroup.Group
		for _, v := range volumes {
			if (v.Name == ownVolume || v.Name == sharedVolume) && v.PrimaryName != master {
				moves.Go(func() error { return r.post(ctx, "/volumes/move", api.MoveVolume{Name: v.Name, To: master}) })
			}
		}
		if err := moves.Wait(); err != nil {
			return err
		}
		if volumes, err = r.anyMaster().get[[]api.VolumeView](ctx, api.Prefix+"/volumes"); err != nil {
			return err
		}
		return copied(volumes, len(r.cluster.Masters()))
	})
	if err == nil {
		err = r.load.writers.awaitWrites(ctx)
	}
	return master, err
}

// copied returns an error unless all volumes have all their copies.
func copied(volumes []api.VolumeView, masters int) error {
	for _, v := range volumes {
		if !v.Local && len(v.InSync) < min(masters, maxCopies) {
			return fmt.Errorf("volume %s has complete copies only on %s", v.Name, strings.Join(v.InSyncNames, ", "))
		}
	}
	return nil
}

// singleMasters are the targets that name one master, the same one each time they are resolved.
var singleMasters = []string{"leader", "vip", "volume"}

// onlyMasters reports whether no step has an agent as its target.
func (sc Scenario) onlyMasters() bool {
	return !slices.ContainsFunc(sc.Steps, func(st Step) bool {
		return !slices.Contains(singleMasters, st.On) && st.On != "masters"
	})
}

// watchVolumes puts the volumes where a scenario's first fault for a single master will
// be. The result checks, after the recovery, what their apps have noticed.
func (r *run) watchVolumes(ctx context.Context, sc Scenario) (verify func()) {
	violate := func(rule string, err error) {
		if err != nil && ctx.Err() == nil {
			r.results.violate(rule, "%s: %v", sc.Name, err)
		}
	}
	first := ""
	for _, st := range slices.Backward(sc.Steps) {
		if word, _, _ := strings.Cut(st.On, " "); slices.Contains(singleMasters, word) {
			first = word
		}
	}
	steady := first == "volume" && sc.onlyMasters() // then a task of Notejam that ends was restarted
	if steady {
		r.load.steady.Store(true)
		violate(targetRule, r.load.resetScale(ctx))
		r.awaitRecovery(ctx)
	}
	if first != "" {
		_, err := r.gather(ctx, first)
		violate(targetRule, err)
	}
	var before []string
	if steady {
		before = r.tasks(ctx)
	}
	return func() {
		violate(targetRule, r.load.writers.awaitWrites(ctx))
		r.load.checkNoticed(sc.Name, r.harm)
		if steady {
			if after := r.tasks(ctx); !onlyLostWithMasters(r.cluster, before, after) {
				violate(unnoticedRule, fmt.Errorf("tasks were replaced: before %v, after %v", before, after))
			}
			r.load.steady.Store(false)
		}
	}
}

// onlyLostWithMasters reports whether two results of run.tasks differ only by replacements for tasks of masters.
func onlyLostWithMasters(cluster vagrant.Cluster, before, after []string) bool {
	return len(before) == len(after) && !slices.ContainsFunc(before, func(task string) bool {
		name, _, _ := strings.Cut(task, "/")
		m, _ := cluster.Machine(name)
		return !m.Master() && !slices.Contains(after, task)
	})
}

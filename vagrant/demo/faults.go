package demo

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"appliance/node/api"
	"appliance/node/doctor"
	"appliance/vagrant"
)

// The longest outages that the demo accepts.
const (
	vipLimit    = 2 * time.Second
	leaderLimit = 2 * time.Second
	agentLimit  = 10 * time.Second
	volumeLimit = 10 * time.Second
)

// scale changes the number of instances under load; no request may fail.
func (s *Demo) scale(ctx context.Context) error {
	load, err := s.StartLoad(ctx, s.vip(), "app-"+envTest)
	if err != nil {
		return err
	}
	defer load.cancel()
	for _, n := range []int{6, 2} {
		if _, err := s.run(ctx, "scale", appName, "--env", envTest, fmt.Sprint(n)); err != nil {
			return err
		}
		began := time.Now()
		if err := s.checkPlacement(ctx, envTest, n, "ms1", "ms2"); err != nil {
			return err
		}
		if err := s.checkCatalog(ctx, envTest, n); err != nil {
			return err
		}
		if err := s.checkProxy(ctx, envTest, n); err != nil {
			return err
		}
		if err := s.measured(fmt.Sprintf("scaled to %d: all catalogs, DNS servers and proxies are up to date", n), time.Since(began), 0, "from the end of the command"); err != nil {
			return err
		}
	}
	r, err := s.finish(ctx, load)
	if err != nil {
		return err
	}
	return s.measured("scaling under load: slowest request", r.Slowest, 0, fmt.Sprintf("%d requests, none failed", r.Requests))
}

// front returns a probe of the app at addr, with a new connection for each call.
func (s *Demo) front(addr, env string) func(ctx context.Context) error {
	return func(ctx context.Context) error {
		v := newVisitor(addr, "app-"+env, false)
		_, err := v.get(ctx, "/")
		return err
	}
}

// loseVIP kills the service of the VIP's holder and disconnects its network link.
func (s *Demo) loseVIP(ctx context.Context) error {
	st, err := s.status(ctx, s.master())
	if err != nil {
		return err
	}
	if st.VIPNode == "" {
		return fmt.Errorf("no machine is known to hold %s", s.cluster.VIP)
	}
	s.out.line("%s holds the virtual IP address %s; the leader is %s", st.VIPNode, s.cluster.VIP, st.Leader)
	const timeout = 400 * time.Millisecond // short, so that hanging requests do not hide the end of the outage
	watch := watchOutage(ctx, timeout, s.front(s.vip(), envTest))
	defer watch.cancel()
	if err := watch.steady(ctx, 5); err != nil {
		return err
	}
	fault := time.Now()
	if _, err := s.run(ctx, "lab", "kill", "--stay", st.VIPNode); err != nil {
		return err
	}
	if _, err := s.run(ctx, "lab", "link", st.VIPNode, "down"); err != nil {
		return err
	}
	gap, err := watch.after(ctx, fault, 2*time.Second)
	if err != nil {
		return err
	}
	if err := s.measured("VIP holder failed: time until http://app-"+envTest+" answers again", gap, vipLimit, ""); err != nil {
		return err
	}
	if err := s.bringBack(ctx, st.VIPNode, true); err != nil {
		return err
	}
	return s.settled(ctx)
}

// bringBack starts a machine's service, after connecting its link if link is set.
func (s *Demo) bringBack(ctx context.Context, machine string, link bool) error {
	if link {
		if _, err := s.run(ctx, "lab", "link", machine, "up"); err != nil {
			return err
		}
	}
	_, err := s.run(ctx, "lab", "start", machine)
	return err
}

// settled waits until all machines are ready and all apps are at target.
func (s *Demo) settled(ctx context.Context) error {
	began := time.Now()
	if err := s.allReady(ctx); err != nil {
		return err
	}
	apps, err := s.api(s.master()).get[[]api.AppView](ctx, "/apps")
	if err != nil {
		return err
	}
	for _, app := range apps {
		if err := s.atTarget(ctx, app.ID); err != nil {
			return err
		}
	}
	s.out.ok("all %d machines are ready and all apps have their desired number of instances, after %s", len(s.cluster.Machines), short(time.Since(began)))
	return nil
}

// atTarget waits until an app has its desired number of ready instances.
func (s *Demo) atTarget(ctx context.Context, id string) error {
	return await(ctx, stepTime, func(ctx context.Context) error {
		app, err := s.api(s.master()).get[api.AppView](ctx, "/apps"+id)
		if err == nil && (app.Ready != app.Instances || app.Running != app.Instances) {
			err = fmt.Errorf("%s has %d of %d instances ready", app.ID, app.Ready, app.Instances)
		}
		return err
	})
}

// loseLeader kills the leader's process under load; no request may fail.
func (s *Demo) loseLeader(ctx context.Context) error {
	st, err := s.status(ctx, s.master())
	if err != nil {
		return err
	}
	leader, at := st.Leader, s.vip()
	s.out.line("the leader is %s; %s holds the virtual IP address", leader, st.VIPNode)
	if leader == st.VIPNode {
		// The loss of the VIP has been measured in the step before.
		other := s.cluster.Machines[slices.IndexFunc(s.cluster.Machines, func(m vagrant.Machine) bool { return m.Role == vagrant.RoleAgent })]
		at = other.Address.String() + ":80"
		s.out.line("   to measure only the loss of the leader, requests go to the proxy of %s, not to the virtual IP address", other.Name)
	}
	load, err := s.StartLoad(ctx, at, "app-"+envTest)
	if err != nil {
		return err
	}
	defer load.cancel()
	gap, err := s.killLeader(ctx, leader)
	if err != nil {
		return err
	}
	if err := s.measured("leader killed: time until a write is accepted", gap, leaderLimit, "through another master"); err != nil {
		return err
	}
	if err := s.settled(ctx); err != nil {
		return err
	}
	r, err := s.finish(ctx, load)
	if err != nil {
		return err
	}
	if err := s.measured("leader killed: slowest request to the app", r.Slowest, 0, fmt.Sprintf("%d requests, none failed", r.Requests)); err != nil {
		return err
	}
	st, err = s.status(ctx, s.master(leader))
	if err == nil {
		s.out.ok("the new leader is %s", st.Leader)
	}
	return err
}

// killLeader kills the leader's process. It returns for how long another master
// accepted no writes.
func (s *Demo) killLeader(ctx context.Context, leader string) (time.Duration, error) {
	return s.withoutLeader(ctx, leader, func() error {
		_, err := s.run(ctx, "lab", "kill", leader)
		return err
	})
}

// unplugLeader is killLeader, but disconnects the leader's network link, which stays down.
func (s *Demo) unplugLeader(ctx context.Context, leader string) (time.Duration, error) {
	return s.withoutLeader(ctx, leader, func() error { return s.lab.Link(leader, false) })
}

// withoutLeader is killLeader with another fault.
func (s *Demo) withoutLeader(ctx context.Context, leader string, fault func() error) (time.Duration, error) {
	other := s.api(s.master(leader))
	const timeout = 5 * time.Second // writes may wait for the new leader
	watch := watchOutage(ctx, timeout, func(ctx context.Context) error { return other.put(ctx, "demo/leader", leader) })
	defer watch.cancel()
	if err := watch.steady(ctx, 5); err != nil {
		return 0, err
	}
	began := time.Now()
	if err := fault(); err != nil {
		return 0, err
	}
	return watch.after(ctx, began, 2*time.Second)
}

// loseAgent powers off a machine that runs instances.
func (s *Demo) loseAgent(ctx context.Context) error {
	const victim = "ms1"
	app, err := s.app(ctx, envTest)
	if err != nil {
		return err
	}
	if _, err := s.run(ctx, "ps", "--env", envTest); err != nil {
		return err
	}
	watch := watchOutage(ctx, 2*time.Second, s.front(s.vip(), envTest))
	defer watch.cancel()
	if err := watch.steady(ctx, 5); err != nil {
		return err
	}
	began := time.Now()
	if _, err := s.run(ctx, "lab", "poweroff", victim); err != nil {
		return err
	}
	took, err := s.replaced(ctx, began, victim, app.Instances)
	if err != nil {
		return err
	}
	if err := s.measured(victim+" powered off: time until its instances run on other machines", took, agentLimit, ""); err != nil {
		return err
	}
	gap, err := watch.after(ctx, began, time.Second)
	if err != nil {
		return err
	}
	if err := s.measured(victim+" powered off: longest time in which the app did not answer", gap, vipLimit, ""); err != nil {
		return err
	}
	if err := s.checkInstances(ctx, app.Instances); err != nil {
		return err
	}
	if err := s.bringBack(ctx, victim, false); err != nil {
		return err
	}
	if err := s.settled(ctx); err != nil {
		return err
	}
	_, err = s.run(ctx, "status")
	return err
}

// replaced waits until count instances are ready and none is on the victim.
func (s *Demo) replaced(ctx context.Context, since time.Time, victim string, count int) (time.Duration, error) {
	err := await(ctx, stepTime, func(ctx context.Context) error {
		on, err := s.ready(ctx, s.master(), envTest, count)
		if err == nil && on[victim] > 0 {
			err = fmt.Errorf("%d instances are still on %s", on[victim], victim)
		}
		return err
	})
	return time.Since(since), err
}

// loseVolume takes away the machine that serves the app's volume for good, with its disk. At the
// end a new one takes its place.
func (s *Demo) loseVolume(ctx context.Context) error {
	volume := appName + "-" + envTest
	v, err := s.copied(ctx, volume)
	if err != nil {
		return err
	}
	before, err := s.containers(ctx)
	if err != nil {
		return err
	}
	victim := v.PrimaryName
	s.out.line("%s serves the volume %s; copies are on %s", victim, volume, strings.Join(v.InSyncNames, ", "))
	watch := watchOutage(ctx, volumeLimit, func(ctx context.Context) error {
		p, err := s.user.get(ctx, "/")
		if err == nil {
			err = s.user.checkPage(p, s.note)
		}
		return err
	})
	defer watch.cancel()
	if err := watch.steady(ctx, 5); err != nil {
		return err
	}
	began := time.Now()
	if _, err := s.run(ctx, "lab", "poweroff", victim); err != nil {
		return err
	}
	gap, err := watch.after(ctx, began, 4*time.Second)
	if err != nil {
		return err
	}
	if err := s.measured(victim+" lost: longest time in which the user's notes did not appear", gap, volumeLimit, ""); err != nil {
		return err
	}
	const second = "A second note"
	if _, err := s.user.write(ctx, second, "written without "+victim); err != nil {
		return err
	}
	if err := s.doctorMisses(ctx, victim); err != nil {
		return err
	}
	if err := s.unchanged(ctx, before, s.note, second); err != nil {
		return err
	}
	return s.replaceMaster(ctx, victim, volume)
}

// containers returns the containers of the app in both environments, with their tasks and start times.
func (s *Demo) containers(ctx context.Context) (list []string, err error) {
	for _, env := range []string{envTest, envProd} {
		tasks, err := s.tasks(ctx, s.master(), env)
		if err != nil {
			return nil, err
		}
		for _, t := range tasks {
			list = append(list, fmt.Sprint(t.ID, " ", t.Status.Container, " ", t.Status.StartedAt.UTC()))
		}
	}
	slices.Sort(list)
	return list, nil
}

// unchanged checks that the app runs in the same containers as before, and shows the user's notes.
func (s *Demo) unchanged(ctx context.Context, before []string, notes ...string) error {
	after, err := s.containers(ctx)
	if err != nil {
		return err
	}
	if !slices.Equal(before, after) {
		return fmt.Errorf("the app was restarted: its containers were %q, and are %q", before, after)
	}
	p, err := s.user.get(ctx, "/")
	if err != nil {
		return err
	}
	for _, note := range notes {
		if err := s.user.checkPage(p, note); err != nil {
			return err
		}
	}
	s.out.ok("the notes from before and after the loss are there, and none of the %d containers was restarted", len(after))
	return nil
}

// doctorMisses waits until the doctor reports that a master is missing, and shows its report.
func (s *Demo) doctorMisses(ctx context.Context, master string) error {
	s.out.line("   the doctor reports a master that has been away for some seconds")
	var found doctor.Finding
	err := awaitEvery(ctx, stepTime, time.Second/2, func(ctx context.Context) error {
		report, err := s.api(s.master()).get[doctor.Report](ctx, "/doctor")
		for _, found = range report.Findings {
			if found.Code == doctor.Tolerance && strings.Contains(found.Why, master) {
				return nil
			}
		}
		return errors.Join(err, fmt.Errorf("the doctor does not miss %s: %+v", master, report.Findings))
	})
	if err != nil {
		return err
	}
	// Its exit code is 1 once the machine counts as down.
	if out, err := s.run(ctx, "doctor"); !strings.Contains(out, found.What) {
		return errors.Join(err, fmt.Errorf("'appliance doctor' does not say %q", found.What))
	}
	s.out.ok("the doctor has noticed: %s", found.What)
	return nil
}

// replaceMaster joins a machine with an empty disk under the name of a lost master.
func (s *Demo) replaceMaster(ctx context.Context, lost, volume string) error {
	s.out.line("   as the doctor advises, a new machine with an empty disk joins under the name %s", lost)
	began := time.Now()
	if err := s.lab.Wipe(ctx, lost); err != nil {
		return err
	}
	v, err := s.copied(ctx, volume)
	if err != nil {
		return err
	}
	s.out.ok("the new %s has a copy after %s; %s serves the volume", lost, short(time.Since(began)), v.PrimaryName)
	return s.settled(ctx)
}

// copied waits until all masters have a complete copy of a volume.
func (s *Demo) copied(ctx context.Context, name string) (v api.VolumeView, err error) {
	masters := len(s.cluster.Masters())
	err = await(ctx, stepTime, func(ctx context.Context) error {
		list, err := s.api(s.master()).get[[]api.VolumeView](ctx, "/volumes")
		for _, v = range list {
			if v.Name == name && len(v.InSync) == masters {
				return nil
			}
		}
		return errors.Join(err, fmt.Errorf("%s is not on all masters: %v", name, v.InSyncNames))
	})
	return v, err
}

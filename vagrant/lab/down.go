package lab

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"github.com/vishvananda/netlink"

	"appliance/raft/mounts"
)

// killTime limits the wait for all processes of a lab to end.
const killTime = 30 * time.Second

// Down removes the lab at o.Dir and everything it made: processes, namespaces
// (with links, rules and mounts in them), the host's link, control groups and
// the directory with all disks. It also removes the remains of an Up or Down
// that crashed. Without a lab it does nothing.
func Down(ctx context.Context, o Options) error {
	o, err := o.withDefaults()
	if err != nil {
		return err
	}
	if os.Geteuid() != 0 {
		return errors.New("the lab belongs to root: run this as root")
	}
	if s, err := readState(o.Dir); err == nil {
		o.Name = s.Name
	} else { // somebody has deleted the directory
		for name, dir := range Running() {
			if dir == o.Dir {
				o.Name = name
			}
		}
	}
	marked := isMarked(o.Dir)
	if other := owner(cgroupOf(o.Name)); other != "" && other != o.Dir {
		if !marked {
			return nil // the name is another lab's; there is none at o.Dir
		}
		return fmt.Errorf("the lab's name %s is also that of the lab at %s: remove that one first", o.Name, other)
	}
	if marked {
		unlock, err := lock(o.Dir)
		if err != nil {
			return err
		}
		defer unlock()
	}
	if err := sweep(ctx, o.Dir, o.Name); err != nil {
		return err
	}
	if !marked {
		_ = os.Remove(o.Dir) // succeeds only if it is empty: an Up was killed just after it made it
		return nil
	}
	if err := mounts.DetachBelow(o.Dir); err != nil { // the lab mounts nothing in the host's namespace, but a test may have
		return err
	}
	if err := os.RemoveAll(o.Dir); err != nil {
		return fmt.Errorf("remove the lab's directory: %w", err)
	}
	o.Log.Info("lab is down", "dir", o.Dir)
	return nil
}

// isMarked says whether the directory is a lab's: intact or damaged, or made by
// an Up that was killed during its first save.
func isMarked(dir string) bool {
	for _, name := range []string{stateFile, stateFile + ".new"} {
		if _, err := os.Lstat(filepath.Join(dir, name)); err == nil {
			return true
		}
	}
	return false
}

// owner is the directory of the lab whose processes are in the control group,
// "" if there is none.
func owner(group string) string {
	for _, p := range groupProcesses(group) {
		env, _ := os.ReadFile(fmt.Sprintf("/proc/%d/environ", p.Pid)) // empty if the process has ended
		if !hasEnv(env, envApplet+"="+appletMachine) && !hasEnv(env, envApplet+"="+appletSwitch) {
			continue
		}
		if dir := labOf(env); dir != "" {
			return dir
		}
	}
	return ""
}

// labOf returns the directory of the lab to which a process with this environment belongs.
func labOf(env []byte) string {
	for e := range strings.SplitSeq(string(env), "\x00") {
		if dir, ok := strings.CutPrefix(e, envLab+"="); ok {
			return dir
		}
	}
	return ""
}

// Running returns the directories of the labs that run on this host, by name. Only root
// can see them.
func Running() map[string]string {
	labs := map[string]string{}
	files, _ := filepath.Glob("/proc/[0-9]*/environ") // the pattern is valid
	for _, f := range files {
		env, _ := os.ReadFile(f) // empty if the process has ended
		if !hasEnv(env, envApplet+"="+appletSwitch) {
			continue
		}
		groups, _ := os.ReadFile(filepath.Join(filepath.Dir(f), "cgroup"))
		if name := labGroup.FindSubmatch(groups); name != nil {
			labs[string(name[1])] = labOf(env)
		}
	}
	return labs
}

// labGroup finds a lab's name in cgroup(7) of a process, see cgroupOf.
var labGroup = regexp.MustCompile(`/appliance-([a-z0-9]+)/`)

// sweep ends the lab's processes and removes its link and control groups. It
// does not rely on the state file: processes are found by their environment,
// link and groups by their names.
func sweep(ctx context.Context, dir, name string) error {
	ctx, cancel := context.WithTimeout(ctx, killTime)
	defer cancel()
	group := cgroupOf(name)
	_ = thawAll(group) // a frozen process does not die; without groups nothing is frozen
	if err := killAll(ctx, dir, group); err != nil {
		return err
	}
	h, err := netlink.NewHandle()
	if err != nil {
		return err
	}
	defer h.Close()
	return errors.Join(removeLink(h, hostLink(name)), removeCgroups(group))
}

// settle is the time between the two searches that must find no process. During
// execve a process shows no environment for a moment, and a killed Up may have
// left one in that state.
const settle = 50 * time.Millisecond

func killAll(ctx context.Context, dir, group string) error {
	for quiet := 0; quiet < 2; {
		list := append(findProcesses(dir), groupProcesses(group)...)
		for _, p := range list {
			if err := p.kill(ctx); err != nil {
				return err
			}
		}
		if quiet++; len(list) > 0 {
			quiet = 0
			continue
		}
		time.Sleep(settle)
	}
	return nil
}

func thawAll(group string) error {
	list, err := hierarchies()
	if err != nil {
		return err
	}
	for _, h := range list {
		if !h.controls("freezer") && !h.v2 {
			continue
		}
		machines, _ := filepath.Glob(filepath.Join(h.point, group, "*", "cgroup.procs"))
		for _, file := range machines {
			m := filepath.Base(filepath.Dir(file))
			err = errors.Join(err, freeze(filepath.Join(group, m), false))
		}
	}
	return err
}

package sched

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"appliance/raft/model"
	"appliance/sched/deploy"
)

// refusals returns why each node cannot run one more task.
func (m *matcher) refusals() []model.Refusal {
	out := make([]model.Refusal, 0, len(m.offers))
	for i := range m.offers {
		if r := m.refuse(&m.offers[i]); r.Code != "" {
			out = append(out, r)
		}
	}
	return out
}

// refuse returns why a node cannot run one more task; a zero Code means that it can. It
// checks the causes in the order of nearness.
func (m *matcher) refuse(o *Offer) model.Refusal {
	no := func(code model.RefusalCode, format string, args ...any) model.Refusal {
		return model.Refusal{Node: o.Node.ID, Code: code, Detail: fmt.Sprintf(format, args...)}
	}
	n, want := o.Node, m.Task.Resources
	switch {
	case m.Env == nil:
		return no(model.RefusedEnvironment, "environment %s does not exist", m.App.Env)
	case !m.Env.Selects(n):
		return no(model.RefusedEnvironment, "environment %s needs %s, the node has %s", m.Env.Name, pairs(m.Env.Selector, nil), pairs(m.Env.Selector, n.Attributes))
	case absence(n) != "":
		return no(model.RefusedStatus, "the node is %s", absence(n))
	case n.Drain:
		return no(model.RefusedStatus, "the node is draining")
	}
	for _, r := range m.rules {
		if !r.admits(n) {
			return no(model.RefusedConstraint, "%s", r.why(n))
		}
	}
	switch {
	case len(m.Volumes) > 0:
		return no(model.RefusedVolume, "volume %s is not ready", strings.Join(m.Volumes, ", "))
	case m.elsewhere(n) != nil:
		return no(model.RefusedVolume, "%s", m.whereIs(m.elsewhere(n)))
	case m.Held != "":
		return no(model.RefusedVolume, "%s", m.Held)
	case short(want.CPUs, o.Free.CPUs):
		return no(model.RefusedCPUs, "needs %s cpus, %s free", amount(want.CPUs), amount(o.Free.CPUs))
	case short(want.Memory, o.Free.Memory):
		return no(model.RefusedMemory, "needs %s MiB memory, %s free", amount(want.Memory), amount(o.Free.Memory))
	case short(want.Disk, o.Free.Disk):
		return no(model.RefusedDisk, "needs %s MiB disk, %s free", amount(want.Disk), amount(o.Free.Disk))
	case short(want.GPUs, o.Free.GPUs):
		return no(model.RefusedGPUs, "needs %s gpus, %s free", amount(want.GPUs), amount(o.Free.GPUs))
	}
	if _, why := choosePorts(o, m.Spec, m.Task.ID); why != "" {
		return no(model.RefusedPorts, "%s", why)
	}
	if deploy.InBackoff(m.App, m.now) {
		return no(model.RefusedBackoff, "%d tasks failed in a row, next try at %s", m.App.Failures, m.App.RetryAt.UTC().Format("15:04:05Z"))
	}
	return model.Refusal{}
}

// absence returns the status of a node that is not there to start tasks, "" for one that is.
func absence(n *model.Node) string {
	switch {
	case n.Status != model.NodeReady:
		return string(n.Status)
	case !n.AwayAt.IsZero():
		return "stopped"
	}
	return ""
}

// whereIs describes the place of a local volume.
func (m *matcher) whereIs(v *model.Volume) string {
	return "volume " + v.Name + " is on the disk of " + m.describe(v.Primary)
}

// describe returns the name of a node, and why it takes no tasks.
func (m *matcher) describe(node string) string {
	o := m.offer(node)
	switch {
	case o == nil && m.Idle != "":
		return m.Idle + ", which runs no apps"
	case o == nil || o.Node.Status == model.NodeLeft:
		return "a node that was removed"
	case absence(o.Node) != "":
		return o.Node.Name + ", which is " + absence(o.Node)
	case o.Node.Drain:
		return o.Node.Name + ", which is draining"
	}
	return o.Node.Name
}

// short reports whether there is less free than wanted, with the tolerance of Resources.Fits.
func short(want, free float64) bool {
	return !model.Resources{CPUs: want}.Fits(model.Resources{CPUs: free})
}

// amount formats x with at most three decimals; a negative one as 0.
func amount(x float64) string {
	s := strconv.FormatFloat(max(x, 0), 'f', 3, 64)
	return strings.TrimRight(strings.TrimRight(s, "0"), ".")
}

// pairs formats the selector's keys with their values, or with those in have if that
// is not nil.
func pairs(selector, have map[string]string) string {
	keys := make([]string, 0, len(selector))
	for k := range selector {
		keys = append(keys, k)
	}
	slices.Sort(keys)
	for i, k := range keys {
		v, ok := selector[k], true
		if have != nil {
			v, ok = have[k]
		}
		if keys[i] = k + "=" + v; !ok {
			keys[i] = "no " + k
		}
	}
	if have != nil && len(keys) == 0 {
		return "none"
	}
	return strings.Join(keys, ",")
}

// waiting returns the record for the tasks of one release that could not be placed.
func waiting(rest []Pending, refusals []model.Refusal) model.Waiting {
	w := model.Waiting{App: rest[0].Task.App, Since: rest[0].Task.CreatedAt, Tasks: len(rest), Refusals: sample(refusals)}
	for _, p := range rest {
		if p.Task.CreatedAt.Before(w.Since) {
			w.Since = p.Task.CreatedAt
		}
	}
	return w
}

// sample returns at most MaxRefusals, some of every code.
func sample(all []model.Refusal) []model.Refusal {
	if len(all) <= MaxRefusals {
		return all
	}
	byCode := map[model.RefusalCode]int{}
	for _, r := range all {
		byCode[r.Code]++
	}
	each := MaxRefusals / len(byCode)
	kept := map[model.RefusalCode]int{}
	out := make([]model.Refusal, 0, MaxRefusals)
	for _, r := range all {
		if kept[r.Code] < each {
			kept[r.Code]++
			out = append(out, r)
		}
	}
	return out
}

// mergeWaiting merges the records of each app into one: during a rolling deployment
// tasks of two releases may wait. It keeps the refusals of the newer one.
func mergeWaiting(all []model.Waiting) []model.Waiting {
	var out []model.Waiting
	at := map[string]int{}
	for _, w := range all {
		i, seen := at[w.App]
		if !seen {
			at[w.App] = len(out)
			out = append(out, w)
			continue
		}
		w.Tasks += out[i].Tasks
		if out[i].Since.Before(w.Since) {
			w.Since = out[i].Since
		}
		out[i] = w
	}
	return out
}

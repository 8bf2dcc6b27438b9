package marathon

import (
	"bytes"
	"context"
	"encoding/json"
	"maps"
	"net/http"
	"reflect"
	"slices"
	"strings"

	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/state"
	"appliance/sched"
)

// change is the validated change of an app by one document.
type change struct {
	spec   *model.AppSpec
	app    *model.App // before; nil if it is new
	digest string
	scale  bool // only the number of instances differs

	deployment string // its id, set by toCommand
}

// prepare validates a document for the app with the given id, or with the document's own
// if that is empty. Unless replace is set, fields that it does not contain keep their
// values. Nothing is committed.
func (c *call) prepare(doc map[string]any, id string, replace bool) (*change, error) {
	if id == "" {
		s, _ := doc["id"].(string)
		if s == "" {
			return nil, invalid("Object is not valid", []detail{{"/id", []string{"error.path.missing"}}})
		}
		id = c.resolve(s)
	}
	ch := &change{app: state.Apps.Get(c.snap, id)}
	var old *model.Release
	if ch.app != nil {
		old = c.release(ch.app)
	}
	merged := doc
	if old != nil {
		current := c.current(ch.app, old)
		if merged = restore(doc, current); !replace {
			merged = merge(current, merged)
		}
	}
	if _, ok := merged["id"]; !ok {
		merged = maps.Clone(merged)
		merged["id"] = id
	}
	spec, details := parse(merged, id)
	if len(details) > 0 {
		return nil, invalid("Object is not valid", details)
	}
	if err := c.environment(id); err != nil {
		return nil, err
	}
	var before *model.AppSpec
	if old != nil {
		before = &old.Spec
		keepUnchanged(spec, before.Settled())
		spec.Routes = before.Routes
		ch.scale = sameButSize(spec, before.Settled())
		spec.Routes = nil
	}
	if err := sched.Validate(spec); err != nil { // also limits the labels
		return nil, err
	}
	read := readLabels(spec, accepted(spec, before)...)
	if !ch.scale {
		if err := c.publish(spec, before, &read); err != nil {
			return nil, err
		}
		if err := sched.Validate(spec); err != nil {
			return nil, err
		}
	}
	c.warn(id, append(sizeWarnings(merged), read.Warnings...))
	ch.spec = spec
	if c.Admit != nil && !ch.scale {
		ctx, cancel := context.WithTimeout(c.r.Context(), writeTimeout)
		defer cancel()
		digest, err := c.Admit(ctx, spec)
		if err != nil {
			return nil, err
		}
		ch.digest = digest
	}
	return ch, nil
}

// environment refuses an id without an existing environment.
func (c *call) environment(id string) error {
	env, name := model.SplitAppID(id)
	if state.Environments.Get(c.snap, env) != nil || name == "" {
		return nil // Validate checks the form of the id
	}
	var known []string
	for e := range state.Environments.All(c.snap) {
		known = append(known, e.Name)
	}
	return invalid("Object is not valid", []detail{{"/id", []string{
		"there is no environment " + env + "; the first part of an id names one of: " + strings.Join(known, ", ")}}})
}

// current returns the document for the current desired state of an app.
func (c *call) current(a *model.App, rel *model.Release) map[string]any {
	doc := definition(rel)
	doc["instances"] = json.Number(jsonInt(a.Instances))
	return doc
}

func jsonInt(n int) string { b, _ := json.Marshal(n); return string(b) }

// alternatives are groups of fields that mean the same: a new one replaces the others.
var alternatives = [][]string{{"cmd", "args"}, {"ports", "portDefinitions"}, {"uris", "fetch"}}

// merge returns old with the fields of doc.
func merge(old, doc map[string]any) map[string]any {
	out := maps.Clone(old)
	for _, group := range alternatives {
		for _, k := range group {
			if doc[k] != nil {
				for _, other := range group {
					delete(out, other)
				}
			}
		}
	}
	maps.Copy(out, doc)
	return out
}

// keepUnchanged is a three-way merge: fields that the document does not change keep their
// exact values, including those that Marathon documents cannot express, such as priority.
// For routes see keepRoutes.
func keepUnchanged(spec, old *model.AppSpec) {
	base, faults := parse(definition(&model.Release{App: old.ID, Spec: *old}), old.ID)
	if len(faults) > 0 {
		return // it was not created by this API, and has something that this API refuses
	}
	options := *spec.ContainerOptions()
	keepFields(&options, base.ContainerOptions(), old.ContainerOptions())
	keepFields(spec, base, old, "Instances", "Marathon", "Volumes")
	for i, m := range spec.Volumes { // one by one: a document cannot say that a volume is local, or how large
		if at := slices.IndexFunc(old.Volumes, func(o model.VolumeMount) bool { return o.Path == m.Path }); at >= 0 && slices.Contains(base.Volumes, m) {
			spec.Volumes[i] = old.Volumes[at]
		}
	}
	if spec.Container != old.Container {
		spec.Container = &options
		if reflect.ValueOf(options).IsZero() {
			spec.Container = nil
		}
	}
}

// keepFields gives the fields of a struct that are as in base the values of old.
func keepFields[T any](next, base, old *T, except ...string) {
	to, from, was := reflect.ValueOf(next).Elem(), reflect.ValueOf(base).Elem(), reflect.ValueOf(old).Elem()
	for i := range to.NumField() {
		if slices.Contains(except, to.Type().Field(i).Name) {
			continue
		}
		if sameJSON(to.Field(i).Interface(), from.Field(i).Interface()) {
			to.Field(i).Set(was.Field(i))
		}
	}
}

// sameButSize reports whether two specs are the same except for the number of
// instances.
func sameButSize(a, b *model.AppSpec) bool {
	x, y := *a, *b
	x.Instances, y.Instances = 0, 0
	x.Marathon, y.Marathon = nil, nil
	return sameJSON(x, y)
}

func sameJSON(a, b any) bool {
	p, errA := json.Marshal(a)
	q, errB := json.Marshal(b)
	if errA != nil || errB != nil {
		return false
	}
	if bytes.Equal(p, q) {
		return true
	}
	empty := func(raw []byte) bool { return string(raw) == "null" || string(raw) == "{}" || string(raw) == "[]" }
	return empty(p) && empty(q)
}

// toCommand returns the command for a change. It is refused if the app has changed since prepare.
func (c *call) toCommand(ch *change) command.Command {
	if ch.scale {
		d := c.newDeployment("scale")
		ch.deployment = d.ID
		return &command.ScaleApp{App: ch.app.ID, Instances: ch.spec.Instances, Deployment: d}
	}
	d := c.newDeployment("deploy")
	ch.deployment = d.ID
	cmd := &command.CreateRelease{
		Release:   model.Release{App: ch.spec.ID, Spec: *ch.spec, Digest: ch.digest, CreatedAt: c.now},
		Instances: ch.spec.Instances, Deployment: d, MustNotExist: ch.app == nil,
	}
	if ch.app != nil {
		cmd.IfModified = ch.app.ModifyIndex
	}
	return cmd
}

// commit commits changes in one log entry, and returns the id of the first deployment. It supersedes a running
// deployment only with force. A change is refused if somebody else has changed its app meanwhile, but repeated
// if that was the scheduler, which ends deployments and counts failures.
func (c *call) commit(force bool, changes ...*change) (string, error) {
	const attempts = 3
	if len(changes) == 0 {
		return c.NewID(), nil
	}
	for _, ch := range changes {
		if ch.app != nil && ch.app.Deployment != "" && !force {
			return "", locked(ch.app.Deployment)
		}
	}
	var refusal error
	for attempt, left := 1, changes; len(left) > 0; attempt++ {
		var commands []command.Command
		for _, ch := range left {
			commands = append(commands, c.toCommand(ch))
		}
		results, err := c.proposeEach(commands)
		if err != nil {
			return "", err
		}
		var again []*change
		for i, res := range results {
			switch {
			case res.Err == nil:
			case res.Err.Code == model.CodeConflict && attempt < attempts && left[i].followScheduler(c.Store.Snapshot()):
				again = append(again, left[i])
			case refusal == nil:
				refusal = res.Err
			}
		}
		left = again
	}
	return changes[0].deployment, refusal
}

// followScheduler bases the change on the app in snap, if only the scheduler has changed that, and reports whether it has.
func (ch *change) followScheduler(snap *state.Snapshot) bool {
	was, now := ch.app, state.Apps.Get(snap, ch.spec.ID)
	if was == nil || now == nil || now.ModifyIndex == was.ModifyIndex || now.CreateIndex != was.CreateIndex ||
		now.Release != was.Release || now.Instances != was.Instances || now.Deployment != "" && now.Deployment != was.Deployment {
		return false
	}
	ch.app = now
	return true
}

// commitAll commits several changes, and replies with the first deployment.
func (c *call) commitAll(changes []*change) error {
	first, err := c.commit(c.flag("force"), changes...)
	if err != nil {
		return err
	}
	return c.replyDeployment(http.StatusOK, first)
}

// proposeEach proposes commands in one log entry, and returns the result of each.
func (c *call) proposeEach(commands []command.Command) (each []command.Result, err error) {
	if len(commands) == 1 { // the audit log names what a single command changes
		res, err := c.propose(commands[0])
		if res.Err != nil {
			err = nil
		}
		return []command.Result{res}, err
	}
	batch, err := command.NewBatch(commands...)
	if err != nil {
		return nil, err
	}
	res, err := c.propose(batch)
	if err == nil {
		err = res.Decode(&each)
	}
	return each, err
}

// proposeAll proposes commands in one log entry, and returns the first refusal.
func (c *call) proposeAll(commands []command.Command) error {
	if len(commands) == 0 {
		return nil
	}
	results, err := c.proposeEach(commands)
	for _, res := range results {
		if res.Err != nil {
			return res.Err
		}
	}
	return err
}

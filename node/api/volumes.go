package api

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"appliance/nfs/store"
	"appliance/node/doctor"
	"appliance/node/shell"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/raft/state"
)

// Volumes makes volumes.
type Volumes interface {
	// Create makes an empty one with the settings of v. It fails if the name is taken.
	Create(ctx context.Context, v model.Volume) error
	// Clone makes the volume to, of an environment or of none, from what from has at one moment. Only masters can.
	Clone(ctx context.Context, from, to, env string) error
	// Replace is Clone to a volume that exists, and keeps its settings.
	Replace(ctx context.Context, from, to string) error
	// HasCopy returns an error unless a master answers and has data of a volume, which may be outdated.
	HasCopy(ctx context.Context, vol *model.Volume, node string) error
	// ReachedByUsers reports whether all running nodes with tasks that mount a volume can connect to a master.
	ReachedByUsers(master string, vol *model.Volume) bool
	// FirstWithSpace returns the first of one or more masters whose disk works and has enough space, or else the one with most.
	FirstWithSpace(ctx context.Context, masters []string) string
	// Status returns what the primaries know about their volumes, by identity.
	Status(ctx context.Context) map[string]model.VolumeStatus
	// Snapshot is Clone to a volume with the same settings, whose name it returns.
	Snapshot(ctx context.Context, of string) (string, error)
	// Files answers a request of shell.Run for an action on the volume's files.
	Files(w http.ResponseWriter, r *http.Request, vol *model.Volume, do shell.Action) error
}

// State is "ok", or says for people what is wrong with a volume. It needs the VolumeStatus.
func (v VolumeView) State() string {
	switch {
	case v.Removed:
		return "unavailable: its node was removed"
	case !v.Alive:
		return "unavailable: " + v.PrimaryName + " is down"
	case v.Failed != "":
		return "unavailable: " + v.Failed
	case v.UsedBytes == nil && !v.Local:
		return "unknown: " + v.PrimaryName + " has not reported it"
	}
	text := "ok"
	if full, figures := doctor.QuotaOf(v.Volume, v.VolumeStatus).State(); full != "" {
		text = full + ": " + figures
	}
	if there := len(v.InSync) - len(v.Away); there < len(v.Members) {
		text += fmt.Sprintf(", %d of %d copies", there, len(v.Members))
	}
	if len(v.Away) > 0 {
		text += " (away: " + strings.Join(v.Away, ", ") + ")"
	}
	return text
}

// NewVolume is the body of POST /volumes.
type NewVolume struct {
	Name     string `json:"name"`
	Env      string `json:"env,omitempty"`      // the only environment whose nodes may mount it; "": all that are not confined
	MaxBytes uint64 `json:"maxBytes,omitempty"` // 0: no limit
	UID      uint32 `json:"uid,omitempty"`      // of the root directory, like the next two
	GID      uint32 `json:"gid,omitempty"`
	Mode     uint32 `json:"mode,omitempty"` // 0: 0777
}

// ResizeVolume is the body of POST /volumes/resize.
type ResizeVolume struct {
	Name     string `json:"name"`
	MaxBytes uint64 `json:"maxBytes"` // 0: no limit
}

// VolumeResized is its response.
type VolumeResized struct {
	ResizeVolume
	Note string `json:"note,omitempty"` // if the volume is known to exceed the new limit
}

// CloneVolume is the body of POST /volumes/clone.
type CloneVolume struct {
	From    string `json:"from"`
	To      string `json:"to"`                // "": a snapshot, whose name is in the answer
	Replace bool   `json:"replace,omitempty"` // To exists, and its data is deleted
	Env     string `json:"env,omitempty"`     // see NewVolume; not for a snapshot, nor with Replace
}

// checkVolumeEnv returns an error unless a new volume can be of an environment; "" is none.
func checkVolumeEnv(snap *state.Snapshot, env string) error {
	if env != "" && state.Environments.Get(snap, env) == nil {
		return model.Errorf(model.CodeNotFound, "environment %s does not exist", env).Try("list them with: appliance env")
	}
	return nil
}

func checkVolumeName(name string) error {
	if !model.ValidVolumeName(name) {
		return model.Errorf(model.CodeInvalid, "%q cannot be the name of a volume", name).Try("use up to 63 of a-z, A-Z, 0-9, _ . -, with a letter or digit first")
	}
	return nil
}

func (s *Server) volumeRoutes() {
	s.get("/volumes", s.volumes)
	s.operate("/volumes", s.createVolume)
	s.operate("/volumes/resize", s.resizeVolume)
	s.operate("/volumes/move", s.moveVolume)
	s.operateRaw("DELETE", "/volumes/{name}", s.removeVolume)
	s.raw("POST", "/volumes/{name}/files/{do}", operator, s.volumeFiles)
	s.raw("POST", "/volumes/clone", operator, s.cloneVolume)
}

func (s *Server) cloneVolume(w http.ResponseWriter, r *http.Request) error {
	if s.Pass != nil {
		return model.Errorf(model.CodeDenied, "an agent cannot copy volumes").Because("only masters have them").Try("run it on a master")
	}
	in := new(CloneVolume)
	if err := strict(http.MaxBytesReader(w, r.Body, maxBody), in); err != nil {
		return model.Errorf(model.CodeInvalid, "the request is not valid").Because("%v", err)
	}
	if err := checkVolumeName(in.To); err != nil && (in.To != "" || in.Replace) {
		return err
	}
	if in.Env != "" && (in.To == "" || in.Replace) {
		return model.Errorf(model.CodeInvalid, "a snapshot or restore does not change the environment").Try("leave env out, or name a new volume")
	}
	if err := s.Cluster.Sync(r.Context()); err != nil {
		return err
	}
	if err := checkVolumeEnv(s.Store.Snapshot(), in.Env); err != nil {
		return err
	}
	inSteps(w, r, func(ctx context.Context, report func(string)) (_ any, err error) {
		if in.Replace {
			s.awaitStopped(ctx, in.To)
		}
		began := time.Now()
		switch {
		case in.Replace:
			err = s.Volumes.Replace(ctx, in.From, in.To)
		case in.To == "":
			in.To, err = s.Volumes.Snapshot(ctx, in.From)
		default:
			err = s.Volumes.Clone(ctx, in.From, in.To, in.Env)
		}
		if err == nil {
			s.awaitRestored(ctx, began, report, in.To)
		}
		return in, err
	})
	return nil
}

// awaitRestored waits until other masters have the volumes that this one has made since began, for a few times as long as that
// took. It reports those without a second copy, and those that exceed their limit.
func (s *Server) awaitRestored(ctx context.Context, began time.Time, report func(string), names ...string) {
	until := time.Now().Add(writeTimeout + 3*time.Since(began))
	for _, name := range names {
		if !s.awaitSecondCopy(ctx, name, time.Until(until), report) {
			report("only one master has " + name + " so far; appliance volumes shows when others have it, too")
		}
	}
	s.reportExcess(ctx, report, names)
}

// reportExcess reports those of some new volumes that exceed their limit. It waits up to moveTime in all for their status.
func (s *Server) reportExcess(ctx context.Context, report func(string), names []string) {
	ctx, cancel := context.WithTimeout(ctx, moveTime)
	defer cancel()
	var all map[string]model.VolumeStatus
	for _, name := range names {
		vol := state.Volumes.Get(s.Store.Snapshot(), name)
		if vol == nil || vol.MaxBytes == 0 {
			continue
		}
		status, known := all[vol.Identity()]
		for !known && sleep.For(ctx, askEvery) == nil { // its master may not have opened it yet
			all = s.Volumes.Status(ctx)
			status, known = all[vol.Identity()]
		}
		if note := excess(&ResizeVolume{Name: name, MaxBytes: vol.MaxBytes}, status); note != "" {
			report(note)
		}
	}
}

// awaitSecondCopy waits until a new volume outlives the loss of its master, since its original may be deleted next. It
// returns false if that takes longer than limit. With one master there is nothing to wait for.
func (s *Server) awaitSecondCopy(ctx context.Context, name string, limit time.Duration, report func(string)) bool {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	waiting := sync.OnceFunc(func() { report(name + " can be used; waiting until a second master has it") })
	for {
		snap := s.Store.Snapshot()
		vol := state.Volumes.Get(snap, name)
		if vol == nil || len(vol.InSync) > 1 {
			return true
		}
		others := slices.DeleteFunc(slices.Collect(state.Masters(snap)), func(n *model.Node) bool { return n.ID == vol.Primary })
		if !slices.ContainsFunc(others, func(n *model.Node) bool { return s.Cluster.Alive(n.ID) }) {
			return len(others) == 0
		}
		if waiting(); snap.Wait(ctx, state.Volumes.Name) != nil {
			return false
		}
	}
}

// volumeFiles lists or copies files of a volume. It needs an operator, as everything that reads volumes as a whole.
func (s *Server) volumeFiles(w http.ResponseWriter, r *http.Request) error {
	if err := requireEncrypted(r); err != nil {
		return err
	}
	if s.Pass != nil {
		return model.Errorf(model.CodeDenied, "an agent cannot read volumes").Because("only masters may").Try("run it on a master")
	}
	ctx, cancel := context.WithTimeout(r.Context(), writeTimeout)
	defer cancel()
	if err := s.Cluster.Sync(ctx); err != nil {
		return err
	}
	name, do := r.PathValue("name"), shell.Action(r.PathValue("do"))
	vol := state.Volumes.Get(s.Store.Snapshot(), name)
	if vol == nil {
		return model.UnknownVolume(name)
	}
	what := map[shell.Action]string{shell.ActionList: "", shell.ActionPack: "a copy of files out of it was requested", shell.ActionUnpack: "a copy of files into it was requested"}
	text, ok := what[do]
	if !ok {
		return model.Errorf(model.CodeInvalid, "%q is no action on files", do)
	}
	if text != "" { // for the audit log, too
		event := &command.RecordEvent{Event: model.Event{At: time.Now().UTC(), Kind: "volume", Subject: name, Text: text}}
		if _, err := command.Do(ctx, s.Proposer, event); err != nil {
			return err
		}
	}
	return s.Volumes.Files(w, r, vol, do)
}

func (s *Server) createVolume(ctx context.Context, in *NewVolume) (any, error) {
	if err := checkVolumeName(in.Name); err != nil {
		return nil, err
	}
	snap := s.Store.Snapshot()
	if state.Volumes.Get(snap, in.Name) != nil {
		return nil, model.Errorf(model.CodeConflict, "a volume is called %s already", in.Name).Try("see it with: appliance volumes")
	}
	if err := checkVolumeEnv(snap, in.Env); err != nil {
		return nil, err
	}
	if err := s.Volumes.Create(ctx, model.Volume{Name: in.Name, Env: in.Env, MaxBytes: in.MaxBytes, UID: in.UID, GID: in.GID, Mode: in.Mode}); err != nil {
		return nil, err
	}
	return in, nil
}

// checkAppSizes refuses a limit that the next instance of an app would replace with the size in its app file.
func checkAppSizes(snap *state.Snapshot, in *ResizeVolume) error {
	tasks := slices.DeleteFunc(slices.Collect(state.Tasks.All(snap)), func(t *model.Task) bool { return !t.Live() })
	for a := range state.Apps.All(snap) { // the first instance of each, which it may not have at the moment
		tasks = append(tasks, &model.Task{App: a.ID, Release: a.Release})
	}
	for _, t := range tasks {
		for _, c := range command.Claims(snap, t) {
			if c.Volume == in.Name && !c.ReadOnly && in.MaxBytes < uint64(c.Size)<<20 {
				return model.Errorf(model.CodeConflict, "volume %s cannot have this limit", in.Name).
					Because("%s has size: %d for it, and its next instance would set that again", t.App, c.Size).
					Try("change or remove size in the app file, deploy that, and repeat this command")
			}
		}
	}
	return nil
}

func (s *Server) resizeVolume(ctx context.Context, in *ResizeVolume) (any, error) {
	snap := s.Store.Snapshot()
	vol := state.Volumes.Get(snap, in.Name)
	if vol == nil {
		return nil, model.UnknownVolume(in.Name)
	}
	if err := checkAppSizes(snap, in); err != nil && !vol.Local { // the command refuses those, and says why
		return nil, err
	}
	_, err := command.Do(ctx, s.Proposer, command.NewResizeVolume(snap, vol, in.MaxBytes, time.Now().UTC()))
	out := VolumeResized{ResizeVolume: *in}
	if err == nil && in.MaxBytes > 0 && s.Volumes != nil {
		out.Note = excess(in, s.Volumes.Status(ctx)[vol.Identity()])
	}
	return out, err
}

// excess says what a volume has beyond a new limit, if anything.
func excess(in *ResizeVolume, s model.VolumeStatus) string {
	maxFiles := store.FileLimit(in.MaxBytes) // s may still have the old limit
	switch {
	case s.UsedBytes != nil && *s.UsedBytes > in.MaxBytes:
		return fmt.Sprintf("%s already uses %d MiB, more than its limit: it cannot grow until files are deleted", in.Name, (*s.UsedBytes+1<<20-1)>>20)
	case s.Files > maxFiles:
		return fmt.Sprintf("%s already has %d files, and its limit allows %d: none can be created until files are deleted", in.Name, s.Files, maxFiles)
	}
	return ""
}

package volumes

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"appliance/node/doctor"
	"appliance/raft/durable"
	"appliance/raft/model"
	"appliance/raft/state"
	"appliance/raft/wire"
)

// mark is an empty file, which says that this node has had the data of a volume. It is not below the directory of
// volumes, which may be on a disk of its own. The cluster's state does not tell a new volume from a lost one.
func (v *Service) mark(identity string) string { return filepath.Join(v.Node.Dir("served"), identity) }

// had reports whether an app may have written to a volume on this node.
func (v *Service) had(identity string) bool {
	_, err := os.Stat(v.mark(identity))
	return !errors.Is(err, os.ErrNotExist)
}

// remember must be called before apps can use a volume. If it fails, the next call tries again: on a full disk, the volume
// is needed to delete files.
func (v *Service) remember(identity string) {
	if v.had(identity) {
		return
	}
	if err := errors.Join(os.MkdirAll(filepath.Dir(v.mark(identity)), 0o700), durable.Write(v.mark(identity), nil), durable.SyncDir(v.Node.Data)); err != nil {
		v.Log.Warn("cannot record that this node has a volume; see whether the disk has space", "volume", identity, "err", err)
	}
}

// forget is called for a volume that was removed.
func (v *Service) forget(identity string) error {
	v.failures.Delete(identity)
	v.replaced.Delete(identity)
	v.terms.Delete(identity)
	v.warned.Delete(identity)
	return os.RemoveAll(v.mark(identity))
}

// gone is the error for a volume whose directory is missing.
func (v *Service) gone(vol *model.Volume) error {
	return model.Errorf(model.CodeUnavailable, "its data is gone").Because("%s is missing", filepath.Join(v.Node.Dir("volumes"), vol.Identity())).
		Try("mount its disk or put the directory back; or %s", waysBack(vol))
}

// explainOpen gets the result of opening a volume. An error that is not the kernel's is about what the files contain, and
// a restart would not help.
func explainOpen(vol *model.Volume, err error) error {
	if err == nil || errors.As(err, new(syscall.Errno)) {
		return err
	}
	return model.Errorf(model.CodeUnavailable, "its data cannot be used").Because("%v", err).Try("%s", waysBack(vol))
}

// waysBack says what to do without the primary's data; what loses least comes first.
func waysBack(vol *model.Volume) string {
	var ways []string
	if len(vol.InSync) > 1 {
		ways = append(ways, "start or repair another master that is in sync: appliance volumes")
	}
	if len(vol.Members) > 1 {
		ways = append(ways, "continue with the older copy of another master: appliance volumes move "+vol.Name+" MASTER --accept-risk=lose-writes")
	}
	return strings.Join(append(ways, "use a backup: appliance backup restore REPOSITORY --volume "+vol.Name,
		"give the data up: scale its apps to 0, then appliance volumes rm "+vol.Name), "; or ")
}

// noteFailure records the result of an attempt to serve a volume.
func (v *Service) noteFailure(identity string, err error) {
	if err == nil {
		v.failures.Delete(identity)
	} else {
		v.failures.Store(identity, err)
	}
}

// failure returns why this master cannot serve a volume whose primary it is, and what to do. It does not wait for
// the disk.
func (v *Service) failure(identity string) (why, fix string) {
	err := v.server.Err(identity)
	if last, ok := v.failures.Load(identity); ok && err == nil {
		err = last.(error)
	}
	var known *model.Error
	switch {
	case err == nil:
		return v.delay(identity)
	case errors.As(err, &known):
		return known.What + ": " + known.Why, known.Fix
	}
	return err.Error(), "see whether the disk works and has space: dmesg, df; then: systemctl restart appliance"
}

// delay is failure for a volume that is not served because its worker waits.
func (v *Service) delay(identity string) (why, fix string) {
	w, ok := v.workers.Load(identity)
	if !ok || v.server.Serves(identity) {
		return "", ""
	}
	if since := w.(*worker).busy.Load(); since == nil || time.Since(*since) < openTime {
		return "", ""
	}
	return fmt.Sprintf("it takes more than %s to open it", openTime),
		"wait if it has very many files; otherwise see whether the masters have a leader (appliance status), and whether the disk works (dmesg, df)"
}

// wasReplaced reports whether other masters know of a later primary of a volume. With a full disk this one cannot store that.
func (v *Service) wasReplaced(vol *model.Volume) bool {
	over, ok := v.replaced.Load(vol.Identity())
	return ok && over == vol.Term || v.newestTerm(vol).Number > vol.Term
}

// faults returns the volumes that this master should serve, but cannot.
func (v *Service) faults(snap *state.Snapshot) (out []doctor.VolumeFault) {
	for vol := range served(snap) {
		if vol.Primary != v.Node.ID || v.wasReplaced(vol) {
			v.failures.Delete(vol.Identity())
		} else if why, fix := v.failure(vol.Identity()); why != "" {
			out = append(out, doctor.VolumeFault{Name: vol.Name, Why: why, Fix: fix})
		}
	}
	return out
}

// Faults returns what faults has found last.
func (v *Service) Faults() []doctor.VolumeFault {
	if last := v.faulty.Load(); last != nil {
		return *last
	}
	return nil
}

// DiskFault says why the disk of this master's volumes hangs or fails; "" if it works, or is only full. It does not block.
func (v *Service) DiskFault() string {
	if err := v.server.DiskFault(); err != nil {
		return err.Error()
	}
	return ""
}

// PathStatus is the path of ServeStatus on every node.
const PathStatus = "/rpc/volume/status"

const (
	maxStatus = 4 << 20 // limits its response, in bytes
	maxAsked  = 64      // nodes at a time
)

// reported returns the volumes that have a status: all but plain directories, whose use is not known without reading them.
func reported(snap *state.Snapshot) iter.Seq[*model.Volume] {
	return volumesThat(snap, func(vol *model.Volume) bool { return !vol.Local || sized(vol) })
}

// ServeStatus responds with ownStatus.
func (v *Service) ServeStatus(w http.ResponseWriter, _ *http.Request) {
	_ = json.NewEncoder(w).Encode(v.ownStatus()) // the caller notices a truncated one
}

// ownStatus returns the status of the volumes whose primary this node is, by identity. It may wait for the disk.
func (v *Service) ownStatus() map[string]model.VolumeStatus {
	out := map[string]model.VolumeStatus{}
	for vol := range reported(v.Store.Snapshot()) {
		if vol.Primary != v.Node.ID || v.wasReplaced(vol) {
			continue
		}
		if vol.Local {
			out[vol.Identity()] = v.sizedStatus(vol)
		} else if why, _ := v.failure(vol.Identity()); why != "" { // then Stats may hang
			out[vol.Identity()] = model.VolumeStatus{Failed: why}
		} else if s, err := v.server.Stats(vol.Identity()); err == nil {
			out[vol.Identity()] = model.VolumeStatus{Failed: s.Failed, UsedBytes: &s.Bytes, Files: max(s.Inodes, s.MaxFiles-s.FreeFiles), MaxFiles: s.MaxFiles}
		}
	}
	return out
}

// Status asks the primaries for the status of their volumes, by identity. Those of nodes that do not respond in
// time, or are of an older release, are missing.
func (v *Service) Status(ctx context.Context) map[string]model.VolumeStatus {
	snap := v.Store.Snapshot()
	out, asked := map[string]model.VolumeStatus{}, map[string]bool{}
	var mu sync.Mutex
	var all errgroup.Group
	all.SetLimit(maxAsked)
	for vol := range reported(snap) {
		n := state.Nodes.Get(snap, vol.Primary)
		if n == nil || asked[n.ID] || !v.Alive(n.ID) {
			continue
		}
		asked[n.ID] = true
		all.Go(func() error {
			var got map[string]model.VolumeStatus
			raw, _, err := v.fetch(ctx, "https://"+wire.WithPort(n.Addr)+PathStatus, maxStatus)
			if err == nil {
				err = json.Unmarshal(raw, &got)
			}
			if err != nil {
				return fmt.Errorf("%s: %w", n.Name, err)
			}
			mu.Lock()
			defer mu.Unlock()
			maps.Copy(out, got)
			return nil
		})
	}
	if err := all.Wait(); err != nil {
		v.Log.Debug("the status of volumes is not known", "err", err)
	}
	return out
}

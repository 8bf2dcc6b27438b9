package volumes

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"appliance/nfs/store"
	"appliance/node/doctor"
	"appliance/raft/sleep"
	"appliance/raft/state"
	"appliance/raft/wire"
)

// damageEvery is how often the volumes' damaged files are queried.
const damageEvery = 10 * time.Second

// watchDamage queries them until ctx ends.
func (v *Service) watchDamage(ctx context.Context) error {
	for ctx.Err() == nil {
		var found []doctor.Damage
		for _, d := range v.server.Damaged() {
			found = append(found, doctor.Damage(d))
		}
		v.damage.Store(&found)
		sleep.For(ctx, damageEvery)
	}
	return nil
}

// Damaged returns the result of the last query. The watchdogs must not query
// the volumes themselves: a volume answers only when its disk does.
func (v *Service) Damaged() []doctor.Damage {
	if last := v.damage.Load(); last != nil {
		return *last
	}
	return nil
}

// scrubEvery is the interval in which all data of volumes is read to find damage.
const scrubEvery = 24 * time.Hour

// scrub has the volumes that this node serves checked until ctx ends.
func (v *Service) scrub(ctx context.Context) error {
	for sleep.For(ctx, scrubEvery) == nil {
		for _, id := range v.server.Serving() {
			if err := v.server.Scrub(ctx, id); err != nil && ctx.Err() == nil {
				v.Log.Info("the check of a volume did not end", "volume", id, "err", err)
			}
		}
	}
	return nil
}

// PathBlock is the path of ServeBlock on every master.
const PathBlock = "/rpc/volume/block"

// maxBlock limits the answer, in bytes.
const maxBlock = 64 << 10

// block implements server.Options.Block: it asks the masters with a complete copy.
func (v *Service) block(identity string, ino store.Ino, block uint64) (data []byte, err error) {
	snap := v.Store.Snapshot()
	vol := identified(snap, identity)
	if vol == nil {
		return nil, errors.New("the volume was removed")
	}
	err = errors.New("no other master has a complete copy")
	query := url.Values{"id": {identity}, "ino": {strconv.FormatUint(uint64(ino), 10)}, "block": {strconv.FormatUint(block, 10)}}
	for _, id := range others(vol.InSync, v.Node.ID) {
		n := state.Nodes.Get(snap, id)
		if n == nil || !v.Alive(id) {
			continue
		}
		if data, _, err = v.fetch(context.Background(), "https://"+wire.WithPort(n.Addr)+PathBlock+"?"+query.Encode(), maxBlock); err == nil {
			return data, nil
		}
	}
	return nil, err
}

// fetch returns at most limit bytes of another master's response.
func (v *Service) fetch(ctx context.Context, address string, limit int64) ([]byte, http.Header, error) {
	ctx, cancel := context.WithTimeout(ctx, positionTime)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, address, nil)
	if err != nil {
		return nil, nil, err
	}
	resp, err := v.Dialer.Client().Do(req)
	if err != nil {
		return nil, nil, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return nil, nil, fmt.Errorf("it answers %s", resp.Status)
	}
	body, err := io.ReadAll(io.LimitReader(resp.Body, limit))
	return body, resp.Header, err
}

// ServeBlock answers block.
func (v *Service) ServeBlock(w http.ResponseWriter, r *http.Request) {
	q := r.URL.Query()
	ino, err := strconv.ParseUint(q.Get("ino"), 10, 64)
	block, berr := strconv.ParseUint(q.Get("block"), 10, 64)
	if errors.Join(err, berr) != nil {
		http.Error(w, "which block?", http.StatusBadRequest)
		return
	}
	data, err := v.server.Block(q.Get("id"), store.Ino(ino), block)
	if err != nil {
		http.Error(w, err.Error(), http.StatusNotFound)
		return
	}
	_, _ = w.Write(data) // the other side checks it
}

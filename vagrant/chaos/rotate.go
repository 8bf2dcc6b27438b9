package chaos

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"

	"appliance/node/api"
	"appliance/raft/model"
)

const keysRule = "key rotations complete, and no secret is lost"

// chaosSecret must be encrypted again by each rotation.
const chaosSecret = `{"name":"chaos","value":"c2VjcmV0"}`

// rotate starts the rotation of the CA and of the keys for gossip and secrets, and
// records the old keys.
func (r *run) rotate(ctx context.Context) (Active, error) {
	n := r.anyMaster()
	if _, _, err := n.do(ctx, http.MethodPost, api.Prefix+"/secrets", chaosSecret); err != nil {
		return Active{}, err
	}
	for _, ring := range model.RingNames {
		trust, err := n.get[api.Trust](ctx, api.Prefix+"/trust")
		if err != nil {
			return Active{}, err
		}
		view := trust.Rings[slices.IndexFunc(trust.Rings, func(v api.RingView) bool { return v.Name == ring })]
		if view.Phase != "" {
			return Active{}, fmt.Errorf("a rotation of %s is in progress", ring)
		}
		body, err := json.Marshal(api.TrustRequest{Ring: ring, Step: "begin"})
		if err == nil {
			_, _, err = n.do(ctx, http.MethodPost, api.Prefix+"/trust", string(body))
		}
		if err != nil {
			return Active{}, err
		}
		for _, k := range view.Keys {
			r.oldKeys = append(r.oldKeys, k.ID)
		}
	}
	return Active{Title: "rotate all keys"}, nil
}

// awaitRotation waits until the rotations that rotate started are complete.
func (r *run) awaitRotation(ctx context.Context) {
	if len(r.oldKeys) == 0 {
		return
	}
	r.results.check(keysRule, 1)
	err := retry(ctx, settleTime, func(ctx context.Context) error {
		trust, err := r.anyMaster().get[api.Trust](ctx, api.Prefix+"/trust")
		for _, v := range trust.Rings {
			switch {
			case v.Phase != "":
				return fmt.Errorf("the rotation of %s is in phase %s: %+v", v.Name, v.Phase, v.Lacks)
			case len(v.Lost) > 0 || v.Name == model.RingSeal && v.Secrets == 0:
				return fmt.Errorf("%d secrets are readable, %v are lost", v.Secrets, v.Lost)
			}
			for _, k := range v.Keys {
				if k.Use == "active" && slices.Contains(r.oldKeys, k.ID) {
					return fmt.Errorf("%s still uses %s", v.Name, k.ID)
				}
			}
		}
		return err
	})
	if err != nil && ctx.Err() == nil {
		r.results.violate(keysRule, "%v", err)
	}
	r.oldKeys = nil
}

// anyMaster returns the API of a random master.
func (r *run) anyMaster() *node {
	masters := r.cluster.Masters()
	name := masters[rand.IntN(len(masters))].Name
	return r.load.nodes[slices.IndexFunc(r.load.nodes, func(n *node) bool { return n.name == name })]
}

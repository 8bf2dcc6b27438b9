package chaos

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"time"

	"appliance/node/api"
)

// moveTime limits the time from the request to drain the holder until another machine
// holds the address.
const moveTime = 5 * time.Second

// moveVIP drains the holder of the virtual IP address, as before its maintenance, until
// another machine has the address.
func (r *run) moveVIP(ctx context.Context) (a Active, err error) {
	list, err := r.control.resolve(ctx, [][]string{{"vip"}})
	if err != nil {
		return Active{}, err
	}
	old := list[0][0]
	defer func() {
		err = errors.Join(err, retry(ctx, moveTime, func(ctx context.Context) error { return r.drain(ctx, old, false) }))
	}()
	if err := r.drain(ctx, old, true); err != nil {
		return Active{}, err
	}
	to := ""
	err = retry(ctx, moveTime, func(ctx context.Context) error {
		st, err := r.control.Status(ctx)
		if to = st.VIPNode; err == nil && (to == "" || to == old) {
			err = fmt.Errorf("%s still holds the virtual IP address", old)
		}
		return err
	})
	return Active{Title: fmt.Sprintf("move the virtual IP address from %s to %s", old, to), Machines: []string{old}}, err
}

func (r *run) drain(ctx context.Context, machine string, on bool) error {
	body, err := json.Marshal(api.DrainRequest{Node: machine, Drain: on})
	if err != nil {
		return err
	}
	_, _, err = r.anyMaster().do(ctx, http.MethodPost, api.Prefix+"/drain", string(body))
	return err
}

// spareHolder returns the holder of the virtual IP address, or an error if the masters would
// have no quorum without it.
func (r *run) spareHolder(ctx context.Context) (string, error) {
	list, err := r.control.resolve(ctx, [][]string{{"vip"}})
	if err != nil {
		return "", err
	}
	return list[0][0], r.control.canSpare(ctx, list[0])
}

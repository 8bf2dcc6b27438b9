package recovery

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"appliance/node/config"
	"appliance/node/trust"
	"appliance/raft"
	"appliance/raft/command"
	"appliance/raft/durable"
	"appliance/raft/model"
	"appliance/raft/pki"
	"appliance/raft/sleep"
	"appliance/raft/state"
)

// orderFile is an operator's order for the log, carried out at the next start.
// A running node restarts for it.
const orderFile = "order.json"

// doneFile is the result of the last order.
const doneFile = "order-done.json"

// Kinds of orders.
const (
	orderRecover = "recover"
	orderResync  = "resync"
	orderRefeed  = "refeed" // like resync, for an agent
	orderUndo    = "undo"   // of a resync
)

// order is a request of `appliance recover` to the node. It is on disk until it
// is carried out.
type order struct {
	Kind       string            `json:"kind"`
	At         time.Time         `json:"at"`
	Generation config.Generation `json:"generation,omitzero"` // recover: the new generation
	Before     config.Generation `json:"before,omitzero"`     // the generation of the log before the order
	Masters    []string          `json:"masters,omitempty"`   // resync: the masters to copy from
	SetAside   bool              `json:"setAside,omitempty"`  // resync: the log was moved away
	Kept       string            `json:"kept,omitempty"`      // where the old log is
	Undoes     time.Time         `json:"undoes,omitzero"`     // undo: At of the resync
}

// OrderDone is the result of an order.
type OrderDone struct {
	Kind string       `json:"kind"`
	At   time.Time    `json:"at"`             // At of the order
	Kept string       `json:"kept,omitempty"` // where the old log is
	Err  *model.Error `json:"error,omitempty"`
}

// withOrderLock runs f while no other process reads or changes the order.
func withOrderLock(c config.Config, f func() error) error {
	lock, err := config.LockOrder(c.Data)
	if err != nil {
		return err
	}
	defer lock.Close()
	return f()
}

// ReadOrder returns the order to carry out, nil if there is none. The file has
// a second copy: if the order were lost, a master whose log was moved away
// would start as if it had never had one.
func ReadOrder(c config.Config) (o *order, err error) {
	err = withOrderLock(c, func() error { o, err = readOrder(c); return err })
	return o, err
}

// readOrder is ReadOrder under withOrderLock: it may repair or remove the file.
func readOrder(c config.Config) (*order, error) {
	path, second, aside := c.Twice(orderFile)
	raw, err := durable.ReadTwice(path, second, aside, nil)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	o := &order{}
	var body []byte
	if err == nil {
		body, err = durable.Unseal(raw)
	}
	if err == nil {
		err = json.Unmarshal(body, o)
	}
	if err != nil {
		return nil, model.Errorf(model.CodeInternal, "%s is damaged", path).Because("%v", err).
			Try("run appliance recover again with the same flags: it replaces the file")
	}
	if d := lastDone(c); d != nil && d.At.Equal(o.At) { // a crash came before the order was removed
		return nil, durable.RemoveTwice(path, second)
	}
	return o, nil
}

// save is called under withOrderLock.
func (o *order) save(c config.Config) error {
	body, err := json.Marshal(o)
	if err != nil {
		return err
	}
	path, second, _ := c.Twice(orderFile)
	return durable.WriteTwice(path, second, durable.Seal(body))
}

// done saves the result and removes the order.
func (o *order) done(c config.Config, err error) error {
	if err := o.note(c, err); err != nil {
		return err // it is carried out again
	}
	path, second, _ := c.Twice(orderFile)
	return o.unlessReplaced(c, func() error { return durable.RemoveTwice(path, second) })
}

// unlessReplaced runs f under withOrderLock, or returns errNewOrder if there is
// a later order.
func (o *order) unlessReplaced(c config.Config, f func() error) error {
	return withOrderLock(c, func() error {
		if o.replaced(c) {
			return errNewOrder
		}
		return f()
	})
}

func (o *order) note(c config.Config, err error) error {
	d := OrderDone{Kind: o.Kind, At: o.At, Kept: o.Kept}
	if err != nil && !errors.As(err, &d.Err) {
		d.Err = model.Errorf(model.CodeInternal, "%v", err)
	}
	body, err := json.Marshal(d)
	if err == nil {
		err = durable.WriteSealed(c.Dir(doneFile), body)
	}
	return err
}

// replaced reports whether there is a later order.
func (o *order) replaced(c config.Config) bool {
	var now order
	body, err := durable.ReadSealed(c.Dir(orderFile))
	return err == nil && json.Unmarshal(body, &now) == nil && !now.At.Equal(o.At)
}

var errNewOrder = model.Errorf(model.CodeUnavailable, "this node restarts").Because("it has an order of appliance recover to carry out").Try("wait some seconds")

// lastDone returns the result of the last order, nil if there was none.
func lastDone(c config.Config) *OrderDone {
	d := &OrderDone{}
	body, err := durable.ReadSealed(c.Dir(doneFile))
	if err != nil || json.Unmarshal(body, d) != nil {
		return nil
	}
	return d
}

// ordersEvery is how often a running node checks for an order.
const ordersEvery = time.Second

// awaitOrder returns an error when there is an order, which restarts the node:
// orders are carried out before the log is opened.
func (r *Service) awaitOrder(ctx context.Context) error {
	for ctx.Err() == nil {
		if _, err := os.Stat(r.Node.Dir(orderFile)); err == nil {
			return errNewOrder
		}
		sleep.For(ctx, sleep.Next(ordersEvery))
	}
	return nil
}

// carryOutOrder does what an order wants. A failed recovery changes nothing.
func (r *Service) carryOutOrder(ctx context.Context) error {
	o, err := ReadOrder(r.Node)
	if o == nil || err != nil {
		return err
	}
	switch master := r.Node.Role == model.RoleMaster; {
	case o.Kind == orderRefeed && !master:
		return r.refeed(o)
	case o.Kind == orderResync && master:
		return r.resync(ctx, o)
	case o.Kind == orderRecover && master:
		return r.recover(o)
	case o.Kind == orderUndo && master:
		return r.undo(o)
	}
	return model.Errorf(model.CodeInternal, "unknown order %q in %s", o.Kind, r.Node.Dir(orderFile)).Try("use a newer version of appliance")
}

func emptyReplica() *raft.Replica { return raft.NewReplica(command.NewMachine(state.New())) }

// recover makes this master the only voter. It copies the log first, since that
// is most likely to fail. Then it saves the new generation and last changes the
// log: with the new generation the node cannot reach its old peers, so after
// a crash in between it has no quorum, and carries out the order again.
func (r *Service) recover(o *order) error {
	rc := r.Node.Raft(emptyReplica(), r.Log)
	before := o.Before
	if before.Number == 0 { // an order of an older version has no Before
		before = r.Generation
	}
	started := r.Generation.Number != before.Number // by an attempt that was interrupted, of this order or of one that it replaces
	if _, err := raft.Inspect(rc); err != nil {
		if started {
			return Explain(err)
		}
		return o.done(r.Node, Explain(err))
	}
	o.Kept = ""
	dir := o.keepDir(r.Node, "raft-before-recover")
	if err := rc.KeepCopy(dir); err != nil {
		if started {
			return unfinished(err)
		}
		return o.done(r.Node, unchanged(err))
	}
	o.Kept = dir
	err := o.Generation.Save(r.Node)
	changed := false
	if err == nil {
		changed, err = raft.Recover(r.Node.Raft(emptyReplica(), r.Log))
	}
	switch {
	case err != nil && (changed || started):
		return unfinished(err)
	case err != nil:
		if undone := before.Save(r.Node); undone != nil {
			return errors.Join(err, undone) // the order stays and is carried out again
		}
		return o.done(r.Node, unchanged(err))
	}
	r.Generation = o.Generation
	r.Log.Warn("this master is now the only voter; entries that only the lost masters had are lost", "index", o.Generation.Last,
		"generation", o.Generation.Number, "copy", o.Kept)
	return o.done(r.Node, nil)
}

// keepDir returns the directory where an order keeps the old log. It is the
// same each time the order is carried out.
func (o *order) keepDir(c config.Config, what string) string {
	return filepath.Join(c.Dir(config.DamagedDir), o.At.UTC().Format("20060102T150405.000Z")+"-"+what)
}

func unchanged(err error) error {
	return model.Errorf(model.CodeUnavailable, "the recovery was not started").Because("%v", err).
		Try("nothing was changed; free space on the disk, or repair it, and run appliance recover again")
}

// unfinished is the error after which the node continues the recovery at its
// next start: it cannot be undone.
func unfinished(err error) error {
	return model.Errorf(model.CodeUnavailable, "the recovery is not finished").Because("%v", err).
		Try("free space on the disk, or repair it, and start this node again: it continues the recovery")
}

// renewLeaf signs a new certificate for a master whose old one has expired, so
// that other nodes accept its calls.
func renewLeaf(c config.Config, keys *pki.Keychain) error {
	a := trust.Offline(c, keys)
	req, err := pki.NewRequest(rand.Reader)
	if err != nil {
		return err
	}
	chain, err := a.Sign(req.CSR, c.ID, c.Name, c.Role, c.Advertise)
	if err != nil {
		return err
	}
	return keys.Swap(chain, req.Key, time.Now(), nil)
}

//go:build nextlevel

package command

import (
	"appliance/raft/model"
	"appliance/raft/state"
)

// Speaks is that of the next version, to which tests upgrade.
const Speaks = 17

var future = []Command{(*PutFuture)(nil)}

func init() { state.Reads(Speaks) }

func (*PutFuture) kind() kind { return 9000 }

// PutFuture is a command that only the next version knows, with a table that only it has.
type PutFuture struct {
	Name  string `json:"name"`
	Value string `json:"value"`
}

func (c *PutFuture) apply(tx *state.Tx, index uint64) (any, *model.Error) {
	state.Futures.Put(tx, index, &state.Future{Name: c.Name, Value: c.Value})
	return nil, nil
}

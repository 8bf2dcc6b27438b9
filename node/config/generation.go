package config

import (
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"time"

	"appliance/raft/durable"
	"appliance/raft/model"
	"appliance/raft/pki"
	"appliance/raft/wire"
)

// GenerationFile has the generation of a master's log; it is missing in the
// first one.
const GenerationFile = "generation.json"

// Generation is a state of the cluster after a recovery from a lost quorum;
// each recovery begins a new one.
type Generation struct {
	wire.Generation
	At   time.Time `json:"at"`
	Node string    `json:"node"` // name of the master that was recovered
	Last uint64    `json:"last"` // index of its last entry
}

// ReadGeneration returns the generation of a master's log.
func ReadGeneration(c Config) (Generation, error) {
	g := Generation{Number: 1}
	path, second, aside := c.Twice(GenerationFile)
	body, err := durable.ReadTwice(path, second, aside, nil)
	if errors.Is(err, fs.ErrNotExist) {
		return g, nil
	}
	if err == nil {
		err = json.Unmarshal(body, &g)
	}
	if err != nil {
		return g, model.Errorf(model.CodeInternal, "%s is damaged", c.Dir(GenerationFile)).Because("%v", err).
			Try("get the generation from the other masters: appliance recover --resync")
	}
	return g, nil
}

// Save writes the generation durably.
func (g Generation) Save(c Config) error {
	body, err := json.Marshal(g)
	if err != nil {
		return err
	}
	path, second, _ := c.Twice(GenerationFile)
	return durable.WriteTwice(path, second, body)
}

// Statement is the text that the cluster's CA signs.
func Statement(cluster string, number uint64) string {
	return fmt.Sprintf("appliance cluster %s generation %d", cluster, number)
}

// Genuine returns a function that verifies the signature of a generation with
// the node's trusted CAs.
func Genuine(keys *pki.Keychain) func(wire.Generation) bool {
	return func(g wire.Generation) bool {
		return slices.ContainsFunc(keys.CAs(), func(ca *x509.Certificate) bool {
			return pki.Signed(ca, Statement(keys.Identity().Cluster, g.Number), g.Proof)
		})
	}
}

package trust

import (
	"context"
	"fmt"

	"appliance/raft/model"
	"appliance/raft/pki"
	"appliance/raft/state"
)

// SealKeys returns the keys with which the secrets of a state are encrypted, and why others cannot be read,
// by id. Only masters can.
func (s *Secrets) SealKeys(snap *state.Snapshot) (keys map[string][]byte, failed map[string]error) {
	keys, failed = map[string][]byte{}, map[string]error{}
	for secret := range state.Secrets.All(snap) {
		if keys[secret.Key] != nil || failed[secret.Key] != nil || secret.Key == "" {
			continue
		}
		if key, err := s.trust.sealKey(secret.Key); err == nil {
			keys[secret.Key] = key[:]
		} else {
			failed[secret.Key] = err
		}
	}
	return keys, failed
}

// AddSealKey stores a key of another cluster, whose state this one is about to take.
func (s *Secrets) AddSealKey(id string, key []byte) error {
	var known pki.SealKey
	if copy(known[:], key); len(key) != len(known) || known.ID() != id {
		return fmt.Errorf("%q is not the id of this key", id)
	}
	return s.trust.dir.SaveKey(id, key)
}

// ResealAll encrypts the secrets that have another key with the cluster's own, so that all masters
// can decrypt them. It ends with the first batch that has an error; the leader does the rest.
func (s *Secrets) ResealAll(ctx context.Context) error {
	t := s.trust.current()
	if t == nil || t.Seal.Active == "" {
		return model.Errorf(model.CodeUnavailable, "the cluster has no key for secrets yet").Try("wait until it has; the leader then encrypts them again")
	}
	for {
		more, err := s.trust.reseal(ctx, s.trust.Store.Snapshot(), t.Seal.Use())
		if err != nil || !more {
			return err
		}
	}
}

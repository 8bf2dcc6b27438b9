package command

import (
	"maps"
	"slices"
	"time"

	"appliance/raft/model"
	"appliance/raft/state"
)

// Risks that a restore must accept explicitly.
const (
	// RiskReplaceState says that all changes since the snapshot may be lost.
	RiskReplaceState = "replace-state"
	// RiskOtherCluster says that a new cluster adopts the state of one whose masters are lost.
	RiskOtherCluster = "other-cluster"
)

// CheckEmpty refuses a cluster that has data of its own, which another cluster's state would replace.
func CheckEmpty(s *state.Snapshot) *model.Error {
	if state.Apps.Count(s)+state.KVs.Count(s)+state.Secrets.Count(s)+state.Volumes.Count(s)+state.Tasks.Count(s) > 0 {
		return model.Errorf(model.CodeConflict, "the snapshot is of another cluster, and this one is not empty").Because("it has apps, tasks, keys, secrets or volumes of its own").
			Try("make a new cluster with appliance init on another machine, and restore it there; nothing was changed")
	}
	return nil
}

// adopt fills an empty cluster from the state of another one, whose masters are lost: apps and releases,
// environments, keys, API tokens, sealed secrets, and the index of images. This cluster keeps its own
// identity, CA and key rings, nodes, join tokens, leases, events and audit log.
//
// The other cluster's nodes are not adopted, nor their tasks, services and checks, nor the placement of
// volumes. Its sessions and their locks end, since their owners cannot renew them here.
func adopt(tx *state.Tx, index uint64, from *state.Snapshot, at time.Time, withKeys bool) (out Restored) {
	own := collect(state.APITokens.All(&tx.Snapshot)) // whoever set this cluster up keeps access
	tx.Replace(index, from, kept...)
	for _, token := range own {
		back := *token
		state.APITokens.Put(tx, index, &back)
	}
	for _, now := range collect(state.Clusters.All(&tx.Snapshot)) {
		for then := range state.Clusters.All(from) {
			next := *now
			next.DefaultEnv, next.Autopilot = then.DefaultEnv, then.Autopilot
			next.OpenTo, next.TrustedProxies = then.OpenTo, then.TrustedProxies
			if len(then.Issuers) > 0 && now.Protocol() >= levelOwnKeys {
				next.Issuers = then.Issuers
			}
			state.Clusters.Put(tx, index, &next)
		}
	}
	if ClusterLevel(&tx.Snapshot) >= levelOwnKeys {
		orderAgain(tx, index, withKeys)
	}
	for s := range state.Sessions.All(from) {
		_, _ = (&DestroySession{ID: s.ID, At: at}).apply(tx, index) // never fails
	}
	for n := range state.Nodes.All(from) {
		for _, s := range collect(state.Services.By(&tx.Snapshot, "node", n.Name)) {
			state.Services.Delete(tx, index, s.Key())
		}
		for _, c := range collect(state.Checks.By(&tx.Snapshot, "node", n.Name)) {
			state.Checks.Delete(tx, index, c.Key())
		}
	}
	for v := range state.Volumes.All(from) {
		out.Volumes = append(out.Volumes, v.Name)
	}
	out.SealedWith = missingSealKeys(&tx.Snapshot)
	return out
}

// OtherVIP returns the virtual address of the state from, if the cluster of s has none. It is not adopted: the other cluster
// may still run, or this one be in another network.
func OtherVIP(s, from *state.Snapshot) string {
	for own := range state.Clusters.All(s) {
		for other := range state.Clusters.All(from) {
			if own.VIP == "" {
				return other.VIP
			}
		}
	}
	return ""
}

// orderAgain removes what the cluster gets again by itself: certificates, and accounts at their CAs. Their keys are
// sealed with a key that may be lost. If it is not, only those of the other cluster's own CA go: no public one signs before
// the names lead to this cluster, and then visitors are already there.
func orderAgain(tx *state.Tx, index uint64, withKeys bool) {
	for _, c := range collect(state.Certificates.All(&tx.Snapshot)) {
		if c.Source != model.CertAdded && (c.Source != model.CertACME || !withKeys) {
			_, _ = (&DeleteCertificate{Name: c.Name}).apply(tx, index) // never fails
		}
	}
	for c := range state.Clusters.All(&tx.Snapshot) {
		for _, i := range c.Issuers {
			if i.KeyID == "" && !withKeys { // else the account has a key that the cluster cannot make
				state.Secrets.Delete(tx, index, model.IssuerSecret(i.Name))
			}
		}
	}
}

// missingSealKeys returns the keys with which secrets are sealed and that are not in the cluster's key ring.
func missingSealKeys(s *state.Snapshot) []string {
	ids := map[string]bool{}
	for secret := range state.Secrets.All(s) {
		ids[secret.Key] = true
	}
	for c := range state.Clusters.All(s) {
		if c.Trust != nil {
			maps.DeleteFunc(ids, func(id string, _ bool) bool { return c.Trust.Seal.Has(id) })
		}
	}
	return slices.Sorted(maps.Keys(ids))
}

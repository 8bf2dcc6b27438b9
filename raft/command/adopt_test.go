package command

import (
	"bytes"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"appliance/raft/archive"
	"appliance/raft/model"
	"appliance/raft/state"
)

// lost returns a snapshot file of a cluster whose masters are lost.
func lost(t *testing.T) []byte {
	t.Helper()
	store, do := founded(t)
	do(&SetAutopilot{Settings: &model.Autopilot{MaxVoters: 5, DeadAfter: model.Duration(time.Minute)}, Voters: []string{"n1"}, At: noon})
	do(&PutAPIToken{Token: model.APIToken{ID: "theirs"}})
	do(&PutSecret{Secret: model.Secret{Name: "pw", Env: "test", Version: 1, Key: "seal-old", Value: []byte("x"), Wrapped: []byte("y")}})
	do(&PutIssuer{Issuer: model.Issuer{Name: "private"}})
	do(&PutSecret{Secret: model.Secret{Name: model.IssuerSecret("private"), Version: 1, Key: "seal-old", Wrapped: []byte("y")}})
	for name, source := range map[string]model.CertSource{"ordered": model.CertACME, "added": model.CertAdded} {
		do(&PutCertificate{Certificate: model.Certificate{Name: name, Source: source, Chain: []byte("x"), Version: 1},
			Key: model.Secret{Name: model.CertSecret(name), Version: 1, Key: "seal-old", Wrapped: []byte("y")}})
	}
	do(&PutSession{Session: model.Session{ID: "s1", Node: "n1", Behavior: "release"}})
	do(&PutSession{Session: model.Session{ID: "s2", Node: "n1", Behavior: "delete"}})
	do(&KVTxn{Ops: []KVOp{{Verb: "lock", Key: "lock", Session: "s1"}, {Verb: "lock", Key: "gone", Session: "s2"}}})
	do(&RegisterService{Service: &model.ExternalService{Node: "name-n1", ID: "a", Name: "a"}})
	do(&RegisterService{Service: &model.ExternalService{Node: "elsewhere", ID: "b", Name: "b"}})
	do(&PutVolume{Volume: model.Volume{Name: "data", Env: "test", Primary: "n1"}})
	return save(t, store)
}

func TestNewClusterAdoptsTheStateOfALostOne(t *testing.T) {
	file := lost(t)
	store := state.New()
	m := NewMachine(store)
	index := uint64(0)
	do := func(c Command) Result { index++; return apply(t, m, index, c) }
	do(&InitCluster{Cluster: model.Cluster{ID: "new", Name: "ark", CACert: []byte("CA"), Level: Speaks, VIP: "10.0.0.1", Generation: 3,
		Trust: &model.Trust{Seal: model.Ring{Keys: []model.TrustKey{{ID: "seal-new"}}, Active: "seal-new"}}},
		APITokens: []model.APIToken{{ID: "ours"}}, JoinTokens: []model.JoinToken{{ID: "j"}}, Environments: []model.Environment{{Name: "unused"}}})
	do(&RegisterNode{Node: model.Node{ID: "x1", Name: "x1", Status: model.NodeReady, Level: Speaks}})
	before := *state.Clusters.Get(store.Snapshot(), "new")
	refused := func(name, id string, foreign bool, file []byte, want string) {
		t.Helper()
		stage(do, id, file, ChunkSize)
		was := rows(t, store)
		if res := do(&EndRestore{ID: id, Commit: true, At: noon, Foreign: foreign}); res.Err == nil || !strings.Contains(res.Err.Error(), want) {
			t.Errorf("%s: %v", name, res.Err)
		}
		if rows(t, store) != was {
			t.Errorf("%s: the state has changed", name)
		}
	}
	refused("without its name", "r1", false, file, RiskOtherCluster)
	refused("its own file", "r2", true, save(t, store), RiskReplaceState)
	stage(do, "r3", file, 100)
	res := do(audited(&EndRestore{ID: "r3", Commit: true, At: noon, Foreign: true}))
	if res.Err != nil {
		t.Fatal(res.Err)
	}
	var out Restored
	if err := res.Decode(&out); err != nil || !slices.Equal(out.SealedWith, []string{"seal-old"}) || !slices.Equal(out.Volumes, []string{"data"}) || out.Header.Cluster != "c" {
		t.Errorf("told: %+v", out)
	}
	s := store.Snapshot()
	now := state.Clusters.Get(s, "new")
	before.Meta, before.Autopilot, before.Issuers = now.Meta, now.Autopilot, now.Issuers
	free := state.KVs.Get(s, "lock")
	for name, ok := range map[string]bool{
		"it is still itself":                     state.Clusters.Count(s) == 1 && reflect.DeepEqual(before, *now),
		"with the settings of the other":         now.Autopilot != nil && now.Autopilot.MaxVoters == 5,
		"its nodes stay, and only they":          state.Nodes.Count(s) == 1 && state.Nodes.Get(s, "x1") != nil,
		"no task comes back":                     state.Tasks.Count(s) == 0,
		"the app does":                           state.Apps.Get(s, "/test/web") != nil,
		"keys do":                                string(state.KVs.Get(s, "a").Value) == "old",
		"both clusters' tokens are good":         state.APITokens.Get(s, "ours") != nil && state.APITokens.Get(s, "theirs") != nil,
		"join tokens are those of this CA":       state.JoinTokens.Get(s, "j") != nil && state.JoinTokens.Count(s) == 1,
		"environments are those of the file":     state.Environments.Get(s, "test") != nil && state.Environments.Get(s, "unused") == nil,
		"secrets come as they are sealed":        state.Secrets.Get(s, "test/pw") != nil,
		"the same CAs are asked":                 len(now.Issuers) == 1 && now.Issuers[0].Name == "private",
		"by a new account":                       state.Secrets.Get(s, model.IssuerSecret("private")) == nil,
		"for new certificates":                   state.Certificates.Get(s, "ordered") == nil && state.Secrets.Get(s, model.CertSecret("ordered")) == nil,
		"but those of operators stay":            state.Certificates.Get(s, "added") != nil && state.Secrets.Count(s) == 2,
		"sessions end":                           state.Sessions.Count(s) == 0,
		"with their locks":                       free != nil && free.Session == "" && state.KVs.Get(s, "gone") == nil,
		"services of lost nodes are gone":        len(collect(state.Services.By(s, "node", "name-n1"))) == 0,
		"services outside of the cluster stay":   len(collect(state.Services.By(s, "node", "elsewhere"))) == 1,
		"volumes have no place yet":              state.Volumes.Count(s) == 0,
		"the pieces are gone":                    state.Staged.Count(s) == 0,
		"history tells of it":                    strings.Contains(state.Events.Last(s).Text, "another cluster"),
		"so does the audit log":                  state.Audit.Count(s) == 1,
		"the proposal needs the level of fields": Level(&EndRestore{Foreign: true}) == 2 && Level(&EndRestore{}) == 1,
	} {
		if !ok {
			t.Errorf("not so: %s", name)
		}
	}
	refused("once more", "r4", true, file, "not empty")
	again := save(t, store) // the result can be saved and restored
	if _, _, err := archive.Load(bytes.NewReader(again), int64(len(again))); err != nil {
		t.Error(err)
	}
}

func TestCertificatesComeWithTheirKeys(t *testing.T) {
	store, index := state.New(), uint64(0)
	m := NewMachine(store)
	do := func(c Command) Result { index++; return apply(t, m, index, c) }
	do(&InitCluster{Cluster: model.Cluster{ID: "new", Level: Speaks}})
	stage(do, "r", lost(t), ChunkSize)
	if err := do(&EndRestore{ID: "r", Commit: true, At: noon, Foreign: true, WithKeys: true}).Err; err != nil {
		t.Fatal(err)
	}
	s := store.Snapshot()
	if state.Certificates.Get(s, "ordered") == nil || state.Secrets.Get(s, model.CertSecret("ordered")) == nil || state.Secrets.Get(s, model.IssuerSecret("private")) == nil {
		t.Error("the certificate or its account is gone")
	}
}

package state

import (
	"context"
	"iter"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"appliance/raft/model"
)

// keys is the model of the table KVs: the session of each key.
type keys map[string]string

var (
	anyKey     = rapid.StringOfN(rapid.SampledFrom([]rune("ab/\x00")), 0, 5, -1)
	anySession = rapid.SampledFrom([]string{"", "s", "t", "st"})
)

func (want keys) check(t *rapid.T, s *Snapshot) {
	same := func(what string, rows iter.Seq[*model.KV], keep func(key string) bool) {
		var got []string
		for r := range rows {
			if got = append(got, r.Key); r.Session != want[r.Key] || KVs.Get(s, r.Key) != r {
				t.Fatalf("%s: an old row %+v", what, r)
			}
		}
		if list := slices.DeleteFunc(slices.Sorted(maps.Keys(want)), func(k string) bool { return !keep(k) }); !slices.Equal(got, list) {
			t.Fatalf("%s: %q, not %q", what, got, list)
		}
	}
	prefix, session := anyKey.Draw(t, "prefix"), anySession.Draw(t, "session")
	same("all", KVs.All(s), func(string) bool { return true })
	same("by prefix", KVs.Prefix(s, prefix), func(k string) bool { return strings.HasPrefix(k+"\x00", prefix) })
	same("by session", KVs.By(s, "session", session), func(k string) bool { return session != "" && want[k] == session })
	if KVs.Count(s) != len(want) {
		t.Fatalf("%d rows, not %d", KVs.Count(s), len(want))
	}
}

// Earlier versions ended each id and value with a zero byte. Entries of the log may have such a byte, too.
func TestZeroBytesMatchAsInEarlierVersions(t *testing.T) {
	tx := New().Begin()
	defer tx.Abort()
	for key, session := range (keys{"a": "s", "a\x00b": "s\x00t", "ab": "st"}) {
		KVs.Put(tx, 1, &model.KV{Key: key, Session: session})
	}
	for _, rows := range []iter.Seq[*model.KV]{KVs.Prefix(&tx.Snapshot, "a\x00"), KVs.By(&tx.Snapshot, "session", "s")} {
		if got := slices.Collect(rows); len(got) != 2 || got[0].Key != "a" || got[1].Key != "a\x00b" {
			t.Errorf("%+v", got)
		}
	}
}

// Views keep their rows, whatever later transactions do, also those that are aborted or write while they iterate.
func TestViewsNeverChange(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		store, index := New(), uint64(1)
		committed, now := keys{}, keys{}
		views := map[*Snapshot]keys{}
		tx := store.Begin()
		t.Repeat(map[string]func(*rapid.T){
			"put": func(t *rapid.T) {
				for _, key := range rapid.SliceOfN(anyKey, 1, 60).Draw(t, "keys") {
					now[key] = anySession.Draw(t, "session")
					KVs.Put(tx, index, &model.KV{Key: key, Session: now[key]})
				}
			},
			"delete": func(t *rapid.T) {
				key := anyKey.Draw(t, "key")
				if _, there := now[key]; KVs.Delete(tx, index, key) != there {
					t.Fatalf("%q is there: %v", key, there)
				}
				delete(now, key)
			},
			"move while iterating": func(t *rapid.T) {
				from, seen, had := anySession.Draw(t, "session"), 0, 0
				for _, session := range now {
					if session == from && from != "" {
						had++
					}
				}
				for r := range KVs.By(&tx.Snapshot, "session", from) {
					seen++
					KVs.Delete(tx, index, r.Key)
					KVs.Put(tx, index, &model.KV{Key: r.Key + "z", Session: from})
					delete(now, r.Key)
					now[r.Key+"z"] = from
				}
				if seen != had {
					t.Fatalf("%d rows of %d", seen, had)
				}
			},
			"read": func(t *rapid.T) { now.check(t, &tx.Snapshot) },
			"view": func(*rapid.T) { views[tx.View(index)] = maps.Clone(now) },
			"commit": func(*rapid.T) {
				tx.Commit(index)
				index, committed = index+1, maps.Clone(now)
				views[store.Snapshot()], tx = committed, store.Begin()
			},
			"abort": func(*rapid.T) {
				tx.Abort()
				now, tx = maps.Clone(committed), store.Begin()
			},
		})
		committed.check(t, store.Snapshot())
		for _, view := range slices.SortedFunc(maps.Keys(views), func(a, b *Snapshot) int { return len(views[a]) - len(views[b]) }) {
			views[view].check(t, view)
		}
	})
}

func TestWaitEndsOnlyForItsTables(t *testing.T) {
	store := New()
	view := store.Snapshot()
	ended := func(tables ...string) bool {
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
		defer cancel()
		return view.Wait(ctx, tables...) == nil
	}
	tx := store.Begin()
	KVs.Put(tx, 1, &model.KV{Key: "a"})
	tx.Abort()
	if ended() || ended(KVs.Name) {
		t.Error("an aborted transaction has ended a wait")
	}
	tx = store.Begin()
	KVs.Put(tx, 1, &model.KV{Key: "a"})
	Tasks.Delete(tx, 1, "none")
	tx.Commit(1)
	if !ended() || !ended(Nodes.Name, KVs.Name) || ended(Nodes.Name, Tasks.Name) {
		t.Error("the wrong waits have ended")
	}
	if err := store.Patch(2, true, strings.NewReader("")); err != nil || !ended(Nodes.Name) {
		t.Errorf("a wait goes on after the state was replaced: %v", err)
	}
}

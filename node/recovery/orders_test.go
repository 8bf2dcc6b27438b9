package recovery

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"appliance/node/config"
	"appliance/node/trust"
	"appliance/raft"
	"appliance/raft/model"
	"appliance/raft/needs"
	"appliance/raft/wire"
)

// stopped returns a master that does not run. Its log has seen term; 0: it has
// no log.
func stopped(t *testing.T, term uint64) *Service {
	t.Helper()
	dir := t.TempDir()
	r := &Service{Generation: config.Generation{Generation: wire.Generation{Number: 1}}, Log: slog.New(slog.DiscardHandler),
		Node: config.Config{ID: "m1", Name: "m1", Role: model.RoleMaster, Advertise: "127.0.0.1", Masters: []string{"127.0.0.2:7600"}, Data: dir}}
	if err := r.Node.Save(); err != nil {
		t.Fatal(err)
	}
	if err := raft.Renew(r.Node.Raft(nil, slog.New(slog.DiscardHandler)), term); err != nil {
		t.Fatal(err)
	}
	return r
}

func (r *Service) logTerm(t *testing.T) uint64 {
	t.Helper()
	if _, err := os.Stat(r.Node.Dir("raft")); err != nil {
		return 0
	}
	at, err := raft.Inspect(r.Node.Raft(emptyReplica(), slog.New(slog.DiscardHandler)))
	if err != nil {
		t.Fatal(err)
	}
	return at.Term
}

func (r *Service) kept(t *testing.T) []string {
	t.Helper()
	all, err := filepath.Glob(r.Node.Dir(config.DamagedDir) + "/*")
	if err != nil {
		t.Fatal(err)
	}
	return all
}

func TestFailedRecoveryChangesNothing(t *testing.T) {
	for _, c := range []struct {
		name     string
		term     uint64
		obstacle func(c config.Config) string // blocks a step of the recovery; returns the path to remove to unblock it
		stays    bool                         // the order is kept and carried out again
		copies   int
	}{
		{"no room for the copy", 4, func(c config.Config) string { return c.Dir(config.DamagedDir) }, false, 0},
		{"the generation cannot be written", 4, func(c config.Config) string { _, second, _ := c.Twice(config.GenerationFile); return second }, true, 1},
		{"the log cannot be changed", 0, func(c config.Config) string { return "" }, false, 1}, // since it has no state
	} {
		t.Run(c.name, func(t *testing.T) {
			r := stopped(t, c.term)
			o := &order{Kind: orderRecover, At: time.Now().UTC(), Before: r.Generation, Generation: config.Generation{Generation: wire.Generation{Number: 2}}}
			if err := o.save(r.Node); err != nil {
				t.Fatal(err)
			}
			block := c.obstacle(r.Node)
			if block == r.Node.Dir(config.DamagedDir) {
				os.WriteFile(block, nil, 0o600)
			} else if block != "" {
				os.MkdirAll(filepath.Join(block, "x"), 0o700)
			}
			var err error
			for range 3 { // starts
				err = r.carryOutOrder(t.Context())
			}
			if (err != nil) != c.stays {
				t.Fatal(err)
			}
			left, orderErr := ReadOrder(r.Node)
			if orderErr != nil || (left != nil) != c.stays {
				t.Errorf("order %+v %v", left, orderErr)
			}
			if d, err := Ordered(r.Node.Data, o.At); !c.stays && (err == nil || !strings.Contains(err.Error(), "was not started")) {
				t.Errorf("result: %+v %v", d, err)
			}
			if len(r.kept(t)) != c.copies && block != r.Node.Dir(config.DamagedDir) {
				t.Errorf("kept: %v", r.kept(t))
			}
			if got := r.logTerm(t); got != c.term || r.Generation.Number != 1 {
				t.Errorf("the log has term %d, the generation is %d", got, r.Generation.Number)
			}
			if block != "" {
				os.RemoveAll(block)
			}
			if g, err := config.ReadGeneration(r.Node); err != nil || g.Number != 1 {
				t.Errorf("generation %+v %v", g, err)
			}
			if !c.stays {
				return
			}
			if err := r.carryOutOrder(t.Context()); err != nil {
				t.Fatal("without the obstacle:", err)
			}
			if g, err := config.ReadGeneration(r.Node); err != nil || g.Number != 2 || len(r.kept(t)) != 1 {
				t.Errorf("generation %+v %v, kept %v", g, err, r.kept(t))
			}
		})
	}
}

// A recovery that was started is finished, never undone: other masters may have
// seen the new generation, and the log may list this master only.
func TestStartedRecoveryIsFinished(t *testing.T) {
	r := stopped(t, 0) // the log cannot be changed, since it has no state
	before := r.Generation
	first := &order{Kind: orderRecover, At: time.Now().UTC(), Before: before, Generation: config.Generation{Generation: wire.Generation{Number: 2}}}
	r.Generation = first.Generation // read at the start after the crash
	if err := errors.Join(r.Generation.Save(r.Node), first.save(r.Node)); err != nil {
		t.Fatal(err)
	}
	if err := r.carryOutOrder(t.Context()); err == nil || !strings.Contains(err.Error(), "not finished") {
		t.Error(err)
	}
	p := &Plan{config: r.Node, generation: config.Generation{Generation: wire.Generation{Number: 3}}}
	if _, err := p.Order(); err != nil {
		t.Fatal(err)
	}
	o, err := ReadOrder(r.Node)
	if err != nil || o.Before.Number != before.Number || o.Generation.Number != 3 {
		t.Fatalf("the second order: %+v %v", o, err)
	}
	if err := r.carryOutOrder(t.Context()); err == nil {
		t.Error("the second order is done")
	}
	if left, err := ReadOrder(r.Node); left == nil || err != nil {
		t.Errorf("the second order is dropped: %v", err)
	}
	if g, err := config.ReadGeneration(r.Node); err != nil || g.Number != 3 {
		t.Errorf("generation %+v %v", g, err)
	}
}

// If the order is lost, a master whose log was moved away must not start as if
// it had never had one.
func TestOrderHasASecondCopy(t *testing.T) {
	r := stopped(t, 1)
	o := &order{Kind: orderResync, At: time.Now().UTC(), Masters: []string{"x"}, SetAside: true}
	path, second, _ := r.Node.Twice(orderFile)
	for name, harm := range map[string]func(){
		"lost":           func() { os.Remove(path) },
		"cut short":      func() { os.Truncate(path, 20) },
		"copy lost":      func() { os.Remove(second) },
		"copy damaged":   func() { os.Truncate(second, 20) },
		"without a copy": func() { os.Remove(second) }, // as older versions write it
	} {
		if err := o.save(r.Node); err != nil {
			t.Fatal(err)
		}
		harm()
		for range 2 {
			if got, err := ReadOrder(r.Node); err != nil || got == nil || !got.SetAside || !got.At.Equal(o.At) {
				t.Fatalf("%s: %+v %v", name, got, err)
			}
		}
	}
	os.Truncate(path, 20)
	os.Truncate(second, 20)
	if got, err := ReadOrder(r.Node); err == nil || !strings.Contains(err.Error(), path) {
		t.Errorf("both damaged: %+v %v", got, err)
	}
	if err := o.save(r.Node); err != nil {
		t.Fatal(err)
	}
	raw, _ := os.ReadFile(second)
	if err := o.done(r.Node, nil); err != nil {
		t.Fatal(err)
	}
	os.WriteFile(second, raw, 0o600) // an older version does not know the copy and leaves it
	if got, err := ReadOrder(r.Node); got != nil || err != nil {
		t.Errorf("a done order comes back: %+v %v", got, err)
	}
	if _, err := os.Stat(second); err == nil {
		t.Error("its copy is left")
	}
}

// resyncOrdered orders a resync, and returns the order as the node reads it.
func resyncOrdered(t *testing.T, r *Service) *order {
	t.Helper()
	if _, err := OrderResync(t.Context(), r.Node.Data, "", nil, true); err != nil {
		t.Fatal(err)
	}
	o, err := ReadOrder(r.Node)
	if err != nil || o == nil {
		t.Fatal(o, err)
	}
	return o
}

// resynced makes r wait to be readmitted.
func resynced(t *testing.T, r *Service) {
	t.Helper()
	o := resyncOrdered(t, r)
	if o.SetAside {
		return
	}
	if err := r.setAside(o); err != nil {
		t.Fatal(err)
	}
}

// undoneAndResynced interrupts an undo after it has put the log back, and
// orders another resync.
func undoneAndResynced(t *testing.T, r *Service) {
	t.Helper()
	if _, err := OrderUndo(r.Node.Data, ""); err != nil {
		t.Fatal(err)
	}
	o, err := ReadOrder(r.Node)
	if err != nil {
		t.Fatal(err)
	}
	if err := r.Node.Raft(nil, slog.New(slog.DiscardHandler)).PutBack(o.Kept, o.keepDir(r.Node, "raft-before-undo")); err != nil {
		t.Fatal(err)
	}
	resynced(t, r)
	if r.logTerm(t) != 0 {
		t.Fatal("the log that was put back is not set aside again")
	}
}

func TestUndoPutsTheLogBack(t *testing.T) {
	for _, c := range []struct {
		name    string
		between func(t *testing.T, r *Service)
		want    uint64 // term of the log
		refused string
	}{
		{"it waits to be readmitted", func(*testing.T, *Service) {}, 4, ""},
		{"a second resync", resynced, 4, ""},
		{"an undo, and another resync at once", undoneAndResynced, 4, ""},
		{"a new log exists, of a later generation", func(t *testing.T, r *Service) {
			r.Generation.Number = 2
			if err := r.Generation.Save(r.Node); err != nil {
				t.Fatal(err)
			}
			if err := raft.Renew(r.Node.Raft(nil, slog.New(slog.DiscardHandler)), 9); err != nil {
				t.Fatal(err)
			}
		}, 4, ""},
		{"the old log was deleted", func(t *testing.T, r *Service) {
			for _, dir := range r.kept(t) {
				os.RemoveAll(dir)
			}
		}, 0, "no old log"},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := stopped(t, 4)
			resynced(t, r)
			if r.logTerm(t) != 0 {
				t.Fatal("the log is not set aside")
			}
			c.between(t, r)
			at, err := OrderUndo(r.Node.Data, "")
			if err != nil {
				t.Fatal(err)
			}
			if err := r.carryOutOrder(t.Context()); (err != nil) != (c.refused != "") {
				t.Fatal(err)
			}
			if d, err := Ordered(r.Node.Data, at); d == nil || (err != nil) != (c.refused != "") || err != nil && !strings.Contains(err.Error(), c.refused) {
				t.Errorf("result: %+v %v", d, err)
			}
			if got := r.logTerm(t); got != c.want {
				t.Errorf("the log has term %d, want %d", got, c.want)
			}
			if left, err := ReadOrder(r.Node); err != nil || (left != nil) != (c.refused != "") || left != nil && (left.Kind != orderResync || !left.SetAside) {
				t.Errorf("order %+v %v", left, err)
			}
			if g, err := config.ReadGeneration(r.Node); err != nil || g.Number != 1 {
				t.Errorf("generation %+v %v", g, err)
			}
			if c.refused != "" {
				return
			}
			if _, err := OrderUndo(r.Node.Data, ""); model.CodeOf(err) != model.CodeConflict {
				t.Errorf("nothing to undo: %v", err)
			}
		})
	}
}

// After it was readmitted a master may have voted with its new log, so the
// old one must not be used again.
func TestUndoAfterReadmissionIsRefused(t *testing.T) {
	r := stopped(t, 4)
	resynced(t, r)
	o, err := ReadOrder(r.Node)
	if err != nil {
		t.Fatal(err)
	}
	at, err := OrderUndo(r.Node.Data, "")
	if err != nil {
		t.Fatal(err)
	}
	if err := raft.Renew(r.Node.Raft(nil, slog.New(slog.DiscardHandler)), 9); err != nil {
		t.Fatal(err)
	}
	if err := o.done(r.Node, nil); err != errNewOrder { // it was readmitted before the undo
		t.Fatal(err)
	}
	if err := r.carryOutOrder(t.Context()); err != nil {
		t.Fatal(err)
	}
	if _, err := Ordered(r.Node.Data, at); err != errNoResync && model.CodeOf(err) != model.CodeConflict {
		t.Errorf("result: %v", err)
	}
	if got := r.logTerm(t); got != 9 {
		t.Errorf("the log has term %d", got)
	}
}

// An operator takes a resync back just as the node begins with it.
func TestUndoOfAResyncThatBeginsIsNotLost(t *testing.T) {
	r := stopped(t, 4)
	o := resyncOrdered(t, r)
	at, err := OrderUndo(r.Node.Data, "")
	if err != nil {
		t.Fatal(err)
	}
	if err := r.setAside(o); err != errNewOrder {
		t.Fatalf("the resync continues: %v", err)
	}
	if err := r.carryOutOrder(t.Context()); err != nil {
		t.Fatal(err)
	}
	if d, err := Ordered(r.Node.Data, at); d == nil || err != nil || r.logTerm(t) != 4 {
		t.Errorf("result: %+v %v; the log has term %d", d, err, r.logTerm(t))
	}
}

// Whatever the node does with a resync when it is ordered again, the new order stays, and knows where the old log is.
func TestOrderThatIsGivenWhileTheNodeWorksIsKept(t *testing.T) {
	for name, step := range map[string]func(*Service, *order) error{
		"it moves the log": (*Service).setAside,
		"it is done":       func(r *Service, o *order) error { return o.done(r.Node, nil) },
	} {
		t.Run(name, func(t *testing.T) {
			r := stopped(t, 4)
			path, second, _ := r.Node.Twice(orderFile)
			for i := range 20 {
				if err := errors.Join(os.RemoveAll(path), os.RemoveAll(second), os.RemoveAll(r.Node.Dir("raft")), os.MkdirAll(r.Node.Dir("raft"), 0o700)); err != nil {
					t.Fatal(err)
				}
				began := time.Now()
				o := resyncOrdered(t, r)
				delay := time.Since(began) * time.Duration(i-10) / 5 // of the operator; if negative, of the node
				ended := make(chan error)
				time.AfterFunc(-delay, func() { ended <- step(r, o) })
				time.Sleep(delay)
				at, err := OrderResync(t.Context(), r.Node.Data, "", nil, true)
				if failed := <-ended; err != nil || failed != nil && failed != errNewOrder {
					t.Fatal(err, failed)
				}
				if now, err := ReadOrder(r.Node); err != nil || now == nil || !now.At.Equal(at) || now.Kept != o.Kept {
					t.Fatalf("order %+v %v; want that of %v, with %q", now, err, at, o.Kept)
				}
			}
		})
	}
}

// The node holds one lock while it runs, and any user who may list the data directory can take the other.
func TestOtherLocksDoNotHoldUpAnOrder(t *testing.T) {
	r := stopped(t, 4)
	running, err := config.LockData(r.Node.Data)
	if err != nil {
		t.Fatal(err)
	}
	defer running.Close()
	dir, err := os.Open(r.Node.Data)
	if err != nil || syscall.Flock(int(dir.Fd()), syscall.LOCK_EX) != nil {
		t.Fatal("cannot lock the directory:", err)
	}
	defer dir.Close()
	release := time.AfterFunc(time.Minute, func() { running.Close(); dir.Close() })
	if resyncOrdered(t, r); !release.Stop() {
		t.Error("it has waited")
	}
}

func TestResyncOfAnAgent(t *testing.T) {
	r := stopped(t, 1)
	r.Node.Role = model.RoleAgent
	if err := r.Node.Save(); err != nil {
		t.Fatal(err)
	}
	if err := os.MkdirAll(r.Node.Dir(config.FeedDir), 0o700); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		at, err := OrderResync(t.Context(), r.Node.Data, "", nil, true)
		if err != nil {
			t.Fatal(err)
		}
		if err := r.carryOutOrder(t.Context()); err != nil {
			t.Fatal(err)
		}
		if d, err := Ordered(r.Node.Data, at); d == nil || err != nil {
			t.Errorf("result: %+v %v", d, err)
		}
		if _, err := os.Stat(r.Node.Dir(config.FeedDir)); err == nil || len(r.kept(t)) != 1 {
			t.Errorf("the state is still there, kept: %v", r.kept(t))
		}
	}
}

func TestCanReadmit(t *testing.T) {
	servers := func(voters string) (out []raft.Server) {
		for id := range strings.FieldsSeq(voters) {
			out = append(out, raft.Server{ID: id, Voter: true})
		}
		return out
	}
	m := func(id, leader string, generation, last uint64, voters string) observation {
		return observation{ID: id, Name: id, Role: model.RoleMaster, Leader: leader, Generation: wire.Generation{Number: generation},
			Position: raft.Position{LastTerm: 1, Last: last, Servers: servers(voters)}}
	}
	agent := observation{ID: "a1", Role: model.RoleAgent, Leader: "m1"}
	const three = "m1 m2 m3"
	for _, c := range []struct {
		name string
		role model.Role // role of m1, the node to readmit
		all  []observation
		want string // part of the error
	}{
		{"the others lead", model.RoleMaster, []observation{m("m2", "m2", 1, 9, three), m("m3", "m2", 1, 9, three)}, ""},
		{"this one leads, the others can", model.RoleMaster, []observation{m("m2", "m1", 1, 9, three), m("m3", "m1", 1, 9, three)}, ""},
		{"no answer", model.RoleMaster, nil, "no other master answers"},
		{"itself and an agent do", model.RoleMaster, []observation{m("m1", "m1", 1, 9, three), agent}, "no other master answers"},
		{"the leader needs this one", model.RoleMaster, []observation{m("m2", "m2", 1, 9, three)}, "no majority"},
		{"no leader", model.RoleMaster, []observation{m("m2", "", 1, 9, three), m("m3", "", 1, 9, three)}, "no leader"},
		{"the others were recovered without it", model.RoleMaster, []observation{m("m2", "m2", 2, 5, "m2"), m("m3", "", 1, 9, three)}, ""},
		{"one of an older generation does not count", model.RoleMaster, []observation{m("m2", "m2", 2, 5, "m2 m3"), m("m3", "", 1, 9, three)}, "no majority"},
		{"a standby does not count", model.RoleMaster, []observation{m("m2", "m2", 1, 9, three), m("m4", "m2", 1, 9, three)}, "no majority"},
		{"an agent asks", model.RoleAgent, []observation{m("m2", "m2", 1, 9, three)}, ""},
		{"an agent asks, no leader", model.RoleAgent, []observation{m("m2", "", 1, 9, three)}, "no leader"},
	} {
		t.Run(c.name, func(t *testing.T) {
			before := slices.Clone(c.all)
			err := canReadmit(config.Config{ID: "m1", Role: c.role}, c.all)
			if c.want == "" && err != nil || c.want != "" && (err == nil || !strings.Contains(err.Error(), c.want)) {
				t.Errorf("got %v", err)
			}
			if len(before) != len(c.all) {
				t.Error("the argument was changed")
			}
		})
	}
}

// A resync is refused if no other master answers.
func TestResyncNeedsOtherMasters(t *testing.T) {
	needs.Root(t)
	c := config.Config{Name: "m1", Advertise: "127.0.0.1", Data: filepath.Join(t.TempDir(), "data")}
	if _, err := trust.Init(c, trust.InitOptions{Cluster: "c", TokenTTL: time.Hour}); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Second) // shorter than it would wait for a leader
	defer cancel()
	for _, from := range [][]string{nil, {"127.0.0.2"}} {
		if _, err := OrderResync(ctx, c.Data, "", from, false); err == nil || !strings.Contains(err.Error(), "other master") {
			t.Error("got", err)
		}
	}
	if o, err := ReadOrder(c); o != nil || err != nil {
		t.Errorf("order %+v %v", o, err)
	}
}

// A resync is ordered while a recovery waits for its confirmation. Without that order the master would start with no log.
func TestRecoveryDoesNotReplaceAResync(t *testing.T) {
	r := stopped(t, 4)
	p := &Plan{config: r.Node, generation: config.Generation{Generation: wire.Generation{Number: 2}}}
	resynced(t, r)
	if _, err := p.Order(); model.CodeOf(err) != model.CodeConflict {
		t.Error("got", err)
	}
	if o, err := ReadOrder(r.Node); err != nil || o == nil || o.Kind != orderResync {
		t.Errorf("order %+v %v", o, err)
	}
}

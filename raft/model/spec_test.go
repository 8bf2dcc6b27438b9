package model

import (
	"encoding/json"
	"reflect"
	"testing"
	"time"
)

func read(t *testing.T, doc string) AppSpec {
	t.Helper()
	s, err := ParseSpec([]byte(doc), DecodeStrict)
	if err != nil {
		t.Fatalf("%s: %v", doc, err)
	}
	return s
}

func TestExplicitZerosAreValues(t *testing.T) {
	def := read(t, `{"checks": [{"type": "tcp"}]}`)
	if want := DefaultSpec(); def.Upgrade != want.Upgrade || def.KillGrace != want.KillGrace || def.Instances != 1 || !def.Explicit {
		t.Errorf("defaults: %+v", def)
	}
	if c := def.Checks[0]; c.Grace != DefaultCheck().Grace || c.Failures != 3 || c.KillAfter != 15 {
		t.Errorf("defaults of a check: %+v", c)
	}
	s := read(t, `{"instances": 0, "killGrace": 0, "upgrade": {"minHealth": 0, "maxOver": 0}, "checks": [{"type": "tcp", "grace": "0s", "killAfter": 0}, {"type": "tcp", "failures": 2}]}`)
	if s.Instances != 0 || s.KillGrace != 0 || s.Upgrade.MinHealth != 0 || s.Upgrade.MaxOver != 0 || s.Upgrade.Deadline == 0 {
		t.Errorf("%+v", s)
	}
	if c := s.Checks[0]; c.Grace != 0 || c.KillAfter != 0 || c.Interval == 0 {
		t.Errorf("%+v", c)
	}
	if c := s.Checks[1]; c.KillAfter != 10 {
		t.Errorf("killAfter does not follow failures: %+v", c)
	}
}

// Documents with all fields, as images and command lines of older versions write them, have zeros for all that
// the user did not set.
func TestZerosOfOlderVersionsMeanNotSet(t *testing.T) {
	old := `{"id":"","image":"","instances":0,"resources":{"cpus":0,"mem":0},"checks":[{"type":"tcp"}],"upgrade":{"minHealth":0,"maxOver":0}}`
	raw := read(t, old)
	if raw.Explicit {
		t.Error("its zeros count as values")
	}
	if s := raw.Settled(); s.Instances != 1 || s.Upgrade != DefaultSpec().Upgrade || s.KillGrace != DefaultSpec().KillGrace || s.Checks[0].Grace.D() != time.Minute {
		t.Errorf("%+v", s)
	}
	marathon := &AppSpec{Marathon: json.RawMessage(`{}`), Upgrade: UpgradePolicy{MaxOver: 1e-9}, Checks: []Check{{Failures: 4}, {Failures: 1 << 30}}}
	s := marathon.Settled()
	if s.Upgrade.MinHealth != 0 || s.Upgrade.MaxOver != 0 {
		t.Errorf("%+v", s.Upgrade)
	}
	if a, b := s.Checks[0], s.Checks[1]; a.Failures != 1 || a.KillAfter != 4 || b.KillAfter != 0 {
		t.Errorf("%+v", s.Checks)
	}
}

// During a rolling upgrade a spec is read by nodes that do not know Explicit. It must mean the same to them, and still
// mean the same after the upgrade.
func TestSpecForAnOlderLevelMeansTheSame(t *testing.T) {
	for _, doc := range []string{
		`{"checks": [{"type": "tcp"}]}`,
		`{"instances": 0, "killGrace": 0, "upgrade": {"minHealth": 0, "maxOver": 0}, "checks": [{"type": "tcp", "grace": 0}]}`,
	} {
		s := read(t, doc)
		older := s.ForLevel(2)
		if older.Explicit || older.KillGrace == 0 || older.Upgrade.MinHealth+older.Upgrade.MaxOver == 0 || older.Checks[0].Grace == 0 || older.Checks[0].KillAfter != 0 {
			t.Errorf("it is not for level 2: %+v", older)
		}
		back := older.Settled()
		for _, least := range []*Duration{&back.KillGrace, &back.Checks[0].Grace} {
			if *least == noTime {
				*least = 0
			}
		}
		if !reflect.DeepEqual(*back, s) {
			t.Errorf("%s\ngot  %+v\nwant %+v", doc, *back, s)
		}
	}
}

func TestShortFormsOfRoutes(t *testing.T) {
	s := read(t, `{"routes": [{"host": "a", "redirectTo": "https://b"}, {"host": "c", "redirectTo": {"url": "https://d", "permanent": true}}]}`)
	want := []Route{{Host: "a", RedirectTo: &RedirectTo{URL: "https://b"}}, {Host: "c", RedirectTo: &RedirectTo{URL: "https://d", Permanent: true}}}
	if !reflect.DeepEqual(s.Routes, want) {
		t.Errorf("%+v", s.Routes)
	}
	if _, err := ParseSpec([]byte(`{"routes": [{"host": "a", "redirectTo": {"uri": "https://b"}}]}`), DecodeStrict); err == nil {
		t.Error("an unknown field was ignored")
	}
}

func TestWrongTypesAreExplained(t *testing.T) {
	for _, c := range []struct{ spec, want string }{
		{`{"backup": {"before": "echo hi"}}`, `backup.before has a text where a list is expected, such as [sh, -c, "echo hi"]`},
		{`{"id": "/test/a", "aliases": "a"}`, `aliases has a text where a list is expected, such as [a, b]`},
		{`{"command": ["sleep", 10]}`, `command has a number where a text is expected: put it in quotes`},
		{`{"checks": [{"port": "http"}]}`, `checks.port has a text where a whole number is expected`},
		{`{"routes": ["shop"]}`, `routes has a text where a mapping is expected, as in {name: value}`},
		{`{"unreachable": true}`, `unreachable has true or false where a mapping is expected, as in {name: value}`},
		{`{"instances": 1.5}`, `instances has the number 1.5 where a whole number is expected`},
		{`{"container": {"tmpfs": [{"mode": -1}]}}`, `container.tmpfs.mode has the number -1 where a whole number from 0 is expected`},
		{`{"resources": {"cpus": {}}}`, `resources.cpus has a mapping where a number is expected`},
		{`{"once": "yes"}`, `once has a text where true or false is expected`},
		{`{"volumes": {}}`, `volumes has a mapping where a list is expected, as in [{name: value}]`},
		{`[]`, `it has a list where a mapping is expected, as in {name: value}`},
	} {
		if _, err := ParseSpec([]byte(c.spec), DecodeStrict); err == nil || err.Error() != c.want {
			t.Errorf("%s: %v, want %s", c.spec, err, c.want)
		}
	}
}

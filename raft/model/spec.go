package model

import (
	"encoding/json"
	"math"
	"slices"
	"time"
)

// LevelExplicit is the protocol level from which specs may have Explicit set.
const LevelExplicit = 3

// DefaultSpec returns the defaults. A new field whose default is not zero is set here, and in Settled for
// older specs.
func DefaultSpec() AppSpec {
	return AppSpec{
		Explicit: true, Instances: 1,
		KillGrace: Duration(10 * time.Second), // Mesos and Marathon use 3 s: a web app needs to drain
		Upgrade:   UpgradePolicy{MinHealth: 1, MaxOver: 1, Deadline: Duration(5 * time.Minute)},
	}
}

// DefaultCheck returns the defaults of a check. With Marathon's interval of 60 s and timeout of 20 s users
// would notice a dead instance first.
func DefaultCheck() Check {
	return Check{Interval: Duration(2 * time.Second), Timeout: Duration(2 * time.Second), Grace: Duration(time.Minute), Failures: 3, KillAfter: 3 * killFactor}
}

// killFactor is the default of KillAfter as a multiple of Failures.
const killFactor = 5

// ParseSpec reads a spec that a user wrote: fields that are missing get their defaults, all others count,
// also zeros. decode is json.Unmarshal or DecodeStrict.
//
// A document with an id has all fields but perhaps the number of instances, because a program wrote it, such
// as the command line or an image of an older version: its zeros are values only if Explicit is set.
func ParseSpec(raw []byte, decode func([]byte, any) error) (AppSpec, error) {
	var whole struct {
		ID        *string `json:"id"`
		Instances *int    `json:"instances"`
	}
	if json.Unmarshal(raw, &whole) == nil && whole.ID != nil {
		var s AppSpec
		if err := decode(raw, &s); err != nil {
			return s, ExplainType("", err)
		}
		if s.Instances == 0 && (!s.Explicit || whole.Instances == nil) {
			s.Instances = 1
		}
		return s, nil
	}
	in := struct {
		AppSpec
		// These are decoded separately, since their elements have defaults of their own.
		Checks      []json.RawMessage `json:"checks"`
		Routes      []json.RawMessage `json:"routes"` // have short forms
		Unreachable json.RawMessage   `json:"unreachable"`
	}{AppSpec: DefaultSpec()}
	if err := decode(raw, &in); err != nil {
		return in.AppSpec, ExplainType("", err)
	}
	for _, one := range in.Checks {
		const unset = math.MinInt
		c := DefaultCheck()
		c.KillAfter = unset
		if err := decode(one, &c); err != nil {
			return in.AppSpec, ExplainType("checks", err)
		}
		if c.KillAfter == unset {
			c.KillAfter = c.Failures * killFactor
		}
		in.AppSpec.Checks = append(in.AppSpec.Checks, c)
	}
	for _, one := range in.Routes {
		var r Route
		if err := decode(longForm(one), &r); err != nil {
			return in.AppSpec, ExplainType("routes", err)
		}
		in.AppSpec.Routes = append(in.AppSpec.Routes, r)
	}
	if in.Unreachable != nil && string(in.Unreachable) != "null" {
		in.AppSpec.Unreachable = &Unreachable{Expunge: Duration(DefaultExpunge)}
		if err := decode(in.Unreachable, in.AppSpec.Unreachable); err != nil {
			return in.AppSpec, ExplainType("unreachable", err)
		}
	}
	in.Explicit = true
	return in.AppSpec, nil
}

// Settled returns a copy of the spec with the effective values of Upgrade, KillGrace and Checks. In specs of
// older versions, and of clusters below LevelExplicit, zero means "not set". The result must not be stored.
func (s *AppSpec) Settled() *AppSpec {
	if s.Explicit {
		return s
	}
	out, or := *s, DefaultSpec()
	out.Explicit = true
	orDefault(&out.KillGrace, or.KillGrace)
	orDefault(&out.Upgrade.Deadline, or.Upgrade.Deadline)
	switch u := &out.Upgrade; {
	case u.MinHealth == 0 && u.MaxOver == 0:
		u.MinHealth, u.MaxOver = or.Upgrade.MinHealth, or.Upgrade.MaxOver
	case u.MaxOver == nothingOver:
		u.MaxOver = 0
	}
	out.Checks = slices.Clone(s.Checks)
	for i := range out.Checks {
		out.Checks[i].settle(len(s.Marathon) > 0)
	}
	return &out
}

func (c *Check) settle(marathon bool) {
	or := DefaultCheck()
	orDefault(&c.Interval, or.Interval)
	orDefault(&c.Timeout, or.Timeout)
	orDefault(&c.Grace, or.Grace)
	orDefault(&c.Failures, or.Failures)
	c.KillAfter = c.Failures * killFactor
	if marathon { // Marathon's number ends the task, and one failure stops its traffic
		c.Failures, c.KillAfter = 1, c.Failures
	}
	if c.KillAfter >= never {
		c.KillAfter = 0
	}
}

func orDefault[T comparable](v *T, fallback T) {
	var zero T
	if *v == zero {
		*v = fallback
	}
}

// Replacements for zeros where zero means "not set": the smallest positive values, and a number of failures
// that is never reached.
const (
	nothingOver = 1e-9
	noTime      = Duration(1)
	never       = 1 << 30
)

// ForLevel returns the spec in a form for a cluster of the protocol level: nodes below LevelExplicit read
// zero as "not set" and refuse the fields that were added with it. Settled undoes the change.
func (s AppSpec) ForLevel(level int) AppSpec {
	if level >= LevelExplicit || !s.Explicit {
		return s
	}
	s.Explicit = false
	orDefault(&s.KillGrace, noTime)
	if s.Upgrade.MinHealth == 0 {
		orDefault(&s.Upgrade.MaxOver, nothingOver)
	}
	if len(s.Marathon) > 0 {
		s.Unreachable = nil // older versions accept it in these documents and ignore it
	}
	s.Checks = slices.Clone(s.Checks)
	for i := range s.Checks {
		c := &s.Checks[i]
		orDefault(&c.Grace, noTime)
		if len(s.Marathon) > 0 {
			c.Failures = c.KillAfter
		}
		orDefault(&c.Failures, never)
		c.KillAfter = 0
	}
	return s
}

package model

import (
	"errors"
	"fmt"
)

// Code classifies an error for callers and transports. It is part of the API
// ("error.code") and therefore stable.
type Code string

const (
	CodeInvalid     Code = "invalid"     // the request itself is wrong
	CodeNotFound    Code = "not_found"   // something in the request does not exist
	CodeConflict    Code = "conflict"    // changed concurrently, or the name is taken
	CodeDenied      Code = "denied"      // not allowed
	CodeUnplaceable Code = "unplaceable" // no node can run it
	CodeUnavailable Code = "unavailable" // no leader, no quorum, a peer is down: try again
	CodeExhausted   Code = "exhausted"   // a limit is reached or a disk is full
	CodePending     Code = "pending"     // not done yet, nothing is wrong: repeat the same request
	CodeInternal    Code = "internal"    // a bug
)

// Error is an error for users: what happened, why, and what to do.
type Error struct {
	Code Code   `json:"code"`
	What string `json:"what"`
	Why  string `json:"why,omitempty"`
	Fix  string `json:"fix,omitempty"`
}

func (e *Error) Error() string {
	s := e.What
	if e.Why != "" {
		s += ": " + e.Why
	}
	if e.Fix != "" {
		s += " (" + e.Fix + ")"
	}
	return s
}

// Errorf returns an Error with a formatted What. Because and Try add Why and Fix.
func Errorf(code Code, format string, args ...any) *Error {
	return &Error{Code: code, What: fmt.Sprintf(format, args...)}
}

// Because sets Why.
func (e *Error) Because(format string, args ...any) *Error {
	e.Why = fmt.Sprintf(format, args...)
	return e
}

// Try sets Fix: what the user can do.
func (e *Error) Try(format string, args ...any) *Error {
	e.Fix = fmt.Sprintf(format, args...)
	return e
}

// CodeOf returns the code of err, CodeInternal if it is not an Error.
func CodeOf(err error) Code {
	if e, ok := errors.AsType[*Error](err); ok {
		return e.Code
	}
	return CodeInternal
}

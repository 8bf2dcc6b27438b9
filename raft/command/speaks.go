//go:build !nextlevel

package command

import "appliance/raft/state"

// Speaks is the protocol level of this binary: it supports every command, field and table up to this
// level. The first change after a release that
// adds any increases it by one: nodes of that release stop at what they do not know.
const Speaks = 16

// future are the commands of the next level: none yet.
var future []Command

func init() { state.Reads(Speaks) }

//go:build race

package sim

import "runtime"

// In Go 1.26 all timers of a synctest bubble share one state of the race detector, which crashes if two
// threads use it at once. The simulator has enough timers for that. One thread finds the same races.
func init() { runtime.GOMAXPROCS(1) }

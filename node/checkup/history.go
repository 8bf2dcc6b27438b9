package checkup

import (
	"context"
	"strings"
	"time"

	"appliance/node/doctor"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/raft/state"
)

const (
	eventDoctor = "doctor"
	// recordEvery is how often the leader checks the findings of all nodes.
	recordEvery = 2 * time.Second
	// maxRecords limits the events of one check, so that many errors at once do not
	// displace the history.
	maxRecords = 20
	// overPrefix begins the text of an event that ends an error.
	overPrefix = "over: "
)

// Lead records the begin and the end of every error, on any node, as an event in the
// state. It runs while this node leads, and continues the history of earlier leaders.
func (c *Service) Lead(ctx context.Context) {
	open := openErrors(c.Store.Snapshot())
	for ctx.Err() == nil {
		sleep.For(ctx, sleep.Next(recordEvery))
		now, silent := c.errorsNow()
		budget := maxRecords
		for k, text := range now {
			if _, had := open[k]; !had && budget > 0 && c.record(ctx, k, text) {
				open[k] = text
				budget--
			}
		}
		for k, text := range open {
			if _, still := now[k]; !still && !silent(k.subject) && budget > 0 && c.record(ctx, k, overPrefix+text) {
				delete(open, k)
				budget--
			}
		}
	}
}

// errorKey identifies a finding in the history.
type errorKey struct{ subject, code string }

// errorsNow returns the present errors. silent reports whether gossip has no findings of
// a node; then its errors have not ended.
func (c *Service) errorsNow() (now map[errorKey]string, silent func(node string) bool) {
	now = map[errorKey]string{}
	for _, f := range c.Findings() {
		if f.Severity != doctor.Error {
			continue
		}
		k := errorKey{f.Node, f.Code.String()}
		if f.Node == "" {
			k.subject = f.Subject
		}
		now[k] = f.What
	}
	heard := map[string]bool{c.Name: true}
	snap := c.Store.Snapshot()
	for _, r := range c.Gossip.Rows() {
		if node := state.Nodes.Get(snap, r.From); node != nil {
			heard[node.Name] = true
		}
	}
	return now, func(node string) bool {
		for range state.Nodes.By(snap, "name", node) {
			return !heard[node]
		}
		return false
	}
}

func (c *Service) record(ctx context.Context, k errorKey, text string) bool {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	e := model.Event{At: time.Now().UTC(), Kind: eventDoctor, Subject: k.subject, Text: text, Fields: map[string]string{"code": k.code}}
	_, err := command.Do(ctx, c.Proposer, &command.RecordEvent{Event: e})
	return err == nil // else it is retried at the next check
}

// openErrors returns the errors that have begun and not ended, from the history.
func openErrors(snap *state.Snapshot) map[errorKey]string {
	out := map[errorKey]string{}
	for e := range state.Events.All(snap) {
		if e.Kind != eventDoctor {
			continue
		}
		k := errorKey{e.Subject, e.Fields["code"]}
		if strings.HasPrefix(e.Text, overPrefix) {
			delete(out, k)
		} else {
			out[k] = e.Text
		}
	}
	return out
}

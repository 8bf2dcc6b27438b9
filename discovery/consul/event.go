package consul

import (
	"encoding/base64"
	"encoding/binary"
	"net/http"
	"time"
	"uuid"

	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/state"
)

// UserEvent is the kind of Consul's user events in the cluster's event table.
// They share its limited history, and every node lists them.
const UserEvent = "user-event"

type eventJSON struct {
	ID            string
	Name          string
	Payload       []byte
	NodeFilter    string
	ServiceFilter string
	TagFilter     string
	Version       int
	LTime         uint64
}

func (s *Server) eventFire(w http.ResponseWriter, r *http.Request) error {
	name, q := rest(r, "/v1/event/fire/"), r.Form
	if name == "" {
		return fail(http.StatusBadRequest, "Missing name")
	}
	payload, err := readBody(r, maxEvent)
	if err != nil {
		return err
	}
	e := eventJSON{
		ID: uuid.New().String(), Name: name, Payload: payload, NodeFilter: q.Get("node"), ServiceFilter: q.Get("service"),
		TagFilter: q.Get("tag"), Version: 1,
	}
	if len(payload) == 0 {
		e.Payload = nil
	}
	_, err = s.propose(r.Context(), &command.RecordEvent{Event: model.Event{
		At: time.Now(), Kind: UserEvent, Subject: name, Text: "was fired on " + s.cfg.Node,
		Fields: map[string]string{
			"id": e.ID, "payload": base64.StdEncoding.EncodeToString(payload),
			"node": e.NodeFilter, "service": e.ServiceFilter, "tag": e.TagFilter,
		},
	}})
	if err != nil {
		return err
	}
	return s.respond(w, r, e)
}

// eventList lists user events, oldest first. As in Consul, its index is
// computed from the id of the last event, so it does not grow monotonically.
func (s *Server) eventList(w http.ResponseWriter, r *http.Request) error {
	want := r.Form.Get("name")
	return s.read(w, r, query{tables: []string{state.Events.Name}, differs: true, run: func(v view) (any, uint64, bool, error) {
		out := []eventJSON{}
		for row := range state.Events.All(v.snap) {
			if row.Kind == UserEvent && (want == "" || row.Subject == want) {
				out = append(out, eventOf(row))
			}
		}
		index := uint64(1)
		if len(out) > 0 {
			index = idIndex(out[len(out)-1].ID)
		}
		return out, index, true, nil
	}})
}

func eventOf(row *model.Event) eventJSON {
	e := eventJSON{
		ID: row.Fields["id"], Name: row.Subject, NodeFilter: row.Fields["node"], ServiceFilter: row.Fields["service"],
		TagFilter: row.Fields["tag"], Version: 1, LTime: row.Seq,
	}
	if payload, err := base64.StdEncoding.DecodeString(row.Fields["payload"]); err == nil && len(payload) > 0 {
		e.Payload = payload
	}
	return e
}

// idIndex converts a UUID to a number: the exclusive or of its halves.
func idIndex(id string) uint64 {
	u, err := uuid.Parse(id)
	if err != nil {
		return 1
	}
	return binary.BigEndian.Uint64(u[:8]) ^ binary.BigEndian.Uint64(u[8:])
}

package sched

import (
	"crypto/sha256"
	"encoding/binary"
	"uuid"

	"appliance/raft/model"
)

// StatusUUID identifies the current status of a task for the framework that has to
// acknowledge it. It is derived from the task's id and the sequence number of the
// status, so that every master returns the same.
func StatusUUID(t *model.Task) uuid.UUID {
	b := binary.BigEndian.AppendUint64([]byte(t.ID+"\x00"), t.Status.Seq)
	sum := sha256.Sum256(b)
	id := uuid.UUID(sum[:16])
	id[6] = id[6]&0x0f | 0x80 // version 8: custom (RFC 9562)
	id[8] = id[8]&0x3f | 0x80
	return id
}

// Acknowledged reports whether the framework has acknowledged the current status.
func Acknowledged(t *model.Task) bool {
	return t.Acked == StatusUUID(t).String()
}

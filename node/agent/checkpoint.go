package agent

import (
	"encoding/json"
	"fmt"
	"time"

	"appliance/raft/model"
	"appliance/sched/runtime"

	"go.etcd.io/bbolt"
)

// checkpoint is what a worker needs to continue after a restart. Spec has the
// image's digest.
type checkpoint struct {
	Task   model.Task       `json:"task"`
	Spec   model.AppSpec    `json:"spec"`
	Status model.TaskStatus `json:"status"`
	// Local has the identities of the task's local volumes, by name. After a restart the state may be older than the task, and
	// have a removed volume of the same name.
	Local map[string]string `json:"local,omitempty"`
	// Exit is that of a job that has ended by itself, once its volumes are saved. Its container may be gone before Status says so.
	Exit *runtime.Exit `json:"exit,omitempty"`
}

var bucket = []byte("tasks")

// checkpoints stores the checkpoints on disk. They are durable when save
// returns.
type checkpoints struct{ db *bbolt.DB }

// lockWait is how long an agent waits for a previous one that is still ending.
const lockWait = 5 * time.Second

func openCheckpoints(path string) (*checkpoints, error) {
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{Timeout: lockWait})
	if err != nil {
		return nil, fmt.Errorf("open task checkpoints %s: %w (is another agent running on this data directory?)", path, err)
	}
	err = db.Update(func(tx *bbolt.Tx) error {
		_, err := tx.CreateBucketIfNotExists(bucket)
		return err
	})
	return &checkpoints{db}, err
}

func (c *checkpoints) close() error { return c.db.Close() }

func (c *checkpoints) save(cp checkpoint) error {
	raw, err := json.Marshal(cp)
	if err != nil {
		return err
	}
	return c.db.Batch(func(tx *bbolt.Tx) error { return tx.Bucket(bucket).Put([]byte(cp.Task.ID), raw) })
}

func (c *checkpoints) remove(tasks ...string) error {
	return c.db.Update(func(tx *bbolt.Tx) error {
		for _, task := range tasks {
			if err := tx.Bucket(bucket).Delete([]byte(task)); err != nil {
				return err
			}
		}
		return nil
	})
}

// all returns every checkpoint. One that cannot be read is an error, because
// nothing would manage its container.
func (c *checkpoints) all() ([]checkpoint, error) {
	var out []checkpoint
	err := c.db.View(func(tx *bbolt.Tx) error {
		return tx.Bucket(bucket).ForEach(func(k, v []byte) error {
			var cp checkpoint
			if err := json.Unmarshal(v, &cp); err != nil {
				return fmt.Errorf("checkpoint of task %s: %w", k, err)
			}
			out = append(out, cp)
			return nil
		})
	})
	return out, err
}

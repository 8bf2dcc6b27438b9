package api

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"sync"
	"time"

	"appliance/node/backup"
	"appliance/raft/command"
	"appliance/raft/model"
	"appliance/raft/sleep"
	"appliance/raft/state"
)

// Backups makes and restores backups. Only masters can.
type Backups interface {
	Create(ctx context.Context, at backup.Place, keep int, report func(string)) (backup.Backup, error)
	List(ctx context.Context, at backup.Place, report func(string)) ([]backup.Backup, error)
	Restore(ctx context.Context, at backup.Place, what backup.Selection, report func(string)) (backup.Restored, error)
}

// BackupRequest is the body of all requests for backups.
type BackupRequest struct {
	backup.Place
	backup.Selection
	Keep int `json:"keep,omitempty"` // how many backups to keep; 0: all
}

// BackupSchedule is the body of POST /backups/schedule, which tells the doctor what to expect. The answer is the
// previous one; that to GET is the present one.
type BackupSchedule struct {
	Every model.Duration `json:"every"`           // the longest time between two backups; 0: there is no schedule
	Where string         `json:"where,omitempty"` // the repository
}

func backupSchedule(_ *http.Request, snap *state.Snapshot) (any, error) {
	var out BackupSchedule
	for c := range state.Clusters.All(snap) {
		out = BackupSchedule{Every: c.BackupEvery, Where: c.Scheduled.Where}
	}
	return out, nil
}

func (s *Server) expectBackups(ctx context.Context, in *BackupSchedule) (any, error) {
	if in.Every < 0 {
		return nil, model.Errorf(model.CodeInvalid, "%s is no time between backups", in.Every)
	}
	if err := backup.CheckRepository(in.Where); err != nil && in.Where != "" {
		return nil, err
	}
	if err := s.Cluster.Sync(ctx); err != nil {
		return nil, err
	}
	var was BackupSchedule
	var failed string
	for c := range state.Clusters.All(s.Store.Snapshot()) {
		if was.Every = c.BackupEvery; c.Protocol() < command.LevelBackupSchedule {
			return was, nil // during an upgrade; the doctor expects one a week
		}
		if was.Where = c.Scheduled.Where; c.Protocol() < command.LevelScheduledWhere {
			in.Where = ""
		}
		failed = c.BackupFailed
	}
	_, err := command.Do(ctx, s.Proposer, &command.ExpectBackups{Every: in.Every, Where: in.Where})
	where := cmp.Or(in.Where, "its new schedule")
	if in.Every == 0 {
		where, failed = "its former schedule", backup.AdviceIn(failed)
	}
	if err == nil && failed != "" { // ExpectBackups forgets it, but it is of the schedule's first backup, or an app may be frozen
		_, err = command.Do(ctx, s.Proposer, &command.RecordBackup{At: time.Now().UTC(), Where: where, Failed: failed})
	}
	return was, err
}

// Step is a line of the answer to a request that takes long. The last one has an error or a result.
type Step struct {
	Doing  string          `json:"doing,omitempty"`
	Error  *model.Error    `json:"error,omitempty"`
	Result json.RawMessage `json:"result,omitempty"`
}

func (s *Server) backupRoutes() {
	s.getFor(operator, "/backups/schedule", backupSchedule)
	s.operate("/backups/schedule", s.expectBackups)
	s.steps("/backups", func(ctx context.Context, req *BackupRequest, report func(string)) (any, error) {
		if req.Keep < 0 {
			return nil, model.Errorf(model.CodeInvalid, "%d backups cannot be kept", req.Keep).Try("give a number from 1 on, or 0 to keep all")
		}
		return s.Backups.Create(ctx, req.Place, req.Keep, report)
	})
	s.steps("/backups/list", func(ctx context.Context, req *BackupRequest, report func(string)) (any, error) {
		return s.Backups.List(ctx, req.Place, report)
	})
	s.steps("/backups/restore", func(ctx context.Context, req *BackupRequest, report func(string)) (any, error) {
		began := time.Now()
		out, err := s.Backups.Restore(ctx, req.Place, req.Selection, report)
		if err == nil {
			s.awaitRestored(ctx, began, report, out.Volumes...)
		}
		return out, err
	})
}

// steps mounts work for operators that may take hours. It ends when the caller is gone. Agents do not
// forward it, since it uses directories of the master that receives it.
func (s *Server) steps[T any](path string, fn func(ctx context.Context, req *T, report func(string)) (any, error)) {
	s.raw("POST", path, operator, func(w http.ResponseWriter, r *http.Request) error {
		req := new(T)
		if strict(http.MaxBytesReader(w, r.Body, maxBody), req) != nil { // the decoder's error could contain the password
			return model.Errorf(model.CodeInvalid, "the request is not valid").Because("it must name a place and its password")
		}
		if err := requireEncrypted(r); err != nil {
			return err
		}
		if s.Backups == nil {
			return model.Errorf(model.CodeDenied, "an agent can neither make nor restore backups").Because("only masters have the keys of secrets").Try("run it on a master")
		}
		job, cancel := context.WithCancelCause(r.Context())
		ended := make(chan struct{})
		s.jobs.Store(ended, cancel)
		defer func() { cancel(nil); s.jobs.Delete(ended); close(ended) }()
		if s.stopping.Load() { // after Store, so that EndBackups misses none
			return errStopping
		}
		inSteps(w, r, func(_ context.Context, report func(string)) (any, error) {
			out, err := fn(job, req, report)
			if err != nil && errors.Is(context.Cause(job), errStopping) {
				err = errStopping
			}
			return out, err
		})
		return nil
	})
}

var errStopping = model.Errorf(model.CodeUnavailable, "the work on the backups was interrupted").Because("this master is being stopped or upgraded").
	Try("repeat the command when it is back, or on another master")

// EndBackups interrupts all work on backups, refuses more, and waits until it has ended or ctx has. A node calls it while its other
// parts still run: a backup needs them to let frozen apps go on, and only then removes its lock.
func (s *Server) EndBackups(ctx context.Context) {
	s.stopping.Store(true)
	for _, cancel := range s.jobs.Range {
		cancel.(context.CancelCauseFunc)(errStopping)
	}
	for ended := range s.jobs.Range {
		select {
		case <-ended.(chan struct{}):
		case <-ctx.Done():
		}
	}
}

// inSteps answers with the steps of fn, which may take hours.
func inSteps(w http.ResponseWriter, r *http.Request, fn func(ctx context.Context, report func(string)) (any, error)) {
	out := &stepWriter{w: w, rc: http.NewResponseController(w)}
	out.send(Step{})
	ctx, cancel := context.WithCancel(r.Context())
	var alive sync.WaitGroup
	alive.Go(func() { out.keepAlive(ctx) })
	result, err := fn(ctx, func(text string) { out.send(Step{Doing: text}) })
	cancel()
	alive.Wait()
	if errors.Is(err, context.Canceled) && r.Context().Err() != nil {
		err = explained(err)
	}
	out.end(result, err)
}

// stepWriter writes steps. Safe for concurrent use.
type stepWriter struct {
	mu sync.Mutex
	w  http.ResponseWriter
	rc *http.ResponseController
}

func (s *stepWriter) send(step Step) {
	s.mu.Lock()
	defer s.mu.Unlock()
	_ = json.NewEncoder(s.w).Encode(step) // if the caller is gone, the request's context ends
	_ = s.rc.Flush()
}

// keepAlive sends empty steps until ctx ends.
func (s *stepWriter) keepAlive(ctx context.Context) {
	for sleep.For(ctx, keepAlive) == nil {
		s.send(Step{})
	}
}

func (s *stepWriter) end(result any, err error) {
	last := Step{}
	if err == nil {
		last.Result, err = json.Marshal(result)
	}
	if err != nil && !errors.As(err, &last.Error) {
		last.Error = model.Errorf(model.CodeInternal, "%v", err)
	}
	s.send(last)
}

package cli

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"
	"slices"
	"sync"

	"appliance/node/api"
	"appliance/raft/model"

	"github.com/spf13/cobra"
)

// logFlags are the flags of the logs verb.
type logFlags struct {
	env                    string
	follow, stdout, stderr bool // neither stdout nor stderr: both
	ingress                bool
	tail                   int
}

func (a *app) logsCmd() *cobra.Command {
	f := logFlags{tail: everyLine}
	cmd := &cobra.Command{
		Use:   "logs TASK | NAME [--env ENV]",
		Short: "Show the output of an instance, or of all instances of an app",
		Long: `Show the output of an instance, or of all instances of an app. With several
instances each line begins with the id of the task that wrote it. The output of an
ended task can be read by its id, as long as "appliance ps --all" lists it.

With --ingress it shows the requests of visitors instead, as JSON: those of an app, or
of all apps.`,
		Example: "  appliance logs notejam --env test --follow\n  appliance logs test_notejam.5zljp7pu --stderr\n  appliance logs --ingress notejam --tail 20",
		Args: func(cmd *cobra.Command, args []string) error {
			if f.ingress && len(args) == 0 {
				return nil
			}
			return cobra.ExactArgs(1)(cmd, args)
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := a.client()
			if err != nil {
				return err
			}
			if f.ingress {
				return a.accessLog(cmd.Context(), c, args, f)
			}
			id, err := findApp(cmd.Context(), c, args[0], f.env)
			if err != nil {
				return err
			}
			if id != "" {
				return a.appLogs(cmd.Context(), c, id, f)
			}
			return a.taskLogs(cmd.Context(), c, []string{args[0]}, f)
		},
	}
	cmd.Flags().StringVarP(&f.env, "env", "e", "", "environment of the app")
	cmd.Flags().BoolVarP(&f.follow, "follow", "f", false, "continue with new output as it is written")
	cmd.Flags().BoolVar(&f.ingress, "ingress", false, "show the requests of visitors")
	cmd.Flags().BoolVar(&f.stdout, "stdout", false, "show standard output only")
	cmd.Flags().BoolVar(&f.stderr, "stderr", false, "show standard error only")
	cmd.Flags().IntVarP(&f.tail, "tail", "n", everyLine, "number of lines to show from the end; 0: only new output, -1: everything")
	return cmd
}

// everyLine is the default of --tail.
const everyLine = -1

// streams are those to show, the output first.
func (f logFlags) streams() (out []string) {
	if f.stdout || !f.stderr {
		out = append(out, "stdout")
	}
	if f.stderr || !f.stdout {
		out = append(out, "stderr")
	}
	return out
}

func (f logFlags) path(task, stream string) string {
	q := url.Values{"stream": {stream}}
	switch {
	case f.tail > 0:
		q.Set("tail", fmt.Sprint(f.tail))
	case f.tail == 0:
		q.Set("tail", api.TailNone)
	}
	if f.follow {
		q.Set("follow", "1")
	}
	return "/logs/" + url.PathEscape(task) + "?" + q.Encode()
}

// accessLog shows requests: the last ones, and then new ones if that is wanted.
func (a *app) accessLog(ctx context.Context, c *Client, args []string, f logFlags) error {
	q := url.Values{}
	for _, name := range args {
		id, err := requireApp(ctx, c, name, f.env)
		if err != nil {
			return err
		}
		q.Set("app", id)
	}
	show := func() error {
		body, err := c.Stream(ctx, "/access?"+q.Encode())
		if err != nil {
			return err
		}
		defer body.Close()
		_, err = io.Copy(a.out, body)
		return err
	}
	if f.tail != 0 {
		q.Set("tail", fmt.Sprint(max(0, f.tail)))
		if err := show(); f.follow && model.CodeOf(err) == model.CodeUnavailable {
			a.printError(err) // the other nodes can be followed
		} else if err != nil {
			return err
		}
	}
	if f.follow {
		q.Set("follow", "1")
		return show()
	}
	return nil
}

// appLogs shows the output of the current instances of an app.
func (a *app) appLogs(ctx context.Context, c *Client, id string, f logFlags) error {
	var tasks []api.TaskView
	if err := c.Get(ctx, "/tasks?app="+url.QueryEscape(id), &tasks); err != nil {
		return err
	}
	if len(tasks) == 0 {
		return model.Errorf(model.CodeNotFound, "%s has no instances", id).Try("see: appliance apps, appliance ps --all")
	}
	var ids []string
	for _, t := range tasks {
		if t.Node != "" {
			ids = append(ids, t.ID)
		}
	}
	if len(ids) == 0 {
		return model.Errorf(model.CodeConflict, "no instance of %s runs", id).Because("no node was chosen yet for the next one").
			Try("see why, and the last output if instances have failed: appliance why %s", id)
	}
	return a.taskLogs(ctx, c, ids, f)
}

// taskLogs shows the output of tasks line by line. Each line names its task if there are several. An error is printed at once,
// and does not end the output of the others.
func (a *app) taskLogs(ctx context.Context, c *Client, tasks []string, f logFlags) error {
	var (
		readers sync.WaitGroup
		out     sync.Mutex
		failed  = map[string]bool{} // the errors that were printed; guarded by out
	)
	show := func(id, stream string) error {
		body, err := c.Stream(ctx, f.path(id, stream))
		if err != nil {
			return err
		}
		defer body.Close()
		prefix := ""
		if len(tasks) > 1 {
			prefix = id + " "
		}
		return prefixLines(a.out, &out, prefix, body)
	}
	together := len(f.streams()) // one after the other, unless they do not end
	if f.follow {
		together = 1
	}
	for _, id := range tasks {
		for streams := range slices.Chunk(f.streams(), together) {
			readers.Go(func() {
				var err error
				for i := 0; i < len(streams) && err == nil; i++ {
					err = show(id, streams[i])
				}
				out.Lock()
				defer out.Unlock()
				if err != nil && ctx.Err() == nil && !failed[headline(err)] {
					failed[headline(err)] = true
					a.printError(err)
				}
			})
		}
	}
	if readers.Wait(); len(failed) > 0 {
		return &exitError{code: exitFailed}
	}
	return ctx.Err()
}

// headline returns what has happened, without the details that differ between requests.
func headline(err error) string {
	if e, ok := errors.AsType[*model.Error](err); ok {
		return e.What
	}
	return err.Error()
}

// maxLogLine is the number of bytes after which a line is broken.
const maxLogLine = 64 << 10

// prefixLines copies in to w line by line. lock guards w, so that lines of several
// tasks do not mix.
func prefixLines(w io.Writer, lock *sync.Mutex, prefix string, in io.Reader) error {
	lines := bufio.NewReaderSize(in, maxLogLine)
	for {
		line, _, err := lines.ReadLine()
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}
		lock.Lock()
		_, err = fmt.Fprintf(w, "%s%s\n", prefix, line)
		lock.Unlock()
		if err != nil {
			return err
		}
	}
}

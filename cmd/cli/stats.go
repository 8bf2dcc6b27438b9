package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/url"
	"sync"

	"github.com/spf13/cobra"

	"appliance/cmd/cli/ui"
	"appliance/node/api"
	"appliance/node/shell"
	"appliance/raft/model"
)

// maxSampled limits how many instances are asked at the same time.
const maxSampled = 32

// usage of one instance; Error says why it is not known.
type instanceUsage struct {
	Task string `json:"task"`
	App  string `json:"app"`
	Node string `json:"node"`
	shell.Usage
	Error string `json:"error,omitempty"`
}

func (a *app) statsCmd() *cobra.Command {
	var env string
	cmd := &cobra.Command{
		Use:   "stats [NAME]",
		Short: "Show what the running instances use: processor, memory, processes",
		Long: `Show what the running instances of an app, or of all, use at present. The
processor time is measured for a second; 100% is one core.

It needs the same permission as "appliance exec".`,
		Example: "  appliance stats notejam --env test",
		Args:    cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			client, err := a.client()
			if err != nil {
				return err
			}
			q := url.Values{"env": {env}}
			if len(args) > 0 {
				id, err := requireApp(cmd.Context(), client, args[0], env)
				if err != nil {
					return err
				}
				q = url.Values{"app": {id}}
			}
			var tasks []api.TaskView
			if err := client.Get(cmd.Context(), "/tasks?"+q.Encode(), &tasks); err != nil {
				return err
			}
			list := client.usage(cmd.Context(), tasks)
			if err := cmd.Context().Err(); err != nil {
				return err
			}
			return a.show(list, func(p *ui.Printer) { printUsage(p, list) })
		},
	}
	cmd.Flags().StringVarP(&env, "env", "e", "", "environment")
	return cmd
}

// usage asks the nodes of all running tasks.
func (c *Client) usage(ctx context.Context, tasks []api.TaskView) []instanceUsage {
	list := []instanceUsage{}
	for _, t := range tasks {
		if t.Status.State == model.TaskRunning && t.App != "" {
			list = append(list, instanceUsage{Task: t.ID, App: t.App, Node: t.NodeName})
		}
	}
	var wg sync.WaitGroup
	slots := make(chan struct{}, maxSampled)
	for i := range list {
		slots <- struct{}{}
		wg.Go(func() {
			defer func() { <-slots }()
			var out bytes.Buffer
			_, err := c.exec(ctx, list[i].Task, shell.Command{Do: shell.ActionStats}, shell.Streams{Out: &out, Err: io.Discard})
			if err == nil {
				err = json.Unmarshal(out.Bytes(), &list[i].Usage)
			}
			if err != nil {
				list[i].Error = err.Error()
			}
		})
	}
	wg.Wait()
	return list
}

func printUsage(p *ui.Printer, list []instanceUsage) {
	p.Row("TASK", "NODE", "CPU", "MEM", "LIMIT", "MEM%", "PROCESSES")
	for _, u := range list {
		if u.Error != "" {
			p.Row(u.Task, u.Node, "-", "-", "-", "-", u.Error)
			continue
		}
		limit, share := "-", "-"
		if u.MemoryLimit > 0 {
			limit, share = mebibytes(u.MemoryLimit), fmt.Sprintf("%.0f%%", 100*float64(u.MemoryBytes)/float64(u.MemoryLimit))
		}
		p.Row(u.Task, u.Node, fmt.Sprintf("%.0f%%", 100*u.CPU), mebibytes(u.MemoryBytes), limit, share, u.Pids)
	}
}

func mebibytes(n uint64) string { return fmt.Sprintf("%.0fM", float64(n)/(1<<20)) }

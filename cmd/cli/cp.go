package cli

import (
	"cmp"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"appliance/cmd/cli/ui"
	"appliance/node/shell"
	"appliance/raft/model"
)

func (a *app) cpCmd() *cobra.Command {
	var env string
	cmd := &cobra.Command{
		Use:   "cp SOURCE DESTINATION",
		Short: "Copy files into or out of a running instance",
		Long: `Copy a file or directory between this machine and a running instance. One of the
two has the form TASK:PATH or NAME:PATH; of an app, one of its healthy instances
is taken. It goes into the destination if that is a directory, otherwise it
becomes the destination. DIR/. means what is in DIR. In the instance, the files
belong to the app's user.

It works for every image, also for those without a shell, and needs the same
permission as "appliance exec".`,
		Example: "  appliance cp dump.sql db:/tmp --env test\n  appliance cp test_notejam.5zljp7pu:/data/notejam.db .",
		Args:    cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			client, err := a.client()
			if err != nil {
				return err
			}
			from, source, out := inInstance(args[0])
			to, target, in := inInstance(args[1])
			if in && out {
				return model.Errorf(model.CodeInvalid, "files cannot be copied from one instance to another").Try("copy them to this machine first, and from there to the other instance")
			}
			if !in && !out {
				return model.Errorf(model.CodeInvalid, "either the source or the destination must be in an instance").
					Try("name it as in: appliance cp notejam:/data/notejam.db . --env test")
			}
			if out {
				task, err := instanceOf(cmd.Context(), client, from, env)
				if err != nil {
					return err
				}
				return a.copied(copyOut(cmd.Context(), client.actionsIn(task), source, args[1], shell.Belonging(-1, -1)))
			}
			task, err := instanceOf(cmd.Context(), client, to, env)
			if err != nil {
				return err
			}
			return a.copied(copyIn(cmd.Context(), client.actionsIn(task), args[0], target))
		},
	}
	cmd.Flags().StringVarP(&env, "env", "e", "", "environment of the app")
	return cmd
}

// copied ends a copy. Like cp(1) it prints nothing, but --json always has a document.
func (a *app) copied(err error) error {
	if err != nil {
		return err
	}
	return a.show(struct{}{}, func(*ui.Printer) {})
}

// inInstance splits NAME:PATH; without a path it is the root. A local file whose name has a colon is written ./NAME, as for scp.
func inInstance(arg string) (name, path string, ok bool) {
	name, path, ok = strings.Cut(arg, ":")
	return name, cmp.Or(path, "/"), ok && (name != "" && !strings.HasPrefix(name, ".") && !strings.HasPrefix(name, "/") || path != "" && isAppPath(name))
}

// isAppPath reports whether name is the full id of an app, /test/notejam, and not a local file.
func isAppPath(name string) bool {
	_, err := os.Lstat(name)
	return strings.HasPrefix(name, "/") && err != nil
}

// action has a node do something with files, see shell.Action.
type action func(ctx context.Context, do shell.Action, path string, s shell.Streams) error

// actionsIn returns the actions in an instance.
func (c *Client) actionsIn(task string) action {
	return func(ctx context.Context, do shell.Action, path string, s shell.Streams) error {
		if err := checkPath(path); err != nil {
			return err
		}
		_, err := c.exec(ctx, task, shell.Command{Do: do, Args: []string{path}}, s)
		return err
	}
}

// checkPath refuses a path that would be changed on its way to the node, which is JSON.
func checkPath(path string) error {
	if !utf8.ValidString(path) {
		return model.Errorf(model.CodeInvalid, "%q cannot be named", path).Because("it is not UTF-8").Try("name the directory above it: the files in that may have any name")
	}
	return nil
}

func copyOut(ctx context.Context, do action, source, target string, owner shell.Owner) error {
	target, err := localPath(target)
	if err != nil {
		return err
	}
	archive, w := io.Pipe()
	go func() { w.CloseWithError(do(ctx, shell.ActionPack, source, shell.Streams{Out: w, Err: io.Discard})) }()
	err = shell.Unpack(archive, "/", target, owner)
	if err == nil {
		_, err = io.Copy(io.Discard, archive) // the padding, and the error if there is one
	}
	archive.CloseWithError(err)
	return explainLocal(err)
}

func copyIn(ctx context.Context, do action, source, target string) error {
	contents := filepath.Base(source) == "."
	source, err := localPath(source)
	if err != nil {
		return err
	}
	if contents {
		source += "/."
	}
	archive, w := io.Pipe()
	packed := make(chan error, 1)
	go func() {
		err := shell.Pack(w, "/", source)
		w.CloseWithError(err)
		packed <- err
	}()
	err = do(ctx, shell.ActionUnpack, target, shell.Streams{In: archive, Out: io.Discard, Err: io.Discard})
	archive.CloseWithError(io.ErrClosedPipe)
	if local := <-packed; local != nil && !errors.Is(local, io.ErrClosedPipe) {
		return explainLocal(local)
	}
	return err
}

// explainLocal says of a path that does not exist that it is one of this machine.
func explainLocal(err error) error {
	var failed *fs.PathError
	if !errors.As(err, &failed) || !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return model.Errorf(model.CodeNotFound, "there is no %s on this machine", failed.Path).Try("correct the path; the directory above a destination must exist")
}

// localPath returns the absolute path. A slash at its end stays: it must then be a directory.
func localPath(path string) (string, error) {
	out, err := filepath.Abs(path)
	if shell.MeansDirectory(path) && out != "/" {
		out += "/"
	}
	return out, err
}

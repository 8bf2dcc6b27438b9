package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"appliance/cmd/cli/ui"
	"appliance/node/shell"
	"appliance/raft/model"
)

func (a *app) volumesListCmd() *cobra.Command {
	return &cobra.Command{
		Use: "ls [NAME [PATH]]", Aliases: []string{"list"}, Short: "List the files of a volume", Args: cobra.MaximumNArgs(2),
		Long: `List the files in a directory of a volume, also if no app uses the volume. PATH begins
at the volume's own directory, whatever it is called in containers. Without NAME, list
the volumes, as "appliance volumes" does. A symbolic link before a slash is followed if
it is relative and stays in the volume.`,
		Example: "  appliance volumes ls notejam-test\n  appliance volumes ls uploads 2026/12",
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				return cmd.Parent().RunE(cmd, nil)
			}
			client, err := a.client()
			if err != nil {
				return err
			}
			name, path, _ := strings.Cut(args[0], ":") // as with cp
			if len(args) > 1 {
				path = args[1]
			}
			r, w := io.Pipe()
			go func() {
				w.CloseWithError(client.actionsOn(name)(cmd.Context(), shell.ActionList, cmp.Or(path, "/"), shell.Streams{Out: w, Err: io.Discard}))
			}()
			defer r.Close()
			files := []shell.File{}
			for in := json.NewDecoder(r); err == nil; {
				var f shell.File
				if err = in.Decode(&f); err == nil {
					files = append(files, f)
				}
			}
			if !errors.Is(err, io.EOF) {
				return err
			}
			return a.show(files, func(p *ui.Printer) {
				p.Row("MODE", "OWNER", "BYTES", "MODIFIED", "NAME")
				for _, f := range files {
					p.Row(f.Mode, fmt.Sprintf("%d:%d", f.UID, f.GID), f.Size, f.Modified.Local().Format(time.DateTime), f.Title())
				}
			})
		},
	}
}

func (a *app) volumesCopyCmd() *cobra.Command {
	return &cobra.Command{
		Use: "cp SOURCE DESTINATION", Short: "Copy files into or out of a volume", Args: cobra.ExactArgs(2),
		Long: `Copy a file or directory between this machine and a volume, also if no app uses the
volume. One of the two has the form NAME:PATH. It goes into the destination if that
is a directory, otherwise it becomes the destination. The other one may be -, for an
archive of tar on standard input (also with gzip) or output. DIR/. means what is in DIR;
a directory that exists as the destination keeps its own owner and permissions. A file
is replaced only when the new one is complete, so there must be space for both. To
complete a copy that has made its destination directory, repeat it with DIR/. as the
source; that directory may then still belong to root.

Owners (by number), permissions, modification times and hard links are kept; outside of
a volume only root can keep owners. Each name gets a file of its own if that is empty,
or if no link can be made. Not copied are extended attributes, setuid bits of files,
pipes and devices. Long runs of zeros become holes in the copy; an archive on standard
output has them in full. If a volume is known to have damaged files, the copy of a
directory leaves them out, and the exit code is 1.`,
		Example: "  appliance volumes cp uploads:/2026 backup\n  appliance volumes cp dump.sql pgdata:/\n  tar -C old -c . | appliance volumes cp - uploads:/",
		RunE: func(cmd *cobra.Command, args []string) error {
			client, err := a.client()
			if err != nil {
				return err
			}
			from, source, out := inInstance(args[0])
			to, target, in := inInstance(args[1])
			switch {
			case in && out:
				return model.Errorf(model.CodeInvalid, "files cannot be copied directly from one volume to another").
					Try("use a pipe: appliance volumes cp %s - | appliance volumes cp - %s", args[0], args[1])
			case !in && !out:
				return model.Errorf(model.CodeInvalid, "either the source or the destination must be in a volume").
					Try("name it as in: appliance volumes cp uploads:/2026 backup")
			case in && args[0] == "-":
				return a.copied(client.actionsOn(to)(cmd.Context(), shell.ActionUnpack, target, shell.Streams{In: os.Stdin, Out: io.Discard, Err: io.Discard}))
			case in:
				return a.copied(copyIn(cmd.Context(), client.actionsOn(to), args[0], target))
			case args[1] == "-":
				return client.actionsOn(from)(cmd.Context(), shell.ActionPack, source, shell.Streams{Out: a.out, Err: io.Discard})
			}
			owner := shell.Kept
			if os.Geteuid() != 0 {
				owner = shell.Belonging(-1, -1)
			}
			return a.copied(copyOut(cmd.Context(), client.actionsOn(from), source, args[1], owner))
		},
	}
}

// actionsOn returns the actions on the files of a volume.
func (c *Client) actionsOn(volume string) action {
	return func(ctx context.Context, do shell.Action, path string, s shell.Streams) error {
		if err := checkPath(path); err != nil {
			return err
		}
		at := strings.Join([]string{"/volumes", url.PathEscape(volume), "files", string(do)}, "/")
		_, err := c.execAt(ctx, at, shell.Command{Do: do, Args: []string{path}}, s)
		return err
	}
}

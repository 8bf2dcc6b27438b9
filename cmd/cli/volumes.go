package cli

import (
	"fmt"
	"math"
	"net/url"
	"strconv"
	"strings"

	"appliance/cmd/cli/ui"
	"appliance/node/api"
	"appliance/raft/model"

	"github.com/docker/go-units"
	"github.com/spf13/cobra"
)

// parseSize returns the bytes of a size such as 500M or 10G; 0 is "no limit".
func parseSize(s string) (uint64, error) {
	n, err := units.RAMInBytes(s)
	if err != nil || n < 0 {
		return 0, model.Errorf(model.CodeInvalid, "%q is not a size", s).Try("write it like 500M or 10G; 0 means no limit")
	}
	if n < 1<<20 && strings.ContainsAny(s, "123456789") { // also a part of a byte, which has become 0
		return 0, model.Errorf(model.CodeInvalid, "the size %s is less than 1 MiB", s).Because("it means %s", ui.Count(int(n), "byte")).Try("write it like 10M or 20G; 0 means no limit")
	}
	return uint64(n), nil
}

func (a *app) volumesCreateCmd() *cobra.Command {
	in, size, owner, mode := api.NewVolume{}, "", "", ""
	cmd := &cobra.Command{
		Use: "create NAME", Short: "Create an empty volume before an app needs it", Args: cobra.ExactArgs(1),
		Long: `Create an empty volume before an app needs it. That is only necessary for settings:
volumes that an app file names are created by themselves, with no limit but its
"size", and everybody in the container can write to them.`,
		Example: "  appliance volumes create uploads --env production --size 10G\n  appliance volumes create pgdata --env test --owner 999:999 --mode 0700",
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			in.Name = args[0]
			if in.MaxBytes, err = parseSize(size); err != nil {
				return err
			}
			if _, err := fmt.Sscanf(owner+" ", "%d:%d ", &in.UID, &in.GID); err != nil || max(in.UID, in.GID) == math.MaxUint32 { // that is -1
				return model.Errorf(model.CodeInvalid, "%q is not an owner", owner).Try("write the numbers of user and group: 999:999")
			}
			bits, err := strconv.ParseUint(mode, 8, 12)
			if err != nil || bits == 0 {
				return model.Errorf(model.CodeInvalid, "%q is not a mode", mode).Try("write it like 0750")
			}
			in.Mode = uint32(bits)
			return a.changeVolume(cmd, "/volumes", in, in.Name+" is empty and ready")
		},
	}
	cmd.Flags().StringVar(&size, "size", "0", "limit for all files together, such as 10G; 0: only the disk")
	cmd.Flags().StringVar(&owner, "owner", "0:0", "numbers of the user and group that own the volume's directory")
	cmd.Flags().StringVar(&mode, "mode", "0777", "permissions of the volume's directory")
	volumeEnvFlag(cmd, &in.Env)
	return cmd
}

func (a *app) volumesResizeCmd() *cobra.Command {
	return &cobra.Command{
		Use: "resize NAME SIZE", Short: "Change the limit for the size of a volume", Args: cobra.ExactArgs(2),
		Long: `Change the limit for the size of all files in a volume, at once and while apps use it.
Nothing is deleted: if there is more already, apps can only write when they have
removed some. They get the error "no space left on device". SIZE 0 removes the limit.
A volume may have one file for each 8 KiB of its limit, and at least 1024.`,
		Example: "  appliance volumes resize uploads 20G",
		RunE: func(cmd *cobra.Command, args []string) error {
			size, err := parseSize(args[1])
			if err != nil {
				return err
			}
			limit := "no limit"
			if size > 0 {
				limit = "a limit of " + units.BytesSize(float64(size))
			}
			return a.changeVolume(cmd, "/volumes/resize", api.ResizeVolume{Name: args[0], MaxBytes: size}, args[0]+" has "+limit+" now")
		},
	}
}

// changeVolume sends a request and shows what it has achieved.
func (a *app) changeVolume(cmd *cobra.Command, path string, in any, done string) error {
	c, err := a.client()
	if err != nil {
		return err
	}
	var out map[string]any
	if err := c.Post(cmd.Context(), path, in, &out); err != nil {
		return err
	}
	if note, ok := out["note"]; ok {
		fmt.Fprintln(a.errOut, "note:", note)
	}
	return a.show(out, func(p *ui.Printer) { p.Line("%s", done) })
}

func (a *app) volumesCloneCmd() *cobra.Command {
	var env string
	cmd := &cobra.Command{
		Use: "clone NAME NEW", Short: "Copy a volume to a new one while it is in use", Args: cobra.ExactArgs(2),
		Long: `Copy a volume to a new one, for example to try an upgrade with real data. The copy has
everything from one moment, while apps go on writing. It needs as much space, and
has the same limit.`,
		Example: "  appliance volumes clone notejam-production notejam-test --env test",
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.cloneVolume(cmd, api.CloneVolume{From: args[0], To: args[1], Env: env}, "%[2]s is complete")
		},
	}
	volumeEnvFlag(cmd, &env)
	return cmd
}

func volumeEnvFlag(cmd *cobra.Command, env *string) {
	cmd.Flags().StringVarP(env, "env", "e", "", "only nodes of this environment may mount the new volume; required for a confined one")
}

func (a *app) volumesSnapshotCmd() *cobra.Command {
	return &cobra.Command{
		Use: "snapshot NAME", Short: "Keep the present state of a volume", Args: cobra.ExactArgs(1),
		Long: `Keep the present state of a volume, such as before an upgrade of its app. The snapshot
is a volume with the time in its name, for the same environment. It needs as much space
as the volume. On the same machines it is no backup: see appliance backup.`,
		Example: "  appliance volumes snapshot notejam-test\n  appliance volumes restore notejam-test notejam-test.20261224-071500",
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.cloneVolume(cmd, api.CloneVolume{From: args[0]}, "the snapshot is %[2]s; to return to it: appliance volumes restore %[1]s %[2]s")
		},
	}
}

func (a *app) volumesRestoreCmd() *cobra.Command {
	return &cobra.Command{
		Use: "restore NAME SNAPSHOT", Short: "Replace the data of a volume with that of a snapshot", Args: cobra.ExactArgs(2),
		Long: `Replace the data of a volume with that of a snapshot, or of any other volume. The
present data is deleted; the limit and the environment stay. Scale the apps that use the
volume to 0 first. The snapshot stays, too. A volume cannot replace its own snapshot.`,
		Example: "  appliance scale notejam 0 --env test\n  appliance volumes restore notejam-test notejam-test.20261224-071500",
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.cloneVolume(cmd, api.CloneVolume{From: args[1], To: args[0], Replace: true}, "%[2]s has the data of %[1]s")
		},
	}
}

// cloneVolume sends a request. done is a format for the names of the original and the copy.
func (a *app) cloneVolume(cmd *cobra.Command, in api.CloneVolume, done string) error {
	var out api.CloneVolume
	if err := a.work(cmd, "/volumes/clone", in, &out); err != nil {
		return err
	}
	return a.show(out, func(p *ui.Printer) { p.Line(done, out.From, out.To) })
}

func (a *app) volumesRemoveCmd() *cobra.Command {
	return &cobra.Command{
		Use: "rm NAME", Short: "Delete an unused volume and its data", Args: cobra.ExactArgs(1),
		Long: `Delete an unused volume and its data. This cannot be undone. A master that is down
deletes its copy when it returns. An app that is deployed later with a volume of
that name gets a new, empty one. Right after "appliance stop" it waits up to 12 s
for the instances to end.`,
		Example: "  appliance volumes rm notejam-test",
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := a.client()
			if err != nil {
				return err
			}
			var out api.VolumeRemoved
			if err := c.Delete(cmd.Context(), "/volumes/"+url.PathEscape(args[0]), &out); err != nil {
				return err
			}
			return a.show(out, func(p *ui.Printer) {
				p.Line("deleted %s and freed %.1f MiB", out.Removed, float64(out.Freed)/(1<<20))
				if len(out.Waiting) > 0 {
					p.Line("these machines are still deleting their data, or will when they return: %s", strings.Join(out.Waiting, ", "))
				}
			})
		},
	}
}

func (a *app) volumesMoveCmd() *cobra.Command {
	var risk string
	cmd := &cobra.Command{
		Use: "move NAME [MASTER]", Short: "Have another master serve a volume", Args: cobra.RangeArgs(1, 2),
		Long: `Have another master serve a volume, such as before work on its machine. It must have
a complete copy. Apps that use the volume wait for a moment and go on: their open
files and locks stay.

If all complete copies are lost, --accept-risk=lose-writes continues with the older
copy of MASTER. What it lacks is lost; restart the apps that use the volume.`,
		Example: "  appliance volumes move notejam-test\n  appliance volumes move notejam-test mm2",
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := a.client()
			if err != nil {
				return err
			}
			in := api.MoveVolume{Name: args[0], Risk: risk}
			if len(args) > 1 {
				in.To = args[1]
			}
			var out api.VolumeMoved
			if err := c.Post(cmd.Context(), "/volumes/move", in, &out); err != nil {
				return err
			}
			return a.show(out, func(p *ui.Printer) { p.Line("%s serves %s now", out.Node, out.Volume) })
		},
	}
	cmd.Flags().StringVar(&risk, "accept-risk", "", api.RiskLoseWrites+": use the copy of MASTER even if it is not complete")
	return cmd
}

package cli

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"appliance/cmd/cli/ui"
	"appliance/node/api"
	"appliance/node/backup"
	"appliance/raft/model"
	"appliance/raft/sleep"

	"github.com/spf13/cobra"
)

func (a *app) backupCmd() *cobra.Command {
	cmd := &cobra.Command{Use: "backup", Short: "Copy the whole cluster to an encrypted repository, and restore it",
		Long: `Copy the whole cluster to an encrypted repository: the state with all settings and
secrets, images and volumes. Each volume is copied as it is at one moment, while apps
use it. Local volumes, directories of nodes and other NFS servers are left out. After the
first backup only the pieces that have changed are stored, each of 0.5 to 8 MiB.

The REPOSITORY is a directory on the master on which you run the command, such as a
mounted disk of another machine, or one of these:

  sftp:USER@HOST:/PATH       another machine over SSH. As root, the program ssh must
                             get there without a question. With a port:
                             sftp://USER@HOST:PORT//PATH
  s3:https://HOST/BUCKET/PATH
                             a bucket of S3, with the variables AWS_ACCESS_KEY_ID and
                             AWS_SECRET_ACCESS_KEY, if needed also AWS_SESSION_TOKEN,
                             AWS_REGION and AWS_CA_BUNDLE (the file of a private CA)

The password is all that a restore needs: keep it elsewhere, since nobody can read the
backups without it. The format is that of restic, which can read them, too.`}
	cmd.AddCommand(a.backupCreateCmd(), a.backupScheduleCmd(), a.backupListCmd(), a.backupRestoreCmd())
	return cmd
}

// backupFlags adds the flags for secrets, and returns what reads a request. creates says that the command may make a repository.
func (a *app) backupFlags(cmd *cobra.Command, creates bool) func(args []string) (api.BackupRequest, error) {
	file := cmd.Flags().String("password-file", "", "read the password from the first line of a file")
	env := cmd.Flags().String("env-file", "", "read the credentials of S3 from lines such as AWS_ACCESS_KEY_ID=...")
	return func(args []string) (req api.BackupRequest, err error) {
		if req.Repository, err = repository(args[0]); err != nil {
			return req, err
		}
		if strings.HasPrefix(req.Repository, "s3:") {
			if req.S3, err = readS3Keys(*env); err != nil {
				return req, err
			}
		}
		req.Password, err = a.backupPassword(*file)
		if typed := *file == "" && os.Getenv(passwordEnv) == ""; err == nil && typed && creates {
			err = a.confirmPassword(cmd, req)
		}
		return req, err
	}
}

// confirmPassword asks for the password of a new repository again. With a typing error all backups would succeed, and
// nobody could read them.
func (a *app) confirmPassword(cmd *cobra.Command, req api.BackupRequest) error {
	if err := a.work(cmd, "/backups/list", req, new([]backup.Backup)); model.CodeOf(err) != model.CodeNotFound {
		return nil // other errors come again
	}
	again, err := a.askHidden("there are none yet; the same password again: ")
	if err == nil && string(again) != req.Password {
		err = model.Errorf(model.CodeInvalid, "the two passwords differ").Try("repeat the command; nothing was changed")
	}
	return err
}

const passwordEnv = "APPLIANCE_BACKUP_PASSWORD"

// repository returns the argument of that name, a directory as an absolute path.
func repository(arg string) (string, error) {
	if backup.IsAddress(arg) {
		return arg, backup.CheckRepository(arg)
	}
	if kind, _, found := strings.Cut(arg, ":"); found && !strings.Contains(kind, "/") { // the rest may have a password
		return "", model.Errorf(model.CodeInvalid, "backups cannot be at an address that begins with %s:", kind).
			Try("use s3:, sftp: or a directory, with ./ before a name that has a colon")
	}
	return filepath.Abs(arg)
}

// backupPassword reads it from a file, the variable passwordEnv, or a prompt.
func (a *app) backupPassword(file string) (string, error) {
	if file != "" {
		raw, err := os.ReadFile(file)
		if err != nil {
			return "", model.Errorf(model.CodeNotFound, "%s cannot be read", file).Because("%v", err)
		}
		line, _, _ := strings.Cut(string(raw), "\n")
		return strings.TrimSuffix(line, "\r"), nil
	}
	if set := os.Getenv(passwordEnv); set != "" {
		return set, nil
	}
	if !ui.IsTerminal(os.Stdin) {
		return "", model.Errorf(model.CodeInvalid, "the password of the backups is missing").Try("use --password-file, or set APPLIANCE_BACKUP_PASSWORD")
	}
	value, err := a.askHidden("password of the backups (not shown): ")
	return string(value), err
}

func (a *app) backupCreateCmd() *cobra.Command {
	cmd := &cobra.Command{Use: "create REPOSITORY", Short: "Make a backup, and the repository if there is none", Args: cobra.ExactArgs(1),
		Long: `Make a backup, and the repository if there is none. You choose its password then; use
at least 8 characters. After an interruption, the next backup stores up to 1 GiB again.
The exit code is 1 if a part could not be read or is damaged, or a command of an app has
failed; the backup has the others. A directory for the repository must exist already.`,
		Example: "  appliance backup create /mnt/backup --keep 30"}
	request := a.backupFlags(cmd, true)
	keep := cmd.Flags().Int("keep", 0, "delete the oldest backups of this cluster until so many are left; 0 keeps all")
	existing := cmd.Flags().Bool("existing", false, "fail if there is no repository, as when its disk is not mounted (default for that of the schedule)")
	wait := cmd.Flags().Duration("wait", 0, "wait so long for a leader and the masters of all volumes, as after a restart of all")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		req, err := request(args)
		if err != nil {
			return err
		}
		if c, err := a.client(); err == nil && *wait > 0 {
			a.awaitVolumes(cmd.Context(), c, *wait)
		}
		req.Keep, req.Existing = *keep, *existing
		if !cmd.Flags().Changed("existing") {
			req.Existing = isScheduled(req.Repository) || a.isExpected(cmd.Context(), req.Repository)
		}
		out, err := a.backupNow(cmd, req)
		return cmp.Or(err, incomplete(out))
	}
	return cmd
}

// awaitVolumes waits up to limit for a leader, and until the master of each volume answers: after a restart of all, the last
// one may have the only complete copy. The backup says what is still missing then.
func (a *app) awaitVolumes(ctx context.Context, c *Client, limit time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for said := ""; awaitLeader(ctx, c, limit) == nil; _ = sleep.For(ctx, time.Second) {
		var list []api.VolumeView
		if c.Get(ctx, "/volumes", &list) != nil {
			continue
		}
		i := slices.IndexFunc(list, func(v api.VolumeView) bool { return !v.Local && v.UsedBytes == nil && v.Failed == "" })
		if i < 0 {
			return
		}
		if v := list[i]; v.Name != said {
			said = v.Name
			fmt.Fprintf(a.errOut, "waiting for %s, which serves volume %s\n", v.PrimaryName, v.Name)
		}
	}
}

func (a *app) backupNow(cmd *cobra.Command, req api.BackupRequest) (out backup.Backup, err error) {
	if err := a.work(cmd, "/backups", req, &out); err != nil {
		return out, err
	}
	return out, a.show(out, func(p *ui.Printer) {
		p.Line("backup %s was stored and checked: %d MiB", out.ID, out.Bytes>>20)
	})
}

// incomplete returns an error if a backup has flaws.
func incomplete(b backup.Backup) error {
	if b.Flaws() == "" {
		return nil
	}
	return model.Errorf(model.CodeUnavailable, "the backup is not complete").Because("%s", b.Flaws()).
		Try("see what is wrong with appliance doctor, then make another%s", b.Advice())
}

func (a *app) backupListCmd() *cobra.Command {
	cmd := &cobra.Command{Use: "list REPOSITORY", Short: "List the backups in a repository", Args: cobra.ExactArgs(1)}
	request := a.backupFlags(cmd, false)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		req, err := request(args)
		if err != nil {
			return err
		}
		var out []backup.Backup
		if err := a.work(cmd, "/backups/list", req, &out); err != nil {
			return err
		}
		return a.show(out, func(p *ui.Printer) {
			p.Row("BACKUP", "TIME", "CLUSTER", "CLUSTER ID", "WITHOUT", "DAMAGED")
			for _, b := range out {
				p.Row(b.ID, b.Time.Local().Format(time.DateTime), b.Cluster, b.ClusterID, ui.Or(strings.Join(b.Missing, " ")), ui.Or(strings.Join(b.Damaged, " ")))
			}
		})
	}
	return cmd
}

func (a *app) backupRestoreCmd() *cobra.Command {
	cmd := &cobra.Command{Use: "restore REPOSITORY [BACKUP]", Short: "Fill an empty cluster from a backup, or get one volume back", Args: cobra.RangeArgs(1, 2),
		Long: `Fill an empty cluster from a backup, the newest if you name none. Run it on the first
machine of a new cluster, after appliance init and before you deploy anything. Apps,
settings, secrets, images and volumes are as they were; the cluster keeps its own
identity, CA, nodes and virtual address. Then let the other machines join, and make new
API tokens: the restored ones name the old CA, so clients refuse HTTPS with them. If apps
have local volumes, let the machines join first: these stay where their apps first start.
Apps that write to an NFS server are restored without instances: the other cluster may
still run.

With --volume the cluster can be in use, and nothing in it is changed: it gets a snapshot
of that volume with the time of the backup in its name. Copy files from it with appliance
volumes cp, or put all of it back with appliance volumes restore. Unless you name a
backup, it comes from the newest one that has it.

You must name a backup if the newest is not complete (with --volume: if that volume is
damaged in it), if its time is in the future, or if the repository has those of several
clusters. It is enough if the repository can be read.

If the repository has lost data of a volume, --salvage restores the rest of it, and lists
the files that lack a part. To read such a part is an error until it is written again.`,
		Example: "  appliance init\n  appliance backup restore /mnt/backup\n  appliance backup restore /mnt/backup --volume uploads"}
	request := a.backupFlags(cmd, false)
	volume := cmd.Flags().String("volume", "", "restore only this volume, as a snapshot beside it")
	without := cmd.Flags().StringSlice("without", nil, "let these volumes begin empty, as when their data is damaged in the repository")
	salvage := cmd.Flags().Bool("salvage", false, "restore what is left of volumes that are damaged in the repository")
	cmd.MarkFlagsMutuallyExclusive("volume", "without")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		req, err := request(args)
		if err != nil {
			return err
		}
		if req.Volume, req.Without, req.Salvage = *volume, *without, *salvage; len(args) > 1 {
			req.ID = args[1]
		}
		var out backup.Restored
		if err := a.work(cmd, "/backups/restore", req, &out); err != nil {
			return err
		}
		return a.show(out, func(p *ui.Printer) {
			if from := out.Time.Local().Format(time.DateTime); *volume == "" {
				p.Line("restored %s from %s: %s, %s", out.Cluster, from, ui.Count(out.Apps, "app"), ui.Count(len(out.Volumes), "volume"))
			} else {
				made := strings.Join(out.Volumes, " ")
				p.Line("volume %s has what %s had during the backup that began at %s", made, *volume, from)
				p.Line("to put it back, scale the apps that use it to 0, then: appliance volumes restore %s %s", *volume, made)
			}
			if len(out.Empty) > 0 {
				p.Line("these volumes were not restored, they begin empty: %s", strings.Join(out.Empty, ", "))
			}
			if len(out.Spread) > 0 {
				p.Line("these local volumes were on more machines than run apps here, so some will share a disk: %s", strings.Join(out.Spread, ", "))
				p.Line("to spread them when the others have joined: scale their apps to 0, delete these volumes and their data with appliance volumes rm, and scale up again")
			}
			printOutside(p, &out)
			if len(out.Empty)+len(out.Directories) > 0 && len(out.Ran) > 0 {
				p.Line("these apps had run once; if one has prepared such a volume or directory, restart it: %s", strings.Join(out.Ran, ", "))
			}
			for _, app := range out.Frozen {
				p.Line("%s gets what its backup.before has written; if that freezes it, run its backup.after yourself, with appliance exec", app)
			}
			printNotRestored(p, out.VIP, out.Tokens)
			for _, issuer := range out.Issuers {
				p.Line("this cluster orders certificates from %s, and the other one did not; to end that: appliance cert issuer rm %[1]s", issuer)
			}
			if out.Unscheduled {
				p.Line("this cluster makes no backups until you schedule them again: appliance backup schedule REPOSITORY")
			}
			printFlaws(p, out.Backup, *volume == "")
		})
	}
	return cmd
}

// printOutside names the restored apps that need more than the cluster.
func printOutside(p *ui.Printer, out *backup.Restored) {
	for _, app := range slices.Sorted(maps.Keys(out.NotStarted)) {
		p.Line("%s writes to an NFS server, and was not started; when the other cluster does not run it any more: appliance scale %[1]s %d", app, out.NotStarted[app])
	}
	for _, app := range slices.Sorted(maps.Keys(out.Directories)) {
		p.Line("%s needs what it had on its machine, which no backup has: %s", app, strings.Join(out.Directories[app], ", "))
	}
	for _, app := range slices.Sorted(maps.Keys(out.Pinned)) {
		p.Line("%s waits for a node called %s: let one join, or deploy the app again on a machine that has its files", app, out.Pinned[app])
	}
}

// printFlaws says what is damaged after a restore of b, or of one of its volumes unless whole.
func printFlaws(p *ui.Printer, b backup.Backup, whole bool) {
	if volumes := slices.DeleteFunc(slices.Clone(b.Damaged), func(part string) bool { return backup.IsImagePart(part) || backup.IsKey(part) }); len(volumes) > 0 {
		p.Line("these have damaged files, whose damaged parts cannot be read: %s", strings.Join(volumes, ", "))
	}
	if whole && slices.ContainsFunc(slices.Concat(b.Missing, b.Damaged), backup.IsImagePart) {
		p.Line("not all images were restored; in half a minute appliance doctor names the apps whose image you must build or push again")
	}
	if whole && slices.ContainsFunc(slices.Concat(b.Missing, b.Damaged), backup.IsKey) {
		p.Line("not all keys were restored; within a minute appliance doctor names the secrets that you must set again")
	}
}

// work sends a request that takes long, shows its progress, and reads the result into out.
func (a *app) work(cmd *cobra.Command, path string, req, out any) error {
	c, err := a.client()
	if err != nil {
		return err
	}
	return c.Steps(cmd.Context(), path, req, func(doing string) { fmt.Fprintln(a.errOut, doing) }, out)
}

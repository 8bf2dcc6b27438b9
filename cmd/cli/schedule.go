package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"appliance/cmd/cli/ui"
	"appliance/node/api"
	"appliance/node/backup"
	"appliance/raft/durable"
	"appliance/raft/model"

	"github.com/spf13/cobra"
)

// Backups at fixed times are a timer of systemd: it runs the missed one after the machine was off, keeps the
// output in the journal, and people know how to look at it.
const (
	backupUnit   = "appliance-backup"
	backupSecret = "/etc/appliance/backup.password"
	backupEnv    = "/etc/appliance/backup.env" // empty unless it is for S3

	// The missed backup may begin before the node has started, or before the other masters have. Nothing would repeat it.
	backupService = `[Unit]
Description=backup of the appliance cluster
After=appliance.service

[Service]
Type=oneshot
ExecStart=%s backup create --wait 15m --existing --keep %d --password-file %s --env-file %s %s
`
	backupTimer = `[Unit]
Description=backups of the appliance cluster

[Timer]
OnCalendar=%s
Persistent=true
RandomizedDelaySec=5min

[Install]
WantedBy=timers.target
`
)

// scheduled is the answer of backup schedule.
type scheduled struct {
	Repository string `json:"repository"`
	At         string `json:"at"`
	Keep       int    `json:"keep"`
}

func (a *app) backupScheduleCmd() *cobra.Command {
	var at string
	var keep int
	var off bool
	cmd := &cobra.Command{Use: "schedule REPOSITORY", Short: "Make backups at fixed times from now on", Args: cobra.MaximumNArgs(1),
		Long: `Make backups at fixed times from now on, each night if you say nothing else. Run it on
one master, which then has a timer of systemd: systemctl list-timers appliance-backup.
It keeps the password and the credentials of S3 in /etc/appliance, for root only. The
first backup is made at once. If a later one fails or is overdue, appliance doctor says
so; their output is in journalctl -u appliance-backup.

Each begins up to 5 minutes after its time. No other master takes over: if this one is
lost or leaves, run the command on another.`,
		Example: "  appliance backup schedule /mnt/backup\n  appliance backup schedule /mnt/backup --at hourly --keep 48\n  appliance backup schedule --off"}
	// No change to summer time skips the default; systemd would leave out that backup.
	cmd.Flags().StringVar(&at, "at", "04:00", "when: a time of day, hourly, weekly, or another one that systemd.time(7) knows")
	cmd.Flags().IntVar(&keep, "keep", 30, "how many backups to keep; 0 keeps all")
	request := a.backupFlags(cmd, true)
	cmd.Flags().BoolVar(&off, "off", false, "make no more backups; those that exist stay")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if off != (len(args) == 0) {
			return model.Errorf(model.CodeInvalid, "the repository is missing, or one too many").Try("appliance backup schedule REPOSITORY; to end it: appliance backup schedule --off")
		}
		if off {
			return a.endSchedule(cmd)
		}
		if err := a.onlyHere(cmd); err != nil {
			return err
		}
		if !hasSystemd() {
			return model.Errorf(model.CodeUnavailable, "this machine does not run systemd").Try("make a first backup, and have cron run: appliance backup create REPOSITORY --existing --keep 30 --password-file FILE")
		}
		where, err := repository(args[0])
		if err != nil {
			return err
		}
		every, err := checkSchedule(where, at, keep)
		if err != nil {
			return err
		}
		req, err := request(args)
		if err != nil {
			return err
		}
		if req.S3 != nil && req.S3.Token != "" {
			return model.Errorf(model.CodeInvalid, "these credentials cannot be used for later backups").Because("AWS_SESSION_TOKEN is set, and they expire").Try("use those of a user that may only use this bucket")
		}
		req.Keep, req.Existing = keep, isScheduled(where)
		if err := a.checkKeep(cmd, req); err != nil {
			return err
		}
		hadTimer := hasTimer()
		first, err := a.backupNow(cmd, req) // before anything is written: the place and the password are right
		if err != nil {
			return err
		}
		if err := writeSchedule(cmd.Context(), req, at); err != nil {
			return err
		}
		was, err := a.expectBackups(cmd, every, req.Repository)
		if err != nil {
			return err
		}
		if was > 0 && !hadTimer {
			fmt.Fprintln(a.errOut, "note: another master has had the schedule; if it is still there or returns, run appliance backup schedule --off on it, and then this command again")
		}
		err = a.show(scheduled{where, at, keep}, func(p *ui.Printer) {
			p.Line("the next ones follow by themselves, with --keep %d; see when: systemctl list-timers %s", keep, backupUnit)
		})
		return cmp.Or(err, incomplete(first))
	}
	return cmd
}

// checkKeep refuses to delete backups only because of the default of --keep: an earlier schedule may have had another number.
func (a *app) checkKeep(cmd *cobra.Command, req api.BackupRequest) error {
	if cmd.Flags().Changed("keep") {
		return nil
	}
	var all []backup.Backup
	if err := a.work(cmd, "/backups/list", req, &all); model.CodeOf(err) == model.CodeNotFound {
		return nil // there is no repository yet
	} else if err != nil {
		return err
	}
	var st api.Status
	c, err := a.client()
	if err == nil {
		err = c.Get(cmd.Context(), "/status", &st)
	}
	if err != nil {
		return err
	}
	own := slices.DeleteFunc(all, func(b backup.Backup) bool { return b.ClusterID != st.ID })
	if len(own) > req.Keep {
		return model.Errorf(model.CodeConflict, "the schedule would delete backups at once").Because("this cluster has %d there, and only %d are kept by default", len(own), req.Keep).
			Try("say how many to keep, such as --keep %d; 0 keeps all", len(own))
	}
	return nil
}

// checkSchedule refuses what cannot be in a unit. It returns the longest time between two backups.
func checkSchedule(where, at string, keep int) (every time.Duration, err error) {
	if strings.ContainsAny(where, " \t\n\"'\\$") || strings.Contains(where, "%") && !backup.IsAddress(where) { // an address may need %40
		return 0, model.Errorf(model.CodeInvalid, "%q cannot be the place of scheduled backups", where).Because("it has spaces or special characters").Try("use another one")
	}
	if keep < 0 {
		return 0, model.Errorf(model.CodeInvalid, "%d backups cannot be kept", keep)
	}
	analyze := exec.Command("systemd-analyze", "calendar", "--iterations=1000", "--", at) // a week, if one is made each quarter of an hour
	analyze.Env = append(os.Environ(), "TZ=UTC")
	out, err := analyze.CombinedOutput()
	if err != nil { // systemd has had --iterations since version 242
		out, err = exec.Command("systemd-analyze", "calendar", "--", at).CombinedOutput()
	}
	if err != nil || strings.ContainsAny(at, "\n%") {
		return 0, model.Errorf(model.CodeInvalid, "%q is not a time", at).Because("%.200s", strings.TrimSpace(string(out))).Try("such as 04:00, hourly, weekly or Mon..Fri 22:00")
	}
	if strings.Contains(string(out), "Next elapse: never") {
		return 0, model.Errorf(model.CodeInvalid, "%q is in the past", at).Try("name a time that comes again, such as 04:00, hourly or weekly")
	}
	var last time.Time
	for _, m := range regexp.MustCompile(`: \w{3} ([\d-]{10} [\d:]{8}) UTC`).FindAllSubmatch(out, -1) {
		next, _ := time.Parse(time.DateTime, string(m[1])) // systemd has written it
		if !last.IsZero() {
			every = max(every, next.Sub(last))
		}
		last = next
	}
	return every, nil
}

func writeSchedule(ctx context.Context, req api.BackupRequest, at string) error {
	binary, err := nodeBinary(unitFile)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(backupSecret), 0o755); err != nil {
		return err
	}
	if err := errors.Join(durable.Write(backupSecret, []byte(req.Password+"\n")), durable.Write(backupEnv, []byte(s3File(req.S3)))); err != nil {
		return err
	}
	if err := errors.Join(writeUnit(unitPath(".service"), []byte(backupServiceUnit(binary, req.Repository, req.Keep))),
		writeUnit(unitPath(".timer"), fmt.Appendf(nil, backupTimer, at))); err != nil {
		return err
	}
	return systemctl(ctx, []string{"daemon-reload"}, []string{"enable", "--now", backupUnit + ".timer"}, []string{"restart", backupUnit + ".timer"})
}

func backupServiceUnit(binary, where string, keep int) string {
	return fmt.Sprintf(backupService, binary, keep, backupSecret, backupEnv, strings.ReplaceAll(where, "%", "%%"))
}

// isScheduled reports whether this machine has a timer for a repository. If that is missing, its disk may not be mounted.
func isScheduled(where string) bool {
	unit, _ := os.ReadFile(unitPath(".service")) // empty without a schedule
	return namesRepository(string(unit), where)
}

// isExpected is isScheduled for all masters of the cluster. An older version does not say.
func (a *app) isExpected(ctx context.Context, where string) bool {
	var schedule api.BackupSchedule
	c, err := a.client()
	return err == nil && c.Get(ctx, "/backups/schedule", &schedule) == nil && backup.SameRepository(schedule.Where, where)
}

func namesRepository(unit, where string) bool {
	_, last, _ := strings.CutLast(execStart(unit), " ")
	return backup.SameRepository(strings.ReplaceAll(last, "%%", "%"), where)
}

func unitPath(kind string) string { return unitDir + "/" + backupUnit + kind }

// expectBackups tells the doctor the longest time between two backups and their repository, and returns the time that it has expected before.
func (a *app) expectBackups(cmd *cobra.Command, every time.Duration, where string) (time.Duration, error) {
	var was api.BackupSchedule
	c, err := a.client()
	if err == nil {
		err = c.Post(cmd.Context(), "/backups/schedule", api.BackupSchedule{Every: model.Duration(every), Where: where}, &was)
	}
	if err != nil {
		return 0, model.Errorf(model.CodeUnavailable, "the cluster does not know of the change of the schedule").Because("%v", err).Try("repeat the command")
	}
	return was.Every.D(), nil
}

// endSchedule also works on a machine without the timer: the master that had it may be gone.
func (a *app) endSchedule(cmd *cobra.Command) error {
	here := hasTimer()
	done := "the doctor expects no more scheduled backups; if another master has the timer, run this there, too"
	if here {
		if err := a.onlyHere(cmd); err != nil { // the timer may be for another cluster
			return err
		}
		if err := removeTimer(cmd.Context(), backupSecret, backupEnv); err != nil {
			return err
		}
		done = "this machine makes no more backups, and the doctor expects none; those that exist stay"
	}
	was, err := a.expectBackups(cmd, 0, "")
	if err != nil {
		return err
	}
	if !here && was == 0 {
		return model.Errorf(model.CodeNotFound, "this machine makes no backups at fixed times").Try("run it on the master that does")
	}
	return a.show(struct{}{}, func(p *ui.Printer) { p.Line("%s", done) })
}

// leaveSchedule ends the backups of a machine that has left. Its password stays: it may be the only key to all that is left
// of the cluster. The doctor still expects backups.
func (a *app) leaveSchedule(ctx context.Context) error {
	if !hasTimer() {
		return nil
	}
	fmt.Fprintf(a.errOut, "note: this machine makes no more backups; run appliance backup schedule on another master. If you have their password and credentials elsewhere, delete %s and %s\n", backupSecret, backupEnv)
	return removeTimer(ctx)
}

func hasTimer() bool {
	_, err := os.Stat(unitPath(".timer"))
	return !errors.Is(err, fs.ErrNotExist)
}

// removeTimer removes the units, and more files.
func removeTimer(ctx context.Context, more ...string) error {
	if err := systemctl(ctx, []string{"disable", "--now", backupUnit + ".timer"}); err != nil && hasSystemd() {
		return err
	}
	var err error
	for _, file := range append(more, unitPath(".timer"), unitPath(".service")) {
		err = errors.Join(err, os.RemoveAll(file))
	}
	if err != nil || !hasSystemd() {
		return err
	}
	return systemctl(ctx, []string{"daemon-reload"})
}

package cli

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"

	"appliance/node/handover"
	"appliance/raft/durable"
	"appliance/raft/model"
)

// unit is the systemd service. KillMode=process keeps the containers running when
// it stops. With NotifyAccess=main another process can continue for the main one. It stops before
// container engines and disks, since it stops the apps at a shutdown; and it is started again however often it fails, as
// while a disk or the address is missing.
const unit = `[Unit]
Description=appliance node
After=network-online.target
After=docker.service containerd.service remote-fs.target var-lib-appliance.mount var-lib-appliance-volumes.mount var-lib-appliance-local.mount
Wants=network-online.target
StartLimitIntervalSec=0

[Service]
ExecStart=%[1]s run
ExecReload=%[1]s upgrade install
NotifyAccess=main
Restart=always
RestartSec=1
TimeoutStopSec=120
KillMode=process
Delegate=yes
TasksMax=infinity
LimitNOFILE=1048576
RuntimeDirectory=appliance
RuntimeDirectoryPreserve=yes

[Install]
WantedBy=multi-user.target
`

const (
	unitDir  = "/etc/systemd/system"
	unitFile = unitDir + "/appliance.service"
)

// writeUnit replaces a unit's file atomically. systemd takes one that a power cut has left empty as masked.
func writeUnit(path string, text []byte) error {
	if err := durable.Write(path, text); err != nil {
		return err
	}
	return os.Chmod(path, 0o644)
}

// execStart returns the command line in the text of a unit.
func execStart(unit string) string {
	_, command, _ := strings.Cut(unit, "\nExecStart=")
	command, _, _ = strings.Cut(command, "\n")
	return command
}

// nodeBinary returns the program that the node's unit at path runs. Upgrades replace that one, while this program may be
// a download. Without a unit, or with one of another form, it returns this program.
func nodeBinary(path string) (string, error) {
	text, _ := os.ReadFile(path) // empty without a unit
	if words := strings.Fields(execStart(string(text))); len(words) > 1 && filepath.IsAbs(words[0]) && words[1] == "run" {
		return words[0], nil
	}
	return os.Executable()
}

// systemctl runs that program with each list of arguments, and then makes its changes durable, which it does not do itself.
func systemctl(ctx context.Context, calls ...[]string) error {
	for _, args := range calls {
		if out, err := exec.CommandContext(ctx, "systemctl", args...).CombinedOutput(); err != nil {
			return model.Errorf(model.CodeUnavailable, "systemctl %s has failed", strings.Join(args, " ")).Because("%v: %s", err, bytes.TrimSpace(out))
		}
	}
	enabled, err := filepath.Glob(unitDir + "/*.target.wants")
	for _, dir := range append(enabled, unitDir) {
		err = errors.Join(err, durable.SyncFile(dir))
	}
	return err
}

// renewUnit replaces the unit of an earlier version, if nobody has changed it, so that the
// next upgrade can use what is new in it. This process is of the service then.
func renewUnit(ctx context.Context) error {
	self, err := os.Executable()
	if first := os.Getenv("SYSTEMD_EXEC_PID"); err != nil || first == "" || first != strconv.Itoa(os.Getpid()) && !handover.IsSuccessor() {
		return err
	}
	now := fmt.Appendf(nil, unit, self)
	if there, err := os.ReadFile(unitFile); err != nil || !isEarlierUnit(there, now) {
		return nil // it is the present one, or somebody has one of their own
	}
	if err := writeUnit(unitFile, now); err != nil {
		return err
	}
	if err := systemctl(ctx, []string{"daemon-reload"}); err != nil {
		return err
	}
	return os.Setenv("NOTIFY_SOCKET", "/run/systemd/notify")
}

// isEarlierUnit reports whether a text is what an earlier version has written instead of now.
func isEarlierUnit(text, now []byte) bool {
	for _, added := range []string{`(After=docker|StartLimitIntervalSec=|TimeoutStopSec=).*`, `(ExecReload|NotifyAccess)=.*`} { // the latest first
		if now = regexp.MustCompile(`(?m)^`+added+`\n`).ReplaceAll(now, nil); bytes.Equal(text, now) {
			return true
		}
	}
	return false
}

package cli

import (
	"context"
	"io"
	"strings"
	"testing"

	"appliance/cmd/cli/ui"
	"appliance/node/backup"
)

// An address of restic that we do not have is not taken for a directory, whose name would be stored with its password.
func TestRepositoryArgument(t *testing.T) {
	for arg, valid := range map[string]bool{
		"/mnt/backup": true, "backup": true, "./10:30": true, "/mnt/10:30": true, "s3:host/bucket": true, "sftp:host:/b": true,
		"rest:https://me:hunter2@host/": false, "b2:bucket:path": false, "https://me:hunter2@host/": false,
		"s3:http://id:/hunter2$@host/bucket": false, "sftp:me:a/hunter2 @host:b": false, "s3:host/bucket/c#2": false,
	} {
		if got, err := repository(arg); (err == nil) != valid || err != nil && strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%s: %q, %v", arg, got, err)
		}
	}
}

func TestInterruptionIsExplained(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	t.Setenv(passwordEnv, "correct horse")
	for _, line := range []string{"backup create /mnt", "volumes ls shop", "volumes cp shop:/ -", "volumes snapshot shop"} {
		var said strings.Builder
		a := &app{out: io.Discard, errOut: &said}
		root := a.root()
		root.SetArgs(strings.Fields(line))
		if code := a.exit(root.ExecuteContext(ctx)); code != exitFailed || !strings.HasPrefix(said.String(), "error: the command was interrupted\n") {
			t.Errorf("%s: %d, %s", line, code, &said)
		}
	}
}

// Apps do not start without their image, and the doctor needs some seconds to see that.
func TestRestoreSaysThatImagesAreMissing(t *testing.T) {
	layer := []string{"images/sha256:12"}
	for _, c := range []struct {
		from                backup.Backup
		whole, image, files bool
	}{
		{from: backup.Backup{Damaged: layer}, whole: true, image: true},
		{from: backup.Backup{Missing: layer}, whole: true, image: true},
		{from: backup.Backup{Missing: layer}},
		{from: backup.Backup{Damaged: []string{"volumes/shop"}}, whole: true, files: true},
	} {
		var said strings.Builder
		p := ui.NewPrinter(&said)
		printFlaws(p, c.from, c.whole)
		p.Flush()
		if strings.Contains(said.String(), "push again") != c.image || strings.Contains(said.String(), "damaged files") != c.files {
			t.Errorf("%+v: %s", c, &said)
		}
	}
}

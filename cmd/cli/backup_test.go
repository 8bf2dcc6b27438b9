package cli

import (
	"context"
	"io"
	"strings"
	"testing"
)

// An address of restic that we do not have is not taken for a directory, whose name would be stored with its password.
func TestRepositoryArgument(t *testing.T) {
	for arg, valid := range map[string]bool{
		"/mnt/backup": true, "backup": true, "./10:30": true, "/mnt/10:30": true, "s3:host/bucket": true, "sftp:host:/b": true,
		"rest:https://me:hunter2@host/": false, "b2:bucket:path": false, "https://me:hunter2@host/": false,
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

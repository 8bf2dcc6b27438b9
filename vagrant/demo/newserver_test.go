package demo

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"appliance/raft/needs"
)

// TestNewServer replaces the only server: another one joins, and the first leaves as soon as it may. The new one must have
// image, secret and volume of an app that has never run there.
func TestNewServer(t *testing.T) {
	t.Parallel()
	needs.Root(t)
	c := care{onlyMachines(t, newDemo(t), "mm1", "mm2"), t}
	c.must("lab", "up", "--cluster", c.o.ClusterFile, "--name", c.o.Name, "--bare")
	c.check(c.open())
	on := func(machine string, args ...string) []string {
		return append([]string{"lab", "exec", machine, "--", "appliance"}, args...)
	}
	var founded struct{ Join struct{ Master string } }
	c.check(json.Unmarshal([]byte(c.must(on("mm1", "init", "--name", "mm1", "--issuer", "none", "--no-start", "--json")...)), &founded))
	c.must("lab", "start", "mm1")
	c.leader()
	file := filepath.Join(t.TempDir(), "file")
	c.check(os.WriteFile(file, []byte("kept\n"), 0o600))
	c.buildShell("later", "mm2", "\n  secrets: {WORD: word}")
	c.must("secret", "put", "word", "--file", file)
	c.must("volumes", "create", "later")
	c.must("volumes", "cp", file, "later:/file")

	c.must(on("mm2", "join", c.addr("mm1"), "--name", "mm2", "--role", "master,agent", "--token", founded.Join.Master, "--no-start")...)
	leave := on("mm1", "leave", "--accept-risk=lose-local-data")
	c.refuses("only this machine has", leave...)
	c.must("lab", "start", "mm2")
	c.eventually(func(ctx context.Context) error {
		if res, err := c.Command(ctx, leave...); !strings.Contains(res.Stderr, "stop it with your service manager") {
			return fmt.Errorf("mm1 has not left: %v %s", err, res.Stderr)
		}
		return nil
	})
	c.must("lab", "stop", "mm1")
	c.must(leave...)

	c.eventually(func(ctx context.Context) error { _, err := c.run(ctx, on("mm2", "deploy", "later")...); return err })
	c.says("kept kept", on("mm2", "exec", "later", "--", "sh", "-c", "read line </data/file; echo $line $WORD")...)

	// Then its disk loses the files of the images.
	c.must("lab", "stop", "mm2")
	c.check(os.RemoveAll(filepath.Join(c.o.Dir, "mm2/data/blobs")))
	c.must("lab", "start", "mm2")
	lost := func(ctx context.Context) error {
		return c.prints(ctx, "whole image of 1 app: /test/later", on("mm2", "doctor")...)
	}
	c.eventually(lost)
	c.buildShell("later", "mm2", "")
	c.must(on("mm2", "deploy", "later")...)
	c.eventually(func(ctx context.Context) error {
		if lost(ctx) == nil {
			return errors.New("the doctor still misses the image")
		}
		return nil
	})
}

package cli

import (
	"context"
	"io"
	"strings"
	"testing"

	"appliance/node/shell"
	"appliance/raft/model"
)

// The node would get another name, and create a file with that.
func TestPathThatIsNotUTF8IsRefused(t *testing.T) {
	for _, do := range []action{new(Client).actionsIn("web"), new(Client).actionsOn("uploads")} {
		if err := do(t.Context(), shell.ActionUnpack, "/caf\xe9", shell.Streams{}); model.CodeOf(err) != model.CodeInvalid {
			t.Error(err)
		}
	}
}

func TestMissingLocalPathIsExplained(t *testing.T) {
	dir := t.TempDir()
	node := func(_ context.Context, do shell.Action, _ string, s shell.Streams) error {
		if do == shell.ActionPack {
			return shell.Pack(s.Out, "/", dir)
		}
		_, err := io.Copy(io.Discard, s.In)
		return err
	}
	for _, err := range []error{copyIn(t.Context(), node, dir+"/none", "/"), copyOut(t.Context(), node, "/", dir+"/none/copy", shell.Belonging(-1, -1))} {
		if model.CodeOf(err) != model.CodeNotFound || !strings.Contains(err.Error(), dir+"/none on this machine") {
			t.Error(err)
		}
	}
}

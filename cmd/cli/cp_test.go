package cli

import (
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

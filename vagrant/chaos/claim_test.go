package chaos

import (
	"testing"

	"appliance/raft/model"
)

func TestOneRunForEachLab(t *testing.T) {
	dir := t.TempDir()
	first, err := claim(dir)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := Run(t.Context(), Options{Dir: dir + "/.", Scenarios: []string{"short"}}); model.CodeOf(err) != model.CodeConflict {
		t.Errorf("a second run: %v", err)
	}
	first.Close()
	next, err := claim(dir)
	if err != nil {
		t.Fatal(err)
	}
	next.Close()
}

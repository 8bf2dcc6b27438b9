package cli

import (
	"errors"
	"strings"
	"testing"

	"appliance/cmd/cli/ui"
	"appliance/cmd/compose"
	"appliance/cmd/rollout"
	"appliance/raft/model"
)

// A plan must not say that nothing changes if a secret may.
func TestPlanNamesSecrets(t *testing.T) {
	var out strings.Builder
	w := ui.NewPrinter(&out)
	printSecrets(w, &rollout.Project{Project: &compose.Project{Secrets: []compose.Secret{{Name: "shop-old"}, {Name: "shop-new"}}}, Versions: map[string]uint64{"shop-old": 3}})
	if err := w.Flush(); err != nil {
		t.Fatal(err)
	}
	if got := out.String(); !strings.Contains(got, "shop-old is not compared") || !strings.Contains(got, "shop-new is new") {
		t.Error(got)
	}
}

func TestFailedProjectNamesItsNewSecrets(t *testing.T) {
	p := &rollout.Project{Project: &compose.Project{Name: "shop"}, Replaced: []string{"shop-key"}}
	var exit *exitError
	var e *model.Error
	err := new(app).undoProject(t.Context(), p, &projectView{}, errors.New("web has failed"))
	if !errors.As(err, &exit) || !errors.As(exit.err, &e) || strings.Contains(e.What, "everything") || !strings.Contains(e.Why, "keep their new values, which instances get when they start: shop-key") {
		t.Errorf("%v: %+v", err, e)
	}
}

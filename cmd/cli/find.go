package cli

import (
	"context"
	"slices"
	"strings"

	"appliance/node/api"
	"appliance/raft/model"
)

// findApp returns the id of the app or project that is meant by a name, for commands that change nothing: the
// environment may be left out if only one has an app of that name. It returns "" if there is none.
func findApp(ctx context.Context, c *Client, name, env string) (string, error) {
	task := strings.HasPrefix(name, env+"_") // see deploy.TaskID
	if env != "" && !task || strings.HasPrefix(name, "/") {
		return fullID(name, env), nil
	}
	var apps []api.AppView
	if err := c.Get(ctx, "/apps", &apps); err != nil {
		return "", err
	}
	var found []string
	for _, a := range apps {
		if id := fullID(name, a.Env); model.Within(a.ID, id) && !slices.Contains(found, id) {
			found = append(found, id)
		}
	}
	if len(found) > 1 {
		return "", model.Errorf(model.CodeInvalid, "%s is in several environments", name).Because("there are %s", strings.Join(found, " and ")).
			Try("add one, for example: --env %s", envOf(found[0]))
	}
	return strings.Join(found, ""), nil
}

// requireApp is findApp for commands that need the app: it returns an error if there is none.
func requireApp(ctx context.Context, c *Client, name, env string) (string, error) {
	id, err := findApp(ctx, c, name, env)
	if err == nil && id == "" {
		err = model.Errorf(model.CodeNotFound, "there is no app %s", name).Try("list them with: appliance apps")
	}
	return id, err
}

func envOf(id string) string {
	env, _ := model.SplitAppID(id)
	return env
}

// chooseEnv sets the environment of a change to an app, if the user named none: the only one that has the app.
func (a *app) chooseEnv(ctx context.Context, name string, env *string) error {
	if *env != "" || strings.HasPrefix(name, "/") {
		return nil
	}
	c, err := a.client()
	if err != nil {
		return err
	}
	id, err := requireApp(ctx, c, name, "")
	*env = envOf(id)
	return err
}

// firstEnv sets the environment of a deployment, if the user named none: the cluster's first one.
func (a *app) firstEnv(ctx context.Context, name string, env *string) error {
	if *env != "" || strings.HasPrefix(name, "/") {
		return nil
	}
	c, err := a.client()
	if err != nil {
		return err
	}
	var st api.Status
	err = c.Get(ctx, "/status?stale", &st)
	*env = st.DefaultEnv
	return err
}

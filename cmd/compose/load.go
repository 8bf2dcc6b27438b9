package compose

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"appliance/raft/model"

	"github.com/compose-spec/compose-go/v2/cli"
	"github.com/compose-spec/compose-go/v2/loader"
	"github.com/compose-spec/compose-go/v2/tree"
	"github.com/compose-spec/compose-go/v2/types"
	"github.com/sirupsen/logrus"
)

// Options say what to load, as the flags of docker compose do.
type Options struct {
	Files    []string // the others are merged into the first; "-" is standard input
	Project  string   // its name; default: COMPOSE_PROJECT_NAME, that in the file, that of its directory
	EnvFiles []string // instead of .env
	Profiles []string // default: COMPOSE_PROFILES
}

// Finding is a field in a file that is not supported.
type Finding struct {
	Section string // services
	Name    string // web, "" at the top of the file
	Field   string // deploy.mode; networks.internal if it is not that of a service
	Row     *Field
}

// finding describes a path in a file, such as services.web.networks.front.aliases, that a row
// of the table is about.
func finding(path, pattern tree.Path, row *Field) Finding {
	parts := path.Parts()
	f := Finding{Section: parts[0], Field: string(pattern), Row: row}
	if len(parts) > 2 {
		f.Name = tree.Path(parts[1]).String()
	}
	f.Field = strings.TrimPrefix(f.Field, "services.")
	for _, wildcard := range []string{"*.", ".[]", ".*"} {
		f.Field = strings.ReplaceAll(f.Field, wildcard, "")
	}
	return f
}

// Loaded is a project with what is not supported in it.
type Loaded struct {
	*types.Project
	Findings []Finding
	Messages []string // warnings of the loader, such as variables without value
}

// Load reads compose files: variables, extends, include, profiles and env_file are resolved.
// It must not be called at the same time as other users of logrus' standard logger.
func Load(ctx context.Context, o Options) (*Loaded, error) {
	out := &Loaded{}
	restore := out.listen()
	defer restore()
	dir, err := os.MkdirTemp("", "appliance-compose-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	home, err := filepath.Abs(filepath.Dir(o.Files[0]))
	if err != nil {
		return nil, err
	}
	files := &verbatim{dir: dir, copies: map[string]string{}, homes: map[string]string{}}
	profiles := cli.WithDefaultProfiles(o.Profiles...)
	project, err := cli.NewProjectOptions(nil, cli.WithWorkingDirectory(home), cli.WithOsEnv, cli.WithEnvFiles(o.EnvFiles...), cli.WithDotEnv,
		profiles, cli.WithName(o.Project), cli.WithResourceLoader(files), cli.WithLoadOptions(withNumbers, loader.WithUnsupportedAttributesCheck(patterns(), out.report)))
	if err != nil {
		return nil, invalid(o.Files[0], err)
	}
	files.lookup = func(name string) (string, bool) { v, ok := project.Environment[name]; return v, ok }
	for _, name := range o.Files {
		path, err := stdin(name, dir)
		if err != nil {
			return nil, err
		}
		if path, err = files.file(path, home); err != nil {
			return nil, err
		}
		project.ConfigPaths = append(project.ConfigPaths, path)
	}
	out.Project, err = project.LoadProject(ctx)
	if err != nil {
		return nil, invalid(o.Files[0], files.original(err))
	}
	out.Jobs = nil // jobs and hooks do not run, so they need no resources
	for name, s := range out.Services {
		s.PreStart = nil
		out.Services[name] = s
	}
	out.Project = out.WithoutUnnecessaryResources()
	out.Findings = slices.DeleteFunc(out.Findings, func(f Finding) bool {
		return f.Name != "" && !out.uses(f.Section, f.Name)
	})
	return out, nil
}

// uses reports whether a part of the file has an effect with the present profiles.
func (l *Loaded) uses(section, name string) (used bool) {
	switch section {
	case "services":
		_, used = l.Services[name]
	case "volumes":
		_, used = l.Volumes[name]
	case "networks":
		_, used = l.Networks[name]
	case "secrets":
		_, used = l.Project.Secrets[name]
	case "configs":
		_, used = l.Configs[name]
	}
	return used
}

func invalid(file string, err error) error {
	return model.Errorf(model.CodeInvalid, "%s cannot be used", file).Because("%v", err)
}

// stdin returns the path of a file, or of a copy of standard input.
func stdin(name, dir string) (string, error) {
	if name != "-" {
		return filepath.Abs(name)
	}
	raw, err := io.ReadAll(io.LimitReader(os.Stdin, maxFile))
	if err != nil {
		return "", err
	}
	path := filepath.Join(dir, "stdin.yaml")
	return path, os.WriteFile(path, raw, 0o600)
}

// original puts the paths of the user's files into an error about copies.
func (v *verbatim) original(err error) error {
	text := err.Error()
	for path, copied := range v.copies {
		text = strings.ReplaceAll(text, copied, path)
	}
	return fmt.Errorf("%s", text)
}

// maxFile is the maximum size of a file in bytes; real ones have kilobytes.
const maxFile = 1 << 20

func readFile(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	raw, err := io.ReadAll(io.LimitReader(f, maxFile+1))
	if err == nil && len(raw) > maxFile {
		err = fmt.Errorf("%s has more than %d bytes", path, maxFile)
	}
	return raw, err
}

// patterns returns the fields to look for.
func patterns() []loader.UnsupportedAttributePattern {
	var out []loader.UnsupportedAttributePattern
	for _, f := range checked() {
		if f.Effect == Works {
			continue
		}
		for _, path := range f.Paths() {
			out = append(out, loader.UnsupportedAttributePattern{Path: tree.Path(path), Detect: f.asks})
		}
	}
	return out
}

// report notes the fields that are not supported.
func (l *Loaded) report(found []loader.UnsupportedAttribute) {
	rows := checked()
	for _, a := range found {
		for i, f := range rows {
			for _, pattern := range f.Paths() {
				if a.Path.Matches(tree.Path(pattern)) {
					l.Findings = append(l.Findings, finding(a.Path, tree.Path(pattern), &rows[i]))
				}
			}
		}
	}
}

// listen collects what compose-go logs until restore is called.
func (l *Loaded) listen() (restore func()) {
	log := logrus.StandardLogger()
	out, hooks := log.Out, log.Hooks
	log.SetOutput(io.Discard)
	log.ReplaceHooks(logrus.LevelHooks{logrus.WarnLevel: {l}})
	return func() { log.SetOutput(out); log.ReplaceHooks(hooks) }
}

// Levels implements logrus.Hook.
func (l *Loaded) Levels() []logrus.Level { return []logrus.Level{logrus.WarnLevel} }

// Fire implements logrus.Hook.
func (l *Loaded) Fire(e *logrus.Entry) error {
	if !strings.Contains(e.Message, "`version` is obsolete") && !slices.Contains(l.Messages, e.Message) {
		l.Messages = append(l.Messages, e.Message)
	}
	return nil
}

// ReadFile is Machine.Read for this machine.
func ReadFile(path string) (File, error) {
	info, err := os.Stat(path)
	if err != nil {
		return File{}, err
	}
	if !info.Mode().IsRegular() || info.Size() > maxText {
		return File{}, fmt.Errorf("%s is not a file of at most %d KiB", path, maxText>>10)
	}
	raw, err := readFile(path)
	st := info.Sys().(*syscall.Stat_t)
	return File{raw, uint32(info.Mode().Perm()), st.Uid, st.Gid}, err
}

// maxText is the maximum size in bytes of a file that travels with an app.
const maxText = model.MaxSecret

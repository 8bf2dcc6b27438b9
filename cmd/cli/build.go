package cli

import (
	"cmp"
	"context"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sort"
	"strings"

	"appliance/cmd/cli/ui"
	"appliance/node/api"
	"appliance/raft/model"
	"appliance/registry/build"
	"appliance/registry/client"
	"appliance/registry/ref"

	"github.com/spf13/cobra"
)

// built is the result of a build.
type built struct {
	Image  string `json:"image"`
	Digest string `json:"digest"`
	Size   int64  `json:"size"` // of the manifest's layers
	Pushed bool   `json:"pushed"`
}

// buildFlags are the flags of one build.
type buildFlags struct {
	file, tag, output, registry string
	noPush                      bool
}

func (a *app) buildCmd() *cobra.Command {
	var f buildFlags
	cmd := &cobra.Command{
		Use:   "build [DIR]",
		Short: "Build an image without Docker and push it to the cluster's registry",
		Long: `Build an image without Docker and push it to the cluster's registry.

DIR contains an app file (appliance.yaml), which says what goes into the image
and how the app runs:

  name: notejam
  build:
    files: {../../bin/notejam: /notejam}
    entrypoint: [/notejam]
  app:
    instances: 3
    resources: {cpus: 0.1, mem: 128}
    ports: [{name: http, containerPort: 8000}]
    checks: [{type: http, path: /healthz}]
    volumes: [{name: "notejam-{env}", path: /data, shared: true}]
    routes: [{host: "app-{env}"}]

Defaults for fields that the app part leaves out (0 does not mean "default"):

  instances                as many as run now, or 1
  drain: 30s               an instance gets its stop signal when its requests have
                           ended, or after this time; 0: at once, which is also
                           the default if a volume has one writer
  killGrace: 10s           time from the stop signal to the kill; 0: kill at once
  upgrade:                 while a new release replaces the previous one:
    minHealth: 1             share of the instances that must stay healthy
    maxOver: 1               share of extra instances that may run meanwhile;
                             if both are 0, all old instances stop first
    deadline: 5m             an unfinished update is rolled back after this time
    settle: 3s               old instances stop when the new ones have been
                             healthy, and served no worse, for this time
  checks:                  for each health check:
    interval: 2s             time between checks; not 0
    timeout: 2s              time limit for the answer; not 0
    grace: 1m                time that a new instance has to start; set it if a
                             release needs much longer than the previous one,
                             or it may be rolled back before
    failures: 3              failures in a row after which an instance gets no
                             traffic; 0: it always does
    killAfter: 15            failures in a row after which it is replaced;
                             0: never; default: five times "failures"
  unreachable:             if the node of an instance is down or unreachable:
    after: 0s                time until a replacement starts
    expunge: 1h              time until the instance may no longer come back;
                             "never: true" instead waits for the node
  backup:                  when "appliance backup" copies the app's volumes:
    before: [COMMAND, ...]   runs in an instance before, such as a dump
    after: [COMMAND, ...]    runs there or in its replacement, also after a failure
    timeout: 10m             time limit for each
  once: false              true: an instance that has exited with 0 is done
  container:               settings as in "docker run": readOnly, init,
                           stopSignal, capAdd, capDrop, ulimits, sysctls, tmpfs,
                           hosts, files, and
    shmSize: 64              MiB of /dev/shm
    pids: 4096               maximum of processes and threads; -1: no limit

The program must listen on the port that is in the variable PORT. From outside
the cluster only what you open can be reached: web sites by "routes", other
ports by "public", as in {containerPort: 5432, public: 5432}.

Only one instance may write to a volume, so an update stops the old instance
before it starts the new one. Say "shared: true" if several instances may write
at the same time, or put "{instance}" into the name to give each its own volume.

The app part is stored in the image, so that "appliance deploy NAME" needs no
file. The same input gives the same digest on every machine. SOURCE_DATE_EPOCH
sets the time in the image, in seconds since 1970.`,
		Example: "  appliance build cmd/notejam\n  appliance build --no-push --output /tmp/notejam-image cmd/notejam",
		Args:    cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			dir := "."
			if len(args) > 0 {
				dir = args[0]
			}
			return a.build(cmd.Context(), dir, f)
		},
	}
	fl := cmd.Flags()
	fl.StringVarP(&f.file, "file", "f", "appliance.yaml", "app file, relative to DIR")
	fl.StringVarP(&f.tag, "tag", "t", "latest", "tag of the image")
	fl.StringVarP(&f.output, "output", "o", "", "also save the image in this directory, as an OCI layout")
	fl.StringVar(&f.registry, "registry", defaultRegistry, "registry to push to")
	fl.BoolVar(&f.noPush, "no-push", false, "build, but do not push")
	return cmd
}

func (a *app) build(ctx context.Context, dir string, f buildFlags) error {
	file, err := loadAppFile(filepath.Join(dir, f.file))
	if err != nil {
		return err
	}
	if err := ref.CheckTag(f.tag); err != nil {
		return model.Errorf(model.CodeInvalid, "the image cannot have this tag").Because("%v", err).
			Try("give the tag alone, as in --tag 2; the name is in the app file: %s", file.Name)
	}
	if dir, err = filepath.Abs(dir); err != nil {
		return err
	}
	out := f.output
	if out == "" {
		tmp, err := os.MkdirTemp("", "appliance-build-")
		if err != nil {
			return err
		}
		defer os.RemoveAll(tmp)
		out = filepath.Join(tmp, "image")
	}
	layout, err := build.CreateLayout(out)
	if err != nil {
		return err
	}
	reg := a.registryClient(f.registry)
	spec, err := imageSpec(file, dir, a.baseFrom(ctx, reg))
	if err != nil {
		return err
	}
	root, err := build.Build(ctx, spec, layout)
	if err != nil {
		return model.Errorf(model.CodeInvalid, "the image of %s cannot be built", file.Name).Because("%v", err)
	}
	if err := layout.Tag(f.tag, root); err != nil {
		return err
	}
	res := built{Image: file.Name + ":" + f.tag, Digest: string(root.Digest)}
	if !f.noPush {
		if err := a.push(ctx, reg, layout, root, file.Name, f.tag); err != nil {
			return err
		}
		res.Pushed = true
	}
	return a.show(res, func(p *ui.Printer) {
		verb := "built"
		if res.Pushed {
			verb = "built and pushed"
		}
		p.Line("%s %s %s", verb, res.Image, res.Digest)
	})
}

// baseImage opens the image on which another one is built.
type baseImage func(name string) (build.Base, error)

// baseFrom opens base images in the cluster's registry, which fetches those of
// other registries.
func (a *app) baseFrom(ctx context.Context, reg *client.Client) baseImage {
	return func(name string) (build.Base, error) {
		base, err := ref.Parse(name)
		if err != nil {
			return nil, model.Errorf(model.CodeInvalid, "there is no base image").Because("%v", err)
		}
		c, err := a.client()
		if err != nil {
			return nil, err
		}
		var found api.FoundImage
		err = c.Post(ctx, "/images/fetch", api.ImageRequest{Image: name}, &found)
		if code := model.CodeOf(err); base.Host == "" && (code == model.CodeUnavailable || code == model.CodeDenied) {
			// Without the API, for example for a user who is not root, the registry may have it.
			return build.RegistryBase(reg, base.Repository, cmp.Or(string(base.Digest), base.Tag, "latest")), nil
		}
		return build.RegistryBase(reg, found.Repo, found.Digest), err
	}
}

// imageSpec converts the app file for the builder. The app part becomes a label
// of the image.
func imageSpec(f *appFile, dir string, base baseImage) (build.Spec, error) {
	b := f.Build
	spec := build.Spec{Context: dir, Config: build.Config{User: b.User, Entrypoint: b.Entrypoint, Cmd: b.Cmd,
		WorkingDir: b.WorkDir, Ports: b.Ports, StopSignal: b.StopSignal, Labels: map[string]string{}}}
	from := b.From
	if b.Dockerfile != "" {
		text, err := readLimited(filepath.Join(dir, b.Dockerfile))
		if err != nil {
			return spec, err
		}
		parsed, err := build.ParseDockerfile(string(text))
		if err != nil {
			return spec, model.Errorf(model.CodeInvalid, "%s cannot be used", b.Dockerfile).Because("%v", err)
		}
		spec, from = parsed.Spec, parsed.From
		spec.Context = dir
		if spec.Config.Labels == nil {
			spec.Config.Labels = map[string]string{}
		}
	}
	var err error
	if spec.Created, err = build.ParseEpoch(os.Getenv("SOURCE_DATE_EPOCH")); err != nil {
		return spec, err
	}
	sources := make([]string, 0, len(b.Files))
	for src := range b.Files {
		sources = append(sources, src)
	}
	sort.Strings(sources)
	root, err := commonRoot(dir, sources)
	if err != nil {
		return spec, err
	}
	for _, src := range sources {
		rel, err := filepath.Rel(root, filepath.Join(dir, src))
		if err != nil {
			return spec, err
		}
		spec.Context = root
		spec.Copies = append(spec.Copies, build.Copy{Sources: []string{rel}, To: b.Files[src]})
	}
	for k, v := range b.Env {
		spec.Config.Env = append(spec.Config.Env, k+"="+v)
	}
	slices.Sort(spec.Config.Env)
	maps.Copy(spec.Config.Labels, b.Labels)
	if f.App != nil { // services of a Compose file have none
		spec.Config.Labels[api.SpecLabel] = string(f.App)
	}
	if from != "" && from != "scratch" {
		if spec.Base, err = base(from); err != nil {
			return spec, err
		}
		spec.BaseName = from
	}
	return spec, nil
}

// commonRoot is the deepest directory that contains all sources: an app file
// may name files outside its own directory ("../../bin/notejam").
func commonRoot(dir string, sources []string) (string, error) {
	root, err := filepath.Abs(dir)
	if err != nil {
		return "", err
	}
	for _, src := range sources {
		full, err := filepath.Abs(filepath.Join(dir, src))
		if err != nil {
			return "", err
		}
		for !strings.HasPrefix(full, strings.TrimSuffix(root, "/")+"/") && root != "/" {
			root = filepath.Dir(root)
		}
	}
	return root, nil
}

package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"appliance/cmd/compose"
	"appliance/node/api"
	"appliance/raft/model"
	"appliance/registry/build"
	"appliance/registry/ref"
)

// buildImages builds the images of services with a build section, and pushes them unless this is
// only a plan. It returns their digests by service.
func (a *app) buildImages(ctx context.Context, services []compose.Service, push bool) (map[string]string, error) {
	digests, built := map[string]string{}, map[compose.Build]string{}
	if !slices.ContainsFunc(services, func(s compose.Service) bool { return s.Build != nil }) {
		return digests, nil
	}
	c, err := a.client()
	if err != nil {
		return nil, err
	}
	var images []api.ImageView
	if err := c.Get(ctx, "/images", &images); err != nil {
		return nil, err
	}
	for i := range services {
		s := &services[i]
		if s.Build == nil {
			continue
		}
		name, err := ref.Parse(s.Spec.Image)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", s.Name, err)
		}
		name = ref.Reference{Repository: name.Local(), Tag: cmp.Or(name.Tag, "latest")}
		there := ""
		if i := slices.IndexFunc(images, func(i api.ImageView) bool { return i.Repo == name.Repository && i.Tag == name.Tag }); i >= 0 {
			there = images[i].Digest
		}
		digest := built[*s.Build]
		if digest == "" || digest != there {
			if digest, err = a.buildImage(ctx, s, name, there, push); err != nil {
				return nil, err
			}
		}
		digests[s.Name], built[*s.Build] = digest, digest
	}
	return digests, nil
}

// buildImage builds one image, and pushes it unless it is the one that is there.
func (a *app) buildImage(ctx context.Context, s *compose.Service, name ref.Reference, there string, push bool) (string, error) {
	tmp, err := os.MkdirTemp("", "appliance-build-")
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(tmp)
	layout, err := build.CreateLayout(filepath.Join(tmp, "image"))
	if err != nil {
		return "", err
	}
	reg := a.registryClient(defaultRegistry)
	spec, err := dockerless(s, a.baseFrom(ctx, reg))
	if err != nil && there != "" {
		fmt.Fprintf(a.errOut, "note: %s: the image %s in the registry is used as it is, because only Docker can build it\n", s.Name, name)
		return there, nil
	}
	if err != nil {
		return "", onlyDocker(s, name, err)
	}
	root, err := build.Build(ctx, spec, layout)
	if err != nil {
		return "", model.Errorf(model.CodeInvalid, "the image of %s cannot be built", s.Name).Because("%v", err)
	}
	if !push || string(root.Digest) == there {
		return string(root.Digest), nil
	}
	if err := layout.Tag(name.Tag, root); err != nil {
		return "", err
	}
	return string(root.Digest), a.push(ctx, reg, layout, root, name.Repository, name.Tag)
}

// dockerless returns the build of a service, or an error that says why only Docker can do it.
func dockerless(s *compose.Service, base baseImage) (build.Spec, error) {
	if s.Build.NeedsDocker {
		return build.Spec{}, errors.New("the build section has more than a context and a dockerfile")
	}
	return imageSpec(&appFile{Build: buildSpec{Dockerfile: s.Build.Dockerfile}}, s.Build.Context, base)
}

func onlyDocker(s *compose.Service, name ref.Reference, why error) error {
	if e, ok := errors.AsType[*model.Error](why); ok {
		why = errors.New(e.Why)
	}
	return model.Errorf(model.CodeInvalid, "only Docker can build the image of %s", s.Name).Because("%v", why).
		Try("build and push it, then run this again: docker build --tag 127.0.0.1:5000/%s %s && docker push 127.0.0.1:5000/%s", name, s.Build.Context, name)
}

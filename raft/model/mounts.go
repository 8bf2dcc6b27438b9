package model

import (
	"fmt"
	"path"
	"slices"
	"strings"
)

// MountPoints returns the paths of the volumes, tmpfs and files in a container, in this order.
func (s *AppSpec) MountPoints() (paths []string) {
	for _, m := range s.Volumes {
		paths = append(paths, m.Path)
	}
	for _, m := range s.ContainerOptions().Tmpfs {
		paths = append(paths, m.Path)
	}
	for _, f := range s.ContainerOptions().Files {
		paths = append(paths, f.Target())
	}
	return paths
}

// AmongSecrets reports whether the file is in SecretsPath.
func (f *ContainerFile) AmongSecrets() bool { return path.Dir(f.Target()) == SecretsPath }

// MountsSecrets reports whether the container has secrets, or other files in SecretsPath.
func (s *AppSpec) MountsSecrets() bool {
	return len(s.SecretNames()) > 0 || slices.ContainsFunc(s.ContainerOptions().Files, func(f ContainerFile) bool { return f.AmongSecrets() })
}

// CheckMounts refuses a file, or the directory of the secrets, that would hide another mount or leave it no place.
func (s *AppSpec) CheckMounts() error {
	points, files := s.MountPoints(), s.ContainerOptions().Files
	others := points[:len(points)-len(files)]
	if i := slices.IndexFunc(others, func(at string) bool { return strings.HasPrefix(at+"/", SecretsPath+"/") }); i >= 0 && s.MountsSecrets() {
		return fmt.Errorf("nothing can be mounted at %s, since %s is a read-only directory with the secrets: use another path", others[i], SecretsPath)
	}
	for _, file := range points[len(others):] {
		if slices.Contains(others, file) {
			return fmt.Errorf("the file %s would hide a volume or tmpfs with the same path: use another path for one of them", file)
		}
		if i := slices.IndexFunc(points, func(at string) bool { return strings.HasPrefix(at, file+"/") }); i >= 0 && file != "" {
			return fmt.Errorf("nothing can be mounted at %s, since %s is a file: use another path for one of them", points[i], file)
		}
	}
	return nil
}

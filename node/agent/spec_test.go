package agent

import (
	"strings"
	"testing"

	"appliance/raft/model"
)

// With the digest of its release, an image comes from the cluster's registry,
// whatever its name is.
func TestImagesComeFromTheCluster(t *testing.T) {
	const registry = "127.0.0.1:5000"
	digest := "sha256:" + strings.Repeat("0", 64)
	for _, tc := range []struct{ image, digest, want string }{
		{"web:2", digest, "127.0.0.1:5000/web@" + digest},
		{"postgres:17", digest, "127.0.0.1:5000/postgres@" + digest}, // the registry finds the copy
		{"docker.io/library/postgres:17", digest, "127.0.0.1:5000/docker.io/library/postgres@" + digest},
		{"10.1.0.9:5555/team/web", digest, "127.0.0.1:5000/10.1.0.9_5555/team/web@" + digest},
		{"ghcr.io/team/web:2", "", "ghcr.io/team/web:2"}, // a release of an older version
	} {
		image := tc.image
		if tc.digest != "" {
			image = pinned(image, tc.digest, registry)
		}
		if got := localImage(image, registry); got != tc.want {
			t.Errorf("%s: %s, want %s", tc.image, got, tc.want)
		}
	}
}

// Docker would keep a VOLUME of the image apart, and delete a database with its instance.
func TestWritableMountsAreWhole(t *testing.T) {
	for _, m := range []model.VolumeMount{{Name: "db"}, {HostPath: "/srv/db"}, {NFS: "files:/db"}, {HostPath: "/srv/db", ReadOnly: true}} {
		if got := containerSpec(Config{}, model.Task{}, model.AppSpec{}, []mount{{VolumeMount: m}}).Mounts[0]; got.Whole == m.ReadOnly {
			t.Errorf("%+v has become %+v", m, got)
		}
	}
}

package containerd

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestOnlyRegularFilesWithUsersAreCopied(t *testing.T) {
	root, to := t.TempDir(), t.TempDir()
	err := errors.Join(os.Mkdir(filepath.Join(root, "etc"), 0o755), os.WriteFile(filepath.Join(root, "users"), []byte("web"), 0o644),
		os.Symlink("/users", filepath.Join(root, "etc/passwd")), copyUsers(root, to))
	if got, _ := os.ReadFile(filepath.Join(to, "etc/passwd")); err != nil || string(got) != "web" {
		t.Errorf("behind a link, and without groups: %q, %v", got, err)
	}
	if err := os.Mkdir(filepath.Join(root, "etc/group"), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := copyUsers(root, t.TempDir()); err == nil || errors.Unwrap(err).Error() != "it is not a regular file" {
		t.Error(err)
	}
}

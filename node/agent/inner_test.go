package agent

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"syscall"
	"testing"

	"appliance/raft/model"
	"appliance/raft/needs"
)

func TestMountsInsideAVolumeThatAreLost(t *testing.T) {
	needs.Root(t)
	for name, c := range map[string]struct{ outside, inside, lost string }{
		"file replaced":             {outside: "touch new && mv new app.conf", lost: "/app.conf"},
		"directory removed":         {outside: "rm -r site", lost: "/site/uploads"},
		"other files changed":       {outside: "touch new && mv new other && echo >app.conf"},
		"moved with its directory":  {inside: "mv site old"},
		"a mount of the app's own":  {inside: "umount own"},
		"the app has its namespace": {inside: "exec unshare -m sh -c 'echo; read _'"},
	} {
		t.Run(name, func(t *testing.T) {
			host, dir := t.TempDir(), t.TempDir()
			container := exec.Command("sh", "-ec", `mount --bind "$0" "$1"; cd "$1"; mkdir -p site/uploads own; touch app.conf other
				mount --bind other app.conf; mount -t tmpfs none site/uploads; mount -t tmpfs none own
				echo; while read -r line; do eval "$line"; echo; done`, host, dir)
			container.SysProcAttr, container.Stderr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS}, os.Stderr
			in, _ := container.StdinPipe() // both fail only after Start
			out, _ := container.StdoutPipe()
			if err := container.Start(); err != nil {
				t.Fatal(err)
			}
			defer container.Wait()
			defer in.Close()
			m := newInnerMounts(&model.AppSpec{Volumes: []model.VolumeMount{{Name: "site", Path: dir}, {Name: "uploads", Path: dir + "/site/uploads"}},
				Container: &model.ContainerOptions{Files: []model.ContainerFile{{Path: dir + "/app.conf"}}}})
			done := bufio.NewScanner(out)
			if !done.Scan() || m.lost(container.Process.Pid) != "" || len(m.seen) != 2 {
				t.Fatalf("at first it has %v", m.seen)
			}
			change := exec.Command("sh", "-ec", c.outside)
			change.Dir = host
			if _, err := fmt.Fprintln(in, c.inside); err != nil || !done.Scan() || change.Run() != nil {
				t.Fatal("the change has failed")
			}
			if got := m.lost(container.Process.Pid); (got == "") != (c.lost == "") || got != "" && got != dir+c.lost {
				t.Errorf("it has lost %q, not %q", got, c.lost)
			}
		})
	}
}

// An editor replaces the file that is both in a directory of the host and mounted over itself.
func TestMountsInsideADirectoryOfTheHostAreNotWatched(t *testing.T) {
	m := newInnerMounts(&model.AppSpec{Volumes: []model.VolumeMount{{HostPath: "/src", Path: "/app"}, {Name: "data", Path: "/data"}},
		Container: &model.ContainerOptions{Files: []model.ContainerFile{{Path: "/app/conf"}, {Path: "/data/conf"}, {Path: "/data.conf"}}}})
	if !slices.Equal(m.paths, []string{"/data/conf"}) {
		t.Errorf("it watches %q", m.paths)
	}
}

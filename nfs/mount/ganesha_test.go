package mount

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"
)

const ganeshaConfig = `NFS_CORE_PARAM { Protocols = 4; Bind_addr = 127.0.0.1; Enable_NLM = false; Enable_RQUOTA = false; Enable_UDP = false; }
NFSv4 { Graceless = true; RecoveryRoot = %[1]s; }
EXPORT { Export_Id = 1; Path = %[1]s/data; Pseudo = /data; Access_Type = RW; Squash = No_Root_Squash; SecType = sys; Protocols = 4; Transports = TCP; FSAL { Name = VFS; } }
`

// mountGanesha starts NFS-Ganesha, which is not part of a cluster, and mounts its directory with the kernel's client.
func mountGanesha(t testing.TB) (dir string) {
	t.Helper()
	state := t.TempDir()
	config, log := filepath.Join(state, "config"), filepath.Join(state, "log")
	must(t, os.Mkdir(filepath.Join(state, "data"), 0o755))
	must(t, os.WriteFile(config, fmt.Appendf(nil, ganeshaConfig, state), 0o600))
	server := exec.Command("ganesha.nfsd", "-F", "-f", config, "-L", log, "-p", filepath.Join(state, "pid"))
	must(t, server.Start())
	t.Cleanup(func() {
		_ = server.Process.Kill()
		_ = server.Wait()
	})
	for end := time.Now().Add(time.Minute); ; time.Sleep(100 * time.Millisecond) {
		c, err := net.Dial("tcp", "127.0.0.1:2049")
		if err == nil {
			c.Close()
			break
		}
		if time.Now().After(end) {
			text, _ := os.ReadFile(log)
			t.Fatalf("NFS-Ganesha does not start: %v\n%s", err, text)
		}
	}
	local := netip.MustParseAddr("127.0.0.1")
	dir = filepath.Join(state, "mounted")
	must(t, Export{Host: "localhost", Path: "/data", Server: local, Client: local, ClientID: "node-1"}.Mount(dir))
	t.Cleanup(func() { must(t, UnmountExport(dir)) })
	return dir
}

// Only `make vm-test` and `make bench-kernel` have the kernel's NFS client, and run what follows.

func TestMountOfAnotherServer(t *testing.T) {
	if !kernelClient {
		return
	}
	dir := mountGanesha(t)
	if addr, _ := ExportServer(dir); addr != "127.0.0.1" {
		t.Errorf("the server of the mount is %q", addr)
	}
	must(t, os.WriteFile(dir+"/f", []byte("text"), 0o600))
	if got, err := os.ReadFile(filepath.Dir(dir) + "/data/f"); string(got) != "text" {
		t.Errorf("the server has %q, %v", got, err)
	}
	db := openDB(t, dir)
	defer db.Close()
	if _, err := db.Exec("create table t (n int); insert into t values (1)"); err != nil {
		t.Error("SQLite, which locks files: ", err)
	}
}

// BenchmarkKernelClient compares a volume with a directory of NFS-Ganesha, both mounted by the kernel.
func BenchmarkKernelClient(b *testing.B) {
	if !kernelClient {
		return
	}
	dirs := []string{mountGanesha(b), newVolume(b).mount(1)}
	must(b, os.Chmod(filepath.Dir(filepath.Dir(dirs[0])), 0o755)) // initdb does not run as root
	compare(b, allMeasures(), targets{}, []string{"ganesha", "volume"}, dirs)
}

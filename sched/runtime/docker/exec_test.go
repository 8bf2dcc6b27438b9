package docker

import (
	"encoding/json"
	"net"
	"net/http"
	"os/exec"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/docker/docker/client"
)

// The engine knows the pid only some time after the process has begun, and calls it running somewhat earlier.
func TestExecIsKilledWhileTheEngineStartsIt(t *testing.T) {
	process := exec.Command("sleep", "10")
	if err := process.Start(); err != nil {
		t.Fatal(err)
	}
	sock := filepath.Join(t.TempDir(), "s")
	ln, err := net.Listen("unix", sock)
	if err != nil {
		t.Fatal(err)
	}
	var asked atomic.Int32
	steps := []map[string]any{{"Running": false}, {"Running": true}, {"Running": true, "Pid": process.Process.Pid}}
	engine := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_ = json.NewEncoder(w).Encode(steps[min(int(asked.Add(1)), len(steps))-1])
	})}
	go engine.Serve(ln)
	defer engine.Close()
	api, err := client.NewClientWithOpts(client.WithHost("unix://" + sock))
	if err != nil {
		t.Fatal(err)
	}
	defer api.Close()
	(&Runtime{api: api}).killExec("e")
	if process.Wait() == nil {
		t.Error("it was not killed")
	}
}

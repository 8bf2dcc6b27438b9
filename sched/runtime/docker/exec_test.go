package docker

import (
	"encoding/json"
	"errors"
	"net"
	"net/http"
	"os/exec"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/docker/docker/client"

	"appliance/sched/runtime"
)

func sleeper(t *testing.T) *exec.Cmd {
	t.Helper()
	process := exec.Command("sleep", "10")
	if err := process.Start(); err != nil {
		t.Fatal(err)
	}
	return process
}

// withEngine returns a Runtime whose engine is the handler.
func withEngine(t *testing.T, handler http.HandlerFunc) *Runtime {
	t.Helper()
	sock := filepath.Join(t.TempDir(), "s")
	ln, err := net.Listen("unix", sock)
	if err != nil {
		t.Fatal(err)
	}
	engine := &http.Server{Handler: handler}
	go engine.Serve(ln)
	t.Cleanup(func() { engine.Close() })
	api, err := client.NewClientWithOpts(client.WithHost("unix://" + sock))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { api.Close() })
	return &Runtime{api: api}
}

// The engine knows the pid only some time after the process has begun, and calls it running somewhat earlier.
func TestExecIsKilledWhileTheEngineStartsIt(t *testing.T) {
	process := sleeper(t)
	var asked atomic.Int32
	steps := []map[string]any{{"Running": false}, {"Running": true}, {"Running": true, "Pid": process.Process.Pid}}
	rt := withEngine(t, func(w http.ResponseWriter, _ *http.Request) {
		_ = json.NewEncoder(w).Encode(steps[min(int(asked.Add(1)), len(steps))-1])
	})
	rt.killExec("e")
	if process.Wait() == nil {
		t.Error("it was not killed")
	}
}

// The engine ends the stream if it takes some input for detach keys. It has no exit code then, which its client reads as 0.
func TestExecWhoseStreamEndsEarlyHasNoExitCode(t *testing.T) {
	process := sleeper(t)
	rt := withEngine(t, func(w http.ResponseWriter, r *http.Request) {
		if filepath.Base(r.URL.Path) == "start" {
			conn, _, _ := http.NewResponseController(w).Hijack()
			_, _ = conn.Write([]byte("HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n"))
			_ = conn.(*net.UnixConn).CloseWrite()
			t.Cleanup(func() { conn.Close() })
			return
		}
		_ = json.NewEncoder(w).Encode(map[string]any{"Id": "e", "Running": true, "ExitCode": nil, "Pid": process.Process.Pid, // of the command
			"Name": "/c", "State": map[string]any{"Status": "running", "Running": true}, "Config": map[string]any{"Labels": map[string]string{labelSpec: "{}"}}}) // of its container
	})
	if code, err := rt.Exec(t.Context(), "c", runtime.ExecSpec{Args: []string{"sh"}, TTY: true}); !errors.Is(err, runtime.ErrUnavailable) {
		t.Errorf("code %d, %v", code, err)
	}
	if process.Wait() == nil {
		t.Error("it was not killed")
	}
}

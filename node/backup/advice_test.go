package backup

import (
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"appliance/node/backup/restic"
	"appliance/node/backup/restic/restictest"
	"appliance/raft/model"
	"appliance/raft/needs"
)

// wantFix fails unless the advice of an error has some words.
func wantFix(t *testing.T, err error, want string) {
	t.Helper()
	if e, ok := errors.AsType[*model.Error](err); !ok || !strings.Contains(e.Fix, want) {
		t.Errorf("%v, want the advice %q", err, want)
	}
}

func TestAdviceForAChangedHostKey(t *testing.T) {
	at := Place{Repository: restictest.SSH(t)}
	ssh, _ := exec.LookPath("ssh") // beside it are the files of the server
	other, err := os.ReadFile(filepath.Join(filepath.Dir(ssh), "user.pub"))
	known := filepath.Join(filepath.Dir(ssh), "known_hosts")
	if err := errors.Join(err, os.WriteFile(known, append([]byte("backup.test "), other...), 0o600)); err != nil {
		t.Fatal(err)
	}
	_, err = at.open(t.Context(), quiet)
	wantFix(t, err, "ssh-keygen -R")
	if said := fmt.Sprint(err); strings.Contains(said, "@@") || !strings.Contains(said, "SHA256:") || !strings.Contains(said, known+":1") {
		t.Error(said)
	}
}

func TestAdviceForMistypedAddresses(t *testing.T) {
	secure := httptest.NewTLSServer(http.NotFoundHandler())
	defer secure.Close()
	abrupt := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })) // as other servers with TLS
	defer abrupt.Close()
	login, _, _ := strings.Cut(restictest.SSH(t), ":/")
	for address, want := range map[string]string{
		"s3://bucket.invalid/c": "s3:https://HOST/BUCKET",
		"s3:http://" + secure.Listener.Addr().String() + "/bucket": "s3:https://",
		"s3:" + abrupt.URL + "/bucket":                             "s3:https://",
		login + ":~/backup":                                        "~ is not",
		strings.Replace(login, ":", "://", 1) + "/~/backup":        "~ is not",
	} {
		_, err := Place{Repository: address, S3: &restic.S3Keys{ID: "a", Secret: "b"}}.open(t.Context(), quiet)
		wantFix(t, err, want)
	}
	wantFix(t, Place{Repository: "s3://bucket/cluster"}.explain(&net.DNSError{IsNotFound: true}), "s3:https://HOST/BUCKET")
}

func TestAdviceForAWrongPassword(t *testing.T) {
	wantFix(t, Place{Repository: "/mnt/backup"}.explain(restic.ErrPassword), "--password-file")
}

func TestAdviceForAFullDiskFitsKeep(t *testing.T) {
	m, at := newMaster(t, "m"), Place{Repository: needs.Disk(t, "1m"), Password: "correct horse"}
	noise := make([]byte, 2<<20)
	rand.Read(noise)
	m.volume(t, "v", string(noise))
	for keep, want := range []string{"lower --keep", "room for two", "lower --keep"} {
		_, err := m.Create(t.Context(), at, keep, quiet)
		wantFix(t, err, want)
	}
}

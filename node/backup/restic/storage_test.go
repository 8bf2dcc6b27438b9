package restic

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"appliance/node/backup/restic/restictest"

	"github.com/minio/minio-go/v7"
	"github.com/pkg/sftp"
	"golang.org/x/sync/errgroup"
)

// inEach runs a test with an empty Storage of every kind. The original program finds it at the address.
func inEach(t *testing.T, test func(t *testing.T, s Storage, address string)) {
	t.Run("directory", func(t *testing.T) {
		dir := t.TempDir()
		test(t, Dir(dir), dir)
	})
	t.Run("S3", func(t *testing.T) {
		address := restictest.S3(t)
		s, err := S3(address, &S3Keys{ID: restictest.S3ID, Secret: restictest.S3Secret})
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		test(t, s, address)
	})
	t.Run("SSH", func(t *testing.T) { overSSH(t, test) })
}

// overSSH runs a test with a server that has these options of sftp-server(8).
func overSSH(t *testing.T, test func(t *testing.T, s Storage, address string), options ...string) {
	address := restictest.SSH(t, options...)
	s, err := SFTP(address)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	test(t, s, address)
}

func TestStorage(t *testing.T) { inEach(t, testStorage) }

func TestSFTPWithoutExtensions(t *testing.T) {
	overSSH(t, testStorage, "-P", "posix-rename,fsync,statvfs")
}

// The error names what was refused, and a file that was there stays.
func TestRefusalsOfSFTP(t *testing.T) {
	for _, denied := range []string{"write", "write,realpath", "fsync,posix-rename,rename"} {
		t.Run(denied, func(t *testing.T) {
			overSSH(t, func(t *testing.T, s Storage, address string) {
				dir := address[strings.LastIndex(address, ":")+1:]
				if err := Dir(dir).Save(t.Context(), "file", []byte("old")); err != nil {
					t.Fatal(err)
				}
				if err := s.Save(t.Context(), "file", []byte("newer")); err == nil || err.Error() != "write "+dir+"/file: permission denied" {
					t.Errorf("the error: %v", err)
				}
				if list, err := s.List(t.Context(), "."); err != nil || !slices.Equal(list, []Entry{{"file", 3}}) {
					t.Errorf("afterwards: %v, %v", list, err)
				}
			}, "-P", denied)
		})
	}
}

func testStorage(t *testing.T, s Storage, _ string) {
	ctx := t.Context()
	if list, err := s.List(ctx, "."); err != nil || len(list) > 0 {
		t.Errorf("at first there are %v, %v", list, err)
	}
	if _, err := s.Load(ctx, "config", 0, 0); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("a missing file: %v", err)
	}
	if err := s.Remove(ctx, "data/aa/none"); err != nil {
		t.Errorf("remove what is not there: %v", err)
	}
	content := random(9, 1<<20)
	for _, c := range [][]byte{[]byte("old"), nil, content} {
		if err := s.Save(ctx, "data/aa/one two+three", c); err != nil {
			t.Fatal(err)
		}
	}
	for _, part := range [][2]int64{{0, 0}, {0, 1}, {100_000, 500_000}, {1<<20 - 1, 1}} {
		got, err := s.Load(ctx, "data/aa/one two+three", part[0], part[1])
		want := content[part[0]:]
		if part[1] > 0 {
			want = want[:part[1]]
		}
		if err != nil || !bytes.Equal(got, want) {
			t.Errorf("%v: %d bytes, %v", part, len(got), err)
		}
	}
	if _, err := s.Load(ctx, "data/aa/one two+three", 1<<20-10, 20); err == nil {
		t.Error("bytes after the end were read")
	}
}

// See findings/versitygw-unknown-key-is-404.sh.
func TestWrongKeysOfS3AreNoMissingFile(t *testing.T) {
	address := restictest.S3(t)
	older := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { // as versitygw 1.8.0
		http.Error(w, "<Error><Code>XAdminUserNotFound</Code></Error>", http.StatusNotFound)
	}))
	defer older.Close()
	for keys, server := range map[S3Keys]string{
		{ID: "unknown", Secret: restictest.S3Secret}:                                  address,
		{ID: restictest.S3ID, Secret: "wrong"}:                                        address,
		{ID: "unknown to the older one", Secret: restictest.S3Secret, Region: "here"}: "s3:" + older.URL + "/bucket",
	} {
		s, err := S3(server, &keys)
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		_, listed := s.List(t.Context(), ".")
		for _, err := range []error{listed, s.Remove(t.Context(), "file")} {
			if err == nil || errors.Is(err, fs.ErrNotExist) {
				t.Errorf("key %s: %v", keys.ID, err)
			}
		}
	}
}

// A web console makes a folder as an empty object.
func TestFolderOfS3IsNoFile(t *testing.T) {
	address := restictest.S3(t)
	s, err := S3(address, &S3Keys{ID: restictest.S3ID, Secret: restictest.S3Secret})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if err := s.Save(t.Context(), "", nil); err != nil { // its key is the prefix, with the slash
		t.Fatal(err)
	}
	if list, err := s.List(t.Context(), "."); err != nil || len(list) > 0 {
		t.Errorf("%v, %v", list, err)
	}
}

// Buckets with Object Lock refuse an object without a checksum (Amazon S3 API, PutObject).
func TestS3SendsAChecksum(t *testing.T) {
	sums := make(chan string, 1)
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		sums <- r.Header.Get("Content-MD5")
	}))
	defer server.Close()
	s, err := S3("s3:"+server.URL+"/bucket", &S3Keys{ID: "id", Secret: "secret", Region: "here"})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if err := s.Save(t.Context(), "file", []byte("abc")); err != nil {
		t.Fatal(err)
	}
	if got := <-sums; got != "kAFQmDzST7DWlj99KOF/cg==" { // RFC 1321, A.5
		t.Errorf("Content-MD5: %q", got)
	}
}

// Some servers refuse an object without it, also an empty one.
func TestS3SendsTheLength(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, _ = io.Copy(io.Discard, r.Body); r.Header.Get("Content-Length") == "" {
			w.WriteHeader(http.StatusLengthRequired)
		}
	}))
	defer server.Close()
	s, err := S3("s3:"+server.URL+"/bucket", &S3Keys{ID: "id", Secret: "secret", Region: "here"})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if err := errors.Join(s.Save(t.Context(), "empty", nil), s.Save(t.Context(), "file", []byte("abc"))); err != nil {
		t.Error(err)
	}
}

// Servers return long lists in parts.
func TestManyFiles(t *testing.T) {
	inEach(t, func(t *testing.T, s Storage, _ string) {
		var saving errgroup.Group
		saving.SetLimit(16)
		for i := range 1010 {
			saving.Go(func() error { return s.Save(t.Context(), fmt.Sprintf("data/%02x/%d", i%3, i), []byte("x")) })
		}
		if err := errors.Join(saving.Wait(), s.Save(t.Context(), "database", nil)); err != nil {
			t.Fatal(err)
		}
		list, err := s.List(t.Context(), "data")
		wrong := func(e Entry) bool { return e.Size != 1 || !strings.HasPrefix(e.Name, "data/0") }
		if err != nil || len(list) != 1010 || slices.ContainsFunc(list, wrong) {
			t.Errorf("%d files, %v", len(list), err)
		}
		if err := s.Remove(t.Context(), "data/00/0"); err != nil {
			t.Error(err)
		}
		if list, err = s.List(t.Context(), "."); err != nil || len(list) != 1010 {
			t.Errorf("%d files, %v", len(list), err)
		}
	})
}

func TestAddressesOfS3(t *testing.T) {
	for address, want := range map[string]string{
		"s3:https://s3.example.org:9000/bucket/a/b": "https s3.example.org:9000 bucket a/b/",
		"s3:s3.amazonaws.com/bucket":                "https s3.amazonaws.com bucket ",
		"s3://s3.example.org/bucket//a/":            "https s3.example.org bucket a/",
		"s3:http://[::1]:9000/bucket":               "http [::1]:9000 bucket ",
		"s3:https://user:password@host/bucket":      "",
		"s3:https://host":                           "",
		"s3:":                                       "",
		"s3:ftp://host/bucket":                      "",
	} {
		server, bucket, prefix, err := splitS3(address)
		if err != nil {
			if want != "" || strings.Contains(err.Error(), "password") {
				t.Errorf("%s: %v", address, err)
			}
			continue
		}
		if got := fmt.Sprint(server.Scheme, " ", server.Host, " ", bucket, " ", prefix); got != want {
			t.Errorf("%s: %s, want %s", address, got, want)
		}
	}
	if _, err := S3("s3:host/bucket", nil); err == nil {
		t.Error("no credentials are needed")
	}
}

func TestAddressesOfSFTP(t *testing.T) {
	for address, want := range map[string]string{
		"sftp:me@host:/srv/b/":          "-l me -s -- host sftp /srv/b",
		"sftp:host:b":                   "-s -- host sftp b",
		"sftp:me@corp@host:/b":          "-l me@corp -s -- host sftp /b",
		"sftp://me@host:2222//srv/b":    "-l me -p 2222 -s -- host sftp /srv/b",
		"sftp://[::1]/b":                "-s -- ::1 sftp b",
		"sftp://me:password@host/b":     "",
		"sftp:me:password@host:/b":      "",
		"sftp:host:b@c":                 "-s -- host sftp b@c",
		"sftp:host:2222:/b":             "",
		"sftp:host":                     "",
		"sftp:-oProxyCommand=x:/b":      "",
		"sftp:-oProxyCommand=x@host:/b": "",
		"sftp://-oProxyCommand=x/b":     "",
		"sftp:`x`@host:/b":              "",
		"sftp:me@:/b":                   "",
	} {
		s, err := SFTP(address)
		if err != nil {
			if want != "" || strings.Contains(err.Error(), "password@") {
				t.Errorf("%s: %v", address, err)
			}
			continue
		}
		d := s.(*remote).Storage.(*sshDir)
		if got := strings.Join(append(d.args[10:], d.dir), " "); got != want {
			t.Errorf("%s: %s, want %s", address, got, want)
		}
	}
}

// A server with another key may be anybody.
func TestUnknownServerIsRefused(t *testing.T) {
	s, err := SFTP(strings.Replace(restictest.SSH(t), "backup.test", "other.test", 1))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := s.List(t.Context(), "."); err == nil || !strings.Contains(err.Error(), "Host key verification failed") {
		t.Errorf("it was trusted: %v", err)
	} else if strings.ContainsAny(err.Error(), "\r\n") {
		t.Errorf("not one line: %q", err)
	}
}

// A lost connection is replaced by a new one, and ssh ends with its Storage.
func TestLostConnection(t *testing.T) {
	s, err := SFTP(restictest.SSH(t))
	if err != nil {
		t.Fatal(err)
	}
	d := s.(*remote).Storage.(*sshDir)
	for range 3 {
		if err := s.Save(t.Context(), "keys/x", []byte("text")); err != nil {
			t.Fatal(err)
		}
		d.conn.kill()
	}
	last := d.conn.cmd
	if err := s.Close(); err != nil || last.ProcessState == nil {
		t.Errorf("%v, %v", err, last.ProcessState)
	}
}

// What may pass is tried again, but not what the server has refused, and not an address that has never answered.
func TestRetries(t *testing.T) {
	var requests atomic.Int32
	answers := []int{http.StatusOK, http.StatusServiceUnavailable, http.StatusInternalServerError, http.StatusOK, http.StatusForbidden}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(answers[requests.Add(1)-1])
	}))
	keys := &S3Keys{ID: "a", Secret: "b", Region: "x"}
	s, err := S3("s3:"+server.URL+"/bucket", keys)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	for i, want := range []int32{1, 4, 5} {
		err := s.Save(t.Context(), "x", nil)
		if got := requests.Load(); got != want || (err != nil) != (i == 2) {
			t.Errorf("after call %d there were %d requests, want %d; %v", i, got, want, err)
		}
	}
	server.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if err := s.Save(ctx, "x", nil); err == nil || ctx.Err() == nil {
		t.Errorf("a server that is away has %v after less than a second", err)
	}
	next, err := S3("s3:"+server.URL+"/bucket", keys)
	if err != nil {
		t.Fatal(err)
	}
	if err := next.Save(t.Context(), "x", nil); err == nil {
		t.Error("nobody listens there")
	}
}

func TestMountThatHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hang := func() error { <-t.Context().Done(); return nil }
		s := Mounted(&calls{
			save:   func(context.Context, string, []byte) error { return hang() },
			load:   func(context.Context, string, int64, int64) ([]byte, error) { return nil, hang() },
			list:   func(context.Context, string) ([]Entry, error) { return nil, hang() },
			remove: func(context.Context, string) error { return hang() },
		})
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		_, err := s.Load(ctx, "x", 0, 0)
		_, listed := s.List(ctx, ".")
		for i, err := range []error{err, listed, s.Save(ctx, "x", nil), s.Remove(ctx, "x")} {
			if !errors.Is(err, errSilent) {
				t.Errorf("call %d: %v", i, err)
			}
		}
		ctx, cancel = context.WithTimeout(ctx, time.Second)
		defer cancel()
		if _, err := s.List(ctx, "."); !errors.Is(err, context.DeadlineExceeded) {
			t.Error(err)
		}
	})
}

// Check takes a pack that is not listed for damaged, and Prune a lock or a snapshot for gone.
func TestListIsWholeOrFails(t *testing.T) {
	inEach(t, func(t *testing.T, s Storage, _ string) {
		if err := s.Save(t.Context(), "locks/z", nil); err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		whole := func(ctx context.Context) bool {
			list, err := s.List(ctx, lockDir)
			return err != nil || slices.Contains(list, Entry{Name: "locks/z"})
		}
		var other errgroup.Group
		other.Go(func() (err error) {
			defer cancel()
			for range 100 {
				err = errors.Join(err, s.Save(ctx, "locks/a", nil), s.Remove(ctx, "locks/a"))
			}
			return err
		})
		for ctx.Err() == nil && !t.Failed() {
			if !whole(t.Context()) {
				t.Error("a file is left out while another one comes and goes")
			}
		}
		if err := other.Wait(); err != nil || !whole(ctx) {
			t.Error("a file is left out when the time is over:", err)
		}
	})
}

func TestNewDiskBehindALinkIsEmpty(t *testing.T) {
	address := restictest.SSH(t) + "/link"
	link, disk := address[strings.Index(address, "/"):], t.TempDir()
	far, err := SFTP(address)
	if err := errors.Join(err, os.Symlink(disk, link), Dir(disk).Save(t.Context(), "lost+found/#12", nil)); err != nil {
		t.Fatal(err)
	}
	defer far.Close()
	for _, s := range []Storage{Dir(link), far} {
		if list, err := s.List(t.Context(), "."); err != nil || len(list) > 0 {
			t.Errorf("%T: %v, %v", s, list, err)
		}
	}
}

// Old backups are deleted for a new one only if the error says so.
func TestFullBucket(t *testing.T) {
	for _, e := range []minio.ErrorResponse{
		{StatusCode: 507, Code: "XMinioStorageFull"},
		{StatusCode: 500, Code: "InternalError", Message: "We encountered an internal error, please try again.: cause(no space left on device)"},
		{StatusCode: 400, Code: "XMinioAdminBucketQuotaExceeded"},
		{StatusCode: 403, Code: "QuotaExceeded"},
		{StatusCode: 403, Code: "AccessDenied", Message: "Forbidden: Bucket size quota is reached, maximum total size of objects for this bucket: 8000000."}, // Garage 2.2.0
	} {
		if err := s3Error(e); !errors.Is(err, syscall.ENOSPC) || errors.As(err, new(temporary)) {
			t.Errorf("%s: %v", e.Code, err)
		}
	}
}

// refusal is a server of SFTP that stores no file. If it has no error for that, it discards the data.
type refusal struct{ err error }

func (r refusal) Filewrite(*sftp.Request) (io.WriterAt, error) { return r, nil }

func (r refusal) WriteAt(p []byte, _ int64) (int, error) { return len(p), r.err }

// The responses are those of ProFTPD 1.3.8 with a soft and a hard quota, and of rclone 1.73.3. No statvfs shows the reason.
func TestFullServerOfSFTP(t *testing.T) {
	for response, full := range map[error]bool{
		errors.New("Quota exceeded"): true,
		nil:                          true,
		errors.New("write /file.new: no space left on device"): true,
		errors.New("Failure"): false,
	} {
		near, far := net.Pipe()
		handlers := sftp.InMemHandler()
		handlers.FilePut = refusal{response}
		var serving errgroup.Group
		serving.Go(sftp.NewRequestServer(far, handlers).Serve)
		c, err := sftp.NewClientPipe(near, near)
		if err != nil {
			t.Fatal(err)
		}
		s := &sshDir{dir: "/", conn: &sshConn{Client: c, kill: func() {}}}
		err = s.Save(t.Context(), "file", []byte("text"))
		if err == nil || errors.Is(err, syscall.ENOSPC) != full || errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%v: %v", response, err)
		}
		_, _ = c.Close(), serving.Wait()
	}
}

// A lock that is stored after its owner has given up would keep others out until it is stale.
func TestInterruptionLeavesNoLock(t *testing.T) {
	d := Dir(t.TempDir())
	r := create(t, d)
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		r.storage = Mounted(&calls{load: d.Load, list: d.List, remove: d.Remove, save: func(_ context.Context, name string, data []byte) error {
			cancel()
			time.Sleep(50 * time.Millisecond)
			return d.Save(t.Context(), name, data)
		}})
		if err := r.Locked(ctx, true, context.Cause); !errors.Is(err, context.Canceled) {
			t.Error(err)
		}
		time.Sleep(time.Minute)
		if left, err := d.List(t.Context(), lockDir); err != nil || len(left) > 0 {
			t.Error(left, err)
		}
	})
}

// A proxy may answer with 404 while the server behind it restarts. Prune would take a snapshot for gone, and delete its data.
func TestProxyWithoutItsServerIsNoMissingFile(t *testing.T) {
	server, _, _, _ := splitS3(restictest.S3(t))
	var away atomic.Value // the path whose next request does not reach the server
	away.Store("")
	forward := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: server.Scheme, Host: server.Host})
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if away.CompareAndSwap(r.URL.Path, "") {
			http.NotFound(w, r)
			return
		}
		forward.ServeHTTP(w, r)
	}))
	defer proxy.Close()
	s, err := S3("s3:"+proxy.URL+"/bucket", &S3Keys{ID: restictest.S3ID, Secret: restictest.S3Secret})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	r, files := create(t, s), map[string][]byte{"new": []byte("data")}
	old, last := mustBackup(t, r, map[string][]byte{"old": nil}), mustBackup(t, r, files)
	away.Store("/bucket/snapshots/" + last.ID.String())
	if err := r.Prune(t.Context(), []Snapshot{old}); err != nil {
		t.Error(err)
	}
	check(t, reopen(t, s), last, files)
}

// ssh starts another one for a jump host, and gives its pipes to the one that shares a connection (ControlMaster). Neither
// ends by itself while the server is silent.
func TestInterruptionWaitsForNoOtherSSH(t *testing.T) {
	dir := t.TempDir()
	script := "#!/bin/sh\ncd " + dir + "\nsetsid sleep 20 &\nshared=$!\nsleep 20 &\necho $shared $! >new\nmv new pids\nwait\n"
	if err := os.WriteFile(dir+"/ssh", []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	s, err := SFTP("sftp:host:/b")
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var listing errgroup.Group
	listing.Go(func() error { defer cancel(); _, err := s.List(ctx, "."); return err })
	var shared, jump int
	for ; jump == 0 && ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
		pids, _ := os.ReadFile(dir + "/pids") // perhaps not yet
		_, _ = fmt.Sscan(string(pids), &shared, &jump)
	}
	cancel()
	began := time.Now()
	if err := listing.Wait(); err == nil || jump == 0 || time.Since(began) > 10*time.Second {
		t.Fatalf("after %s: %v", time.Since(began), err)
	}
	if left, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", jump)); len(left) > 0 {
		t.Error("the program for the jump host is left")
	}
	if err := syscall.Kill(shared, syscall.SIGKILL); err != nil {
		t.Error("the user's shared connection was ended:", err)
	}
}

// A server that asks for patience has the right address. Amazon ends an upload that pauses with status 400.
func TestBusyBucketIsAskedAgain(t *testing.T) {
	for code, status := range map[string]int{"SlowDown": http.StatusServiceUnavailable, "RequestTimeout": http.StatusBadRequest} {
		var asked atomic.Bool
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			if !asked.Swap(true) {
				w.WriteHeader(status)
				fmt.Fprintf(w, "<Error><Code>%s</Code></Error>", code)
			}
		}))
		defer server.Close()
		s, err := S3("s3:"+server.URL+"/bucket", &S3Keys{ID: "a", Secret: "b", Region: "x"})
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		if err := s.Save(t.Context(), "x", nil); err != nil {
			t.Errorf("%s: %v", code, err)
		}
	}
}

// The server may have stored a lock whose answer is not awaited. Other masters do not know that it is abandoned.
func TestInterruptionLeavesNoLockOnAServer(t *testing.T) {
	d := Dir(t.TempDir())
	r := create(t, d)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	r.storage = &remote{Storage: &calls{load: d.Load, list: d.List, remove: d.Remove, save: func(ctx context.Context, name string, data []byte) error {
		defer cancel()
		return errors.Join(d.Save(ctx, name, data), temporary{context.Canceled})
	}}}
	if err := r.Locked(ctx, true, context.Cause); !errors.Is(err, context.Canceled) {
		t.Error(err)
	}
	if left, err := d.List(t.Context(), lockDir); err != nil || len(left) > 0 {
		t.Error(left, err)
	}
}

// An account that is confined to its directory has the repository at /.
func TestRootOfAServerAsRepository(t *testing.T) {
	login, dir, _ := strings.Cut(restictest.SSH(t), "/")
	s, err := SFTP(login + "/")
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if err := s.Save(t.Context(), dir+"/x", nil); err != nil {
		t.Fatal(err)
	}
	if list, err := s.List(t.Context(), dir); err != nil || !slices.Equal(list, []Entry{{Name: dir + "/x"}}) {
		t.Errorf("%v, %v", list, err)
	}
}

// Small files get through, so the lock is renewed. Apps are frozen until the call ends.
func TestStalledTransferIsGivenUp(t *testing.T) {
	for stalls, want := range map[int]error{1: nil, 100: ErrStalled} {
		synctest.Test(t, func(t *testing.T) {
			s := &remote{Storage: &calls{save: func(ctx context.Context, _ string, _ []byte) error {
				if stalls--; stalls < 0 {
					return nil
				}
				<-ctx.Done()
				return temporary{ctx.Err()}
			}}}
			Proven(s)
			began := time.Now()
			if err := s.Save(t.Context(), "x", nil); !errors.Is(err, want) || time.Since(began) > 11*time.Minute {
				t.Errorf("after %s: %v, want %v", time.Since(began), err, want)
			}
		})
	}
}

// Some accounts may only add files, so that an intruder cannot delete the backups. All their locks stay.
func TestAccountThatMayNotDelete(t *testing.T) {
	overSSH(t, func(t *testing.T, s Storage, _ string) {
		r, nothing := create(t, s), func(context.Context) error { return nil }
		for _, left := range []string{"a lock of this process", "a stale one"} {
			if err := r.Locked(t.Context(), false, nothing); err != nil {
				t.Errorf("a backup after %s: %v", left, err)
			}
			if err := r.Locked(t.Context(), true, nothing); !errors.Is(err, fs.ErrPermission) { // it would stay, too
				t.Errorf("an exclusive lock after %s: %v", left, err)
			}
			if _, err := r.saveDocument(t.Context(), lockDir, lock{Time: time.Now().Add(-2 * lockStale)}); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := r.saveDocument(t.Context(), lockDir, lock{Time: time.Now().Add(-2 * lockStale), Exclusive: true}); err != nil {
			t.Fatal(err)
		}
		if err := r.Locked(t.Context(), false, nothing); !errors.Is(err, ErrOldLock) { // its holder may only be suspended
			t.Errorf("a backup after a stale exclusive lock: %v", err)
		}
	}, "-P", "remove")
}

package mirror

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"encoding/pem"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"appliance/raft/model"
	"appliance/registry"
	"appliance/registry/blob"
	"appliance/registry/client"
	"appliance/registry/ref"
)

// memory is the source of the images that tests push.
type memory map[ref.Digest][]byte

type file struct{ *bytes.Reader }

func (file) Close() error { return nil }

func (m memory) Open(d ref.Digest) (io.ReadSeekCloser, error) {
	return file{bytes.NewReader(m[d])}, nil
}

func (m memory) add(mediaType string, b []byte) registry.Descriptor {
	d := ref.FromBytes(b)
	m[d] = b
	return registry.Descriptor{MediaType: mediaType, Digest: d, Size: int64(len(b))}
}

func (m memory) document(doc registry.Document) registry.Descriptor {
	doc.SchemaVersion = 2
	body, _ := json.Marshal(doc)
	return m.add(doc.MediaType, body)
}

// image adds an image with one layer.
func (m memory) image(architecture string, layer []byte) registry.Descriptor {
	config := m.add("application/vnd.oci.image.config.v1+json", []byte(`{"os": "linux", "architecture": "`+architecture+`"}`))
	d := m.document(registry.Document{MediaType: registry.MediaManifest, Config: &config, Layers: []registry.Descriptor{m.add("layer", layer)}})
	d.Platform = &registry.Platform{OS: "linux", Architecture: architecture}
	return d
}

// site is another registry on the network, with a login.
type site struct {
	*httptest.Server
	host     string
	requests atomic.Int64
	fault    func(w http.ResponseWriter, r *http.Request, next http.Handler)
}

const user, password = "reader", "not 12345"

func newServer(t *testing.T, authorize registry.Authorizer) (*registry.Server, *blob.Store) {
	t.Helper()
	store, err := blob.New(t.TempDir(), blob.Options{Reserve: func(blob.Space) int64 { return 0 }})
	if err != nil {
		t.Fatal(err)
	}
	return registry.New(registry.Config{Blobs: registry.Local{Store: store}, Uploads: store, Index: &registry.Memory{}, Authorize: authorize}), store
}

func newSite(t *testing.T, authorize registry.Authorizer, start func(http.Handler) *httptest.Server) *site {
	t.Helper()
	handler, _ := newServer(t, authorize)
	s := &site{}
	s.Server = start(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		s.requests.Add(1)
		if s.fault != nil {
			s.fault(w, r, handler)
			return
		}
		handler.ServeHTTP(w, r)
	}))
	t.Cleanup(s.Close)
	_, s.host, _ = strings.Cut(s.URL, "://")
	return s
}

func withPassword(_ context.Context, r *http.Request, _ string, _ registry.Action) error {
	if name, secret, _ := r.BasicAuth(); name != user || secret != password {
		return registry.ErrUnauthorized
	}
	return nil
}

func (s *site) push(t *testing.T, m memory, root registry.Descriptor, repository, tag string) {
	t.Helper()
	c := &client.Client{Base: s.URL, HTTP: s.Client(), User: user, Secret: password}
	if err := c.Push(t.Context(), m, root, repository, tag, nil); err != nil {
		t.Fatal(err)
	}
}

// newMirror returns a mirror that knows the given hosts.
func newMirror(t *testing.T, hosts ...*Host) *Mirror {
	t.Helper()
	server, store := newServer(t, registry.AllowAll)
	m := New(Config{Blobs: server.Blobs, Uploads: store, Index: server.Index, Architecture: "amd64", Host: func(_ context.Context, name string) (*Host, error) {
		for _, h := range hosts {
			if h.Name == name {
				return h, h.Check()
			}
		}
		return &Host{Name: name}, nil
	}})
	ctx, stop := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() { defer close(done); m.Run(ctx) }()
	t.Cleanup(func() { stop(); <-done })
	return m
}

func (m *Mirror) must(t *testing.T, image string) ref.Digest {
	t.Helper()
	r, err := ref.Parse(image)
	if err != nil {
		t.Fatal(err)
	}
	digest, err := m.Fetch(t.Context(), r)
	if err != nil {
		t.Fatal(err)
	}
	return digest
}

// has reports whether the cluster can serve a blob.
func (m *Mirror) has(t *testing.T, content []byte) bool {
	t.Helper()
	c, err := m.Blobs.Open(t.Context(), ref.FromBytes(content))
	if err != nil {
		return false
	}
	defer c.Close()
	got, err := io.ReadAll(c)
	return err == nil && bytes.Equal(got, content)
}

func random(n int) []byte {
	b := make([]byte, n)
	rand.Read(b)
	return b
}

// An image is copied with the login that the registry asks for. Then it is here
// without that registry.
func TestImagesStayWithoutTheirRegistry(t *testing.T) {
	basic := func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		if withPassword(r.Context(), r, "", "") != nil {
			w.Header().Set("WWW-Authenticate", `Basic realm="house"`)
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		next.ServeHTTP(w, r)
	}
	for name, fault := range map[string]func(http.ResponseWriter, *http.Request, http.Handler){"bearer": nil, "basic": basic} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t, withPassword, httptest.NewServer)
			images := memory{}
			right, wrong := random(3<<20), random(10)
			index := images.document(registry.Document{MediaType: registry.MediaIndex,
				Manifests: []registry.Descriptor{images.image("arm64", wrong), images.image("amd64", right)}})
			s.push(t, images, index, "team/app", "v1")
			s.fault = fault
			m := newMirror(t, &Host{Name: s.host, User: user, Password: password, PlainHTTP: true, Named: true})
			digest := m.must(t, s.host+"/team/app:v1")
			if digest != index.Digest {
				t.Fatalf("%s, the tag names %s", digest, index.Digest)
			}
			if !m.has(t, right) || m.has(t, wrong) {
				t.Fatal("not exactly the image for this platform was copied")
			}
			if err := m.Uploads.Delete(digest); err != nil { // as after the restore of a snapshot
				t.Fatal(err)
			}
			if again := m.must(t, s.host+"/team/app@"+string(digest)); again != digest {
				t.Fatal(again)
			}
			if _, err := m.Uploads.Stat(digest); err != nil {
				t.Fatalf("an image that only the index has was not fetched again: %v", err)
			}
			s.Close()
			if again := m.must(t, s.host+"/team/app@"+string(digest)); again != digest {
				t.Fatal(again)
			}
		})
	}
}

// The only master has lost one file of an image, whichever. The next deployment brings it back.
func TestLostPartsAreFetchedAgain(t *testing.T) {
	m := memory{}
	s := newSite(t, registry.AllowAll, httptest.NewServer)
	index := m.document(registry.Document{MediaType: registry.MediaIndex, Manifests: []registry.Descriptor{m.image("amd64", random(100))}})
	s.push(t, m, index, "team/web", "1")
	mirror := newMirror(t, &Host{Name: s.host, PlainHTTP: true, Named: true})
	mirror.must(t, s.host+"/team/web:1")
	for part, content := range m {
		for _, version := range []string{":1", "@" + string(index.Digest)} {
			if err := mirror.Uploads.Delete(part); err != nil {
				t.Fatal(err)
			}
			mirror.must(t, s.host+"/team/web"+version)
			if _, err := mirror.Uploads.Stat(part); err != nil {
				t.Fatalf("%q is still missing: %v", content, err)
			}
		}
	}
}

// Docker Hub limits the requests for manifests, and a deployment asks several times.
func TestKnownTagsCostNoPull(t *testing.T) {
	m := memory{}
	s := newSite(t, registry.AllowAll, httptest.NewServer)
	s.push(t, m, m.image("amd64", random(100)), "team/web", "1")
	var pulls atomic.Int64
	s.fault = func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		if r.Method == http.MethodGet && strings.Contains(r.URL.Path, "/manifests/") {
			pulls.Add(1)
		}
		next.ServeHTTP(w, r)
	}
	mirror := newMirror(t, &Host{Name: s.host, PlainHTTP: true, Named: true})
	first := mirror.must(t, s.host+"/team/web:1")
	if again := mirror.must(t, s.host+"/team/web:1"); again != first || pulls.Load() != 1 {
		t.Errorf("%s after %s, %d pulls, want 1", again, first, pulls.Load())
	}
	s.push(t, m, m.image("amd64", random(100)), "team/web", "1")
	if moved := mirror.must(t, s.host+"/team/web:1"); moved == first || pulls.Load() != 2 {
		t.Errorf("the tag has moved, but %s is deployed, %d pulls", moved, pulls.Load())
	}
}

func TestOwnCA(t *testing.T) {
	s := newSite(t, registry.AllowAll, httptest.NewTLSServer)
	s.Config.ErrorLog = nil
	images := memory{}
	s.push(t, images, images.image("amd64", []byte("x")), "app", "latest")
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.Certificate().Raw})
	newMirror(t, &Host{Name: s.host, CA: string(ca), Named: true}).must(t, s.host+"/app")
	if _, err := newMirror(t, &Host{Name: s.host, Named: true}).Fetch(t.Context(), ref.Reference{Host: s.host, Repository: "app"}); err == nil {
		t.Fatal("a certificate of an unknown CA was accepted")
	}
}

// Mirrors come first, and the registry itself if they fail.
func TestMirrorsOfARegistry(t *testing.T) {
	origin, near := newSite(t, registry.AllowAll, httptest.NewServer), newSite(t, registry.AllowAll, httptest.NewServer)
	images := memory{}
	both, one := images.image("amd64", []byte("both")), images.image("amd64", []byte("one"))
	origin.push(t, images, both, "app", "both")
	origin.push(t, images, one, "app", "one")
	near.push(t, images, both, "copies/app", "both")
	m := newMirror(t, &Host{Name: origin.host, PlainHTTP: true, Named: true, Mirrors: []string{near.host + "/copies"}},
		&Host{Name: near.host, PlainHTTP: true, Named: true})
	before := origin.requests.Load()
	if m.must(t, origin.host+"/app:both") != both.Digest || origin.requests.Load() != before {
		t.Fatal("the mirror was not used")
	}
	if m.must(t, origin.host+"/app:one") != one.Digest {
		t.Fatal("wrong image")
	}
}

// A broken connection does not start a blob from its beginning, and a request
// that cannot wait is told so.
func TestInterruptedAndSlowCopies(t *testing.T) {
	s := newSite(t, registry.AllowAll, httptest.NewServer)
	images, layer := memory{}, random(8<<20)
	s.push(t, images, images.image("amd64", layer), "app", "latest")
	var ranges []string
	slow := make(chan struct{})
	s.fault = func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		if strings.HasSuffix(r.URL.Path, string(ref.FromBytes(layer))) {
			if ranges = append(ranges, r.Header.Get("Range")); len(ranges) == 1 {
				<-slow
				w.Header().Set("Content-Length", "8388608")
				w.Write(layer[:5<<20])
				return // net/http closes the connection
			}
		}
		next.ServeHTTP(w, r)
	}
	m := newMirror(t, &Host{Name: s.host, PlainHTTP: true, Named: true})
	image := ref.Reference{Host: s.host, Repository: "app"}
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	if _, err := m.Fetch(ctx, image); model.CodeOf(err) != model.CodePending {
		t.Fatalf("a copy that takes longer: %v", err)
	}
	close(slow)
	m.must(t, image.String())
	if !m.has(t, layer) || len(ranges) != 2 || !strings.HasPrefix(ranges[1], "bytes=") || ranges[1] == "bytes=0-" {
		t.Fatalf("requests for %q", ranges)
	}
}

func TestRefusals(t *testing.T) {
	s := newSite(t, withPassword, httptest.NewServer)
	images := memory{}
	s.push(t, images, images.image("amd64", []byte("right")), "app", "latest")
	s.push(t, images, images.image("s390x", []byte("other")), "app", "mainframe")
	s.push(t, images, images.document(registry.Document{MediaType: registry.MediaIndex}), "app", "empty")
	s.fault = func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		if r.Method == http.MethodGet && strings.HasSuffix(r.URL.Path, string(ref.FromBytes([]byte("right")))) {
			w.Write([]byte("wrong"))
			return
		}
		next.ServeHTTP(w, r)
	}
	good := Host{Name: s.host, User: user, Password: password, PlainHTTP: true, Named: true}
	bad, anonymous, stranger := good, good, Host{Name: s.host, PlainHTTP: true}
	bad.Password, anonymous.User, anonymous.Password = "12345", "", ""
	for name, tc := range map[string]struct {
		host  Host
		image string
		code  model.Code
		text  string
	}{
		"wrong content":  {good, "app", model.CodeUnavailable, "want sha256:"},
		"no such tag":    {good, "app:v2", model.CodeNotFound, "no such image"},
		"other platform": {good, "app:mainframe", model.CodeInvalid, "linux/s390x"},
		"empty index":    {good, "app:empty", model.CodeInvalid, "no platform"},
		"wrong password": {bad, "app", model.CodeDenied, "refuses user reader"},
		"no login":       {anonymous, "app", model.CodeDenied, "registry login " + s.host},
		"local address":  {stranger, "app", model.CodeUnavailable, "an address of the machine itself"},
	} {
		t.Run(name, func(t *testing.T) {
			m := newMirror(t, &tc.host)
			image, _ := ref.Parse(s.host + "/" + tc.image)
			_, err := m.Fetch(t.Context(), image)
			if model.CodeOf(err) != tc.code || !strings.Contains(err.Error(), tc.text) {
				t.Fatalf("%s: %v", model.CodeOf(err), err)
			}
			if list, _ := m.Index.Repositories(t.Context()); len(list) > 0 {
				t.Fatalf("the index has %q", list)
			}
		})
	}
}

func TestTry(t *testing.T) {
	s := newSite(t, withPassword, httptest.NewServer)
	h := Host{Name: s.host, User: user, Password: password, PlainHTTP: true, Named: true}
	if err := Try(t.Context(), &h); err != nil {
		t.Fatal(err)
	}
	h.Password = "12345"
	if err := Try(t.Context(), &h); model.CodeOf(err) != model.CodeDenied {
		t.Fatalf("a wrong password: %v", err)
	}
	h.User, h.Password = "", ""
	if err := Try(t.Context(), &h); err != nil {
		t.Fatalf("without a login: %v", err)
	}
	s.Close()
	var e *model.Error
	if err := Try(t.Context(), &h); !errors.As(err, &e) || e.Code != model.CodeUnavailable || e.Fix == "" {
		t.Fatalf("without the registry: %v", err)
	}
}

func TestHostsAreChecked(t *testing.T) {
	for _, h := range []Host{{Name: "ghcr"}, {Name: "ghcr.io/team"}, {Name: "https://ghcr.io"}, {Name: "[::1]:5000"}, {Name: ""}, {Name: "ghcr.io", Mirrors: []string{"x"}},
		{Name: "ghcr.io", CA: "x"}, {Name: "ghcr.io", Mirrors: make([]string, maxMirrors+1)}} {
		if h.Check() == nil {
			t.Errorf("%+v is accepted", h)
		}
	}
	good := Host{Name: "registry.example.org:5000", Mirrors: []string{"ghcr.io", "10.1.0.9:5000/hub"}}
	if err := good.Check(); err != nil {
		t.Error(err)
	}
}

package containerd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"sort"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/containerd/callscreen"
	"github.com/containerd/containerd/v2/client"
	"github.com/containerd/containerd/v2/core/diff"
	"github.com/containerd/containerd/v2/core/images"
	"github.com/containerd/containerd/v2/core/remotes"
	"github.com/containerd/containerd/v2/core/remotes/docker"
	"github.com/containerd/errdefs"
	"github.com/opencontainers/go-digest"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"

	"appliance/sched/runtime"
)

// syncLayers makes the files of a layer durable before containerd records it as unpacked. Otherwise they are empty after a
// power cut, and no pull repairs them (findings/containerd-pull-does-not-sync.sh).
var syncLayers = client.WithUnpackApplyOpts(diff.WithSyncFs(true))

// Pull fetches from opts.Endpoint if set, else from the reference's host.
// containerd's content store lets concurrent pulls share blobs.
func (r *Runtime) Pull(ctx context.Context, ref string, opts runtime.PullOptions) (runtime.Image, error) {
	name, err := runtime.ParseRef(ref)
	if err != nil {
		return runtime.Image{}, err
	}
	ctx = r.ctx(ctx)
	meter := &meter{report: opts.Progress}
	public, err := publicTransport()
	if err != nil {
		return runtime.Image{}, pullError(err, ref)
	}
	img, err := r.client.Pull(ctx, name.String(),
		client.WithResolver(resolver(name, opts, public, meter)),
		client.WithPullUnpack, client.WithUnpackOpts([]client.UnpackOpt{syncLayers}), client.WithPullSnapshotter(r.snapshotter),
		client.WithImageHandlerWrapper(meter.wrap))
	if err != nil {
		return runtime.Image{}, pullError(err, ref)
	}
	meter.finish()
	return r.describe(ctx, img)
}

// publicTransport speaks only HTTPS, and only to public addresses. It is for the URLs of foreign layers, which the author
// of an image chooses (docs/destination-policy.md of containerd).
var publicTransport = sync.OnceValues(func() (http.RoundTripper, error) {
	policy, err := callscreen.New(callscreen.WithDialer(&net.Dialer{Timeout: 30 * time.Second}))
	if err != nil {
		return nil, err
	}
	return policy.Wrap(docker.DefaultHTTPTransport(nil))
})

func resolver(name runtime.Ref, opts runtime.PullOptions, public http.RoundTripper, m *meter) remotes.Resolver {
	foreign := &http.Client{Transport: countingTransport{public, m}}
	return docker.NewResolver(docker.ResolverOptions{DescriptorURLClient: foreign, Hosts: func(string) ([]docker.RegistryHost, error) {
		host := name.Host
		switch {
		case opts.Endpoint != "":
			host = opts.Endpoint
		case host == "docker.io":
			host = "registry-1.docker.io"
		}
		scheme := "https"
		if loop, err := docker.MatchLocalhost(host); err == nil && loop {
			scheme = "http"
		}
		c := &http.Client{Transport: docker.DefaultHTTPTransport(nil)}
		if opts.Client != nil {
			copied := *opts.Client
			c = &copied
		}
		c.Transport = countingTransport{c.Transport, m}
		auth := docker.NewDockerAuthorizer(docker.WithAuthClient(c), docker.WithAuthCreds(func(string) (string, string, error) {
			return opts.Username, opts.Password, nil
		}))
		return []docker.RegistryHost{{Client: c, Authorizer: auth, Host: host, Scheme: scheme, Path: "/v2",
			Capabilities: docker.HostCapabilityPull | docker.HostCapabilityResolve}}, nil
	}})
}

func pullError(err error, ref string) error {
	var netErr net.Error
	switch {
	case errdefs.IsNotFound(err):
		return runtime.Fail(runtime.ErrImageNotFound, nil, "pull %s", ref)
	case errors.As(err, &netErr):
		return &runtime.Error{Kind: runtime.ErrUnavailable, What: "pull " + ref, Why: err, Do: "check that the registry answers"}
	}
	return runtime.Fail(nil, err, "pull %s", ref)
}

// meter counts the bytes of a pull.
type meter struct {
	report      func(runtime.Progress)
	done, total atomic.Int64
	last        atomic.Int64 // unix nanoseconds of the last report
}

// reportEvery limits the reports of progress.
const reportEvery = 100 * time.Millisecond

func (m *meter) add(done, total int64) {
	d, t := m.done.Add(done), m.total.Add(total)
	if m.report == nil {
		return
	}
	last, now := m.last.Load(), time.Now().UnixNano()
	if now-last > int64(reportEvery) && m.last.CompareAndSwap(last, now) {
		m.report(runtime.Progress{Done: min(d, t), Total: t})
	}
}

func (m *meter) finish() {
	if m.report != nil {
		m.report(runtime.Progress{Done: m.total.Load(), Total: m.total.Load()})
	}
}

func (m *meter) wrap(h images.Handler) images.Handler {
	return images.HandlerFunc(func(ctx context.Context, desc ocispec.Descriptor) ([]ocispec.Descriptor, error) {
		m.add(0, desc.Size)
		return h.Handle(ctx, desc)
	})
}

type countingTransport struct {
	next http.RoundTripper
	m    *meter
}

func (t countingTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	next := t.next
	if next == nil {
		next = http.DefaultTransport
	}
	resp, err := next.RoundTrip(req)
	if err == nil {
		resp.Body = countingBody{resp.Body, t.m}
	}
	return resp, err
}

type countingBody struct {
	io.ReadCloser
	m *meter
}

func (b countingBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	b.m.add(int64(n), 0)
	return n, err
}

// Import loads a tar stream and unpacks its images.
func (r *Runtime) Import(ctx context.Context, in io.Reader) ([]runtime.Image, error) {
	ctx = r.ctx(ctx)
	var nameless []string
	list, err := r.client.Import(ctx, in,
		client.WithDigestRef(func(d digest.Digest) string {
			// An OCI layout may have no name; then the image is addressed by
			// digest.
			ref := "import.local/image@" + d.String()
			nameless = append(nameless, ref)
			return ref
		}),
		client.WithSkipDigestRef(func(name string) bool { return strings.Contains(name, "/") }))
	if err != nil {
		return nil, runtime.Fail(nil, err, "import image")
	}
	var out []runtime.Image
	for _, i := range list {
		img := client.NewImage(r.client, i)
		if _, err := runtime.ParseRef(i.Name); err != nil || !strings.Contains(i.Name, "/") {
			// An OCI layout may have a tag without a name: replace it by the
			// name with the digest.
			if err := r.client.ImageService().Delete(ctx, i.Name); err != nil {
				return nil, runtime.Fail(nil, err, "import image %s", i.Name)
			}
			continue
		}
		if err := unpack(ctx, img, r.snapshotter); err != nil {
			return nil, runtime.Fail(nil, err, "unpack image %s", i.Name)
		}
		desc, err := r.describe(ctx, img)
		if err != nil {
			return nil, err
		}
		out = append(out, desc)
	}
	return out, nil
}

// Images lists by reference.
func (r *Runtime) Images(ctx context.Context) ([]runtime.Image, error) {
	ctx = r.ctx(ctx)
	list, err := r.client.ListImages(ctx)
	if err != nil {
		return nil, wrap(err, "list images")
	}
	var out []runtime.Image
	for _, img := range list {
		desc, err := r.describe(ctx, img)
		if errdefs.IsNotFound(err) {
			continue // removed meanwhile, or for another platform
		}
		if err != nil {
			return nil, err
		}
		out = append(out, desc)
	}
	sort.Slice(out, func(i, j int) bool { return out[i].Ref < out[j].Ref })
	return out, nil
}

// RemoveImage removes the name and deletes unused content at once.
func (r *Runtime) RemoveImage(ctx context.Context, ref string) error {
	name, err := runtime.ParseRef(ref)
	if err != nil {
		return err
	}
	err = r.client.ImageService().Delete(r.ctx(ctx), name.String(), images.SynchronousDelete())
	if err != nil && !errdefs.IsNotFound(err) {
		return wrap(err, "remove image %s", ref)
	}
	return nil
}

func (r *Runtime) describe(ctx context.Context, img client.Image) (runtime.Image, error) {
	out := runtime.Image{Ref: img.Name(), Digest: img.Target().Digest.String(), Created: img.Metadata().CreatedAt}
	size, err := img.Size(ctx)
	if err != nil {
		return out, fmt.Errorf("read image %s: %w", img.Name(), err)
	}
	out.Size = size
	conf, err := img.Spec(ctx)
	if err != nil {
		return out, fmt.Errorf("read image %s: %w", img.Name(), err)
	}
	for port := range conf.Config.ExposedPorts {
		out.ExposedPorts = append(out.ExposedPorts, port)
	}
	sort.Strings(out.ExposedPorts)
	return out, nil
}

// image returns a spec's image by name, or else any image with the same digest.
func (r *Runtime) image(ctx context.Context, ref string) (client.Image, error) {
	name, err := runtime.ParseRef(ref)
	if err != nil {
		return nil, err
	}
	img, err := r.client.GetImage(ctx, name.String())
	if errdefs.IsNotFound(err) && name.Digest != "" {
		list, lerr := r.client.ListImages(ctx, "target.digest=="+string(name.Digest))
		if lerr == nil && len(list) > 0 {
			return list[0], nil
		}
	}
	if errdefs.IsNotFound(err) {
		return nil, &runtime.Error{Kind: runtime.ErrImageNotFound, What: ref, Do: "pull or import it first"}
	}
	if err != nil {
		return nil, wrap(err, "find image %s", ref)
	}
	return img, nil
}

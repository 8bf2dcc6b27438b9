// Package mirror copies images of other registries into this one, where they
// stay as long as they are in use. So a restart, or a new node, does not need
// the other registry.
package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"appliance/raft/model"
	"appliance/registry"
	"appliance/registry/blob"
	"appliance/registry/client"
	"appliance/registry/ref"
)

// Config of a Mirror. Log may be nil.
type Config struct {
	Blobs   registry.Blobs
	Uploads *blob.Store // receives the blobs
	Index   registry.Index
	// Host returns how to connect to a registry.
	Host func(ctx context.Context, name string) (*Host, error)
	// Architecture is that of the nodes, as Go calls it.
	Architecture string
	Log          *slog.Logger
}

const (
	// maxFetches limits the images that are copied at a time.
	maxFetches = 16
	// longest limits the copy of one image. Transfers without progress are
	// ended much earlier.
	longest = 2 * time.Hour
)

// Mirror copies images. It is safe for concurrent use.
type Mirror struct {
	Config
	ctx    context.Context // of copies, which continue after the request that started them
	cancel context.CancelFunc
	work   sync.WaitGroup

	mu      sync.Mutex
	fetches map[string]*fetch // by image
}

// New returns a mirror. It is ready for use; Run ends its work.
func New(c Config) *Mirror {
	if c.Log == nil {
		c.Log = slog.New(slog.DiscardHandler)
	}
	m := &Mirror{Config: c, fetches: map[string]*fetch{}}
	m.ctx, m.cancel = context.WithCancel(context.Background())
	return m
}

// Run waits for the end of ctx, and then for that of all copies.
func (m *Mirror) Run(ctx context.Context) error {
	<-ctx.Done()
	m.mu.Lock()
	m.cancel()
	m.mu.Unlock()
	m.work.Wait()
	return nil
}

// fetch is the copy of one image.
type fetch struct {
	image       ref.Reference
	done        chan struct{} // closed at the end
	digest      ref.Digest    // read after done
	err         error         // read after done
	copied, all atomic.Int64  // bytes
}

// Fetch copies an image, unless it is here, and returns its digest. A tag is
// always resolved by the other registry. If ctx ends before the copy, the error
// has model.CodePending: the copy continues, and the next call waits for it.
func (m *Mirror) Fetch(ctx context.Context, image ref.Reference) (ref.Digest, error) {
	if err := ref.CheckName(image.Mirror()); err != nil {
		return "", model.Errorf(model.CodeInvalid, "the image %s cannot be fetched", image).Because("%v", err)
	}
	if image.Digest != "" {
		if known, ok := m.copied(ctx, image, image.Digest); ok {
			return known.Digest, m.keep(ctx, known)
		}
	}
	f, err := m.start(image)
	if err != nil {
		return "", err
	}
	select {
	case <-f.done:
		return f.digest, f.err
	case <-ctx.Done():
		return "", model.Errorf(model.CodePending, "%s is still being fetched", image).
			Because("the cluster has %d of %d MiB", f.copied.Load()>>20, f.all.Load()>>20).Try("repeat the command: the copy continues meanwhile")
	}
}

// copied returns the copy of an image, if it is complete. After the restore of a snapshot, or damage
// on the only master, the index may have copies whose content is gone.
func (m *Mirror) copied(ctx context.Context, image ref.Reference, d ref.Digest) (known registry.Manifest, ok bool) {
	known, err := m.Index.Manifest(ctx, image.Mirror(), string(d))
	if err != nil {
		return known, false
	}
	for _, part := range append([]ref.Digest{d}, known.Blobs...) {
		if _, err := m.Blobs.Replicate(ctx, part); err != nil {
			return known, false
		}
	}
	for _, child := range known.Manifests {
		if _, ok := m.copied(ctx, image, child); !ok {
			return known, false
		}
	}
	return known, true
}

// keep starts the grace period of an image again, so that it is not deleted
// before a release uses it.
func (m *Mirror) keep(ctx context.Context, image registry.Manifest) error {
	image.PushedAt = time.Now().UTC()
	return m.Index.PutManifest(ctx, image, "")
}

// start returns the running copy of an image or starts one.
func (m *Mirror) start(image ref.Reference) (*fetch, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	key := image.String()
	if f := m.fetches[key]; f != nil {
		return f, nil
	}
	switch {
	case m.ctx.Err() != nil:
		return nil, model.Errorf(model.CodeUnavailable, "this node is shutting down").Try("use another one")
	case len(m.fetches) >= maxFetches:
		return nil, model.Errorf(model.CodePending, "%s is not fetched yet", image).Because("%d other images are being fetched", len(m.fetches)).Try("try again in a moment")
	}
	f := &fetch{image: image, done: make(chan struct{})}
	m.fetches[key] = f
	m.work.Go(func() {
		ctx, cancel := context.WithTimeout(m.ctx, longest)
		defer cancel()
		started := time.Now()
		f.digest, f.err = m.fetch(ctx, f)
		if f.err == nil {
			m.Log.Info("image fetched", "image", key, "digest", f.digest, "bytes", f.copied.Load(), "took", time.Since(started).Round(time.Millisecond))
		} else {
			m.Log.Warn("cannot fetch an image", "image", key, "err", f.err)
		}
		m.mu.Lock()
		delete(m.fetches, key)
		m.mu.Unlock()
		close(f.done)
	})
	return f, nil
}

// fetch tries the mirrors of the image's host, and then the host itself.
func (m *Mirror) fetch(ctx context.Context, f *fetch) (ref.Digest, error) {
	name, repository := f.image.Upstream()
	host, err := m.Host(ctx, name)
	if err != nil {
		return "", err
	}
	for _, at := range host.Mirrors {
		from, _ := ref.Parse(at + "/" + repository) // checked by Host.Check
		digest, err := m.fetchFrom(ctx, f, from.Host, from.Repository)
		if err == nil {
			return digest, nil
		}
		m.Log.Warn("a mirror does not have the image", "mirror", at, "image", f.image, "err", err)
	}
	digest, err := m.fetchFrom(ctx, f, name, repository)
	if err != nil {
		return "", explain(f.image, host, err)
	}
	return digest, nil
}

func (m *Mirror) fetchFrom(ctx context.Context, f *fetch, name, repository string) (ref.Digest, error) {
	host, err := m.Host(ctx, name)
	if err != nil {
		return "", err
	}
	c, done := host.connect()
	defer done()
	object := cmp.Or(string(f.image.Digest), f.image.Tag, "latest")
	if known, ok := m.known(ctx, c, f.image, repository, object); ok {
		return known.Digest, m.keep(ctx, known)
	}
	source := &source{m: m, f: f, client: c, repository: repository}
	return source.manifest(ctx, object, 0)
}

// known returns the image to which a tag refers, if it is already in the
// cluster. It asks the other registry for the digest only: registries that
// limit downloads count requests for manifests, but not these.
func (m *Mirror) known(ctx context.Context, c *client.Client, image ref.Reference, repository, object string) (registry.Manifest, bool) {
	ctx, cancel := context.WithTimeout(ctx, manifestTimeout)
	defer cancel()
	d, err := c.Resolve(ctx, repository, object)
	if err != nil {
		return registry.Manifest{}, false // the request for the manifest says why
	}
	return m.copied(ctx, image, d.Digest)
}

// Try connects to a registry and returns an error if it does not answer or
// refuses the login.
func Try(ctx context.Context, host *Host) error {
	c, done := host.connect()
	defer done()
	err := c.Ping(ctx)
	if refused := client.Status(err) == http.StatusUnauthorized || errors.Is(err, client.ErrLogin); refused && host.Password == "" {
		return nil // many give tokens to anonymous users only for an image
	}
	if err != nil {
		return explainHost(host, err, model.Errorf(model.CodeUnavailable, "the registry %s cannot be used", host.Name))
	}
	return nil
}

// explain says why an image was not fetched, and what helps.
func explain(image ref.Reference, host *Host, err error) error {
	var e *model.Error
	if errors.As(err, &e) {
		return err
	}
	e = model.Errorf(model.CodeUnavailable, "%s cannot be fetched from %s", image, host.Name)
	if errors.Is(err, client.ErrUnknown) {
		e.Code = model.CodeNotFound
		return e.Because("it has no such image").Try("check the name and the tag")
	}
	return explainHost(host, err, e)
}

func explainHost(host *Host, err error, e *model.Error) error {
	e = e.Because("%v", err)
	var network net.Error
	status := client.Status(err)
	switch {
	case errors.Is(err, client.ErrLogin), status == http.StatusUnauthorized, status == http.StatusForbidden:
		e.Code = model.CodeDenied
		if host.Password == "" {
			return e.Because("it does not exist there, or needs a login").Try("check the name, or log in: appliance registry login %s --username NAME", host.Name)
		}
		return e.Because("the registry refuses user %s", host.User).Try("log in again: appliance registry login %s --username NAME", host.Name)
	case status == http.StatusTooManyRequests:
		return e.Because("the registry limits how much may be fetched").Try("log in, which raises the limit: appliance registry login %s --username NAME", host.Name)
	case errors.Is(err, blob.ErrNoSpace):
		e.Code = model.CodeExhausted
		return e.Try("free space on the masters")
	case errors.Is(err, blob.ErrUnavailable):
		return e.Try("a majority of the masters must be alive")
	case errors.Is(err, http.ErrSchemeMismatch):
		return e.Because("it does not use TLS").Try("if others on the network may read the images and passwords: appliance registry login %s --plain-http --username NAME", host.Name)
	case errors.As(err, &network):
		return e.Try("check that the masters can connect to %s, or push the image: appliance push FILE", host.Name)
	}
	return e
}

// String implements fmt.Stringer for logs, without the password.
func (h *Host) String() string { return fmt.Sprintf("%s (user %q)", h.Name, h.User) }

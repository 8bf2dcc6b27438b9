package restic

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/url"
	"path"
	"strings"
	"syscall"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
)

// S3Keys are the credentials for a bucket.
type S3Keys struct {
	ID     string `json:"id"`
	Secret string `json:"secret"`
	Token  string `json:"token,omitempty"`  // of credentials that expire
	Region string `json:"region,omitempty"` // empty: the server says it
	CA     string `json:"ca,omitempty"`     // PEM: the only CAs that may sign for the server; empty: those of the system
	CAFile string `json:"-"`                // where the command line has read that
}

// calls is a Storage without fields that have the types of a client: the linker would keep all their methods, which are
// 1.3 MB of minio-go.
type calls struct {
	save   func(ctx context.Context, name string, data []byte) error
	load   func(ctx context.Context, name string, offset, length int64) ([]byte, error)
	list   func(ctx context.Context, dir string) ([]Entry, error)
	remove func(ctx context.Context, name string) error
	close  func()
}

// Save implements Storage.
func (c *calls) Save(ctx context.Context, name string, data []byte) error {
	return c.save(ctx, name, data)
}

// Load implements Storage.
func (c *calls) Load(ctx context.Context, name string, offset, length int64) ([]byte, error) {
	return c.load(ctx, name, offset, length)
}

// List implements Storage.
func (c *calls) List(ctx context.Context, dir string) ([]Entry, error) { return c.list(ctx, dir) }

// Remove implements Storage.
func (c *calls) Remove(ctx context.Context, name string) error { return c.remove(ctx, name) }

// Close implements Storage.
func (c *calls) Close() error {
	c.close()
	return nil
}

// bucket has the files of a repository in a bucket of S3, which must exist.
type bucket struct {
	client *minio.Client
	name   string
	prefix string // of all files: empty, or with a slash at its end
}

// ErrNoCA is for S3Keys whose CA cannot be used.
var ErrNoCA = errors.New("the file of AWS_CA_BUNDLE has no certificate in the format PEM")

// S3 returns the Storage at an address as restic writes it: s3:https://HOST[:PORT]/BUCKET/PREFIX, or
// s3:HOST/BUCKET/PREFIX, which uses HTTPS, too.
func S3(address string, keys *S3Keys) (Storage, error) {
	server, name, prefix, err := splitS3(address)
	if err != nil {
		return nil, err
	}
	if keys == nil || keys.ID == "" || keys.Secret == "" {
		return nil, errors.New("the credentials of S3 are missing")
	}
	secure := server.Scheme == "https"
	transport, err := minio.DefaultTransport(secure)
	if err != nil {
		return nil, err
	}
	if secure && keys.CA != "" {
		transport.TLSClientConfig.RootCAs = x509.NewCertPool()
		if !transport.TLSClientConfig.RootCAs.AppendCertsFromPEM([]byte(keys.CA)) {
			return nil, ErrNoCA
		}
	}
	client, err := minio.New(server.Host, &minio.Options{Creds: credentials.NewStaticV4(keys.ID, keys.Secret, keys.Token), Region: keys.Region,
		Secure: secure, Transport: transport, MaxRetries: 1})
	if err != nil {
		return nil, err
	}
	b := &bucket{client: client, name: name, prefix: prefix}
	return &remote{Storage: &calls{b.save, b.load, b.list, b.remove, transport.CloseIdleConnections}}, nil
}

// splitS3 returns the parts of an address.
func splitS3(address string) (server *url.URL, bucket, prefix string, err error) {
	text := strings.TrimPrefix(address, "s3:")
	if !strings.Contains(text, "://") {
		text = "https://" + strings.TrimPrefix(text, "//")
	}
	u, err := parseURL(text)
	if err != nil {
		return nil, "", "", err
	}
	if u.Scheme != "https" && u.Scheme != "http" || u.User != nil {
		return nil, "", "", errors.New("it is not like s3:https://HOST/BUCKET/PREFIX")
	}
	bucket, prefix, _ = strings.Cut(strings.TrimPrefix(path.Clean("/"+u.Path), "/"), "/")
	if bucket == "" {
		return nil, "", "", errors.New("the name of the bucket is missing")
	}
	if prefix != "" {
		prefix += "/"
	}
	return u, bucket, prefix, nil
}

// errNoS3 is for status 404 with neither the document nor the header of S3. The file may well be there.
var errNoS3 = errors.New("the answer 404 is not one of S3: the address is wrong, or a proxy does not reach the server")

// s3Error returns what an error means for a Storage.
func s3Error(err error) error {
	var refused minio.ErrorResponse
	switch {
	case err == nil:
		return nil
	case errors.As(err, &refused) && meansFull(refused):
		return fmt.Errorf("%w: %w", syscall.ENOSPC, err)
	case !errors.As(err, &refused), refused.StatusCode >= 500, refused.StatusCode == http.StatusTooManyRequests, refused.StatusCode == http.StatusRequestTimeout,
		refused.Code == "RequestTimeout": // Amazon has status 400 for that
		return temporary{err}
	case refused.StatusCode == http.StatusNotFound && refused.XMLName.Local == "" && refused.RequestID == "":
		return temporary{errNoS3}
	case refused.StatusCode == http.StatusNotFound && meansNoFile(refused):
		return fmt.Errorf("%w: %w", fs.ErrNotExist, err)
	case refused.StatusCode == http.StatusRequestedRangeNotSatisfiable:
		return fmt.Errorf("%w: %w", io.ErrUnexpectedEOF, err)
	}
	return err
}

// fromS3 reports whether an error is the answer of a server.
func fromS3(err error) bool { return errors.As(err, new(minio.ErrorResponse)) }

// InternalError reports whether a server of S3 has failed without saying why. SeaweedFS 4.18 and rclone 1.73 answer so when their
// disk is full, and the former also for a quota (findings/seaweedfs-quota-is-internal-error.sh).
func InternalError(err error) bool {
	var refused minio.ErrorResponse
	return errors.As(err, &refused) && refused.Code == minio.InternalError
}

// meansNoFile reports whether status 404 is about the file. It also comes for a missing bucket, and from versitygw 1.8.0 for
// an unknown access key. The client gives an answer without a body the code NoSuchKey.
func meansNoFile(e minio.ErrorResponse) bool {
	return e.Code == minio.NoSuchKey || e.Code == "NotFound"
}

// meansFull reports whether a disk or a quota is used up. Amazon has no such error, so each server has its own.
func meansFull(e minio.ErrorResponse) bool {
	return e.StatusCode == http.StatusInsufficientStorage || strings.HasSuffix(e.Code, "QuotaExceeded") || strings.Contains(e.Message, syscall.ENOSPC.Error()) ||
		strings.Contains(e.Message, "quota is reached") // Garage, with the code AccessDenied
}

func (b *bucket) save(ctx context.Context, name string, data []byte) error {
	how := minio.PutObjectOptions{DisableMultipart: true, SendContentMd5: true} // buckets with Object Lock require a checksum
	how.DisableContentSha256 = len(data) == 0                                   // findings/minio-go-empty-object-without-length.sh
	_, err := b.client.PutObject(ctx, b.name, b.prefix+name, bytes.NewReader(data), int64(len(data)), how)
	return s3Error(err)
}

func (b *bucket) load(ctx context.Context, name string, offset, length int64) ([]byte, error) {
	var part minio.GetObjectOptions
	limit := int64(maxDocument)
	if length > 0 {
		limit = length
		if err := part.SetRange(offset, offset+length-1); err != nil {
			return nil, err
		}
	}
	body, _, _, err := minio.Core{Client: b.client}.GetObject(ctx, b.name, b.prefix+name, part)
	if err != nil {
		return nil, s3Error(err)
	}
	defer body.Close()
	out, err := io.ReadAll(io.LimitReader(body, limit))
	if err != nil {
		return nil, s3Error(err)
	}
	if int64(len(out)) < length {
		return nil, io.ErrUnexpectedEOF
	}
	return out, nil
}

func (b *bucket) list(ctx context.Context, dir string) (out []Entry, err error) {
	prefix := b.prefix
	if dir != "." {
		prefix += dir + "/"
	}
	for f := range b.client.ListObjectsIter(ctx, b.name, minio.ListObjectsOptions{Prefix: prefix, Recursive: true}) {
		if f.Err != nil {
			return nil, s3Error(f.Err)
		}
		if !strings.HasSuffix(f.Key, "/") { // web consoles make such an object for a folder
			out = append(out, Entry{Name: strings.TrimPrefix(f.Key, b.prefix), Size: f.Size})
		}
	}
	return out, s3Error(ctx.Err()) // with that the iterator ends as if there were no more
}

func (b *bucket) remove(ctx context.Context, name string) error {
	err := s3Error(b.client.RemoveObject(ctx, b.name, b.prefix+name, minio.RemoveObjectOptions{}))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

package ref

import (
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/distribution/reference"
)

// ErrName: not a valid repository name according to the specification.
var ErrName = errors.New("invalid repository name")

// ErrTag: not a valid tag according to the specification.
var ErrTag = errors.New("invalid tag")

// ErrRange: an upload range that is not "<first>-<last>".
var ErrRange = errors.New("invalid content range")

// placeholderHost is prepended to names without a host, because the grammar takes the
// first part of a name for one.
const placeholderHost = "host.invalid/"

// CheckName returns an error if s is not a valid repository name such as
// "team/notejam".
func CheckName(s string) error {
	if _, err := reference.WithName(placeholderHost + s); err != nil {
		return fmt.Errorf("%w %q: want at most %d lower-case letters and digits, separated by '.', '_', '__' or '-', in parts joined by '/'",
			ErrName, clip(s), reference.RepositoryNameTotalLengthMax)
	}
	return nil
}

var tag = regexp.MustCompile("^" + reference.TagRegexp.String() + "$")

// CheckTag returns an error if s is not a valid tag.
func CheckTag(s string) error {
	if !tag.MatchString(s) {
		return fmt.Errorf("%w %q: want 1 to 128 letters, digits, '_', '.', '-', not beginning with '.' or '-'", ErrTag, clip(s))
	}
	return nil
}

// Reference is an image reference: [host[:port]/]repository[:tag][@digest].
type Reference struct {
	Host       string // host[:port]; empty means the cluster's own registry
	Repository string
	Tag        string
	Digest     Digest
}

// maxReference is longer than a host of 255 bytes, a repository, a tag and a
// digest together.
const maxReference = 1 << 10

// Parse parses an image reference. It adds no defaults: a caller that wants
// "latest" or "docker.io" must set them. The first part is a host if it is
// "localhost" or contains a dot or a colon. Docker also treats one with
// upper-case letters as a host; here that is an invalid repository name.
func Parse(s string) (Reference, error) {
	bad := func(why string) (Reference, error) {
		return Reference{}, fmt.Errorf("%q is not an image reference: %s; want [host[:port]/]repository[:tag][@digest]", clip(s), why)
	}
	if len(s) > maxReference {
		return bad("it is too long")
	}
	host, _, slash := strings.Cut(s, "/")
	full := s
	if !slash || host != "localhost" && !strings.ContainsAny(host, ".:") {
		host, full = "", placeholderHost+s
	}
	parsed, err := reference.Parse(full)
	if err != nil {
		return bad(err.Error())
	}
	named := parsed.(reference.Named) // anything with a slash has a name
	if host != "" && reference.Domain(named) != host || !validPort(host) {
		return bad("bad host")
	}
	r := Reference{Host: host, Repository: reference.Path(named)}
	if t, ok := parsed.(reference.Tagged); ok {
		r.Tag = t.Tag()
	}
	if d, ok := parsed.(reference.Digested); ok {
		if r.Digest, err = ParseDigest(string(d.Digest())); err != nil {
			return bad(err.Error())
		}
	}
	return r, nil
}

// validPort checks the port of a host, if there is one.
func validPort(host string) bool {
	_, text, ok := strings.CutLast(host, ":")
	if !ok || strings.HasSuffix(host, "]") {
		return true
	}
	port, err := strconv.ParseUint(text, 10, 16)
	return err == nil && port > 0
}

// String returns the reference in the form that Parse accepts.
func (r Reference) String() string {
	s := r.Repository
	if r.Host != "" {
		s = r.Host + "/" + s
	}
	if r.Tag != "" {
		s += ":" + r.Tag
	}
	if r.Digest != "" {
		s += "@" + string(r.Digest)
	}
	return s
}

// DefaultHost is the registry of images that are named without a host and that
// the cluster's registry does not have, as for Docker.
const DefaultHost = "docker.io"

// Upstream returns host and repository of the image outside the cluster.
// "postgres" is "library/postgres" of docker.io.
func (r Reference) Upstream() (host, repository string) {
	host, repository = strings.ToLower(r.Host), r.Repository
	if host == "" || host == "index.docker.io" || host == "registry-1.docker.io" {
		host = DefaultHost
	}
	if host == DefaultHost && !strings.Contains(repository, "/") {
		repository = "library/" + repository
	}
	return host, repository
}

// Mirror returns the repository of the cluster's registry for copies of the
// image, such as "docker.io/library/postgres". A port follows the host after
// "_", which no host name contains. The name is invalid for numeric IPv6 hosts.
func (r Reference) Mirror() string {
	host, repository := r.Upstream()
	return strings.ReplaceAll(host, ":", "_") + "/" + repository
}

// Loopback is the address at which every node serves the cluster's registry to the programs on
// it. Docker and containerd need no TLS there.
const Loopback = "127.0.0.1" + Port

// Port is where each node serves the registry, on loopback and to other machines.
const Port = ":5000"

// TrimLoopback removes the address of the cluster's registry on each node from the name of an
// image: without a host it means the same.
func TrimLoopback(name string) string {
	for _, own := range []string{Loopback, "localhost" + Port} {
		name = strings.TrimPrefix(name, own+"/")
	}
	return name
}

// Local returns the repository of the cluster's registry that has the image: its own, or that for
// copies if the image is named with a host.
func (r Reference) Local() string {
	if r.Host == "" {
		return r.Repository
	}
	return r.Mirror()
}

// ParseRange parses the Content-Range of an upload chunk, "<first>-<last>",
// both inclusive (OCI distribution 1.1; not the form of RFC 9110).
func ParseRange(s string) (first, last int64, err error) {
	a, b, ok := strings.Cut(s, "-")
	first, err1 := parseOffset(a)
	last, err2 := parseOffset(b)
	if !ok || err1 != nil || err2 != nil || last < first {
		return 0, 0, fmt.Errorf("%w %q: want <first>-<last>, both inclusive", ErrRange, clip(s))
	}
	return first, last, nil
}

// parseOffset rejects signs, which strconv accepts.
func parseOffset(s string) (int64, error) {
	if s == "" || strings.Trim(s, "0123456789") != "" {
		return 0, ErrRange
	}
	return strconv.ParseInt(s, 10, 64)
}

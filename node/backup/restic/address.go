package restic

import (
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"strings"
)

// Addresses are shown in errors and events, so none is accepted that can be read as one with a password. A password may have
// any character: with a slash it looks like the end of a host and a part of the path.
var (
	// urlPassword matches USER:PASSWORD@HOST after the scheme of a URL. If USER has an @ itself, it is more like USER@HOST:PORT,
	// so a path must follow.
	urlPassword = regexp.MustCompile(`(?s)^[^:@]*:.*@.|:.*@[^/]+/`)
	// urlWithHost matches a beginning that is hardly meant so: an IP address, or a port after a name with a dot or a user.
	urlWithHost = regexp.MustCompile(`^([^:/]*@)?((\d+\.){3}\d+|\[[^/@\]]*\])(:\d+)?/|^[^:/]*[.@][^:/]*:\d+/`)
	// sshPassword matches sftp:USER:PASSWORD@HOST:PATH, and the same with a slash for the last colon.
	sshPassword = regexp.MustCompile(`(?s)^sftp:([^:]*:.*@[^/]*:|[^:@]*:[^/]*@.*/)`)

	errLogin = errors.New("it seems to contain a secret; give the credentials of S3 with --env-file, and log in to SSH with a key. " +
		"If the @ is a part of the path, write it as %40, in an address with s3: or sftp://")
)

// parseURL parses the URL in an address. Its errors have no part of that.
func parseURL(text string) (*url.URL, error) {
	if _, rest, _ := strings.Cut(text, "://"); urlPassword.MatchString(rest) && !urlWithHost.MatchString(rest) {
		return nil, errLogin
	}
	if strings.ContainsAny(text, "#?") {
		return nil, errors.New("it has # or ?, which end the path of a URL; write them as %23 and %3F")
	}
	u, err := url.Parse(text)
	if err != nil {
		return nil, errors.New("it is not a valid URL; check the host and the port, and write % as %25")
	}
	return u, nil
}

// Identify validates an address of S3 or SFTP, and returns the same text for all ways to write it.
func Identify(address string) (string, error) {
	if strings.HasPrefix(address, "sftp:") {
		args, dir, err := splitSFTP(address)
		return fmt.Sprintln(args, dir), err
	}
	server, bucket, prefix, err := splitS3(address)
	if err != nil {
		return "", err
	}
	return fmt.Sprintln(server.Scheme, server.Host, bucket, prefix), nil
}

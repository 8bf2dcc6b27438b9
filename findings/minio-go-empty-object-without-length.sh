#!/bin/sh
# github.com/minio/minio-go/v7 v7.4.1, PutObject of an empty object with its size, 0.
#
# Expected: the request has a Content-Length, like all others with a known size.
# Seen:     without TLS it has none, and is sent in chunks of HTTP. Servers that require
#           the header, such as serve s3 of rclone 1.73.3, answer MissingContentLength.
# Output:   TLS false, 1 bytes: Content-Length "173", Transfer-Encoding []
#           TLS false, 0 bytes: Content-Length "", Transfer-Encoding [chunked]
#           TLS true, 1 bytes: Content-Length "1", Transfer-Encoding []
#           TLS true, 0 bytes: Content-Length "0", Transfer-Encoding []
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOFLAGS=-mod=mod
printf 'module finding\ngo 1.27\nrequire github.com/minio/minio-go/v7 v7.4.1\n' >go.mod
cat >main.go <<'GO'
package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
)

func main() {
	for _, start := range []func(http.Handler) *httptest.Server{httptest.NewServer, httptest.NewTLSServer} {
		for _, text := range []string{"x", ""} {
			s := start(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
				io.Copy(io.Discard, r.Body)
				fmt.Printf("TLS %v, %d bytes: Content-Length %q, Transfer-Encoding %v\n", r.TLS != nil, len(text), r.Header.Get("Content-Length"), r.TransferEncoding)
			}))
			c, _ := minio.New(s.Listener.Addr().String(), &minio.Options{Creds: credentials.NewStaticV4("id", "secret", ""), Region: "here", Secure: s.TLS != nil, Transport: s.Client().Transport})
			if _, err := c.PutObject(context.Background(), "bucket", "file", strings.NewReader(text), int64(len(text)), minio.PutObjectOptions{}); err != nil {
				fmt.Println(err)
			}
			s.Close()
		}
	}
}
GO
go run . | tee got
diff - got <<'END'
TLS false, 1 bytes: Content-Length "173", Transfer-Encoding []
TLS false, 0 bytes: Content-Length "", Transfer-Encoding [chunked]
TLS true, 1 bytes: Content-Length "1", Transfer-Encoding []
TLS true, 0 bytes: Content-Length "0", Transfer-Encoding []
END

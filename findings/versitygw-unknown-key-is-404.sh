#!/bin/sh
# versitygw 1.8.0, an S3 server, answers a request with an unknown access key with status 404 if it has only its root
# account. Amazon's list of S3 errors has 403 InvalidAccessKeyId for that. A client that takes 404 for a missing object
# reports existing ones as missing, and their removal as done. A wrong secret gets the expected 403.
# Version 1.12.0 answers both with 403.
#
# Output seen:
#   user:secret 200
#   user:wrong 403 SignatureDoesNotMatch
#   nobody:secret 404 XAdminUserNotFound
#
# Needs Go and curl 7.75 or later.
set -eu
dir=$(mktemp -d)
server=
trap '[ -z "$server" ] || kill "$server"; rm -rf "$dir"' EXIT
cd "$dir"
GOFLAGS= GOBIN=$dir go install github.com/versity/versitygw/cmd/versitygw@v1.8.0
mkdir -p data/bucket
echo text >data/bucket/file
./versitygw --access user --secret secret --port 127.0.0.1:17070 posix data >log 2>&1 &
server=$!

for keys in user:secret user:wrong nobody:secret; do
	status=$(curl -s -o body -w '%{http_code}' --noproxy '*' --retry 5 --retry-connrefused --aws-sigv4 aws:amz:us-east-1:s3 \
		-u $keys -H "x-amz-content-sha256: $(sha256sum </dev/null | cut -c-64)" http://127.0.0.1:17070/bucket/file)
	echo "$keys $status$(sed -n 's|.*<Code>\(.*\)</Code>.*| \1|p' body)"
done | tee got
diff - got <<END
user:secret 200
user:wrong 403 SignatureDoesNotMatch
nobody:secret 404 XAdminUserNotFound
END

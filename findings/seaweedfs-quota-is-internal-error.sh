#!/bin/sh
# SeaweedFS 4.18 answers an upload to a bucket that has used up its quota with status 500 and the code InternalError, which
# in S3 means that the same request should be sent again. Nothing in the answer names the quota. Garage answers 403 with
# that reason, which clients do not repeat.
#
# Output seen:
#   below the quota: 200
#   above the quota: 500 InternalError We encountered an internal error, please try again.
#
# Needs root, micromamba, iproute2 and curl 7.75 or later.
set -eu
if [ "${1:-}" != inside ]; then
	dir=$(mktemp -d)
	trap 'rm -rf "$dir"' EXIT
	micromamba create -q -y -r "$dir/root" -p "$dir/env" -c conda-forge seaweedfs=4.18 >/dev/null
	unshare --net sh "$0" inside "$dir" # it has many fixed ports
	exit
fi
cd "$2"
ip link set lo up
mkdir data
echo '{"identities": [{"name": "user", "credentials": [{"accessKey": "user", "secretKey": "secret"}], "actions": ["Admin"]}]}' >s3.json
env/bin/weed server -dir=data -ip=127.0.0.1 -master.volumeSizeLimitMB=100 -volume.max=20 -s3 -s3.config=s3.json >log 2>&1 &
trap 'kill $!; wait' EXIT
curl -s -o /dev/null --noproxy '*' --retry 60 --retry-delay 1 --retry-connrefused http://127.0.0.1:8333

admin() { echo "$1" | env/bin/weed shell -master=127.0.0.1:9333 2>&1; }
upload() {
	status=$(curl -s -o body -w '%{http_code}' --noproxy '*' --aws-sigv4 aws:amz:us-east-1:s3 -u user:secret \
		-H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' -T content "http://127.0.0.1:8333/bucket/$1")
	echo "$1 the quota: $status$(sed -n 's|.*<Code>\(.*\)</Code><Message>\(.*\)</Message>.*| \1 \2|p' body)" | tee -a got
}
head -c 2M /dev/urandom >content
admin 's3.bucket.create -name bucket' >>log
admin 's3.bucket.quota -name=bucket -op=set -sizeMB=1' >>log
upload below
for _ in $(seq 30); do # the master learns of the size a few seconds later
	! admin 's3.bucket.quota.enforce -apply' | grep -q 'read only' || break
	sleep 1
done
sleep 2
upload above
diff - got <<END
below the quota: 200
above the quota: 500 InternalError We encountered an internal error, please try again.
END

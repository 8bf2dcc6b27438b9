# Targets for people; `make help` lists them. Each is a few lines: what is
# complicated is a Go program or a test.

VERSION  ?= $(shell git describe --tags --always --dirty 2>/dev/null || echo dev)
STATIC   := CGO_ENABLED=0 go build -trimpath -ldflags '-s -w -X main.version=$(VERSION)'
PACKAGES ?= ./...
BINARIES := APPLIANCE_BINARY=$(CURDIR)/bin/appliance NOTEJAM_BINARY=$(CURDIR)/bin/notejam BUSY_BINARY=$(CURDIR)/bin/busy
FUZZTIME ?= 5s
SEEDS    ?= 50
SEED     ?= 1
LONG     ?= 1h
ROOT     := $(if $(filter-out 0,$(shell id -u)),sudo)
# The race detector leaves out password hashes, which share no memory, and SQLite, whose memory is not Go's. List no package
# that uses generic code, like modernc.org/sqlite: the linker may take its copy of sync.Map for all, and false races are reported.
# With -trimpath all clones of the repository use what one has compiled.
RACE     := -race -trimpath $(foreach p,golang.org/x/crypto/scrypt golang.org/x/crypto/blowfish modernc.org/sqlite/lib modernc.org/memory,-gcflags=$(p)=-race=false)
# "make lint" has all checks of vet. The few of "go test" would read every dependency once more. CI takes no cached result.
GOTEST   := go test $(RACE) -vet=off $(if $(CI),-count=1)
# Otherwise the race detector delays the exit of each process that a test starts by a second.
export GORACE ?= atexit_sleep_ms=0

BUILD_DEPS := gcc libc6-dev libseccomp-dev pkg-config
TEST_DEPS  := git curl docker.io ruby nftables iproute2 keepalived nginx haproxy postgresql redis-server python3 restic e2fsprogs systemd openssh-client openssh-server
BENCH_DEPS := php-cli
TEST_TOOLS := github.com/versity/versitygw/cmd/versitygw@v1.12.0
TOOLS      := $(CURDIR)/bin/tools

.PHONY: help deps test-deps build build-skewed quick test e2e labs vet fmt lint fuzz sim simulated chaos chaos-volumes chaos-vip chaos-long vm-binaries vm-test bench bench-kernel bench-start bench-proxy bench-vip bench-volumes demo demo-down clean
.DEFAULT_GOAL := help

help: ## list the targets
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / {printf "  %-13s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

# Only what is missing is installed, so that a prepared machine needs no network. Users who may not install go on
# without: tests that need a missing program are skipped.
define install
	@missing=$$(for p in $(1); do dpkg -s $$p >/dev/null 2>&1 || echo $$p; done); \
	[ -z "$$missing" ] || ! command -v apt-get >/dev/null || { $(ROOT) apt-get update -q && \
	$(ROOT) env DEBIAN_FRONTEND=noninteractive apt-get install -qy --no-install-recommends $$missing; } </dev/null || \
	{ echo "not installed:" $$missing >&2; [ -n "$(ROOT)" ] && [ -z "$$CI" ]; }
endef

deps: ## install what the build needs (Debian, unattended)
	$(call install,$(BUILD_DEPS))

test-deps: deps
	$(call install,$(TEST_DEPS))
	GOFLAGS= GOBIN=$(TOOLS) go install $(TEST_TOOLS)

build: deps ## build bin/appliance (static, with runc) and the apps of the lab; after it, a plain `go build` includes runc, too
	@mkdir -p bin
	go run ./sched/runtime/containerd/runc/build
	$(STATIC) -o bin/appliance ./cmd/appliance
	$(STATIC) -o bin/ ./cmd/notejam ./cmd/busy

SKEWED := CGO_ENABLED=0 go run ./vagrant/skew -trimpath -ldflags '-s -w -X main.version=$(VERSION)' -tags skewed -o bin/appliance-skewed ./cmd/appliance

build-skewed: build ## build bin/appliance-skewed, a test binary whose clock chaos can set wrong
	$(SKEWED)

# Most tests wait most of the time, so more of them run at once than there are cores.
quick: ## vet, the house rules, and all tests that are quick and need no root (PACKAGES=./lb/...)
	CI= go test -short -vet=all -p 6 -parallel 6 $(PACKAGES)

# Tests that start a lab and do not measure: as many run at once as there are processors, because they wait most of the time.
LABS := TestCareOfVolumes|TestCertificates|TestComposeOnOneServer|TestFullMaster|TestMasterThatIsBehind|TestMastersAwayForADay|TestNames|TestNewServer|TestNobodyIsCut|TestOneServer|TestPartialPartitions|TestPostgreSQL|TestPowerFailure|TestRecovery|TestRollingUpgrade|TestUpgradesCutNobody

# Tests that measure simulated time. With the race detector they need eight times as much processor time.
SIMULATED := TestDeathIsKnownInTwoSeconds|TestMastersThatRunLateKeepTheirLeader|TestPartitionDoesNotDelayTheNextElection|TestSilentLeaderIsReplacedInTurn|TestOutagesAreNoOverload|TestSlowDisksElectALeader|TestSlowDiskBesideAMasterThatHasJustStarted|TestHungDiskDoesNotDelayTheElectionAfterIt|TestDisksThatAreAllSlowKeepTheirLeader

test: test-deps build ## run all tests with the race detector; root runs the lab and the runtimes, too
	PATH=$(TOOLS):$$PATH $(BINARIES) $(GOTEST) -timeout 15m -skip '^(TestEndToEnd|TestReadme|$(LABS)|$(SIMULATED))$$' $(PACKAGES)
	$(if $(filter ./...,$(PACKAGES)),$(MAKE) --no-print-directory simulated e2e labs)

e2e: ## the README's commands, and the demo's steps with bad input and more faults; runs alone, because it measures (root; make build first)
	$(BINARIES) $(GOTEST) -timeout 15m -count=1 -run '^(TestEndToEnd|TestReadme)$$' ./vagrant/demo

labs: ## Compose, PostgreSQL, certificates, releases, upgrades and losses in labs (root; make build first; LABS=TestNames runs one)
	$(SKEWED)
	$(STATIC) -tags nextlevel -o bin/appliance-next ./cmd/appliance
	$(BINARIES) SKEWED_BINARY=$(CURDIR)/bin/appliance-skewed NEXT_BINARY=$(CURDIR)/bin/appliance-next $(GOTEST) -timeout 30m -count=1 -run '^($(LABS))$$' ./vagrant/demo

vet: ## go vet (with -race, so that the tests find its dependencies built)
	go vet $(RACE) $(PACKAGES)

fmt: ## format all Go files
	gofmt -w $$(git ls-files '*.go')

# staticcheck with -race uses what vet has compiled.
lint: ## house rules: format, vet, staticcheck, no dead code, shell and Ruby syntax
	@unformatted=$$(gofmt -l $$(git ls-files '*.go')); [ -z "$$unformatted" ] || \
	{ echo "not formatted (make fmt): $$unformatted" >&2; exit 1; }
	sh -n vagrant/provision.sh
	sh -n .ci/run
	for f in findings/*.sh; do sh -n $$f || exit 1; done
	! command -v ruby >/dev/null || ruby -c vagrant/Vagrantfile
	@$(MAKE) --no-print-directory vet
	go build -o bin/staticcheck honnef.co/go/tools/cmd/staticcheck
	GOFLAGS="$$(go env GOFLAGS) $(RACE)" bin/staticcheck ./...
	@dead=$$(go tool deadcode -test ./...) && [ -z "$$dead" ] || { echo "$$dead" >&2; exit 1; }

fuzz: ## fuzz every parser for a short while (FUZZTIME=5s each)
	@grep -ro --include='*_test.go' '^func Fuzz[A-Za-z0-9_]*' . | sort | while IFS=: read -r file func; do \
	name=$${func#func }; echo "$${file%/*} $$name"; \
	go test -run '^$$' -fuzz "^$$name\$$" -fuzztime $(FUZZTIME) "$${file%/*}" </dev/null || exit 1; done

# With the settings of "make build" it uses what that has compiled.
SIM := cd vagrant/sim && CGO_ENABLED=0 GOGC=400 SIM_SEEDS=$(SEEDS) go test -trimpath -vet=off -count=1

sim: ## simulate whole control planes under faults, one for each seed (SEEDS=50)
	$(SIM) -timeout 2h -run '^TestSeeds$$'

simulated: ## measure in the simulator how soon failures are noticed, and that overloaded masters keep their leader
	$(SIM) -run '^($(SIMULATED))$$'

chaos: build ## break a lab on purpose in every way of the short set and check what must hold (root, at most 10 minutes)
	$(ROOT) timeout --foreground --signal=INT --kill-after=60 600 bin/appliance chaos run short --seed $(SEED)

# One round of volume-lost has five losses, and counts as 20 s. It cannot show a missing sync, since two copies keep their power.
chaos-volumes: build ## lose the master of volumes 100 times under load, 25 times with apps on it, then the power of all masters 8 times, and break the disk of the volumes' master; print lost writes and stalls (root; 17 to 28 minutes)
	$(ROOT) bin/appliance chaos run volume-lost --for 400s --seed $(SEED)
	$(ROOT) bin/appliance chaos run volume-lost --for 100s --seed $(SEED) --cluster vagrant/testdata/masters-with-apps.yaml
	$(ROOT) bin/appliance chaos run masters-lose-power --for 120s --seed $(SEED)
	$(ROOT) bin/appliance chaos run volume-disk --seed $(SEED)

# Not in the short set: they measure tenths of a second, so the machine must have nothing else to do.
chaos-vip: build ## move the virtual address ten times and lose its holder ten times, under mixed load (root, 3 minutes)
	$(ROOT) bin/appliance chaos run vip-moves vip-lost --seed $(SEED)

chaos-long: build-skewed ## an hour of all scenarios in random orders from SEED, with a look at growth (root; LONG=1h)
	$(ROOT) bin/appliance-skewed chaos run all --for $(LONG) --seed $(SEED)

bench: build ## print the table of targets, measured in a lab (root), then simulate SEEDS=50 clusters, and with QEMU run bench-kernel; ROWS=kv,watch: only these rows
	@$(ROOT) env "CONSUL=$(CONSUL)" bin/appliance lab bench $(if $(ROWS),--rows $(ROWS)); code=$$?; [ -z "$(ROWS)" ] || exit $$code; $(MAKE) --no-print-directory bench-start bench-proxy bench-vip bench-volumes sim $(if $(shell command -v qemu-system-x86_64),bench-kernel) || code=1; exit $$code

bench-start: ## compare the start of a container, and connections to apps by name, with those of Docker (root)
	$(ROOT) env "PATH=$$PATH" go test ./sched/runtime/backend -run '^$$' -bench . -benchtime 30x

# The timers of BBR cost more than a proxy does, so large answers are also measured with the default of Linux, CUBIC.
bench-proxy: test-deps ## compare the processor time of the proxy for a request with that of nginx and HAProxy (root)
	@echo "congestion control: $$(cat /proc/sys/net/ipv4/tcp_congestion_control)"
	go test ./lb -run '^$$' -bench Peers -benchtime 1x -timeout 30m
	@grep -qx cubic /proc/sys/net/ipv4/tcp_congestion_control || { echo "congestion control: cubic" && $(ROOT) env "PATH=$$PATH" unshare --net sh -c \
	'ip link set lo up && ip route replace local 127.0.0.1 dev lo table local congctl cubic && go test ./lb -run "^$$" -bench "Peers/^(http|tcp)$$/1MiB" -benchtime 1x'; }

bench-volumes: test-deps ## compare volumes with a directory, those with copies with one that has none, and backups with restic (root)
	$(call install,$(BENCH_DEPS))
	$(ROOT) env "PATH=$$PATH" go test ./nfs/mount -run '^$$' -bench 'Volume|Copies' -benchtime 1x -timeout 30m
	go test ./node/backup/restic -run '^$$' -bench Write -benchtime 1x
	@dir=$$(mktemp -d) && gcc -O2 -Wall -o $$dir/floor nfs/mount/testdata/floor.c && (cd $$dir && $(ROOT) ./floor); code=$$?; $(ROOT) rm -rf $$dir; exit $$code

# With CI=true a benchmark that cannot run fails, and is not skipped.
bench-vip: test-deps ## compare losses, planned moves and false takeovers of the virtual address with keepalived; fails if a target is missed (root; VIP_FOR=1h)
	$(ROOT) env CI=true "PATH=$$PATH" "VIP_FOR=$(VIP_FOR)" go test ./lb/vip -run '^$$' -bench . -benchtime 1x -timeout 3h

VM_DEPS := qemu-system-x86 qemu-utils mmdebstrap e2fsprogs openssh-client iproute2

vm-binaries: build
	$(call install,$(VM_DEPS))
	@mkdir -p bin/vm
	CGO_ENABLED=0 go test -c -trimpath -o bin/vm/mount.test ./nfs/mount
	CGO_ENABLED=0 go test -c -trimpath -o bin/vm/loopfs.test ./node/volumes/loopfs
	$(STATIC) -o bin/vm/hammer ./vagrant/vm/hammer
	$(STATIC) -o bin/vm-test ./vagrant/vm

vm-test: vm-binaries ## boot Debian in virtual machines: systemd, provisioning, backups at fixed times, the kernel's NFS client (root; about 15 minutes)
	$(ROOT) bin/vm-test test bin/vm-disks

bench-kernel: vm-binaries ## compare a volume with NFS-Ganesha, both mounted by the kernel of a virtual machine (root; 10 to 35 minutes)
	$(call install,$(BENCH_DEPS))
	cd bin/vm && npm pack --silent lodash@4.18.1
	$(ROOT) bin/vm-test bench bin/vm-bench-disks

demo: build bin/pebble ## show the product in a lab on this machine (root); the lab stays up
	$(ROOT) bin/appliance lab demo

bin/pebble: $(wildcard cmd/pebble/*.go lb/certs/certstest/*.go) # the CA of the lab
	$(STATIC) -o $@ ./cmd/pebble

demo-down: ## remove everything that the demo made, also after a crash
	[ ! -x bin/appliance ] || $(ROOT) bin/appliance lab down

clean: ## remove what was built
	rm -rf bin sched/runtime/containerd/runc/runc.zst

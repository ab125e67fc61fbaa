# Kvasir. `make help` lists the targets.

GO       ?= go
# Pure Go zstd halves the build; everything works without a C compiler.
TAGS     := pebblegozstd
BIN      := bin
# Tests come in three groups. Those of the simulation need its runtime. The next run whole clusters, releases or deployments as processes.
# The others are quick. In each group, the packages that take longest come first.
SIMULATED := ./internal/test/sim ./internal/test/regions
NOT_QUICK := /deploy|/test/(bench|chaos|e2e|nameservers|released|shipped)|/cli/(access|backups|bench$$|connect|dev|habits|importexport|nodes|records|ring|settings|watch)
OTHERS     = $(GO) list -tags $(TAGS) $(addprefix ./internal/,test/e2e test/released cli/importexport gateway/httpkv gateway/redis node node/storage console) ./... | grep -vE '/test/(sim|regions)$$'
PROCESSES  = $$($(OTHERS) | grep -E '$(NOT_QUICK)')
QUICK      = $$($(OTHERS) | grep -vE '$(NOT_QUICK)')
BUF      := $(GO) tool -modfile=proto/buf.mod buf
FUZZTIME ?= 20s
FIRST    ?= 1
SEEDS    ?= 32
MINUTES  ?= 4
IMAGE    ?= kvasir:dev
# Not from the environment, where some systems have x86_64 in it.
ARCH     :=
AUTONOMY ?=
SECURE   ?=

# Compiling takes less time without tables for debuggers; stack traces and profiles do not need them. GOFLAGS=-gcflags=all= brings them back.
export GOFLAGS := -gcflags=all=-dwarf=false $(shell $(GO) env GOFLAGS)

.DEFAULT_GOAL := help
.PHONY: help build run test quick-vet quick-tests check release-check repeat format compile compile-simulated test-tools test-processes test-simulated test-deploy test-kubernetes test-packages test-shipped portable packages release lint lint-go lint-languages race overlay sim sim-directed sim-replay sim-unreached sim-long sim-regions sim-mutants day e2e e2e-link chaos fuzz proto reference check-proto image compose-up compose-down test-compose test-console redis-servers test-redis test-sentinel test-cluster-mode test-applications test-redis-suite record-redis test-prometheus bench clean

help: ## List the targets
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / {printf "  %-17s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

build: ## Build kvnode, kvorch and kvctl into bin/
	@echo "building into $(BIN)/ (the first time this takes a few minutes) ..."
	@{ $(GO) build -v -buildvcs=auto -tags $(TAGS) -o $(BIN)/ ./cmd/kvnode ./cmd/kvorch ./cmd/kvctl 2>&1 || echo "build: failed"; } | awk ' \
		/^build: failed$$/ { exit 1 } /[ :]/ { print; next } ++n % 100 == 0 { print "compiled " n " packages ..."; fflush() }'

run: build ## Run a cluster of three nodes on this machine until Ctrl-C (ARGS="--nodes 5" and so on)
	@exec $(BIN)/kvctl dev $(ARGS)

# Without optimizations, compiling takes a third less time, and that is most of the first run. Tests that build programs do so too.
# THOROUGH=1 is for make check: it shares the usual compilation, includes the slow tests of these packages, and leaves vet to make lint.
ifndef THOROUGH
test: export GOFLAGS := '-gcflags=all=-N -l -dwarf=false' $(shell $(GO) env GOFLAGS)
endif
test: export GOGC = 400
test: COMPILE = $(QUICK)
test: format compile ## Check formatting, run vet, and run the quick tests, which need only Go
	@$(MAKE) --no-print-directory -j 2 $(if $(THOROUGH),,quick-vet) quick-tests GOFLAGS="$$GOFLAGS"

quick-vet:
	$(GO) vet -tags $(TAGS) ./...

# The slow tests allocate much. They collect garbage as usual, or their processes would grow by gigabytes, and stall.
quick-tests:
	@$(GO_TEST) $(if $(THOROUGH),-exec 'env -u GOGC',-short) $(QUICK)

check: ## Run all tests and linters, also with real processes, the previous release, other languages, the chart and the packages
	@$(MAKE) --no-print-directory -j 1 THOROUGH=1 lint portable test test-processes test-deploy test-simulated

release-check: export FULL_SIZE = 1
release-check: ## Run all tests at their full size, and the long ones, one after the other: hours (needs root and Docker)
	$(MAKE) -j 1 check check-proto race sim-replay sim-regions sim-mutants e2e e2e-link chaos fuzz test-compose test-redis test-sentinel test-cluster-mode test-applications test-redis-suite test-prometheus test-shipped test-kubernetes test-packages
	$(MAKE) sim-long SEEDS=180

repeat: ## Run the tests that are new or changed since BASE=HEAD, each TIMES=20 times
	@FULL_SIZE=1 internal/test/repeat.sh $(or $(BASE),HEAD) $(GO_TEST) -count=$(or $(TIMES),20) -timeout 0

# These come from other modules. gotestsum records the time of each test for .ci/run.
test-tools:
	@deploy/packages/nfpm.sh
	@$(GO) build -modfile=internal/test/gotestsum.mod -o $(BIN)/tools/ gotest.tools/gotestsum

test-deploy:
	@$(GO) build -tags $(TAGS) -ldflags='-s -w' -o $(BIN)/deploy/ ./cmd/kvnode ./cmd/kvorch ./cmd/kvctl
	@deploy/helm/test/test.sh chart
	@deploy/packages/test.sh files
	@deploy/release/test.sh

# Many tests mostly wait, for processes or for time to pass, so twice as many of a package run at once as there are processors. Go links
# in two thirds of the time without the C compiler, which only kvnode's constructor in C needs.
GO_TEST_COMMAND ?= $(GO) test
GO_TEST = $(GO_TEST_COMMAND) -vet=off -tags $(TAGS) -ldflags='-w -linkmode=internal' -ldflags=./cmd/kvnode=-w -timeout 20m \
	-parallel $$(($$(getconf _NPROCESSORS_ONLN) * 2))

test-processes: ## Run the tests with real processes, and with the programs and the data of the releases
	@$(GO_TEST) $(PROCESSES)

lint: lint-go lint-languages ## Check formatting, and run the checks of go vet and staticcheck, and the linters of JavaScript, Python and Java

lint-languages:
	@internal/test/lint/languages.sh

# Tools that end soon collect garbage seldom, within 3 GiB: a third less work.
lint-go: export GOGC = 400
lint-go: export GOMEMLIMIT = 3GiB
lint-go: format compile
	$(GO) run internal/test/lint/main.go -tags $(TAGS) ./...

portable: export GOGC = 400
portable: ## Check the types of the Go client for Windows, and of the programs for macOS
	$(GO) run internal/test/lint/portable.go windows amd64 ./client/...
	$(GO) run internal/test/lint/portable.go darwin arm64 -tags=$(TAGS) ./cmd/...

format:
	@unformatted="$$(gofmt -l cmd client deploy internal)"; if [ -n "$$unformatted" ]; then echo "gofmt: $$unformatted"; exit 1; fi

# Each package is compiled on one processor: a sixth less work than if several share one.
compile test-tools: export GOGC = 400
compile:
	@echo "compiling (the first time this takes a few minutes) ..."
	@$(GO) list -deps -test -tags $(TAGS) ./... >/dev/null # downloads the modules side by side
	@GOMAXPROCS=1 $(GO) list -p $$(getconf _NPROCESSORS_ONLN) -export -deps -test -tags $(TAGS) $(or $(COMPILE),./...) >/dev/null

race: ## Run the tests under the race detector, the simulation with four seeds
	KVASIR_SIM_SEEDS=4 KVASIR_SIM_FIRST=2 KVASIR_SIM_MINUTES=2 $(GO) test -race -vet=off -tags $(TAGS) -ldflags=-w -timeout 90m $(SIMULATED) $(PROCESSES) $(QUICK)

# Simulations are built with a runtime that schedules goroutines by the seed. Nothing else is.
SIM_TEST = $(GO_TEST_COMMAND) -overlay $(BIN)/overlay/overlay.json -vet=off -ldflags='-w -linkmode=internal' -count=1 -timeout 4h -v
PROTOCOLS = ./internal/core/caspaxos,./internal/core/txn,./internal/core/partition,./internal/core/changelog,./internal/node/coordinator,./internal/node/replica,./internal/node/feed,./internal/node/handoff,./internal/node/antientropy

overlay:
	@$(GO) run ./internal/test/sim/replay/overlay $(BIN)/overlay

sim: overlay ## Simulate whole clusters under faults: SEEDS seeds from FIRST on, MINUTES of load each (FAULTS=a,b and FEATURES=a,b instead of those that a seed draws)
	KVASIR_SIM_SEEDS=$(SEEDS) KVASIR_SIM_FIRST=$(FIRST) KVASIR_SIM_MINUTES=$(MINUTES) KVASIR_SIM_FAULTS=$(FAULTS) KVASIR_SIM_FEATURES=$(FEATURES) \
		$(SIM_TEST) -tags $(TAGS),simulation $(SIM_FLAGS) -run '^TestSim$$' ./internal/test/sim

sim-replay: ## Run each seed of sim and sim-regions twice, and compare the digests (ONLY=sim or sim-regions)
	@KVASIR_REPLAY_TWICE=1 $(MAKE) --no-print-directory $(or $(ONLY),sim sim-regions)

compile-simulated: overlay
	@$(MAKE) --no-print-directory compile COMPILE='-overlay $(BIN)/overlay/overlay.json $(SIMULATED)' TAGS=$(TAGS),simulation

sim-directed: SEEDS = 2
sim-directed: compile-simulated
	KVASIR_SIM_FIRST=7 KVASIR_SIM_SEEDS=$(SEEDS) KVASIR_SIM_MINUTES=1 $(SIM_TEST) -tags $(TAGS),simulation $(SIMULATED)

# Some tests of other packages need the build of the simulation, for slow disks or for assertions. The last run shows that stock Go can simulate.
test-simulated: sim-directed ## Run the directed tests of the simulation, and a few of its seeds
	GOTESTSUM_JSONFILE= $(SIM_TEST) -tags $(TAGS),simulation -run '^Test(Replayed|Asserted)' ./internal/node/storage ./internal/core/partition ./client
	GOTESTSUM_JSONFILE= $(GO_TEST) -run '^TestAMinuteOnStockGo$$' ./internal/test/sim

sim-unreached: ## Run sim and sim-regions, and list the branches of the protocols that no seed has reached
	@$(MAKE) --no-print-directory sim SIM_FLAGS='-coverpkg=$(PROTOCOLS) -coverprofile=$(BIN)/sim.cover'
	@$(MAKE) --no-print-directory sim-regions SEEDS=4 SIM_FLAGS='-coverpkg=$(PROTOCOLS) -coverprofile=$(BIN)/regions.cover'
	@tail -n +2 $(BIN)/regions.cover >>$(BIN)/sim.cover
	@$(GO) run ./internal/test/sim/unreached $(BIN)/sim.cover

sim-long: SEEDS = 48
sim-long: ## Run sim, and then further seeds until each two features have been at work at the same time
	@KVASIR_SIM_PAIRS=all $(MAKE) --no-print-directory sim SEEDS=$(SEEDS)

sim-regions: overlay ## Simulate a cluster over three regions under faults: SEEDS seeds
	KVASIR_REGIONS_SEEDS=$(SEEDS) KVASIR_REGIONS_FIRST=$(FIRST) $(SIM_TEST) -tags $(TAGS),simulation $(SIM_FLAGS) -run UnderFaults ./internal/test/regions

day: ## Simulate a day of the policy and the planner with NODES=1000 nodes, from SEED=1
	KVASIR_DAY_NODES=$(or $(NODES),1000) KVASIR_DAY_SEED=$(or $(SEED),1) $(GO) test -tags $(TAGS) -count=1 -timeout 4h -v -run '^TestADay$$' ./internal/control/orchestrator

sim-mutants: overlay ## Check the simulation's checker: it finds every planted bug (MUTANTS=a,b for some)
	FULL_SIZE=1 KVASIR_SIM_MINUTES=$(MINUTES) KVASIR_MUTANTS=$(MUTANTS) \
		$(SIM_TEST) -tags $(TAGS),simulation,mutants -run '^TestMutants' ./internal/test/sim

e2e: build ## Kill, pause and restart real processes under load, in full length
	FULL_SIZE=1 KVASIR_E2E=full $(GO) test -tags $(TAGS) -count=1 -timeout 30m -v -run 'TestE2E' ./internal/test/e2e

e2e-link: ## Write to two linked clusters of real processes for 20 minutes, with a cut of 10 and a node killed in each
	FULL_SIZE=1 KVASIR_LINK_RUN=20m $(GO) test -tags $(TAGS) -count=1 -timeout 40m -v -run '^TestLinkedClusters$$' ./internal/test/e2e

chaos: MINUTES = 10
chaos: ## Break real processes, networks and disks for MINUTES, each fault at least 5 times (needs root)
	KVASIR_CHAOS=$(MINUTES)m $(GO) test -tags $(TAGS) -count=1 -timeout 0 -v -run '^TestChaos$$' ./internal/test/chaos

fuzz: ## Run every fuzz target for FUZZTIME
	@set -e; for pkg in $$($(GO) list ./...); do \
		for target in $$($(GO) test -tags $(TAGS) -list '^Fuzz' $$pkg | grep '^Fuzz' || true); do \
			echo "== $$pkg $$target"; $(GO) test -tags $(TAGS) -run xxx -fuzz "^$$target$$" -fuzztime $(FUZZTIME) $$pkg; \
		done; \
	done

proto: ## Generate code from proto/ (builds buf the first time: minutes)
	$(BUF) lint proto
	$(BUF) generate --template proto/buf.gen.yaml
	$(BUF) generate --template proto/buf.gen.hot.yaml

reference: ## Generate the reference pages in docs/reference/ from the code: kvctl, settings, metrics, errors, Redis commands
	$(GO) test -vet=off -tags $(TAGS) -count=1 ./cmd/internal/reference -update

check-proto: ## Check that the generated code is up to date
	@before="$$(git status --porcelain proto; find proto -name '*.go' -exec sha256sum {} +)"; \
	$(MAKE) --no-print-directory proto && \
	after="$$(git status --porcelain proto; find proto -name '*.go' -exec sha256sum {} +)"; \
	if [ "$$before" != "$$after" ]; then echo "generated code is out of date: commit what make proto wrote"; exit 1; fi; echo "generated code is up to date"

image: ## Build the container image from static binaries (IMAGE=name ARCH=amd64 or arm64)
	@deploy/docker/build.sh $(IMAGE) $(ARCH)

packages: ## Build the packages kvasir and kvasir-cli, as deb and rpm, into bin/packages/ (ARCH=amd64 or arm64)
	@deploy/packages/build.sh $(BIN)/packages $(ARCH)

release: ## Build what a release offers into bin/release/: archives, deb, rpm, chart, clients, checksums (PLATFORMS="linux/amd64 ..." for fewer)
	@rm -rf $(BIN)/release && deploy/release/build.sh $(BIN)/release

compose-up: image ## Run the compose cluster: 3 orchestrators, 5 nodes in 3 zones, a reporting node (AUTONOMY=1: it launches and ends nodes; SECURE=1: with TLS, users and permissions; ENCRYPT=1: with encrypted data directories)
	@$(GO) build -tags $(TAGS) -o $(BIN)/ ./cmd/kvctl
	@KVASIR_IMAGE=$(IMAGE) SECURE=$(SECURE) ENCRYPT=$(ENCRYPT) deploy/compose/compose.sh $(if $(AUTONOMY),autonomy,up)

compose-down: ## Stop the compose cluster, with what it launched, and delete its data (asks first on a terminal; YES=1: it does not)
	@YES=$(YES) deploy/compose/compose.sh down

test-compose: ## Test the compose cluster (FULL_SIZE=1: with scaling, cuts and TLS); skipped where no Docker engine answers
	@deploy/compose/test.sh

test-kubernetes: build ## Follow docs/operate/kubernetes.md on a real API server, with Pods as containers, under load (needs root and Docker)
	@deploy/helm/test/test.sh cluster

test-packages: ## Check packages and units, and install, upgrade and remove the deb in a fresh Debian (needs root)
	@deploy/packages/test.sh installation

test-shipped: ## Run the deb under its units' filter of system calls, and the image, with more data than memory (needs root; ONLY=Units or Image; FULL_SIZE=1: 1 GB)
	@internal/test/shipped/test.sh -run '^Test$(ONLY)'

test-console: ## Test the console in Chromium (root fetches it from Debian), and draw docs/operate/pictures/console-*.png (PICTURES=dir: all pages in all sizes)
	@command -v chromium >/dev/null || internal/test/install.sh chromium fonts-dejavu-core
	KVASIR_CONSOLE_DOCS=$(CURDIR)/docs/operate/pictures KVASIR_CONSOLE_PICTURES=$(abspath $(PICTURES)) $(GO) test -tags $(TAGS) -count=1 -parallel 3 -v -run '^TestBrowser' ./internal/console

# The servers that Kvasir is compared with. Each has its source in the folder "source" beside it.
REDIS_SERVERS := $(abspath $(BIN))/servers
test-redis test-redis-suite record-redis: export KVASIR_REDIS8 ?= $(REDIS_SERVERS)/redis/redis-server
test-redis test-redis-suite record-redis: export KVASIR_VALKEY9 ?= $(REDIS_SERVERS)/valkey/valkey-server
redis-servers:
	@[ -x "$$KVASIR_REDIS8" ] && [ -x "$$KVASIR_VALKEY9" ] || internal/gateway/redis/testdata/servers.sh $(REDIS_SERVERS)

test-redis: redis-servers ## Compare the Redis port with Redis 8 and Valkey 9, by SEEDS sets of random commands and scripts from SEED on, and try client libraries of six languages (root fetches what is missing from Debian)
	@internal/test/install.sh redis-server redis-tools python3-redis libredis-perl ruby-redis php-cli php-redis php-nrk-predis nodejs node-redis \
		python3-django-redis python3-dogpile.cache python3-flask-limiter python3-django-cacheops prometheus-redis-exporter
	KVASIR_REDIS=$(SEEDS) KVASIR_SEED=$(SEED) $(GO) test -tags $(TAGS) -count=1 -timeout 30m -v -run '^(TestClients.*|Test.*BesideRedis)$$' ./internal/gateway/redis ./internal/redis/script

test-sentinel: ## Run client libraries of eight languages in Sentinel mode, with a killed and a frozen master (LIBRARIES=pattern for some; root fetches them)
	KVASIR_LIBRARIES='$(or $(LIBRARIES),.)' $(GO) test -tags $(TAGS) -count=1 -timeout 60m -v -run '^TestLibraries$$' ./internal/test/sentinelmode

test-cluster-mode: ## Run the cluster clients of four languages and redis-cli, with an added and a killed node (LIBRARIES=pattern for some; root fetches them)
	KVASIR_LIBRARIES='$(or $(LIBRARIES),.)' $(GO) test -tags $(TAGS) -count=1 -timeout 30m -v -run '^TestLibraries$$' ./internal/test/clustermode

test-applications: ## Run Sidekiq, Celery, RQ, asynq, rspamd and Kamailio while their namespace is sharded and grows (APPLICATIONS=pattern for some)
	@internal/test/install.sh ruby-sidekiq python3-celery python3-redis python3-rq rspamd kamailio kamailio-redis-modules
	KVASIR_APPLICATIONS='$(or $(APPLICATIONS),.)' $(GO) test -tags $(TAGS) -count=1 -timeout 60m -v ./internal/test/applications

test-redis-suite: redis-servers ## Run the tests that Redis 8 and Valkey 9 have for their data types against Kvasir (fetches them from Debian)
	@internal/test/install.sh tcl
	KVASIR_REDIS_SUITE=1 $(GO) test -tags $(TAGS) -count=1 -timeout 2h -parallel 4 -v -run '^TestSuiteOfRedis$$' ./internal/gateway/redis

record-redis: redis-servers ## Record the replies of Redis 8 and Valkey 9 to the random commands again, after a change of their grammar
	$(GO) test -tags $(TAGS) -count=1 -run '^TestRecordedReplies' ./internal/gateway/redis -update
	$(GO) test -tags $(TAGS) -count=1 -run '^TestRecorded' ./internal/redis/script -update

test-prometheus: ## Test the alerts and the dashboard with Prometheus and a real cluster (from Debian's package where there is none)
	@GO="$(GO)" TAGS="$(TAGS)" deploy/prometheus/test.sh

bench: $(if $(NAME),build) ## Run the measurement NAME; without it, list the measurements and their options
	@GO="$(GO)" TAGS="$(TAGS)" BIN="$(abspath $(BIN))" internal/test/bench/run.sh $(NAME)

clean: ## Delete what was built
	rm -rf $(BIN)

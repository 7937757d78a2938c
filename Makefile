# naru: everything a newcomer needs. Each target does its own set-up.

export CARGO_TARGET_DIR ?= $(CURDIR)/target
export NARU_TOOLS ?= $(HOME)/.cache/naru/tools
SAMPLES := $(CURDIR)/build/samples
NARU := $(CARGO_TARGET_DIR)/debug/naru
# The demo and the tests take a binary that is built already with NARU=path. Otherwise, long runs build that of `make install`.
GIVEN_NARU := $(if $(filter command line,$(origin NARU)),$(abspath $(NARU)))
OPTIMISED_NARU := $(or $(GIVEN_NARU),$(abspath $(CARGO_TARGET_DIR))/release/naru)
BUILD_OPTIMISED := $(if $(GIVEN_NARU),,release)
BUILD_DEV := $(if $(GIVEN_NARU),,build)

# Development builds use the C library's allocator: that of the release takes a minute to build. They always select the whole
# workspace with its tests or examples: otherwise cargo would choose other features, and build most crates again.
DEV := --locked --no-default-features --workspace
# A filterset of nextest, such as 'test(rollout)'.
TESTS := all()
# A profile of .config/nextest.toml. Its reports have a directory of their own. Only the first tier may use `default`.
export NEXTEST_PROFILE ?= default
# The test binaries to build. The first tier builds only its own.
BINARIES := --tests
UNIT_BINARIES := --lib --bins
# The set-up downloads nextest unless the host has it.
RUNNER = $(shell command -v $(NARU_TOOLS)/cargo-nextest || echo cargo) nextest
NEXTEST = NARU_BIN=$(abspath $(NARU)) NARU_SAMPLES=$(SAMPLES) $(RUNNER) run $(DEV) $(BINARIES) --profile $(NEXTEST_PROFILE) $(NEXTEST_FLAGS)
# The default filter chooses the first tier. The second is all the rest, apart from long tests and those that only `make soak` runs.
NOT_LONG = $(foreach name,$(shell grep '^[a-z]' .config/long-tests.txt),& not test(=$(name)))
BOTH_TIERS := NEXTEST_FLAGS=--ignore-default-filter
GATE_TESTS := not test(/_in_soak/) & ($(TESTS))

# The steps of the two tiers. Both begin with what can be missing on a host.
TEST_STEPS := setup-test tools $(BUILD_DEV) samples story-guests test-binaries nextest
E2E_STEPS := tools clients $(BUILD_DEV) samples guests test-binaries nextest
SYSTEM_STEPS := setup-system stand-ins parts-test lint deny $(E2E_STEPS) doctests vendored schemathesis packaging demo-with-kubectl

.PHONY: help demo build samples setup tools clients release install uninstall dist dist-test test test-system unit e2e soak vm-test \
  fresh-host torture simulate fuzz bench bench-quick release-check docs lint fmt deny clean guests test-binaries nextest doctests schemathesis packaging \
  stand-ins parts-test vendored demo-with-kubectl previous-build youki autobahn client-packages story-guests
# A target's set-up is its first prerequisite, and has to finish before the others start.
.NOTPARALLEL:

help: ## this list
	@grep -hE '^[a-z0-9-]+:.*##' $(MAKEFILE_LIST) | sed 's/:.*##/\t/' | expand -t 16

setup: setup-build ## what the build needs from the system: checks Rust, and installs a C compiler and protoc

setup-%:
	@tools/setup.sh $*

build: setup ## the naru binary, for development
	cargo build $(DEV) --bins --examples

samples: setup-samples ## the sample services, as WebAssembly
	@samples/build-all.sh $(SAMPLES)

guests: setup-samples
	@samples/build-all.sh $(SAMPLES) --guests

story-guests: setup-samples
	@samples/build-all.sh $(SAMPLES) --story-guests

tools: setup-tools ## kubectl (two versions) and helm, for tests
	@tools/download.sh $(NARU_TOOLS)

client-packages: setup-system
	@tools/clients.sh $(NARU_TOOLS)

clients: client-packages ## for test-system: Python and JavaScript clients and guests, a browser's driver, servers, a kubelet, OCI runtimes
	@mkdir -p $(SAMPLES) && wasi-shim/tests/guests/build-interpreters.sh $(SAMPLES)
	@tools/rust-template.sh $(NARU_TOOLS)
	@tools/seaweedfs.sh $(NARU_TOOLS)
	@tools/prometheus.sh $(NARU_TOOLS)
	@# Only tests that need root use these.
	@[ "$$(id -u)" != 0 ] || tools/kubelet.sh $(NARU_TOOLS)

demo: setup-demo $(BUILD_DEV) samples ## a cluster that runs the samples; NARU=path builds no Naru, and KUBECTL= uses no kubectl
	@tools/demo.sh $(abspath $(NARU)) $(SAMPLES)

release: setup
	@echo 'A first build takes 60 to 85 CPU minutes.'
	cargo build --locked --release -p naru

# A binary that is built already is taken with BIN=path. The scripts find PREFIX and DESTDIR in their environment.
install: $(if $(BIN),,release) ## a release build, with completions and systemd units, into ~/.local or PREFIX=DIR
	@packaging/stage.sh $(or $(BIN),$(CARGO_TARGET_DIR)/release/naru) build/package
	@build/package/install.sh

uninstall: ## removes what `make install` has installed, from ~/.local or PREFIX=DIR
	@packaging/install.sh uninstall

dist: setup-dist samples ## a release for every Linux since 2020, in dist/: a tarball, a .deb, a wheel, npm packages and an image
	@packaging/dist.sh $(SAMPLES)/hello.wasm dist $(BIN)

dist-test: setup-dist-test ## installs, runs and removes the packages in dist/
	@packaging/test.sh dist

test: ## the unit tests, and about thirty end-to-end stories; needs no root
	@tools/gate.sh BINARIES='$(UNIT_BINARIES) --test stories' TESTS='$(GATE_TESTS)' $(TEST_STEPS)

test-system: ## lint, dependency checks and the other tests, except long ones; installs the servers and clients that they use
	@NEXTEST_PROFILE=system tools/gate.sh $(BOTH_TIERS) TESTS='not default() & $(GATE_TESTS) $(NOT_LONG)' $(SYSTEM_STEPS)

unit: ## unit tests of both tiers; installs nothing; choose some with TESTS='test(NAME)'
	@$(RUNNER) --version >/dev/null 2>&1 || { echo 'cargo-nextest is missing: `make setup-nextest` downloads it' >&2; exit 1; }
	@NEXTEST_PROFILE=system tools/gate.sh $(BOTH_TIERS) BINARIES='$(UNIT_BINARIES)' TESTS='not package(naru-tests) & $(GATE_TESTS)' nextest

e2e: ## all integration and end-to-end tests, also the long ones; choose some with TESTS='test(NAME)'
	@NEXTEST_PROFILE=system tools/gate.sh $(BOTH_TIERS) TESTS='(kind(test) | package(naru-tests)) & $(GATE_TESTS)' setup-system $(E2E_STEPS)

previous-build: setup
	@tools/previous-build.sh $(NARU_TOOLS)

youki: setup-system
	@[ "$$(id -u)" != 0 ] || tools/youki.sh $(NARU_TOOLS)

autobahn: setup-system
	@tools/autobahn.sh $(NARU_TOOLS)

vm-test: $(BUILD_DEV) samples tools ## the .deb on an emulated Debian with systemd, cgroup v2 and firewalls; needs root
	@tests/vm/run.sh $(abspath $(NARU)) $(SAMPLES)/hello.wasm $(NARU_TOOLS)

fresh-host: ## `make demo` and `make test` on a Debian with only make and Rust, as root and as a user without sudo; needs root
	@tests/setup/fresh-host.sh TESTS='$(TESTS)'

stand-ins:
	@tests/setup/stand-ins.sh

parts-test:
	@tests/setup/parts.sh

test-binaries: setup-nextest
	$(RUNNER) run $(DEV) $(BINARIES) --no-run

nextest:
	$(NEXTEST) -E '$(TESTS)'

doctests:
	cargo test $(DEV) --doc --quiet

schemathesis: $(BUILD_DEV)
	@tools/schemathesis.sh $(NARU) $(NARU_TOOLS) 40

packaging: $(BUILD_DEV) samples
	@packaging/test.sh $(SAMPLES)/hello.wasm $(NARU)

demo-with-kubectl: setup-demo tools $(BUILD_DEV) samples
	@PATH="$(NARU_TOOLS):$$PATH" env -u KUBECTL tools/demo.sh $(abspath $(NARU)) $(SAMPLES)

simulate: setup ## the stores' simulation with SEEDS=0..1000; SEEDS=17 replays one seed with its log, and LOG=debug shows more
	NARU_SEEDS=$(or $(SEEDS),0..1000) NARU_SIMULATION_LOG=$(or $(LOG),info) \
	  cargo test --locked --profile simulation -p naru-store --test simulation -- --exact the_stores_keep_their_promises --nocapture

fuzz: setup-fuzz ## fuzzes each parser for a minute, or FUZZ_SECONDS; choose some with FUZZ_TARGETS
	@tools/fuzz.sh $(or $(FUZZ_SECONDS),60) $(FUZZ_TARGETS)

docs: setup-docs ## the documentation as a site with search, in build/docs
	@tools/docs.sh

lint: setup-lint ## formatting, clippy, and the linters for JavaScript, Python and shell, without a warning
	tools/lint.sh $(NARU_TOOLS)
	cargo fmt --all --check
	cargo clippy $(DEV) --all-targets -- -D warnings

fmt: ## formats the code
	cargo fmt --all

deny: setup-deny ## licences, sources, bans and advisories of all dependencies
	@tools/deny.sh

vendored:
	tools/api-schemas.py | cmp - model/src/schemas/kubernetes.txt
	@! command -v npm >/dev/null || console/vendor.sh check

clean: ## removes what was built
	cargo clean
	rm -rf build dist

# Long runs are lists of parts. A part is a target, and tools/parts.sh skips it once it has passed with the same binary.

# The tests of each part of `make soak`. `api` and `long` take all that the others leave, so that no new test is missed.
LONG := test(/_in_soak/)
FAULTS := test(applications_with_default_settings_stay_up)
OBJECTS := test(/^torture::objects::/)
SOAK_applications := binary(=applications) & not $(LONG)
SOAK_workloads := binary(=workloads) & not $(LONG)
SOAK_linux := binary(=linux) & not $(LONG)
SOAK_resilience := binary(=resilience) & not $(LONG) & not $(FAULTS)
SOAK_api := not binary(/^(applications|workloads|linux|resilience)$$/) & not $(LONG)
SOAK_upgrade := test(/^upgrade::/) & $(LONG)
SOAK_churn := test(/^churn::/) & $(LONG)
SOAK_long := $(LONG) & not test(/^(upgrade|churn)::/) & not $(OBJECTS)
SOAK_TESTS := $(addprefix soak-,api applications workloads linux resilience long upgrade churn)

# These only start other programs, and need no optimisation.
DEV_BENCHES := $(addprefix bench-,startup projects everyday commands engines keyvalue data distance)
# These are clients or peers themselves. The last four measure a crate in their own process, and only print their tables.
OPTIMISED_BENCHES := $(addprefix bench-,deployment applications api http gateway wake workers linux members \
  raft_log scheduler fairness admission)
SIZE_BENCHES := bench-size-applications bench-size-nodes
BENCH_ENV = NARU_BIN=$(OPTIMISED_NARU) NARU_SAMPLES=$(SAMPLES)
# Always the same packages: with others, cargo would choose other features and build most crates again. None needs Wasmtime.
CARGO_BENCH := cargo bench --locked --profile release -p naru-tests -p naru-store -p naru-scheduler -p naru-apiserver

TORTURE_PARTS := torture-applications torture-objects torture-members
SOAK_PARTS := $(SOAK_TESTS) soak-simulation torture-applications torture-objects soak-schemathesis soak-vm-test soak-fresh-host
BENCH_PARTS := bench-quick $(DEV_BENCHES) $(OPTIMISED_BENCHES) $(SIZE_BENCHES)
.PHONY: $(SOAK_PARTS) $(TORTURE_PARTS) $(BENCH_PARTS)

# A run that these variables shorten must not count as a full one, so it has records of its own.
CHOSEN_TESTS := $(filter-out all(),$(TESTS))
SHORTENED := $(CHOSEN_TESTS)$(NARU_TORTURE_SECONDS)$(NARU_TORTURE_FAULTS)$(NARU_CHURN_SECONDS)$(VM_CHECKS)$(FRESH_HOST_USERS)$(PODS)$(SEEDS)
RUN_PARTS := $(if $(SHORTENED),AGAIN=1 tools/parts.sh build/parts/shortened,tools/parts.sh build/parts)

soak: $(BUILD_OPTIMISED) ## the end-to-end tests at their full lengths, simulate, vm-test and fresh-host; resumes, and takes PARTS= and NARU=
	@$(RUN_PARTS) $(OPTIMISED_NARU) $(SOAK_PARTS)

torture: $(BUILD_OPTIMISED) ## applications and Durable Objects under each fault; clients of three members for an hour or NARU_TORTURE_SECONDS; likewise
	@$(RUN_PARTS) $(OPTIMISED_NARU) $(TORTURE_PARTS)

bench: $(BUILD_OPTIMISED) ## all benchmarks beside their peers, which rewrite the tables in docs/; likewise
	@$(RUN_PARTS) $(OPTIMISED_NARU) $(BENCH_PARTS)

bench-quick: setup-bench-quick $(BUILD_OPTIMISED) samples guests tools ## the main figures of `make install` or NARU=path, in five minutes
	$(BENCH_ENV) cargo test $(DEV) --bench quick

# Packages that exist are not built again: another commit or date would make another binary, and all parts would start anew.
TARBALL := dist/naru-*-$(shell uname -m)-linux.tar.gz
release-check: $(if $(wildcard $(TARBALL)),,dist) ## dist-test, soak, torture and bench with the binary in dist/; none may be skipped
	@mkdir -p build/release && tar -C build/release --strip-components 1 -xzf $(TARBALL)
	@build/release/naru version --json
	@CI=true $(RUN_PARTS) $(CURDIR)/build/release/naru dist-test $(SOAK_PARTS) torture-members $(BENCH_PARTS)

$(SOAK_TESTS) torture-applications torture-objects: export NEXTEST_PROFILE := soak
$(SOAK_TESTS) torture-applications: export NARU_SOAK := 1
$(SOAK_TESTS) $(TORTURE_PARTS): NEXTEST_FLAGS := --ignore-default-filter $(if $(CHOSEN_TESTS),--no-tests=pass)
torture-members: export NEXTEST_PROFILE := torture
soak-upgrade: previous-build
soak-long: youki autobahn

$(SOAK_TESTS): soak-%: setup-system tools clients samples guests
	@rm -rf $(CARGO_TARGET_DIR)/tmp/prepared
	$(NEXTEST) $(if $(filter churn,$*),--no-capture) -E '(package(naru-tests) | $(LONG)) & $(SOAK_$*) & ($(TESTS))'

torture-applications: setup-system tools samples guests
	$(NEXTEST) --no-capture -E '$(FAULTS) & ($(TESTS))'

torture-objects: setup-system tools
	$(NEXTEST) --no-capture -E '$(OBJECTS) & ($(TESTS))'

torture-members: setup-system tools samples guests
	NARU_TORTURE_SECONDS=$(or $(NARU_TORTURE_SECONDS),3600) \
	  $(NEXTEST) --no-capture -E 'test(/^torture::/) & not $(FAULTS) & not $(OBJECTS) & ($(TESTS))'

soak-schemathesis: setup-system
	@tools/schemathesis.sh $(NARU) $(NARU_TOOLS) 300

soak-simulation: SEEDS ?= 0..100000
soak-simulation: simulate
soak-vm-test: vm-test
soak-fresh-host: fresh-host

$(DEV_BENCHES): bench-%: setup-bench samples guests tools
	$(BENCH_ENV) cargo test $(DEV) --bench $*

# Parts of the harness declare needs, which fails in the first tier's profile.
$(BENCH_PARTS): export NEXTEST_PROFILE := system
bench-projects bench-everyday bench-commands bench-engines bench-distance: client-packages

$(OPTIMISED_BENCHES): bench-%: setup-bench samples guests tools
	$(BENCH_ENV) $(CARGO_BENCH) --bench $*

$(SIZE_BENCHES): bench-size-%: setup-bench samples tools
	$(BENCH_ENV) $(CARGO_BENCH) --bench size -- $*

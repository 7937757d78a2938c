# naru: everything a newcomer needs. Each target does its own set-up.

export CARGO_TARGET_DIR ?= $(CURDIR)/target
export NARU_TOOLS ?= $(HOME)/.cache/naru/tools
SAMPLES := $(CURDIR)/build/samples
NARU := $(CARGO_TARGET_DIR)/debug/naru

# Development builds use the C library's allocator: that of the release takes a minute to build. They always select the whole
# workspace with its tests or examples: otherwise cargo would choose other features, and build most crates again.
DEV := --locked --no-default-features --workspace
# A filterset of nextest, such as 'test(rollout)'.
TESTS := all()
# A profile of .config/nextest.toml. Its reports have a directory of their own. Only the first tier may use `default`.
export NEXTEST_PROFILE ?= default
NEXTEST = NARU_BIN=$(NARU) NARU_SAMPLES=$(SAMPLES) cargo nextest run $(DEV) --profile $(NEXTEST_PROFILE) $(NEXTEST_FLAGS)
# The default filter chooses the first tier. The second is all the rest, apart from the tests that only `make soak` runs.
BOTH_TIERS := NEXTEST_FLAGS=--ignore-default-filter
GATE_TESTS := not test(/_in_soak/) & ($(TESTS))

# The steps of the two tiers. Both begin with what can be missing on a host.
TEST_STEPS := setup-test tools stand-ins lint deny samples guests test-binaries nextest doctests
SYSTEM_STEPS := setup-system tools clients samples guests test-binaries nextest

.PHONY: help demo build samples setup tools clients release install uninstall dist dist-test test test-system unit e2e soak vm-test \
  fresh-host torture fuzz bench bench-quick docs lint fmt deny clean guests test-binaries nextest doctests schemathesis packaging \
  stand-ins vendored demo-with-kubectl previous-build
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

tools: setup-tools ## kubectl (two versions) and helm, for tests
	@tools/kubectl.sh $(NARU_TOOLS)

clients: setup-system ## for test-system: Python and JavaScript clients and guests, a browser's driver, servers, a kubelet, OCI runtimes
	@tools/clients.sh $(NARU_TOOLS)
	@mkdir -p $(SAMPLES) && wasi-shim/tests/guests/build-interpreters.sh $(SAMPLES)
	@tools/rust-template.sh $(NARU_TOOLS)
	@tools/seaweedfs.sh $(NARU_TOOLS)
	@tools/prometheus.sh $(NARU_TOOLS)
	@# Only tests that need root use these.
	@[ "$$(id -u)" != 0 ] || { tools/kubelet.sh $(NARU_TOOLS) && tools/youki.sh $(NARU_TOOLS); }

demo: setup-demo build samples ## a cluster, the samples in it, and their responses; with kubectl if there is one, unless KUBECTL=
	@tools/demo.sh $(NARU) $(SAMPLES)

release: setup
	@echo 'A first build takes 60 to 85 CPU minutes.'
	@tools/rustc-test.sh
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

test: ## lint, dependency checks, and the tests that need no root, browser or third party's server
	@tools/gate.sh $(TEST_STEPS)

test-system: ## all other tests; installs the servers and clients that they use
	@NEXTEST_PROFILE=system tools/gate.sh $(BOTH_TIERS) TESTS='not default() & $(GATE_TESTS)' \
	  $(SYSTEM_STEPS) vendored schemathesis packaging demo-with-kubectl

unit: ## unit tests of both tiers; choose some with TESTS='test(NAME)'
	@NEXTEST_PROFILE=system tools/gate.sh $(BOTH_TIERS) TESTS='not package(naru-tests) & $(GATE_TESTS)' $(SYSTEM_STEPS)

e2e: ## end-to-end tests of both tiers, with the real binary and real clients; choose some with TESTS='test(NAME)'
	@NEXTEST_PROFILE=system tools/gate.sh $(BOTH_TIERS) TESTS='package(naru-tests) & $(GATE_TESTS)' $(SYSTEM_STEPS)

soak: setup-system ## the end-to-end tests at their full lengths, on an optimised binary; then vm-test and fresh-host
	@NARU_SOAK=1 NEXTEST_PROFILE=soak tools/gate.sh $(BOTH_TIERS) NARU=$(CARGO_TARGET_DIR)/release/naru \
	  TESTS='package(naru-tests) & ($(TESTS))' release previous-build $(SYSTEM_STEPS) schemathesis vm-test fresh-host

previous-build: setup
	@tools/previous-build.sh $(NARU_TOOLS)

# `make soak` has built its own binary.
vm-test: $(if $(NARU_SOAK),,build) samples tools ## the .deb on an emulated Debian with systemd, cgroup v2 and firewalls; needs root
	@tests/vm/run.sh $(NARU) $(SAMPLES)/hello.wasm $(NARU_TOOLS)

fresh-host: ## `make demo` and `make test` on a Debian with only make and Rust, as root and as a user without sudo; needs root
	@tests/setup/fresh-host.sh TESTS='$(TESTS)' TEST_STEPS='$(TEST_STEPS)'

stand-ins:
	@tests/setup/stand-ins.sh

test-binaries: setup
	@tools/rustc-test.sh
	cargo build $(DEV) --bins --tests

nextest:
	$(NEXTEST) -E '$(TESTS)'

doctests:
	cargo test $(DEV) --doc --quiet

schemathesis: build
	@tools/schemathesis.sh $(NARU) $(NARU_TOOLS) $(if $(NARU_SOAK),300,40)

packaging: build samples
	@packaging/test.sh $(SAMPLES)/hello.wasm $(NARU)

demo-with-kubectl: setup-demo tools build samples
	@PATH="$(NARU_TOOLS):$$PATH" env -u KUBECTL tools/demo.sh $(NARU) $(SAMPLES)

torture: setup-system build samples guests ## applications under each fault; then clients of three members, for an hour or NARU_TORTURE_SECONDS
	NARU_BIN=$(NARU) NARU_TORTURE_SECONDS=$(or $(NARU_TORTURE_SECONDS),3600) \
	  cargo test $(DEV) --test resilience torture:: -- --nocapture --test-threads=1

fuzz: setup-fuzz ## fuzzes each parser for a minute, or FUZZ_SECONDS; choose some with FUZZ_TARGETS
	@tools/fuzz.sh $(or $(FUZZ_SECONDS),60) $(FUZZ_TARGETS)

bench: setup-bench samples guests tools ## benchmarks beside their peers; rewrites the tables of docs/reference/performance.md
	tools/bench.sh

# A binary that is built already is taken with NARU=path. The benchmark only starts other programs, so it needs no optimisation.
GIVEN_NARU := $(if $(filter command line,$(origin NARU)),$(abspath $(NARU)))
bench-quick: setup-bench-quick $(if $(GIVEN_NARU),,release) samples guests tools ## the main figures of `make install`, in five minutes
	NARU_BIN=$(or $(GIVEN_NARU),$(abspath $(CARGO_TARGET_DIR))/release/naru) NARU_SAMPLES=$(SAMPLES) cargo test $(DEV) --bench quick

docs: setup-docs ## the documentation as a site with search, in build/docs
	@tools/docs.sh

lint: setup-lint ## formatting and clippy, without a warning
	cargo fmt --all --check
	cargo clippy $(DEV) --all-targets -- -D warnings

fmt: ## formats the code
	cargo fmt --all

deny: setup-deny ## licences, sources, bans and advisories of all dependencies
	@tools/deny.sh

vendored:
	@! command -v npm >/dev/null || console/vendor.sh check

clean: ## removes what was built
	cargo clean
	rm -rf build dist

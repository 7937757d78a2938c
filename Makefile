# naru: everything a newcomer needs. Each target does its own set-up.

export CARGO_TARGET_DIR ?= $(CURDIR)/target
export NARU_TOOLS ?= $(HOME)/.cache/naru/tools
SAMPLES := $(CURDIR)/build/samples
NARU := $(CARGO_TARGET_DIR)/debug/naru

# Development builds use the C library's allocator: that of the release takes a minute to build.
DEV := --locked --no-default-features

# Link-time optimisation takes 8 GB of memory. `make install` does without it on machines with less than 10 GB.
LTO ?= $(or $(CARGO_PROFILE_RELEASE_LTO),$(shell awk '/^MemTotal:/ { print ($$2 < 10000000) ? "false" : "fat" }' /proc/meminfo))

.PHONY: help demo build samples setup tools clients install uninstall dist test unit e2e schemathesis torture bench lint \
  fmt deny clean

help: ## this list
	@grep -hE '^[a-z0-9]+:.*##' $(MAKEFILE_LIST) | sed 's/:.*##/\t/' | expand -t 16

setup: ## what the build needs from the system (protoc)
	@tools/setup.sh build

build: setup ## the naru binary, for development
	cargo build $(DEV) --workspace --bins

samples: ## the sample services, as WebAssembly
	@samples/build-all.sh $(SAMPLES)

tools: ## kubectl (two versions) and helm, for demo and tests
	@tools/kubectl.sh $(NARU_TOOLS)

clients: ## the Python and the JavaScript client, a kubelet and further OCI runtimes, for tests
	@tools/setup.sh test
	@tools/clients.sh $(NARU_TOOLS)
	@tools/kubelet.sh $(NARU_TOOLS)
	@tools/youki.sh $(NARU_TOOLS)

demo: build samples tools ## a cluster, the samples in it, and their answers
	@tools/demo.sh $(NARU) $(SAMPLES) $(NARU_TOOLS)

# A binary that is built already is taken with BIN=path. The scripts find PREFIX and DESTDIR in their environment.
install: $(if $(BIN),,setup) ## a release build, with completions and systemd units, into ~/.local or PREFIX=DIR
	@$(if $(BIN),,echo 'A first build takes about 45 CPU minutes; up to 15 of them, at the end, print nothing.')
	@$(if $(BIN),,tools/rustc-test.sh)
	$(if $(BIN),,CARGO_PROFILE_RELEASE_LTO=$(LTO) cargo build --locked --release -p naru)
	@packaging/stage.sh $(or $(BIN),$(CARGO_TARGET_DIR)/release/naru) build/package
	@build/package/install.sh

uninstall: ## removes what `make install` has installed, from ~/.local or PREFIX=DIR
	@packaging/install.sh uninstall

dist: setup samples ## a release for every Linux since 2020, as dist/naru-VERSION-ARCH-linux.tar.gz
	@packaging/dist.sh $(SAMPLES)/hello.wasm dist $(BIN)

test: lint unit e2e ## all that CI runs

# The samples come first: the guests of the tests need the same WebAssembly toolchain, and bringing it takes a new machine
# longer than a test may.
unit: setup samples ## unit tests
	@tools/setup.sh test
	@tools/rustc-test.sh
	@# All of the workspace is built, as for the other targets: with other packages, cargo would choose other features and
	@# build most of the house again.
	cargo nextest run $(DEV) --workspace -E 'not package(naru-tests)'
	cargo test $(DEV) --workspace --doc --quiet

e2e: build samples tools clients ## end-to-end tests: the real binary, driven by real clients
	NARU_BIN=$(NARU) NARU_SAMPLES=$(SAMPLES) cargo nextest run $(DEV) -p naru-tests -p naru
	@tools/schemathesis.sh $(NARU) $(NARU_TOOLS) 40
	@packaging/test.sh $(SAMPLES)/hello.wasm $(NARU)

schemathesis: build ## what the OpenAPI documents allow and forbid, sent for five minutes: no 500
	@tools/schemathesis.sh $(NARU) $(NARU_TOOLS) 300

torture: build ## clients of three members, to which everything happens, for an hour or NARU_TORTURE_SECONDS
	@tools/setup.sh linux
	NARU_BIN=$(NARU) NARU_TORTURE_SECONDS=$(or $(NARU_TORTURE_SECONDS),3600) \
	  cargo test $(DEV) -p naru-tests -p naru --test resilience torture:: -- --nocapture

bench: samples tools ## benchmarks beside their peers; rewrites the tables of docs/performance.md
	@tools/setup.sh bench
	tools/bench.sh

lint: setup ## formatting and clippy, without a warning
	cargo fmt --all --check
	cargo clippy $(DEV) --workspace --all-targets -- -D warnings

fmt: ## formats the code
	cargo fmt --all

deny: ## licences, sources and duplicate bans of all dependencies
	@tools/setup.sh deny
	$(NARU_TOOLS)/cargo-deny/bin/cargo-deny check licenses bans sources

clean: ## removes what was built
	cargo clean
	rm -rf build dist

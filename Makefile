# Run "make up" for a local cluster, "make test-quick" after a change, and "make check" and "make test" before a commit.
# "make test-full" adds the slower tests. The other targets are benchmarks and fault tests.

.PHONY: build build-tests up release dist check check-advisories check-msrv
.PHONY: test test-quick test-full test-rest test-upgrade chaos soak fuzz
.PHONY: bench bench-peers bench-state bench-status bench-search bench-huge-pin bench-large bench-failover
CARGO ?= cargo
TARGET_DIR = $(or $(CARGO_TARGET_DIR),target)

# The five programs of a peer. The package `pinfold` has the same ones, for `cargo install`.
PROGRAMS = --workspace --exclude pinfold \
  --bin ctl --bin consensus-svc --bin monitor-svc --bin ipfs-connector --bin api-gateway

# Build the programs in target/debug. There are no examples, but asking for them gives the libraries the features that
# the tests need, so that `make test` does not compile them again.
build:
	$(CARGO) build --locked $(PROGRAMS) --examples

# Build the programs, the tests, their runner and the example in Rust.
# The runner finds the tests in Cargo's messages.
BUILT = $(TARGET_DIR)/tests/built.json
build-tests:
	@mkdir -p $(TARGET_DIR)/tests
	$(CARGO) build --locked $(PROGRAMS) --bin run-tests --bin pin-folder --tests \
	  --message-format json-render-diagnostics > $(BUILT).$$$$ && mv $(BUILT).$$$$ $(BUILT)

# Run a local cluster of three peers with a web page, until Ctrl-C. UP="…" passes more options to `ctl up`.
up: build
	$(TARGET_DIR)/debug/ctl up --peers 3 $(UP)

# Build the optimized programs of a peer for other machines, in target/release. `make dist` builds packages instead.
release:
	$(CARGO) build --locked --release $(PROGRAMS)

# Check the formatting, run Clippy and the linters for scripts, and check the licenses, sources and versions of all
# dependencies (deny.toml). Known vulnerabilities are checked too if `make check-advisories` has downloaded their
# database. The fuzz targets get the library versions, the features and the target folder of the workspace, so that
# Clippy reuses its results for all libraries of others.
ADVISORIES = $(if $(wildcard $(or $(CARGO_HOME),$(HOME)/.cargo)/advisory-dbs/*/crates),advisories)
check:
	$(CARGO) fmt --all --check
	$(CARGO) fmt --manifest-path fuzz/Cargo.toml --check
	$(CARGO) clippy --locked --workspace --all-targets -- -D warnings
	[ fuzz/Cargo.lock -nt Cargo.lock ] || cp Cargo.lock fuzz/Cargo.lock
	$(CARGO) clippy --manifest-path fuzz/Cargo.toml --target-dir $(TARGET_DIR) \
	  --no-default-features -- -D warnings
	tests/lint/run.sh
	@if command -v cargo-deny >/dev/null; then \
	  set -x; $(CARGO) deny --locked check --disable-fetch bans licenses sources $(ADVISORIES); \
	else \
	  echo "The dependencies were not checked, because cargo-deny is missing: cargo install cargo-deny --locked"; \
	fi
	@[ -n "$(ADVISORIES)" ] || echo "Advisories were not checked, because their database is missing: make check-advisories"

# Download the database of known vulnerabilities, and check the dependencies against it.
check-advisories:
	$(CARGO) deny --locked check advisories

# Check that the oldest supported Rust compiles everything. Needs rustup.
MSRV = $(shell sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
check-msrv:
	rustup toolchain install --profile minimal $(MSRV)
	rustup run $(MSRV) cargo check --locked --workspace --all-targets

# Runs tiers of tests/tiers.txt. ONLY="a b" selects the tests whose names contain a or b. JOBS=n runs at most n at a time.
RUN_TESTS = $(TARGET_DIR)/debug/run-tests --built $(BUILT) $(addprefix --only=,$(ONLY)) $(addprefix --jobs=,$(JOBS))
FOR_HOURS = --timeout-seconds 43200

# Run the unit tests, and the rules for code and documentation.
test-quick: build-tests
	@$(RUN_TESTS) quick

# Also test the APIs and the main job on real processes. Needs no root, no network and no further program.
test: build-tests
	@$(RUN_TESTS) quick core

# Also test faults, other IPFS software, browsers and deployment. Lists the tests that this machine cannot run.
test-full: build-tests
	@$(RUN_TESTS) quick core full

# Run only what `make test-full` adds to `make test`.
test-rest: build-tests
	@$(RUN_TESTS) full

# Upgrade a running cluster from the previous release to this source tree. Builds both. PREVIOUS="<commit>" upgrades
# from another release.
test-upgrade: build-tests
	tests/upgrade.sh $(CARGO) $(RUN_TESTS) $(FOR_HOURS) upgrade

# Run the standard benchmarks. API=http://host:port benchmarks only the REST API of a running cluster instead.
bench:
	$(CARGO) build --locked --profile lto --workspace --bins
	target/lto/bench $(if $(API),--api $(API)) $(BENCH)

# Benchmark a cluster of 25 peers on this machine: 7 voters and 18 learners.
bench-peers:
	$(CARGO) build --locked --profile lto --workspace --bins
	target/lto/bench --large 25 $(BENCH)

# Benchmark pinsets of millions of pins: import, listing, restart and a joining peer. STATE="1000000" runs a single
# size. Needs about 20 GB in TMPDIR.
STATE ?= 1000000 10000000
bench-state:
	$(CARGO) build --locked --profile lto --workspace --bins
	target/lto/bench --state $(STATE) $(BENCH)

# Benchmark the status endpoints with a million pins on each of three peers. STATUS="100000" sets another number.
STATUS ?= 1000000
bench-status:
	$(CARGO) build --locked --profile lto --workspace --bins
	target/lto/bench --status $(STATUS) $(BENCH)

# Benchmark searches among a million pins, and what their index costs. SEARCH="100000" sets another number.
SEARCH ?= 1000000
bench-search:
	$(CARGO) build --locked --profile lto --workspace --bins
	target/lto/bench --search $(SEARCH) $(BENCH)

# Benchmark one pin of 5 million blocks. BLOCKS="500000" sets another number.
BLOCKS ?= 5000000
bench-huge-pin:
	$(CARGO) build --locked --profile lto --workspace --bins
	target/lto/bench --huge-pin $(BLOCKS) $(BENCH)

# Run all benchmarks with many peers, pins or blocks.
bench-large: bench-peers bench-state bench-status bench-search bench-huge-pin

# Kill peers of a cluster with many pins and check every pin afterwards. FAILOVER="seven" runs one part, see
# `bench --help`. Then measure failure detection and allocation with a thousand peers.
bench-failover:
	$(CARGO) build --locked --profile lto --workspace --bins
	target/lto/bench --failover $(FAILOVER) $(BENCH)
	$(CARGO) test --locked --profile lto -p monitor-svc --lib -- --ignored --nocapture --test-threads=1

# Run all fault tests and an hour of the reference model with a new random seed, the whole simulation, the whole damage
# sweep, the most expensive other tests, and the large variants of tests.
# PINFOLD_CHAOS_SEED=n repeats a run; FAULT=name selects tests, as ONLY does.
chaos: build-tests
	PINFOLD_CHAOS=all PINFOLD_CHAOS_SEED=$(or $(PINFOLD_CHAOS_SEED),$(shell date +%s)) PINFOLD_SIMULATIONS=10000 \
	  $(RUN_TESTS) $(addprefix --only=,$(FAULT)) $(FOR_HOURS) chaos

# Put a cluster through a year's worth of failures and maintenance in an hour, and check that nothing is lost.
# SOAK="--minutes 5" makes the run short.
soak:
	$(CARGO) build --locked --release --workspace --bins
	target/release/soak $(SOAK)

# Feed random data to every parser of foreign input, FUZZ_SECONDS for each fuzz target. TARGET="rest" runs a single one.
fuzz:
	fuzz/run.sh $(TARGET)

# Build the packages of a release in target/dist: tarballs, Debian packages, a container image, an SBOM and checksums.
# PGO_PROFILE=train adds profile-guided optimization, which builds the programs twice.
# tests/deploy/dist.sh checks that the programs start on the oldest supported distributions.
dist:
	deploy/packages/dist.sh

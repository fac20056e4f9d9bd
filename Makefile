# Run "make up" for a local cluster, "make test-quick" after a change, and "make check" and "make test" before a commit.
# The other targets are benchmarks and fault tests.

.PHONY: build build-tests up release check test test-quick test-upgrade chaos soak fuzz dist
.PHONY: bench bench-peers bench-state bench-status bench-search bench-huge-pin bench-large bench-failover
CARGO ?= cargo

# The five programs of a peer. The package `pinfold` has the same ones, for `cargo install`.
PROGRAMS = --workspace --exclude pinfold \
  --bin ctl --bin consensus-svc --bin monitor-svc --bin ipfs-connector --bin api-gateway

# Build the programs in target/debug. There are no examples, but asking for them gives the libraries the features that
# the tests need, so that `make test` does not compile them again.
build:
	$(CARGO) build $(PROGRAMS) --examples

# Build the programs and the tests.
build-tests:
	$(CARGO) build $(PROGRAMS) --tests

# Run a local cluster of three peers with a web page, until Ctrl-C. UP="…" passes more options to `ctl up`.
up: build
	target/debug/ctl up --peers 3 $(UP)

# Build the optimized programs of a peer for other machines, in target/release. `make dist` builds packages instead.
release:
	$(CARGO) build --release $(PROGRAMS)

# Check the formatting, run Clippy and the linters for scripts, and check the licenses, sources and versions of all
# dependencies (deny.toml). Known vulnerabilities are checked too if their database has been downloaded: `cargo deny
# fetch` does that. The fuzz targets get the library versions and the target folder of the workspace, so that Clippy can
# reuse its results.
ADVISORIES = $(if $(wildcard $(or $(CARGO_HOME),$(HOME)/.cargo)/advisory-dbs/*),advisories)
check:
	$(CARGO) fmt --all --check
	$(CARGO) fmt --manifest-path fuzz/Cargo.toml --check
	$(CARGO) clippy --workspace --all-targets -- -D warnings
	[ fuzz/Cargo.lock -nt Cargo.lock ] || cp Cargo.lock fuzz/Cargo.lock
	$(CARGO) clippy --manifest-path fuzz/Cargo.toml --target-dir $(or $(CARGO_TARGET_DIR),target) \
	  --no-default-features -- -D warnings
	tests/lint/run.sh
	@if command -v cargo-deny >/dev/null; then \
	  set -x; $(CARGO) deny check --disable-fetch bans licenses sources $(ADVISORIES); \
	else \
	  echo "The dependencies were not checked, because cargo-deny is missing: cargo install cargo-deny --locked"; \
	fi

# Run all tests, and list the slowest ones. Tests that need a missing program (Kubo, Docker, Ansible, …) are skipped and
# listed at the end.
test: build-tests
	tests/run.sh $(CARGO)

# Run the unit tests, the rules for code and documentation, and a few tests with real clusters.
test-quick: build-tests
	@if command -v cargo-nextest >/dev/null; then \
	  set -x; $(CARGO) nextest run --workspace --profile quick; \
	else \
	  echo "Without cargo-nextest, only the unit tests run: cargo install cargo-nextest --locked"; \
	  set -x; $(CARGO) test --workspace --lib; \
	fi

# Upgrade a running cluster from the previous release to this source tree. Builds both. PREVIOUS="<commit>" upgrades
# from another release.
test-upgrade: build-tests
	tests/upgrade.sh $(CARGO)

# Run the standard benchmarks. API=http://host:port benchmarks only the REST API of a running cluster instead.
bench:
	$(CARGO) build --profile lto --workspace --bins
	target/lto/bench $(if $(API),--api $(API)) $(BENCH)

# Benchmark a cluster of 25 peers on this machine: 7 voters and 18 learners.
bench-peers:
	$(CARGO) build --profile lto --workspace --bins
	target/lto/bench --large 25 $(BENCH)

# Benchmark pinsets of millions of pins: import, listing, restart and a joining peer. STATE="1000000" runs a single
# size. Needs about 20 GB in TMPDIR.
STATE ?= 1000000 10000000
bench-state:
	$(CARGO) build --profile lto --workspace --bins
	target/lto/bench --state $(STATE) $(BENCH)

# Benchmark the status endpoints with a million pins on each of three peers. STATUS="100000" sets another number.
STATUS ?= 1000000
bench-status:
	$(CARGO) build --profile lto --workspace --bins
	target/lto/bench --status $(STATUS) $(BENCH)

# Benchmark searches among a million pins, and what their index costs. SEARCH="100000" sets another number.
SEARCH ?= 1000000
bench-search:
	$(CARGO) build --profile lto --workspace --bins
	target/lto/bench --search $(SEARCH) $(BENCH)

# Benchmark one pin of 5 million blocks. BLOCKS="500000" sets another number.
BLOCKS ?= 5000000
bench-huge-pin:
	$(CARGO) build --profile lto --workspace --bins
	target/lto/bench --huge-pin $(BLOCKS) $(BENCH)

# Run all benchmarks with many peers, pins or blocks.
bench-large: bench-peers bench-state bench-status bench-search bench-huge-pin

# Kill peers of a cluster with many pins and check every pin afterwards. FAILOVER="seven" runs one part, see
# `bench --help`. Then measure failure detection and allocation with a thousand peers.
bench-failover:
	$(CARGO) build --profile lto --workspace --bins
	target/lto/bench --failover $(FAILOVER) $(BENCH)
	$(CARGO) test --profile lto -p monitor-svc --lib -- --ignored --nocapture --test-threads=1

# Run all fault tests with a new random seed, the whole simulation and the whole damage sweep. PINFOLD_CHAOS_SEED=n
# repeats a run; FAULT=name selects fault tests.
chaos: build-tests
	PINFOLD_CHAOS=all $(CARGO) test --workspace --test chaos -- --nocapture --include-ignored --test-threads=2 $(FAULT)
ifndef FAULT
	PINFOLD_SIMULATIONS=10000 $(CARGO) test --workspace --test simulation any_history
	PINFOLD_CHAOS=all PINFOLD_CHAOS_SEED=$${PINFOLD_CHAOS_SEED:-$$(date +%s)} $(CARGO) test --workspace --test node sweep::
endif

# Put a cluster through a year's worth of failures and maintenance in an hour, and check that nothing is lost.
# SOAK="--minutes 5" makes the run short.
soak:
	$(CARGO) build --release --workspace --bins
	target/release/soak $(SOAK)

# Feed random data to every parser of foreign input, FUZZ_SECONDS for each fuzz target. TARGET="rest" runs a single one.
fuzz:
	fuzz/run.sh $(TARGET)

# Build the packages of a release in target/dist: tarballs, Debian packages, a container image, an SBOM and checksums.
# PGO_PROFILE=train adds profile-guided optimization, which builds the programs twice.
# tests/deploy/dist.sh checks that the programs start on the oldest supported distributions.
dist:
	deploy/packages/dist.sh

name: CI
on:
  push:
    branches: [main]
  pull_request:
permissions:
  contents: read
concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

jobs:
  # As an ordinary user, without further programs.
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    env:
      CARGO_INCREMENTAL: 0
    steps:
      - uses: actions/checkout@v5
      # Keeps the downloaded and compiled dependencies, until Rust or Cargo.lock changes.
      - uses: Swatinem/rust-cache@v2
      - run: make test

  # `make check` and `make test-full`. They need Debian's packages, namespaces and loop devices.
  full:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --volume /dev:/dev
    steps:
      - uses: actions/checkout@v5
      - uses: mamba-org/setup-micromamba@v2
      - run: git config --global --add safe.directory "$PWD"
      - run: rustup component add clippy rustfmt
      - uses: Swatinem/rust-cache@v2
        with:
          shared-key: container
      - run: bash .ci/run
      - uses: actions/upload-artifact@v5
        if: failure()
        with:
          name: test-logs
          path: target/tests

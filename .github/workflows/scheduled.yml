name: Scheduled
on:
  schedule:
    - cron: 17 3 * * *
  workflow_dispatch:
permissions:
  contents: read
env:
  CARGO_INCREMENTAL: 0

jobs:
  minimum-rust:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
      - run: make check-msrv

  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
      # Keeps the compiled cargo-deny.
      - uses: Swatinem/rust-cache@v2
      - run: cargo install cargo-deny --locked
      - run: make check-advisories

  chaos:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --volume /dev:/dev
    steps:
      - uses: actions/checkout@v5
      - uses: mamba-org/setup-micromamba@v2
      # Reads the cache of the job `full` in ci.yml.
      - uses: Swatinem/rust-cache@v2
        with:
          shared-key: container
          save-if: false
      - shell: bash
        run: |
          PINFOLD_CHAOS=all source .ci/install.sh
          make chaos
      - uses: actions/upload-artifact@v5
        if: failure()
        with:
          name: chaos-logs
          path: target/tests

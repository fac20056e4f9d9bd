#!/usr/bin/env bash
# Runs the IPFS project's test suite for gateways against a local peer, and writes the results to docs/reference/.
# Needs `gateway-conformance` on the PATH: go install github.com/ipfs/gateway-conformance/cmd/gateway-conformance@latest
set -euo pipefail
cd "$(dirname "$0")/.."
command -v gateway-conformance >/dev/null || { echo "gateway-conformance is not on the PATH" >&2; exit 1; }
make build
PINFOLD_CONFORMANCE_REPORT=$PWD/docs/reference/gateway-conformance.md \
  cargo test --workspace --test e2e -- the_gateway_passes_the_conformance_suite

#!/usr/bin/env bash
# Runs the IPFS project's test suite for gateways against a local peer, and prints the results.
# The section "Conformance" of docs/reference/ipfs-gateway.md sums them up.
# Needs `gateway-conformance` on the PATH: go install github.com/ipfs/gateway-conformance/cmd/gateway-conformance@v0.13.2
set -euo pipefail
cd "$(dirname "$0")/.."
command -v gateway-conformance >/dev/null || { echo "gateway-conformance is not on the PATH" >&2; exit 1; }
make build
report=$(mktemp)
trap 'cat "$report"; rm "$report"' EXIT
PINFOLD_CONFORMANCE_REPORT=$report cargo test --locked --workspace --test e2e -- the_gateway_passes_the_conformance_suite

#!/usr/bin/env bash
# Runs the Rust tests, and the tests of the files in deploy/, two at a time. Then lists the skipped tests, each with the
# missing program or permission.
set -uo pipefail
cd "$(dirname "$0")/.."
cargo=${1:-cargo}
skipped=$(mktemp -d)
report=$(mktemp)
logs=$(mktemp -d)
trap 'rm -rf "$skipped" "$report" "$logs"' EXIT
export PINFOLD_SKIPPED=$skipped PINFOLD_CHAOS_REPORT=$report

run_scripts() {
  for script in "$@"; do
    local log=$logs/${script##*/} started=$SECONDS
    if "$script" >"$log" 2>&1; then
      echo "passed in $((SECONDS - started)) s: $script"
    else
      mv "$log" "$log.failed"
    fi
  done
}

status=0
if command -v cargo-nextest >/dev/null; then
  "$cargo" nextest run --workspace || status=1
else
  echo "Without cargo-nextest, the tests take longer: cargo install cargo-nextest --locked"
  "$cargo" test --workspace --no-fail-fast || status=1
fi
run_scripts tests/compose.sh tests/deploy/ansible.sh tests/deploy/training.sh tests/deploy/packages.sh \
  tests/deploy/systemd.sh tests/deploy/public-gateway.sh </dev/null &
run_scripts tests/deploy/production.sh tests/deploy/monitoring.sh tests/deploy/kubernetes.sh \
  tests/deploy/three-machines.sh tests/deploy/containers.sh </dev/null
wait
for log in "$logs"/*.failed; do
  if [ -e "$log" ]; then
    echo "FAILED: $(basename "$log" .failed)"
    tail -n 100 "$log"
    status=1
  fi
done

if [ -s "$report" ]; then
  echo "fault tests, a random selection (make chaos runs all):"
  sed 's/^/  /' "$report"
fi
kubo=$(grep -lx kubo "$skipped"/* 2>/dev/null | wc -l)
if [ "$kubo" -gt 0 ]; then
  echo "kubo: ipfs is not on the PATH, $kubo tests skipped:"
  grep -lx kubo "$skipped"/* | xargs -n1 basename | sed 's/^/  /'
fi
lacking=$(grep -l '^lacks: ' "$skipped"/* 2>/dev/null | wc -l)
if [ "$lacking" -gt 0 ]; then
  echo "$lacking tests skipped, because this machine lacks:"
  (cd "$skipped" && grep -H '^lacks: ' -- * | sed 's/:lacks: /: /; s/^/  /')
fi
if [ -e "$skipped/compose" ]; then
  echo "compose: $(cat "$skipped/compose")"
fi
for file in "$skipped"/deploy-*; do
  if [ -e "$file" ]; then sed "s/^/$(basename "$file" | cut -d- -f2): /" "$file"; fi
done
exit $status

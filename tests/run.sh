#!/usr/bin/env bash
# Runs the Rust tests and, beside them, the tests of the files in deploy/. Then lists the slowest tests, and the skipped
# ones, each with the missing program or permission.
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
      echo "$((SECONDS - started)) $script" >>"$logs/durations"
    else
      mv "$log" "$log.failed"
    fi
  done
}

# Prints the seconds and the name of each test in the report of cargo-nextest.
rust_durations() {
  sed -nE 's/.*<testcase name="([^"]*)" classname="([^"]*)".* time="([0-9]+)[0-9.]*".*/\3 \2 \1/p' "$junit"
}

status=0
junit=target/nextest/default/junit.xml
rm -f "$junit"
touch "$logs/durations"
# These scripts wait for timers most of the time.
run_scripts tests/deploy/{kubo,three-machines,public-gateway,kubernetes,monitoring,systemd}.sh \
  tests/deploy/{upgrades,packages,ansible,training,containers}.sh tests/compose.sh </dev/null &
if command -v cargo-nextest >/dev/null; then
  "$cargo" nextest run --workspace || status=1
else
  echo "Without cargo-nextest, the tests take longer and are not timed: cargo install cargo-nextest --locked"
  "$cargo" test --workspace --no-fail-fast || status=1
fi
wait
for log in "$logs"/*.failed; do
  if [ -e "$log" ]; then
    echo "FAILED: $(basename "$log" .failed)"
    tail -n 100 "$log"
    status=1
  fi
done

if [ -e "$junit" ]; then rust_durations >>"$logs/durations"; fi
echo "the slowest tests:"
sort -rn "$logs/durations" | head -n 20 | while read -r seconds name; do printf '%6d s  %s\n' "$seconds" "$name"; done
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

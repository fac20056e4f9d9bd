#!/usr/bin/env bash
# Runs all tests. Then lists the skipped tests, each with the missing program or permission, and repeats the messages
# of failed tests.
set -uo pipefail
cd "$(dirname "$0")/.."
cargo=${1:-cargo}
skipped=$(mktemp -d)
report=$(mktemp)
output=$(mktemp)
trap 'rm -rf "$skipped" "$report" "$output"' EXIT
export PINFOLD_SKIPPED=$skipped PINFOLD_CHAOS_REPORT=$report

status=0
"$cargo" test --workspace --no-fail-fast | tee "$output" || status=1
tests/compose.sh || status=1
for name in systemd three-machines public-gateway packages training production containers kubernetes ansible \
  monitoring; do
  "tests/deploy/$name.sh" || status=1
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
grep -A 8 "^thread '.*panicked at" "$output" | cut -c 1-500
exit $status

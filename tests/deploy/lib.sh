# Functions of the tests in this folder.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
test_name=$(basename "$0" .sh)
programs=${PINFOLD_PROGRAMS:-$(realpath -m "${CARGO_TARGET_DIR:-target}")/debug}

say() { echo "$test_name: $1"; }

# Reports what this machine lacks for a part of the test. The test then counts as skipped.
note() {
  say "skipped, because this machine lacks: $1"
  if [ -n "${PINFOLD_SKIPPED:-}" ]; then echo "$1" >> "$PINFOLD_SKIPPED"; fi
}

# Ends the test because this machine lacks something. Without the runner, only the exit code can say so.
skip() {
  note "$1"
  [ -n "${PINFOLD_SKIPPED:-}" ] || exit 77
  exit 0
}

need() {
  for program in "$@"; do
    command -v "$program" >/dev/null || skip "$program"
  done
}

fail() {
  say "$1"
  exit 1
}

# Creates a folder with copies of the programs without debug information, which is most of their size.
strip_programs() {
  mkdir "$1"
  for program in ctl consensus-svc monitor-svc ipfs-connector api-gateway; do
    strip -o "$1/$program" "$programs/$program"
  done
}

# Runs a script of this folder in a container with its own systemd (see boot.sh). The script finds the programs in
# /opt/pinfold.
on_new_machine() {
  need unshare ip
  [ "$(id -u)" = 0 ] || skip "root"
  local output status=0
  output=$(tests/deploy/boot.sh "$programs" "tests/deploy/$1" "${@:2}" 2>&1) || status=$?
  [ "$status" != 200 ] || skip "permission to boot systemd in a namespace"
  [ "$status" = 0 ] || { echo "$output"; fail "$1 failed"; }
  sed -n 's/^[a-z-]*: skipped, because this machine lacks: //p' <<< "$output" | while read -r missing; do note "$missing"; done
}

# Repeats a command until it succeeds, for at most two minutes.
eventually() {
  for _ in $(seq 240); do
    if "$@" >/dev/null 2>&1; then return; fi
    sleep 0.5
  done
  "$@"
}

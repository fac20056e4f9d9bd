#!/usr/bin/env bash
# `make test-upgrade`: upgrades a running cluster from the previous release to this source tree, one peer after the
# other. The arguments are Cargo, and the command that runs the tests.
#
# tests/previous-release names the previous release, and PREVIOUS=<commit> replaces it. This script builds it in
# target/previous, which takes as long as the first build of this tree. The test needs 0.5.0 or later.
set -euo pipefail
cd "$(dirname "$0")/.."
cargo=${1:?run make test-upgrade}
target=$(realpath "${CARGO_TARGET_DIR:-target}")
previous=${PREVIOUS:-$(grep -v '^#' tests/previous-release)}

if ! commit=$(git rev-parse --verify --quiet "$previous^{commit}"); then
  echo "$previous is not in this clone. Run git fetch --tags, with --unshallow if the clone is shallow." >&2
  exit 1
fi

folder=$target/previous/$commit
if [ ! -d "$folder/source" ]; then
  # Keep only one old release, because each takes gigabytes.
  rm -rf "$target/previous"
  mkdir -p "$folder/unpacking"
  git archive "$commit" | tar -x -C "$folder/unpacking"
  mv "$folder/unpacking" "$folder/source"
fi
(
  cd "$folder/source"
  # Save disk space: these programs are built only once, and nobody debugs them.
  export CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=none
  CARGO_TARGET_DIR=$folder/target "$cargo" build --locked --bins \
    -p ctl -p consensus-svc -p monitor-svc -p ipfs-connector -p api-gateway -p pin-folder
)
export PINFOLD_PREVIOUS=$folder/target/debug PINFOLD_PREVIOUS_SOURCE=$folder/source
"${@:2}"

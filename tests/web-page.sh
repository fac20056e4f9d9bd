#!/usr/bin/env bash
# Takes the pictures of the web page in docs/images/ with a local cluster. With FOLDER=…, that folder gets pictures of
# all pages, on a screen and on a phone, in light and in dark colours. Needs `chromium` on the PATH.
set -euo pipefail
cd "$(dirname "$0")/.."
command -v chromium >/dev/null || { echo "chromium is not on the PATH" >&2; exit 1; }
folder=${FOLDER:-$(mktemp -d)}
mkdir -p "$folder" docs/images
make build
PINFOLD_PICTURES=$(realpath "$folder") cargo test --locked --workspace --test e2e -- people_do_their_five_jobs browser::files
cp "$folder/overview-1240-light.webp" docs/images/overview.webp
cp "$folder/peer-away-390-dark.webp" docs/images/phone.webp
cp "$folder/pin-1240-light.webp" docs/images/pin.webp
cp "$folder/pictures-1240-light.webp" docs/images/folder.webp
cp "$folder/history-1240-light.webp" docs/images/history.webp
[ -n "${FOLDER:-}" ] || rm -r "$folder"

#!/usr/bin/env bash
# Tests the result of `make dist`: installs and runs the programs on the oldest supported distributions, starts a
# container from the image, and starts the programs of other architectures in an emulator. Downloads the distributions.
source "$(dirname "$0")/lib.sh"
need mmdebstrap podman jq
[ "$(id -u)" = 0 ] || skip "root"
dist=$PWD/target/dist
(cd "$dist" && sha256sum --quiet --check SHA256SUMS) || fail "run make dist first"
jq -e '[.components[] | select(.type == "application")] | length == 5' "$dist"/*.cdx.json >/dev/null \
  || fail "the SBOM does not contain the five programs"

# This folder must not be in /tmp, because boot.sh hides the content of /tmp.
work=$PWD/$(mktemp -d -p target)
# Podman refuses a path with more than 50 characters.
state=$(mktemp -d -p /tmp)
run() { podman --root "$work/storage" --runroot "$state" --storage-driver vfs "$@"; }
clean() {
  run rm --all --force >/dev/null 2>&1 || true
  run rmi --all --force >/dev/null 2>&1 || true
  rm -rf "$work" "$state"
}
trap clean EXIT
machine=$(uname -m)
for archive in "$dist"/pinfold-*.tar.gz; do tar -xzf "$archive" -C "$work"; done

untested=()
for suite in bullseye jammy; do
  say "installing the package on $suite"
  mmdebstrap --quiet --variant=minbase --include=systemd,procps "$suite" "$work/$suite" >"$work/log" 2>&1 \
    || { note "the packages of $suite: $(grep -m 1 '^E:' "$work/log")"; untested+=("$suite"); continue; }
  PINFOLD_ROOT=$work/$suite PINFOLD_PROGRAMS=$(echo "$work"/pinfold-*-"$machine"/bin) tests/deploy/packages.sh
  rm -rf "${work:?}/$suite"
done
[ ${#untested[@]} -lt 2 ] || fail "no distribution could be installed"

image_archive=$(echo "$dist"/pinfold-*-"$machine".oci.tar)
if [ -e "$image_archive" ]; then
  say "starting a container from an empty volume and environment variables"
  run load --quiet --input "$image_archive" >/dev/null
  image=$(run images --quiet)
  # Set low limits, because some hosts do not allow the default limits of Podman.
  container=$(run run --detach --network none --ulimit nofile=1024:4096 --ulimit nproc=4096:4096 \
    --env CLUSTER_IPFS_BACKEND=embedded "$image")
  eventually run exec "$container" ctl health ready
else
  note "the container image of make dist"
fi

for folder in "$work"/pinfold-*; do
  architecture=${folder##*-}
  [ "$architecture" != "$machine" ] || continue
  command -v "qemu-$architecture-static" >/dev/null \
    || { note "qemu-$architecture-static"; continue; }
  say "starting the programs for $architecture"
  # The programs need only the C library. `make dist` has already checked which versions of it are sufficient.
  dpkg_architecture=${architecture/aarch64/arm64}
  dpkg_architecture=${dpkg_architecture/x86_64/amd64}
  mmdebstrap --quiet --variant=extract --architectures="$dpkg_architecture" --include=libc6 bookworm \
    "$work/libraries"
  for program in "$folder"/bin/*; do
    "qemu-$architecture-static" -L "$work/libraries" "$program" --version
  done
done
say "ok${untested[*]:+, but not tested on ${untested[*]}}"

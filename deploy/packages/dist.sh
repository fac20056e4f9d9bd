#!/usr/bin/env bash
# `make dist`: builds the packages of a release in target/dist. For each architecture whose Rust standard library is
# installed, a tarball and a Debian package; for the architecture of this machine, also a container image.
#
# Zig links the programs to an old glibc, so that they start on all distributions since Debian 11 and Ubuntu 20.04.
#
# With PGO_PROFILE=train, the programs for this machine are built twice, for profile-guided optimization: the first build
# counts what runs during train.sh, and the compiler uses these counts for the second. The profile is saved beside the
# packages. PGO_PROFILE=<file> uses a saved profile instead.
set -euo pipefail
cd "$(dirname "$0")/../.."

# The architecture of this machine comes first, because its `ctl` writes the man pages for all.
architectures=("$(uname -m)")
for other in x86_64 aarch64; do [ "$other" = "${architectures[0]}" ] || architectures+=("$other"); done
programs=(ctl consensus-svc monitor-svc ipfs-connector api-gateway)
glibc=2.31

need() {
  command -v "$1" >/dev/null || { echo "make dist needs $1: $2" >&2; exit 1; }
}
need curl "install curl"
need cargo-zigbuild "pip install cargo-zigbuild ziglang"
need dpkg-deb "install dpkg"
need jq "install jq"
need readelf "install binutils"

version=$(cargo metadata --no-deps --format-version 1 | jq -r '.packages[] | select(.name == "ctl").version')
built=${CARGO_TARGET_DIR:-target}
out=target/dist
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# Copy a saved profile first, because it may be in the folder that is emptied next.
profile=$work/pinfold-$version-$(uname -m).profdata
PGO_PROFILE=${PGO_PROFILE:-none}
llvm_profdata=$(rustc --print target-libdir)/../bin/llvm-profdata
case $PGO_PROFILE in
  none) ;;
  train) need "$llvm_profdata" "rustup component add llvm-tools" ;;
  *) cp "$PGO_PROFILE" "$profile" ;;
esac
rm -rf "$out"
mkdir -p "$out"
left_out=()

# The same commit and profile give the same packages, wherever they are built.
SOURCE_DATE_EPOCH=$(git log -1 --format=%ct)
export SOURCE_DATE_EPOCH
cargo_home=${CARGO_HOME:-$HOME/.cargo}
export RUSTFLAGS="${RUSTFLAGS:-} --remap-path-prefix=$PWD=/pinfold --remap-path-prefix=$cargo_home=/cargo"

sbom=$out/pinfold-$version.cdx.json
deploy/packages/sbom.sh "$version" "${programs[@]}" > "$sbom"
notices=$work/LICENSES-OF-DEPENDENCIES
deploy/packages/notices.sh "$sbom" > "$notices"

cargo_arguments=(--profile lto --locked "${programs[@]/#/--package=}" --bins)
if [ "$PGO_PROFILE" = train ]; then
  # Zig cannot link the code that writes the counts. All other settings must be the same in both builds, because they
  # are part of the names of the functions.
  target=$(uname -m)-unknown-linux-gnu
  RUSTFLAGS="$RUSTFLAGS -Cprofile-generate" cargo build --target "$target" "${cargo_arguments[@]}"
  LLVM_PROFILE_FILE=$work/counts/%m.profraw \
    timeout --foreground --verbose 1h deploy/packages/train.sh "$built/$target/lto"
  "$llvm_profdata" merge --output "$profile" "$work/counts"
fi

build_with_profile() {
  local saved=$PWD/$out/${profile##*/} libraries crate_id
  cp "$profile" "$saved"
  # By default, only the code with 99% of all counts is treated as hot. That would leave out code that runs once per
  # request, because loops over bytes have much higher counts.
  #
  # cargo-zigbuild turns target-applies-to-host off, which would give the functions other names than in the first build.
  RUSTFLAGS="$RUSTFLAGS -Cprofile-use=$saved -Cllvm-args=-profile-summary-cutoff-hot=999000" \
    cargo zigbuild --config target-applies-to-host=true --target "$1.$glibc" "${cargo_arguments[@]}"

  # The compiler silently ignores a profile whose functions have other names. These names depend on the ID of the crate.
  mapfile -t libraries < <(ls -t "$built/$1"/lto/build/consensus-svc/*/out/libconsensus_svc-*.rlib)
  crate_id=$(ar t "${libraries[0]}" | grep -o 'consensus_svc\.[0-9a-f]*-cgu')
  if ! grep -qF "$crate_id" "$saved"; then
    echo "the profile was made with another compiler or other settings: run make dist with PGO_PROFILE=train," \
      "or without PGO_PROFILE" >&2
    exit 1
  fi
}

for architecture in "${architectures[@]}"; do
  target=$architecture-unknown-linux-gnu
  if ! compgen -G "$(rustc --print target-libdir --target "$target")/libstd-*.rlib" >/dev/null; then
    left_out+=("$architecture: the Rust standard library is missing (rustup target add $target)")
    continue
  fi
  # Kernels for aarch64 have pages of 4, 16 or 64 KiB. The allocator works with all that are not larger than this.
  if [ "$architecture" = aarch64 ]; then export JEMALLOC_SYS_WITH_LG_PAGE=16; else unset JEMALLOC_SYS_WITH_LG_PAGE; fi
  if [ "$architecture" = "$(uname -m)" ] && [ -e "$profile" ]; then
    build_with_profile "$target"
  else
    cargo zigbuild --target "$target.$glibc" "${cargo_arguments[@]}"
  fi

  name=pinfold-$version-$architecture
  mkdir -p "$work/$name/bin"
  for program in "${programs[@]}"; do install "$built/$target/lto/$program" "$work/$name/bin/"; done
  needed=$(deploy/packages/glibc.sh "$work/$name/bin"/*)
  if [ "$(printf '%s\n' "$needed" "$glibc" | sort -V | tail -n 1)" != "$glibc" ]; then
    echo "the programs for $architecture need glibc $needed, which is newer than $glibc" >&2
    exit 1
  fi

  deploy/packages/copy.sh "$work/$name" README.md CHANGELOG.md SECURITY.md LICENSE-APACHE LICENSE-MIT docs deploy \
    examples proto
  cp "$notices" "$work/$name/"
  tar --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" -C "$work" -c "$name" \
    | gzip -n > "$out/$name.tar.gz"
  export CTL=${CTL:-$work/$name/bin/ctl}
  deploy/packages/deb.sh "$work/$name/bin" "$version" "$architecture" "$out" "$notices"
  if [ "$architecture" != "$(uname -m)" ]; then
    left_out+=("container image for $architecture: build it on such a machine")
  elif ! command -v buildah >/dev/null || ! command -v mmdebstrap >/dev/null; then
    left_out+=("container image: buildah or mmdebstrap is missing")
  else
    deploy/packages/image.sh "$work/$name/bin" "$version" "oci-archive:$out/pinfold-$version-$architecture.oci.tar"
  fi
done

(cd "$out" && sha256sum -- * > SHA256SUMS)
echo "packages in $out:"
ls -sh "$out"
for item in "${left_out[@]}"; do echo "left out: $item"; done

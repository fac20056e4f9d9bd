#!/usr/bin/env bash
# Creates a Debian package from a folder with the five programs:
#   deb.sh PROGRAMS VERSION ARCHITECTURE OUTPUT-FOLDER [DOCUMENT …]
# The architecture is written as in `uname -m`. COMPRESSION is xz, or none. For another architecture, CTL is a `ctl`
# that this machine can run: it writes the man pages and completions.
set -euo pipefail
programs=$(realpath "$1")
ctl=$(realpath "${CTL:-$programs/ctl}")
version=$2
output=$(realpath "$4")
documents=()
for document in "${@:5}"; do documents+=("$(realpath "$document")"); done
cd "$(dirname "$0")/../.."

case $3 in
  x86_64) architecture=amd64 ;;
  aarch64) architecture=arm64 ;;
  *) echo "$3 is neither x86_64 nor aarch64" >&2; exit 1 ;;
esac
root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT
chmod 755 "$root"
umask 022

install -D -t "$root/usr/bin" "$programs"/{ctl,consensus-svc,monitor-svc,ipfs-connector,api-gateway}
units=$root/usr/lib/systemd/system
install -D -m 644 -t "$units" deploy/systemd/pinfold.target
# `ctl install systemd` composes the units in the same way.
for unit in deploy/systemd/pinfold*.service; do
  (cat "$unit"; echo; cat deploy/systemd/common.conf) > "$units/$(basename "$unit")"
done
install -D -m 644 deploy/systemd/sysusers.conf "$root/usr/lib/sysusers.d/pinfold.conf"
# postinst copies this file to /etc/default/pinfold. As a conffile, an upgrade could replace it, and with it the
# variables that choose the IPFS node and the copies of a running peer.
install -D -m 644 deploy/systemd/environment "$root/usr/share/pinfold/environment"
documentation=$root/usr/share/doc/pinfold
install -D -m 644 -t "$documentation" deploy/packages/debian/{README.Debian,copyright} {CHANGELOG,SECURITY}.md \
  "${documents[@]}"
deploy/packages/copy.sh "$documentation" docs examples proto/README.md proto/pinfold

mkdir -p "$root"/usr/share/{bash-completion/completions,zsh/vendor-completions,fish/vendor_completions.d}
"$ctl" completions bash > "$root/usr/share/bash-completion/completions/ctl"
"$ctl" completions zsh > "$root/usr/share/zsh/vendor-completions/_ctl"
"$ctl" completions fish > "$root/usr/share/fish/vendor_completions.d/ctl.fish"
"$ctl" man-pages "$root/usr/share/man/man1"
gzip -9n "$root"/usr/share/man/man1/*

install -D -t "$root/DEBIAN" deploy/packages/debian/{postinst,prerm,postrm}
(cd "$root" && find usr -type f -print0 | sort -z | xargs -0 md5sum > DEBIAN/md5sums)
sed -e "s/@VERSION@/$version/" -e "s/@ARCHITECTURE@/$architecture/" \
  -e "s/@SIZE@/$(du -sk --exclude=DEBIAN "$root" | cut -f1)/" \
  -e "s/@GLIBC@/$(deploy/packages/glibc.sh "$root"/usr/bin/*)/" \
  deploy/packages/debian/control > "$root/DEBIAN/control"
# Debian 11 cannot read zstd, which dpkg-deb uses by default on Ubuntu.
dpkg-deb --root-owner-group -Z"${COMPRESSION:-xz}" --build "$root" "$output" >/dev/null

#!/usr/bin/env bash
# Tests the Debian package: its files, and its installation, upgrade and removal on a machine with systemd.
# guarantees: E4
source "$(dirname "$0")/lib.sh"
need dpkg-deb readelf strip

# This folder must not be in /tmp, because boot.sh hides the content of /tmp.
work=$(mktemp -d -p target)
trap 'rm -rf "$work"' EXIT
strip_programs "$work/programs"
for version in 1.0.0 1.0.1; do
  COMPRESSION=none deploy/packages/deb.sh "$work/programs" "$version" "$(uname -m)" "$work"
done
rm -r "$work/programs"

# A package that has /etc/default/pinfold as a conffile, like those up to 0.3.0.
dpkg-deb --raw-extract "$work"/pinfold_1.0.0_*.deb "$work/old"
install -D -m 600 /dev/stdin "$work/old/etc/default/pinfold" <<< CLUSTER_IPFS_BACKEND=kubo
echo /etc/default/pinfold > "$work/old/DEBIAN/conffiles"
sed -i 's/^Version: .*/Version: 0.3.0/' "$work/old/DEBIAN/control"
dpkg-deb --root-owner-group -Znone --build "$work/old" "$work/old.deb" >/dev/null
rm -r "$work/old"

"$programs/ctl" install systemd --root "$work/installed" --programs /usr/bin 2>/dev/null
dpkg-deb --extract "$work"/pinfold_1.0.0_*.deb "$work/package"
diff -r "$work/package/usr/lib/systemd/system" "$work/installed/etc/systemd/system" \
  || fail "the package has other units than ctl install systemd"
rm -r "$work/package"

say "installing, upgrading and removing the package"
on_new_machine packages-inside.sh "$work"
say "ok"

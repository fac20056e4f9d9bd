#!/usr/bin/env bash
# Runs the commands of docs/guides/production.md on three machines with the Debian package and Kubo, and checks the
# cluster that they create.
# guarantees: A1, D2, D4, D5, D7, E2, E4, J5
source "$(dirname "$0")/lib.sh"
need dpkg-deb readelf strip ipfs
source "$(dirname "$0")/machines.sh"

prepare() {
  # The machine has no mirror, and apt would take seconds to read these lists.
  on "$1" rm -rf /var/lib/apt/lists
  on "$1" cp "$work/pinfold_1.0.0.deb" /root/
  on "$1" install /dev/stdin /usr/local/bin/ipfs < "$(command -v ipfs)"
}

strip_programs "$work/programs"
COMPRESSION=none deploy/packages/deb.sh "$work/programs" 1.0.0 "$(uname -m)" "$work"
mv "$work"/pinfold_1.0.0_*.deb "$work/pinfold_1.0.0.deb"
run_guide docs/guides/production.md

say "checking the result"
is_complete() { [ "$(on first ctl peers ls | grep -c 'Sees 1 other peer')" = 2 ]; }
eventually is_complete || fail "the two remaining peers do not form a cluster"
# The guide has replaced the IPFS repository of the first machine, which must get its pins again.
cid=$(on first ctl pin ls | cut -d ' ' -f 1)
has_copy_again() { on first runuser -u ipfs -- env IPFS_PATH=/var/lib/ipfs ipfs pin ls --type recursive "$cid"; }
eventually has_copy_again
on first systemctl show -P LimitNOFILE ipfs | grep -q 65536

say "starting the peer before its Kubo, which has the repository of an older version"
on first systemctl stop pinfold ipfs
format=$(on first cat /var/lib/ipfs/version)
on first sh -c "echo $((format - 1)) > /var/lib/ipfs/version"
on first systemctl start --no-block pinfold
eventually on first ctl peers ls
on first systemctl start ipfs
[ "$(on first cat /var/lib/ipfs/version)" = "$format" ] || fail "the unit has not converted the repository"
eventually on first ctl health ready
has_copy_again
say "ok"

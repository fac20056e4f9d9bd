#!/usr/bin/env bash
# The part of packages.sh that runs under a systemd of its own. The argument is the folder of the packages.
source "$(dirname "$0")/lib.sh"
set -x
trap 'journalctl --no-pager | tail -n 60' ERR
PATH=/usr/sbin:/usr/bin:/sbin:/bin

# Nothing starts before the user has chosen a configuration.
dpkg -i "$1"/pinfold_1.0.0_*.deb
[ "$(systemctl is-enabled pinfold)" = disabled ]
[ "$(systemctl is-active pinfold)" = inactive ]
[ -z "$(dpkg --verify pinfold)" ]
[ ! -e /var/lib/pinfold ]

# `ctl install systemd` changes nothing, because the package has already installed the units.
ctl install systemd
[ ! -e /etc/systemd/system/pinfold.service ]

# A single peer cannot keep two copies.
echo PINFOLD_NEW_CLUSTER= >> /etc/default/pinfold
systemctl enable --now pinfold
echo kept > /tmp/file
cid=$(ctl add --wait --wait-timeout 60s -Q /tmp/file)

# An upgrade restarts the peer and keeps its settings.
process=$(systemctl show -P MainPID pinfold)
dpkg -i "$1"/pinfold_1.0.1_*.deb
systemctl start pinfold
ctl health ready
[ "$(systemctl show -P MainPID pinfold)" != "$process" ]
ctl status "$cid" | grep ': PINNED'

# A removal keeps the data, and a new installation does not start the peer.
dpkg --remove pinfold
if pgrep -u pinfold; then exit 1; fi
[ -e /var/lib/pinfold/identity.json ]
dpkg -i "$1"/pinfold_1.0.1_*.deb
[ "$(systemctl is-enabled pinfold)" = disabled ]
systemctl start pinfold.target
eventually ctl health ready
ctl status "$cid" | grep ': PINNED'

# Purging the package also stops the separate services.
dpkg --purge pinfold
if pgrep -u pinfold; then exit 1; fi
[ ! -e /var/lib/pinfold ]
[ ! -e /etc/default/pinfold ]

# An upgrade from a package with a conffile asks nothing and keeps that file, whether it was edited or not.
for node in kubo embedded; do
  dpkg -i "$1/old.deb"
  echo "CLUSTER_IPFS_BACKEND=$node" > /etc/default/pinfold
  dpkg -i "$1"/pinfold_1.0.1_*.deb < /dev/null
  [ "$(cat /etc/default/pinfold)" = "CLUSTER_IPFS_BACKEND=$node" ]
  dpkg --purge pinfold
  [ ! -e /etc/default/pinfold ]
done

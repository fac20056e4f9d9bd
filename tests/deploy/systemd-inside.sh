#!/usr/bin/env bash
# The part of systemd.sh that runs in a container with its own systemd (see boot.sh).
source "$(dirname "$0")/lib.sh"
set -x
trap 'journalctl --no-pager | tail -n 60' ERR

ctl install systemd
systemd-sysusers
# A single peer cannot keep two copies.
echo PINFOLD_NEW_CLUSTER= >> /etc/default/pinfold

# Each disk is a file system in memory, which keeps its files while it is not mounted below /srv/pinfold.
for disk in a b c d; do
  mkdir -p /disks/$disk /srv/pinfold/$disk
  mount -t tmpfs -o mode=755 tmpfs /disks/$disk
done
plug() { mount --bind "/disks/$1" "/srv/pinfold/$1"; }
has_state() { ctl disks ls | grep -E "/srv/pinfold/$1/ipfs +$2"; }
plug a
plug b
install -d -o pinfold -g pinfold -m 700 /srv/pinfold/{a,b}/ipfs
echo 'PINFOLD_NEW_PEER="--ipfs embedded --data /srv/pinfold/a/ipfs --data /srv/pinfold/b/ipfs"' >> /etc/default/pinfold

# Systemd reports the start only when the peer is ready.
systemctl enable --now pinfold
ctl health ready
systemctl status --no-pager pinfold | grep 'Status: "ready; web page, REST and gRPC at http://localhost:9094/"'
echo kept > /tmp/file
cid=$(ctl add --wait --wait-timeout 60s -Q /tmp/file)

# Background work has a lower priority than Raft, and can see how busy the processors are.
connector=$(pgrep -u pinfold -x ipfs-connector)
[ "$(ps -o nice= -p "$connector")" -gt 0 ]
grep -q '^cpu ' "/proc/$connector/root/proc/stat"

# The journal has the lines of all services, with their names and priorities.
in_journal() { journalctl -u pinfold -t "$1" -p "$2..$2" -o cat | grep "$3"; }
for service in ctl consensus-svc monitor-svc ipfs-connector api-gateway; do eventually in_journal $service info .; done

# A reload does not stop the peer, and names what needs a restart.
before=$(pgrep -u pinfold)
sed -i 's/"peername": ""/"peername": "renamed"/' /var/lib/pinfold/service.json
systemctl reload pinfold
eventually in_journal consensus-svc warning 'take effect after a restart: cluster.peername$'
[ "$(pgrep -u pinfold)" = "$before" ]

# The running peer sees disks come and go, and may record a new disk in service.json.
plug c
ctl disks add /srv/pinfold/c/ipfs
grep /srv/pinfold/c/ipfs /var/lib/pinfold/service.json
umount --lazy /srv/pinfold/c

# A frozen service is restarted, and no other one.
consensus=$(pgrep -u pinfold -x consensus-svc)
kill -STOP "$consensus"
eventually in_journal ctl warning 'consensus-svc: is frozen'
eventually ctl health ready
[ "$(pgrep -u pinfold -x ipfs-connector)" = "$connector" ]
[ "$(systemctl show -P OOMPolicy pinfold)" = continue ]
eventually has_state c absent

# The units of the individual services replace the unit of the whole peer. They use the same data, and start although
# a disk fails to mount.
echo 'none /srv/pinfold/c no-such-type nofail' > /etc/fstab
systemctl daemon-reload
if systemctl start srv-pinfold-c.mount; then exit 1; fi
systemctl start pinfold.target
[ "$(systemctl is-active pinfold)" = inactive ]
ctl health ready
ctl status "$cid" | grep ': PINNED'
has_state c absent
[ -z "$(ls -A /srv/pinfold/c)" ]
plug c
plug d
ctl disks add /srv/pinfold/d/ipfs
grep /srv/pinfold/d/ipfs /var/lib/pinfold/service.json
for disk in a b c d; do eventually has_state $disk working; done

# If a service fails, only this service is restarted.
gateway=$(systemctl show -P MainPID pinfold-gateway)
systemctl kill --signal=KILL pinfold-connector
has_restarted() { systemctl show pinfold-connector | grep NRestarts=1; }
eventually has_restarted
eventually ctl health ready
systemctl reload 'pinfold-*'
[ "$(systemctl show -P MainPID pinfold-gateway)" = "$gateway" ]
systemctl stop pinfold.target 'pinfold-*'
if pgrep -u pinfold; then exit 1; fi

# A peer that refuses its configuration is not restarted.
echo '{' > /var/lib/pinfold/service.json
if systemctl start pinfold; then exit 1; fi
[ "$(systemctl show -P ExecMainStatus pinfold)" = 78 ]
[ "$(systemctl show -P NRestarts pinfold)" = 0 ]
eventually in_journal ctl err 'not valid JSON'

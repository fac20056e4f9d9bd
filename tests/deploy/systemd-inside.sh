#!/usr/bin/env bash
# The part of systemd.sh that runs in a container with its own systemd (see boot.sh).
source "$(dirname "$0")/lib.sh"
set -x
trap 'journalctl --no-pager | tail -n 60' ERR

ctl install systemd
systemd-sysusers
# A single peer cannot keep two copies.
echo PINFOLD_NEW_CLUSTER= >> /etc/default/pinfold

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

# A frozen service is restarted, and no other one.
consensus=$(pgrep -u pinfold -x consensus-svc)
kill -STOP "$consensus"
eventually in_journal ctl warning 'consensus-svc: is frozen'
eventually ctl health ready
[ "$(pgrep -u pinfold -x ipfs-connector)" = "$connector" ]
[ "$(systemctl show -P OOMPolicy pinfold)" = continue ]

# The units of the individual services replace the unit of the whole peer. They use the same data.
systemctl start pinfold.target
[ "$(systemctl is-active pinfold)" = inactive ]
ctl health ready
ctl status "$cid" | grep ': PINNED'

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

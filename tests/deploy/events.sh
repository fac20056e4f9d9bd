# shellcheck shell=bash
# Causes the events of failures.md and growing.md in the cluster of three-machines.sh, and runs their commands as printed.
# After each one, all content must be readable, and the cluster well. `make chaos` goes through all of them.
# PINFOLD_EVENTS selects events by name. The first must be system_disk, and some need the events before them.
runbook=docs/guides/failures.md
: "${work:?comes from machines.sh}" "${machines:?comes from machines.sh}"

# Runs the blocks between the heading $1 and the next heading. $2 is the answer to every question.
follow() {
  awk -v heading="$1" 'FNR == 1 || /^##+ / { is_wanted = substr($0, length($1) + 2) == heading } is_wanted' \
    "$runbook" docs/guides/growing.md > "$work/section"
  read_blocks "$work/section" "${2:-y}"
  [ -n "$(ls "$work/blocks")" ] || fail "the runbook has no commands under \"$1\""
  run_blocks
}

has_text() {
  { on "$1" "${@:3}" 2>&1 || true; } | grep -F -- "$2" > /dev/null
}

# sees MACHINE TEXT COMMAND …
sees() {
  eventually has_text "$@" || { on "$1" "${@:3}" || true; fail "$1 does not say: $2"; }
}

checksums() {
  local cid
  for cid in $(on "$1" ctl pin ls | cut -d ' ' -f 1); do on "$1" ctl cat "$cid" | sha256sum; done
}

is_well() {
  on "$1" ctl --enc json health | jq -e '.under_replicated == 0 and ([.survival.peers[] | .follows and .serves] | all)
    and ([.findings[] | select(.severity != "advice" and (.kind | IN("disk", "open-files") | not))] == [])'
}

check_cluster() {
  local name
  for name in "${machines[@]}"; do
    eventually is_well "$name" || { on "$name" ctl health || true; fail "the cluster does not become well on $name"; }
    [ "$(checksums "$name")" = "$content" ] || fail "content is missing on $name"
    [ -z "$(on "$name" find /var/lib/pinfold /srv/pinfold/data/ipfs -user root)" ] || fail "$name has files of root"
  done
}

# Leaves on the third machine what steps 1 and 2 of the guide create.
reinstall_third() {
  on third systemctl stop pinfold
  on third find /var/lib/pinfold -mindepth 1 -maxdepth 1 ! -name 'api.*' -exec rm -r {} +
  on third sed -i /^PINFOLD_INVITATION/d /etc/default/pinfold
}

# move MACHINE OLD NEW, with the last numbers of the addresses
move() {
  on "$1" ip address delete "10.0.0.$2/24" dev eth0
  on "$1" ip address add "10.0.0.$3/24" dev eth0
}

allow() {
  local name
  for name in "${machines[@]}"; do
    on "$name" sh -c "sed -i 's/\b10\.0\.0\.$1\b/10.0.0.$2/' /etc/nftables.conf && systemctl restart nftables"
  done
}

system_disk() {
  echo only | on third ctl add -Q --wait --replication 1 --allocations third - > /dev/null
  content=$(checksums first)
  reinstall_third
  sees first "third does not respond" ctl health
  follow "A machine is lost"
}

data_disk() {
  echo only | on first ctl add -Q --wait --replication 2 - > /dev/null
  check_cluster
  on third systemctl stop pinfold
  on third rm -r /srv/pinfold/data/ipfs
  on third systemctl start --no-block pinfold
  sees first "ctl new-disk /srv/pinfold/data/ipfs" ctl health
  follow "Replace a disk"
}

snapshot() {
  local node
  on third sh -c 'systemctl stop pinfold && cp -a /var/lib/pinfold /root/snapshot && systemctl start pinfold'
  echo later | on third ctl add -Q --wait - > /dev/null
  content=$(checksums first)
  node=$(on third grep node_id /var/lib/pinfold/member.json)
  on third sh -c 'systemctl stop pinfold && rm -r /var/lib/pinfold && mv /root/snapshot /var/lib/pinfold'
  on third timeout 120 systemctl start pinfold
  [ "$(on third grep node_id /var/lib/pinfold/member.json)" != "$node" ] || fail "the restored peer has its old node"
}

clone() {
  reinstall_third
  on second sh -c 'systemctl stop pinfold && tar -C /var/lib -c pinfold' | on third tar -C /var/lib -x
  on second systemctl start pinfold
  on third systemctl start --no-block pinfold
  sees third "this is a clone" journalctl -u pinfold
  reinstall_third
  on third find /srv/pinfold/data/ipfs -mindepth 1 -delete
  follow "A machine is lost"
}

approve() {
  on first ctl approve --all && on first ctl --enc json health | jq -e '[.findings[].kind] | index("approval") | not'
}

months_away() {
  on third systemctl stop pinfold
  on first timeout 300 ctl peers rm third
  on first ctl secret rotate
  on third systemctl start --no-block pinfold
  sees third "ctl rejoin --config /var/lib/pinfold" ctl doctor
  follow "A peer returns"
  eventually on third test ! -e /var/lib/pinfold/rejoined
  eventually approve
}

majority() {
  on second systemctl stop pinfold
  on third systemctl stop pinfold
  sees first "$(grep -m 1 '^systemctl stop pinfold && consensus-svc state recover' "$runbook")" ctl doctor
  if on first consensus-svc state recover --force; then fail "a script has replaced a state that it has not named"; fi
  follow "Continue after the majority is lost"
  follow "A peer returns"
  on second ctl rejoin --config /var/lib/pinfold --force "$(on first ctl --enc json peers invite | jq -r .invitation)"
  eventually on second test ! -e /var/lib/pinfold/rejoined
  on first ctl approve --all
}

# The private address is gone for a while, and the default route leads through a public network.
address_lapses() {
  on third sh -c 'ip link add public type veth peer name router && ip link set public up && ip link set router up'
  on third sh -c 'ip address add 198.51.100.3/24 dev public && ip route add default via 198.51.100.1'
  on third ip address delete 10.0.0.3/24 dev eth0
  sleep 10
  on third ip address add 10.0.0.3/24 dev eth0
  on third grep -q '"10.0.0.3"' /var/lib/pinfold/member.json || fail "the peer has taken its public address"
  on third ip link delete public
}

one_address() {
  move third 3 13
  follow "One address changes"
  sees first /ip4/10.0.0.13/tcp/9096 ctl peers ls
}

all_addresses() {
  local name
  # The runbook names 10.0.0.13 as a new address.
  move third 13 23
  allow 13 23
  sees first /ip4/10.0.0.23/tcp/9096 ctl peers ls
  for name in "${machines[@]}"; do on "$name" systemctl stop pinfold; done
  move first 1 21
  move second 2 12
  move third 23 13
  allow 1 21
  allow 2 12
  allow 23 13
  for name in "${machines[@]}"; do on "$name" systemctl start --no-block pinfold; done
  for name in "${machines[@]}"; do sees "$name" "ctl peers connect" ctl doctor; done
  follow "All addresses change"
}

closed_port_and_nat() {
  reinstall_third
  on third nft 'add table inet test; add chain inet test input { type filter hook input priority -1; }'
  on third nft 'add rule inet test input iif != lo tcp dport { 9096, 9098, 9099 } drop'
  on third tee -a /etc/default/pinfold > /dev/null <<< "PINFOLD_INVITATION=$(on first ctl --enc json peers invite --replace third | jq -r .invitation)"
  on third systemctl start --no-block pinfold
  sees third "Behind NAT, forward" systemctl status --full pinfold
  on third nft 'flush chain inet test input; add rule inet test input iif != lo tcp dport 9099 drop'
  sees third "cannot connect to this peer's ipfs-connector at 10.0.0.13:9099" systemctl status --full pinfold
  on third nft 'delete table inet test'
}

full_disk() { follow "A disk is full"; }

password() {
  follow "A password is forgotten" "another horse"
  on first ctl --basic-auth "alice:another horse" user ls > /dev/null
  sees first 'root+local' journalctl -u pinfold
}

files_of_root() {
  on third chown root: /var/lib/pinfold/service.json
  follow "Files belong to root"
}

mount_new_disk() { on third mount --mkdir -t tmpfs -o mode=755 tmpfs "/srv/pinfold/$1"; }
has_disk() { on third ctl disks ls --local | grep -E "/srv/pinfold/$1/ipfs +$2"; }
sees_disk() { eventually has_disk "$@" || { on third ctl disks ls || true; fail "the disk $1 is not $2"; }; }

# Adds a pin with $1 copies, one of them on the third machine. Small blocks would be stored in the index.
add_to_third() {
  head -c 600000 /dev/urandom | on third ctl add -Q --wait --replication "$1" --allocations third - > /dev/null
  content=$(checksums first)
}

second_disk() {
  mount_new_disk disk2
  follow "Add a disk"
  sees_disk disk2 working
  add_to_third 1
  [ -n "$(on third find /srv/pinfold/disk2/ipfs/packs -type f)" ] || fail "the new disk gets no content"
}

# The index is lost with the system disk, and the second disk has the only copy of a pin.
system_disk_of_several() {
  reinstall_third
  on third sed -i 's|--data /srv/pinfold/data/ipfs|& --data /srv/pinfold/disk2/ipfs|' /etc/default/pinfold
  on third chown -R root: /srv/pinfold/data/ipfs /srv/pinfold/disk2/ipfs
  sees first "third does not respond" ctl health
  follow "A machine is lost"
  sees_disk data working
  sees_disk disk2 working
}

# The first disk dies, and a new one takes its place.
one_of_several_disks() {
  on third ctl pin ls | cut -d ' ' -f 1 | on third xargs -n 1 ctl pin add --wait --replication 2 > /dev/null
  on third mv /srv/pinfold/data /srv/pinfold/dead
  on third mkdir /srv/pinfold/data
  sees first /srv/pinfold/data/ipfs ctl health
  add_to_third 1
  [ -z "$(on third ls -A /srv/pinfold/data)" ] || fail "the peer writes to an empty mount point"
  on third rm -r /srv/pinfold/dead
  mount_new_disk data
  follow "Replace a disk"
  sees_disk data working
}

# A working disk with the only copy of a pin is removed, and then a dead disk.
removed_disk() {
  follow "Remove one of several disks"
  on third umount /srv/pinfold/disk2
  check_cluster
  mount_new_disk disk2
  follow "Add a disk"
  add_to_third 2
  on third umount --lazy /srv/pinfold/disk2
  sees_disk disk2 absent
  follow "Remove one of several disks"
}

second_peer() {
  follow "Run a second peer"
  on first ctl --enc json health | jq -e '[.survival.peers[] | .voter] | sort == [false, true, true, true]' > /dev/null
}

go_through_events() {
  local event events=(system_disk)
  if [ "${PINFOLD_CHAOS:-}" = all ]; then
    events+=(data_disk snapshot clone months_away majority address_lapses one_address all_addresses closed_port_and_nat
      full_disk password files_of_root second_disk system_disk_of_several one_of_several_disks removed_disk second_peer)
  fi
  if [ -n "${PINFOLD_EVENTS:-}" ]; then read -ra events <<< "$PINFOLD_EVENTS"; fi
  for event in "${events[@]}"; do
    say "event: $event"
    "$event"
    check_cluster
  done
}

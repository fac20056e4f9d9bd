#!/usr/bin/env bash
# Runs the Ansible role on three machines: a new cluster, restarts, and the start of a stopped cluster.
# shellcheck source=lib.sh
source "$(dirname "$0")/lib.sh"
need ansible-playbook strip
# shellcheck source=machines.sh
source "$(dirname "$0")/machines.sh"
trap 'say "line $LINENO fails"; tail -n 60 "$work/play" | cut -c -2000' ERR

start_machines
strip_programs "$work/programs"
# The default route of this machine leads to another network than that of the inventory.
on first sh -c 'ip address add 10.9.0.1/24 dev eth0 && ip route add default via 10.9.0.2'
# The machines have no SSH server. The last two arguments are the host and the command.
install /dev/stdin "$work/ssh" <<END
#!/usr/bin/env bash
$(declare -p work machines; declare -f on)
host=\${*: -2:1}
on "\${machines[\${host: -1} - 1]}" sh -c "\${*: -1}"
END
export ANSIBLE_SSH_EXECUTABLE=$work/ssh ANSIBLE_SSH_TRANSFER_METHOD=piped ANSIBLE_SSH_USETTY=false
export ANSIBLE_PIPELINING=true ANSIBLE_GATHERING=explicit ANSIBLE_PYTHON_INTERPRETER=/usr/bin/python3 LC_ALL=C.UTF-8

secret=$(printf 'ab%.0s' $(seq 32))
sed "s|../../target/release|$work/programs|; s|secret: \"\"|secret: $secret|" deploy/ansible/inventory.example.yml \
  > "$work/inventory.yml"
play() {
  ansible-playbook -i "$work/inventory.yml" deploy/ansible/site.yml -e ansible_become=false -e pinfold_ready_seconds=200 \
    "$@" > "$work/play" 2>&1 < /dev/null
}
change_a_setting() { echo "      CHANGE_$1: a" >> "$work/inventory.yml"; }
main_process() { on "$1" systemctl show -P MainPID pinfold; }

mount_disk() { on "$1" mount --mkdir -t tmpfs -o mode=755 tmpfs "/srv/pinfold/$2"; }
has_disk() { on "$1" ctl disks ls --local | grep -E "/srv/pinfold/$2" > /dev/null; }

say "a new cluster"
for disk in a b ssd; do mount_disk first "$disk"; done
sed -i -E 's/#(pinfold_(disks|index):)/\1/' "$work/inventory.yml"
play -vvv
for disk in 'a/ipfs +working' 'b/ipfs +working' 'ssd/index +index'; do has_disk first "$disk"; done
if grep -q "$secret" "$work/play" || on first journalctl | grep "$secret"; then fail "the secret is shown"; fi
on first journalctl -u pinfold | grep 'consensus-svc *10.0.0.1:9096' > /dev/null
eventually on first ctl health --check
cid=$(echo kept | on first ctl add -Q --wait -)

say "no restart while another peer is down"
on third systemctl stop pinfold
notices() { ! on first ctl health --check; }
eventually notices
before=$(main_process first)
change_a_setting 1
if play; then false; fi
grep 'The peer was not restarted' "$work/play" > /dev/null
grep -A 2 'Say what the restart' "$work/play"
[ "$(main_process first)" = "$before" ]

say "the next run restarts one peer after the other"
on third systemctl start pinfold
play
[ "$(main_process first)" != "$before" ]
[ "$(grep -c '"msg": "All content would stay readable, and changes would go on' "$work/play")" = 3 ]

say "a cluster that is fully stopped, with a new disk and an unmounted one on the first host"
for name in "${machines[@]}"; do on "$name" systemctl stop pinfold; done
change_a_setting 2
mount_disk first c
on first umount /srv/pinfold/b
sed -i 's|/srv/pinfold/b/ipfs|&, /srv/pinfold/c/ipfs|' "$work/inventory.yml"
play
has_disk first 'c/ipfs +working'
[ -z "$(on first ls -A /srv/pinfold/b)" ]
for name in "${machines[@]}"; do on "$name" systemctl is-active --quiet pinfold; done
[ "$(on third ctl cat "$cid")" = kept ]
say "ok"

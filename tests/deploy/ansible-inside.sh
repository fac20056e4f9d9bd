#!/usr/bin/env bash
# The part of ansible.sh that runs in a container with its own systemd (see boot.sh).
source "$(dirname "$0")/lib.sh"
set -x
trap 'journalctl --no-pager | tail -n 40' ERR

cat > /tmp/inventory.yml <<EOF
pinfold:
  hosts:
    peer0: {ansible_host: 127.0.0.1, ansible_connection: local, ansible_become: false}
  vars:
    pinfold_programs: /opt/pinfold
    pinfold_secret: $(printf 'ab%.0s' $(seq 32))
    pinfold_new_peer: --ipfs embedded --zone room-a --data /srv/pinfold/data/ipfs
    pinfold_folders: [/srv/pinfold/data/ipfs, /srv/pinfold/backup/cluster]
    pinfold_environment:
      CLUSTER_PEERNAME: peer0
      CLUSTER_BACKUP_TARGETKEEPWEEKLY: 1
    pinfold_host_environment:
      CLUSTER_BACKUP_TARGET: /srv/pinfold/backup/cluster
      CLUSTER_BACKUP_TARGETKEEPWEEKLY: 4
EOF
# Pipelining saves several processes for each task, and the role uses no facts about the host.
export ANSIBLE_PIPELINING=true ANSIBLE_GATHERING=explicit
play() { ansible-playbook -i /tmp/inventory.yml deploy/ansible/site.yml "$@" | tee /tmp/play; }

play
/usr/local/bin/ctl health ready
/usr/local/bin/ctl id | grep peer0
/usr/local/bin/ctl peers ls | grep room-a
[ -e /srv/pinfold/data/ipfs/store.db ]
grep -x CLUSTER_BACKUP_TARGETKEEPWEEKLY=4 /etc/default/pinfold
/usr/local/bin/ctl add --wait --wait-timeout 60s README.md
/usr/local/bin/ctl workers start content-backups
eventually /usr/local/bin/ctl backup verify /srv/pinfold/backup/cluster
play --check | grep 'failed=0'
grep 'changed=0' /tmp/play
play | grep 'failed=0'
grep 'changed=0' /tmp/play

# A newly listed disk is refused until it is mounted. The disk that the peer already has need not be mounted.
mkdir /srv/pinfold/b
echo '    pinfold_disks: [/srv/pinfold/data/ipfs, /srv/pinfold/b/ipfs]' >> /tmp/inventory.yml
if play; then exit 1; fi
grep '/srv/pinfold/b is not a mountpoint' /tmp/play
[ -z "$(ls -A /srv/pinfold/b)" ]
mount -t tmpfs -o mode=755 tmpfs /srv/pinfold/b

# A new setting restarts the peer. Options for new peers do not change it.
sed -i 's/--ipfs embedded/--ipfs kubo/' /tmp/inventory.yml
sed -i 's/CLUSTER_PEERNAME: peer0/CLUSTER_PEERNAME: renamed/' /tmp/inventory.yml
play
grep 'changed=4' /tmp/play
/usr/local/bin/ctl disks ls | grep -E '/srv/pinfold/b/ipfs +working'
/usr/local/bin/ctl id | grep renamed
/usr/local/bin/ctl --config /var/lib/pinfold config show | grep '^ipfs.backend = "embedded"'

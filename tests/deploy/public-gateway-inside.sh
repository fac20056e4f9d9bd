#!/usr/bin/env bash
# The part of public-gateway.sh that runs in a container with its own systemd (see boot.sh).
source "$(dirname "$0")/lib.sh"
set -x
trap 'journalctl --no-pager | tail -n 60; cat /tmp/pebble.log' ERR

# The machine has a public address. Visitors and the certificate authority are in another network namespace.
peer=198.51.100.1 internet=198.51.100.2
unshare --net sleep infinity &
outside=$!
has_own_network() { [ "$(readlink /proc/$outside/ns/net)" != "$(readlink /proc/self/ns/net)" ]; }
eventually has_own_network
ip link add public type veth peer name eth0 netns $outside
ip addr add $peer/24 dev public
ip link set public up
on_internet() { nsenter --net --target $outside "$@"; }
on_internet ip addr add $internet/24 dev eth0
on_internet ip link set eth0 up
on_internet ip link set lo up
echo "$peer gateway.example.com www.example.com" >> /etc/hosts

# The test server of Let's Encrypt. Like the real one, it connects to port 443 of the peer.
openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=ca -addext "subjectAltName=IP:$internet" \
  -addext basicConstraints=critical,CA:FALSE -keyout /tmp/ca.key -out /etc/ssl/ca.pem
cat > /tmp/pebble.json <<END
{"pebble": {"listenAddress": "$internet:14000", "managementListenAddress": "$internet:15000", "httpPort": 80,
  "tlsPort": 443, "certificate": "/etc/ssl/ca.pem", "privateKey": "/tmp/ca.key"}}
END
PEBBLE_VA_NOSLEEP=1 on_internet pebble -config /tmp/pebble.json > /tmp/pebble.log &
get_root() { on_internet curl -sS --cacert /etc/ssl/ca.pem -o /tmp/root.pem "https://$internet:15000/roots/0"; }
eventually get_root

ctl install systemd
systemd-sysusers
: > /etc/nftables.conf
cat > /etc/default/pinfold <<END
CLUSTER_IPFS_BACKEND=embedded
CLUSTER_TLS_ACMEDIRECTORY=https://$internet:14000/dir
CLUSTER_TLS_ACMECAFILE=/etc/ssl/ca.pem
END
systemctl enable --now pinfold

# Runs the commands of a guide. <cid> stands for the CID of the site.
run_guide() {
  awk '/^ *```sh/ { inside = 1; next } /^ *```/ { inside = 0 } inside' "$1" | sed "s/<cid>/$cid/" > /tmp/commands
  [ -s /tmp/commands ]
  (cd /tmp && bash -eux /tmp/commands)
}
visit() { on_internet curl -sS --fail-with-body --cacert /tmp/root.pem "$@"; }

mkdir /tmp/dist
echo 'Hello, visitor' > /tmp/dist/index.html
echo '/old /index.html 200' > /tmp/dist/_redirects
cid=$(ctl add -Q -r /tmp/dist)
run_guide docs/guides/public-gateway.md
eventually visit "https://gateway.example.com/ipfs/$cid/"
visit "https://gateway.example.com/ipfs/$cid/" | grep 'Hello, visitor'
visit --head "http://gateway.example.com/ipfs/$cid/" | grep -i "^location: https://gateway.example.com/ipfs/$cid/"

# The guide publishes a second version, goes back to this one, and then promotes a preview of the second.
ctl publish blog /tmp/dist
echo 'A mistake' > /tmp/dist/index.html
run_guide docs/guides/website.md
eventually visit https://www.example.com/
visit https://www.example.com/old | grep 'A mistake'
ctl name rollback blog
is_first_version() { visit https://www.example.com/old | grep 'Hello, visitor'; }
eventually is_first_version

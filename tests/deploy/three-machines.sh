#!/usr/bin/env bash
# Runs the commands of docs/guides/three-machines.md, and checks the cluster that they create.
source "$(dirname "$0")/lib.sh"
need nft openssl
source "$(dirname "$0")/machines.sh"

prepare() {
  if [ "$1" = client ]; then
    # The guide describes this step in words, and has no command for it.
    on first cat /var/lib/pinfold/api.crt > "$work/client/api.crt"
  else
    on "$1" bash -c 'ln -s /opt/pinfold/{ctl,consensus-svc,monitor-svc,ipfs-connector,api-gateway} /usr/local/bin/'
  fi
}

password='correct horse'
PATH=$(realpath "$programs"):$PATH
run_guide docs/guides/three-machines.md "$password"

say "checking the result"
export PINFOLD_HOST=10.0.0.1:9094 PINFOLD_CA_CERT=$work/client/api.crt CLUSTER_CREDENTIALS="alice:$password"
is_complete() { [ "$(ctl peers ls | grep -c 'Sees 2 other peers')" = 3 ]; }
eventually is_complete || fail "the three peers do not form a cluster"
has_two_copies() { [ "$(ctl status | grep -c ' PINNED ')" = 2 ]; }
eventually has_two_copies || fail "the file is not on two machines"
[ "$(wc -l < "$work/client/pinset.jsonl")" = 1 ] || fail "the export lacks the pin"
[[ $(ctl backup ls) == *manual* ]] || fail "there is no backup"
# The firewall does not answer, so each attempt takes two seconds. They all run at the same time.
reached=$(for port in 9096 9098 9099; do
  timeout 2 bash -c "exec 3<>/dev/tcp/10.0.0.1/$port && echo $port" 2>/dev/null &
done)
[ -z "$reached" ] || fail "strangers reach these ports: $reached"
say "ok"

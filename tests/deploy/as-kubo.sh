#!/usr/bin/env bash
# Runs the service of deploy/compose.as-kubo.yml without a container, on a network with no way out. Checks it as Kubo's
# image checks itself, and then runs the programs of applications.py on it.
# shellcheck source=lib.sh
source "$(dirname "$0")/lib.sh"
need curl docker-compose git git-remote-ipfs ip ipfs jq unshare
[ "$(id -u)" = 0 ] || skip "root"
if [ "${1:-}" != --inside ]; then
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  python=$(dirname "$(realpath "$(command -v git-remote-ipfs)")")
  # All processes end with the namespace.
  env -i PATH="$python:$programs:$PATH" HOME="$work" TMPDIR="$work" \
    unshare --net --mount --pid --fork --kill-child --mount-proc tests/deploy/as-kubo.sh --inside
  exit
fi

trap '[ $? = 0 ] || tail -n 20 "$HOME"/*.log' EXIT
ip link set lo up
ip address add 10.0.0.1/32 dev lo
printf '127.0.0.1 localhost\n10.0.0.1 ipfs\n' > "$HOME/hosts"
mount --bind "$HOME/hosts" /etc/hosts

say "starting a Kubo for the foreign content"
export IPFS_TELEMETRY=off IPFS_CLUSTER_PATH=$HOME/peer
ipfs init --profile test > /dev/null
ipfs config Routing.Type none
ipfs config Addresses.API /ip4/127.0.0.1/tcp/5002
ipfs daemon > "$HOME/kubo.log" 2>&1 &
eventually grep -q 'Daemon is ready' "$HOME/kubo.log"

say "starting the service"
service=$(docker-compose -f deploy/compose.as-kubo.yml config --format json | jq .services.ipfs)
mapfile -t environment < <(jq -r '.environment | to_entries[] | "\(.key)=\(.value)"' <<< "$service")
mapfile -t health_check < <(jq -r '.healthcheck.test[1:][]' <<< "$service")
mapfile -t command < <(sed -n '/^CMD /,$ { s/^CMD //; s/\\$//; p }' Dockerfile | tr -d '\n' | jq -r '.[]')
# applications.py runs this router.
env "${environment[@]}" CLUSTER_IPFS_ROUTERS=http://127.0.0.1:7000 CLUSTER_IPFS_ALLOWPRIVATEPROVIDERS=true \
  CLUSTER_EMBEDDED_BOOTSTRAP= "${command[@]}" > "$HOME/peer.log" 2>&1 &
eventually "${health_check[@]}"
ipfs --api=/ip4/127.0.0.1/tcp/5001 dag stat /ipfs/QmUNLLsPACCz1vLxQVkXqqLX5R1X345qqfHbsf67hvA3Nn > /dev/null
[ "$(curl --silent --fail -X POST http://ipfs:5001/api/v0/diag/healthy)" = '"ok"' ] || fail "diag/healthy fails"

python -B tests/deploy/applications.py --verbose
say "ok"

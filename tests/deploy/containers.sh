#!/usr/bin/env bash
# Follows docs/guides/containers.md: runs a peer on each of two machines, first with Kubo (deploy/compose.peer.yml), and
# then with an embedded node (deploy/compose.embedded.yml). Each machine has its own Docker and its own network.
# guarantees: B2, B3
source "$(dirname "$0")/lib.sh"
command -v dockerd >/dev/null || skip "a Docker engine"
need curl docker docker-compose buildah mmdebstrap strip unshare nsenter ip ipfs
[ "$(id -u)" = 0 ] || skip "root"
if [ "${1:-}" != --inside ]; then
  # Create the image now, because the machines of this test cannot reach the package mirror that it needs.
  export WORK
  WORK=$(mktemp -d)
  trap 'rm -rf "$WORK"' EXIT
  say "creating the image"
  strip_programs "$WORK/programs"
  deploy/packages/image.sh "$WORK/programs" latest "docker-archive:$WORK/pinfold.tar"
  unshare --net --mount "$0" --inside
  exit
fi

work=$WORK
daemons=()
clean() {
  status=$?
  for machine in first second; do
    [ -S "$work/$machine.sock" ] || continue
    if [ "$status" != 0 ]; then
      on "$machine" docker ps -qa | xargs -r -n1 docker -H "unix://$work/$machine.sock" logs --tail 8
    fi
    on "$machine" docker ps -qa | xargs -r docker -H "unix://$work/$machine.sock" rm -f >/dev/null 2>&1
  done
  for pid in "$work"/*.pid; do
    if [ -s "$pid" ]; then kill "$(cat "$pid")" 2>/dev/null || true; fi
  done
  wait
  umount "$work"/*/data 2>/dev/null || true
}
trap clean EXIT

# Runs a command on a machine.
on() {
  local machine=$1
  shift
  DOCKER_HOST=unix://$work/$machine.sock nsenter --net="/run/netns/$machine" "$@"
}

mkdir "$work/kubo"
# Build an image that works like the official one of Kubo, which cannot be downloaded here.
cp "$(command -v ipfs)" "$work/kubo/"
cat > "$work/kubo/start" <<'END'
#!/bin/sh
set -e
if [ ! -e "$IPFS_PATH/config" ]; then
  ipfs init ${IPFS_PROFILE:+"--profile=$IPFS_PROFILE"}
  ipfs config Addresses.API /ip4/0.0.0.0/tcp/5001
  ipfs config Addresses.Gateway /ip4/0.0.0.0/tcp/8080
  ipfs config profile apply autoconf-off
  ipfs config --json Bootstrap '[]'
  ipfs config Routing.Type none
fi
for script in /container-init.d/*.sh; do [ ! -e "$script" ] || "$script"; done
exec ipfs daemon
END
chmod 755 "$work/kubo/start"
cat > "$work/kubo/Dockerfile" <<'END'
FROM pinfold
USER root
COPY ipfs start /usr/local/bin/
ENV IPFS_PATH=/data/ipfs
VOLUME /data/ipfs
CMD ["start"]
END

mount -t tmpfs tmpfs /run/netns 2>/dev/null || { mkdir -p /run/netns && mount -t tmpfs tmpfs /run/netns; }
ip link set lo up
ip link add machines type bridge
ip link set machines up
number=0
for machine in first second; do
  number=$((number + 1))
  ip netns add "$machine"
  ip link add "$machine" type veth peer name eth0 netns "$machine"
  ip link set "$machine" master machines up
  ip -n "$machine" link set lo up
  ip -n "$machine" address add "10.0.0.$number/24" dev eth0
  ip -n "$machine" link set eth0 up
  folder=$work/$machine
  on "$machine" dockerd --data-root "$folder/data" --exec-root "$folder/run" --pidfile "$folder.pid" \
    --host "unix://$folder.sock" > "$folder.log" 2>&1 &
  daemons+=($!)
  is_up() { on "$machine" docker info || ! kill -0 "${daemons[-1]}"; }
  eventually is_up
  on "$machine" docker info >/dev/null 2>&1 || { tail -n 3 "$folder.log"; skip "a Docker engine"; }
  on "$machine" docker load --quiet --input "$work/pinfold.tar" >/dev/null
  printf 'FROM pinfold\nENV CLUSTER_IPFS_ROUTERS="" CLUSTER_EMBEDDED_BOOTSTRAP=""\n' \
    | on "$machine" docker build --quiet --tag pinfold - >/dev/null
  on "$machine" docker build --quiet --tag kubo "$work/kubo" >/dev/null
done
rm "$work/pinfold.tar"
export KUBO_IMAGE=kubo

compose() { on "$1" docker-compose --env-file "$work/$1.env" -f "$compose_file" "${@:2}"; }
inside() { compose "$1" exec -T pinfold "${@:2}"; }
is_complete() { [ "$(inside second ctl peers ls | grep -c 'Sees 1 other peers')" = 2 ]; }

start_cluster() {
  say "running $compose_file on each of two machines"
  printf 'PEERNAME=first\nANNOUNCE=/ip4/10.0.0.1/tcp/9096\n' > "$work/first.env"
  compose first up -d --no-build
  eventually inside first ctl health ready
  printf 'PEERNAME=second\nANNOUNCE=/ip4/10.0.0.2/tcp/9096\n' > "$work/second.env"
  echo "INVITATION=$(inside first ctl peers invite | grep -o 'pinfold-invite-.*')" >> "$work/second.env"
  compose second up -d --no-build
  eventually inside second ctl health ready
  eventually is_complete || fail "the two peers do not form a cluster"
}

recreate_container() {
  local id
  say "starting a container again with the same volume"
  id=$(inside second ctl id | head -n 1)
  sed -i /INVITATION/d "$work/second.env"
  compose second down
  compose second up -d --no-build
  eventually inside second ctl health ready
  [ "$(inside second ctl id | head -n 1)" = "$id" ] || fail "the peer has a new identity"
}

compose_file=deploy/compose.peer.yml
start_cluster

say "pinning a file that only the first Kubo daemon has"
head -c 1000000 /dev/urandom > "$work/file"
cid=$(on first docker exec -i "$(compose first ps -q kubo)" ipfs add -Q --pin=false < "$work/file")
inside first ctl pin add --wait --wait-timeout 120s "$cid"
[ "$(inside first ctl status "$cid" | grep -c ' PINNED ')" = 2 ] \
  || fail "the second Kubo daemon does not get the file from the first one"
cmp "$work/file" <(on second curl --silent --fail "http://127.0.0.1:8080/ipfs/$cid") \
  || fail "the Kubo gateway of the second machine does not serve the file"

recreate_container
compose first down -v
compose second down -v

compose_file=deploy/compose.embedded.yml
export NETWORK=off
start_cluster

say "uploading a file, and reading it without the machine that took the upload"
cid=$(on first "$work/programs/ctl" --host 127.0.0.1 add -Q --wait --wait-timeout 120s "$work/file")
recreate_container
compose first down -v
cmp "$work/file" <(on second curl --silent --fail "http://127.0.0.1:8080/ipfs/$cid") \
  || fail "the second machine does not serve the file"
say "ok"

#!/usr/bin/env bash
# Tests docker-compose.yml: builds the image, starts the cluster, adds a file and reads its status. Pulls nothing from a
# registry: debootstrap creates the base image. Skips the test if Docker is missing. Removes everything it started.
#
# The image gets the programs in target/debug. With COMPILE=1, the Dockerfile compiles them, as it does for users; the
# Rust toolchain of this machine is then copied into the build image.
# guarantees: B2, B3
set -euo pipefail
cd "$(dirname "$0")/.."

skip() {
  echo "compose: skipped, because this machine lacks: $1"
  [ -n "${PINFOLD_SKIPPED:-}" ] || exit 77
  echo "$1" >> "$PINFOLD_SKIPPED"
  exit 0
}

docker info >/dev/null 2>&1 || command -v dockerd >/dev/null || skip "a Docker engine"
for program in docker docker-compose debootstrap; do
  command -v "$program" >/dev/null || skip "$program"
done
[ "$(id -u)" = 0 ] || skip "root"
[ -x target/debug/ctl ] || { echo "compose: target/debug/ctl is missing, run make build first" >&2; exit 1; }

work=$(mktemp -d)
project=pinfoldtest$$
# These ports are above those of the test clusters, and below those that Linux chooses for outgoing connections.
port=$((31200 + RANDOM % 1500))
gateway=$((port + 1))
# The C compiler and make are needed only by the build image, which is based on this one.
packages=gcc,libc6-dev,make
export BUILD_IMAGE=pinfold-test-build RUNTIME_IMAGE=pinfold-test-base:${packages//,/-}
export PROFILE=dev CARGO_FLAGS=--offline PINFOLD_PORT=$port PINFOLD_GATEWAY_PORT=$gateway
export DOCKER_BUILDKIT=0 COMPOSE_DOCKER_CLI_BUILD=0
daemon=
container=

compose() { docker-compose -p "$project" "$@"; }

finish() {
  status=$?
  if [ "$status" != 0 ]; then compose logs --tail=20 2>/dev/null | tail -n 120 || true; fi
  if [ -n "$container" ]; then docker rm -f -v "$container" >/dev/null 2>&1 || true; fi
  compose down -v --remove-orphans >/dev/null 2>&1 || true
  docker rmi -f "$BUILD_IMAGE" pinfold >/dev/null 2>&1 || true
  docker image prune -f --filter label=pinfold.stage=build >/dev/null 2>&1 || true
  if [ -n "$daemon" ]; then kill "$daemon" 2>/dev/null || true; wait "$daemon" 2>/dev/null || true; fi
  rm -rf "$work"
  exit "$status"
}
trap finish EXIT
trap 'echo "compose: failed at line $LINENO"' ERR

if ! docker info >/dev/null 2>&1; then
  dockerd >"$work/dockerd.log" 2>&1 &
  daemon=$!
  for _ in $(seq 60); do docker info >/dev/null 2>&1 && break; sleep 1; done
  docker info >/dev/null 2>&1 || skip "a Docker engine"
fi

if ! docker image inspect "$RUNTIME_IMAGE" >/dev/null 2>&1; then
  echo "compose: creating a base image with debootstrap"
  # Use the Debian mirror of this machine, if it has one.
  mirror=$(apt-get indextargets --format '$(SITE)' 'Label: Debian' 2>/dev/null | head -n 1 || true)
  debootstrap --variant=minbase --include="$packages" bookworm "$work/base" ${mirror:+"$mirror"} \
    >"$work/debootstrap.log" 2>&1 \
    || { tail -n 5 "$work/debootstrap.log"; skip "access to the packages of Debian"; }
  tar -C "$work/base" -c . | docker import - "$RUNTIME_IMAGE" >/dev/null
  rm -rf "$work/base"
fi

if [ -n "${COMPILE:-}" ]; then
  echo "compose: creating a build image with the Rust toolchain of this machine"
  sysroot=$(rustc --print sysroot)
  mkdir -p "$work/build/files/rust" "$work/build/files/cargo/registry"
  tar -C "$sysroot" -c --exclude=./share . | tar -C "$work/build/files/rust" -x
  if [ ! -x "$work/build/files/rust/bin/cargo" ]; then cp "$(command -v cargo)" "$work/build/files/rust/bin/"; fi
  # Download all dependencies now, because the build in the container runs offline.
  cargo fetch --locked >"$work/fetch.log" 2>&1 || { tail -n 3 "$work/fetch.log"; exit 1; }
  # Leave out registry/src, which is the largest part: Cargo unpacks the downloaded crates again.
  cp -r "${CARGO_HOME:-$HOME/.cargo}/registry"/{cache,index} "$work/build/files/cargo/registry/"
  # There is only one COPY, because some storage drivers of Docker duplicate the whole image in each step.
  cat > "$work/build/Dockerfile" <<'INNER'
ARG BASE
FROM ${BASE}
COPY files /
ENV PATH=/rust/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin CARGO_HOME=/cargo
INNER
  docker build -q --build-arg BASE="$RUNTIME_IMAGE" -t "$BUILD_IMAGE" "$work/build" >/dev/null
  rm -rf "$work/build"

  echo "compose: building the image"
  docker build -q --build-arg BUILD_IMAGE="$BUILD_IMAGE" --build-arg RUNTIME_IMAGE="$RUNTIME_IMAGE" \
    --build-arg PROFILE="$PROFILE" --build-arg CARGO_FLAGS="$CARGO_FLAGS" -t pinfold . >"$work/build.log" 2>&1 \
    || { tail -n 40 "$work/build.log"; exit 1; }
else
  echo "compose: building the image from the programs in target/debug"
  mkdir -p "$work/image/programs"
  cp target/debug/{ctl,consensus-svc,monitor-svc,ipfs-connector,api-gateway} "$work/image/programs/"
  # A stage with these programs replaces the one that compiles them.
  {
    printf 'ARG RUNTIME_IMAGE\nFROM scratch AS build\nLABEL pinfold.stage=build\nCOPY programs /programs\n'
    sed -n '/^FROM ${RUNTIME_IMAGE}/,$p' Dockerfile
  } > "$work/image/Dockerfile"
  docker build -q --build-arg RUNTIME_IMAGE="$RUNTIME_IMAGE" -t pinfold "$work/image" >"$work/build.log" 2>&1 \
    || { tail -n 40 "$work/build.log"; exit 1; }
  if ! docker run --rm pinfold ctl --version >"$work/version.log" 2>&1; then
    grep -q GLIBC "$work/version.log" || { cat "$work/version.log"; exit 1; }
    skip "a glibc as old as that of the image; use COMPILE=1"
  fi
fi

# The peers of this test must not contact the public IPFS network.
printf 'FROM pinfold\nENV CLUSTER_EMBEDDED_NETWORK=off CLUSTER_IPFS_ROUTERS="" CLUSTER_EMBEDDED_BOOTSTRAP=""\n' \
  | docker build -q -t pinfold - >/dev/null

echo "compose: starting the cluster"
compose up -d >"$work/up.log" 2>&1 || { tail -n 40 "$work/up.log"; exit 1; }
healthy=
for _ in $(seq 180); do
  healthy=$(docker ps -q --filter "label=com.docker.compose.project=$project" --filter health=healthy | wc -l)
  [ "$healthy" = 3 ] && break
  sleep 1
done
[ "$healthy" = 3 ] || { echo "compose: only $healthy of 3 gateways became healthy"; exit 1; }

echo "compose: adding a file, reading its status and its content"
head -c 1000000 /dev/zero > "$work/zeros"
target/debug/ctl --host "127.0.0.1:$port" add --wait --wait-timeout 60s -Q "$work/zeros" > "$work/cid"
cid=$(cat "$work/cid")
status=$(target/debug/ctl --host "127.0.0.1:$port" status "$cid")
echo "$status"
[ "$(grep -c ': PINNED' <<<"$status")" = 2 ]
[ "$(grep -c ': REMOTE' <<<"$status")" = 1 ]
[ "$(target/debug/ctl --host "127.0.0.1:$port" --enc json peers ls | grep -c '"peername"')" = 3 ]
exec 3<>"/dev/tcp/127.0.0.1/$port"
printf 'GET /pins/%s HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n' "$cid" >&3
timeout 60 grep -q '"status":"pinned"' <&3
exec 3<>"/dev/tcp/127.0.0.1/$gateway"
# With the host name localhost, the gateway would redirect to <cid>.ipfs.localhost.
printf 'GET /ipfs/%s HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n\r\n' "$cid" >&3
timeout 60 tail -c 1000000 <&3 | cmp - "$work/zeros"

echo "compose: starting again without the volume of the first peer"
compose down >>"$work/up.log" 2>&1
docker volume rm "${project}_peer0" >/dev/null
compose up -d >>"$work/up.log" 2>&1 || { tail -n 40 "$work/up.log"; exit 1; }
is_waiting() { compose logs peer0-consensus 2>&1 | grep -F -- 'ctl peers invite --replace' >/dev/null; }
for _ in $(seq 60); do is_waiting && break; sleep 1; done
is_waiting || { echo "compose: the first peer does not wait for an invitation"; exit 1; }
invite() { compose exec -T peer1-gateway ctl peers invite --replace peer0 | grep -o 'pinfold-invite-.*'; }
for _ in $(seq 60); do invitation=$(invite 2>"$work/invite.log") && break; sleep 1; done
[ -n "$invitation" ] || { cat "$work/invite.log"; exit 1; }
compose exec -T peer0-gateway ctl init --if-missing --join "$invitation"
compose restart peer0-consensus >>"$work/up.log" 2>&1
has_pin() { target/debug/ctl --host "127.0.0.1:$port" pin ls 2>&1 | grep -q "$cid"; }
for _ in $(seq 180); do has_pin && break; sleep 1; done
has_pin || { echo "compose: the first peer has not joined the cluster again"; exit 1; }

echo "compose: starting one container from environment variables and an empty volume"
ANNOUNCE=x compose -f deploy/compose.peer.yml config -q
ANNOUNCE=x compose -f deploy/compose.embedded.yml config -q
compose -f docker-compose.yml -f deploy/compose.kubo.yml config -q
container=$(docker run -d -e CLUSTER_IPFS_BACKEND=embedded \
  -e CLUSTER_SECRET="$(od -An -N32 -tx1 /dev/urandom | tr -d ' \n')" pinfold)
for _ in $(seq 120); do docker exec "$container" ctl health ready >/dev/null 2>&1 && break; sleep 1; done
docker exec "$container" ctl health ready
# Health checks have no credentials. They must also work when there are users.
docker exec -i "$container" ctl user add ann <<<ann-password
docker exec "$container" ctl health ready
echo "compose: ok"

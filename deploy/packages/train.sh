#!/usr/bin/env bash
# Runs typical work on a local cluster, so that `make dist` can record which code is used most. The compiler optimizes
# code that never runs here for size, so everything whose speed matters should be part of this script.
#
# Usage: train.sh <folder with the programs> [<number by which to divide the amount of work>]
set -euo pipefail
PATH=$(realpath "$1"):$PATH
divisor=${2:-1}

# Do not collide with a peer or a local cluster on the default ports, nor with the tests, which use those below 30000.
port_offset=22000
api=http://127.0.0.1:$((9094 + port_offset))
second_api=http://127.0.0.1:$((9104 + port_offset))
pinning_api=http://127.0.0.1:$((9097 + port_offset))
gateway=http://127.0.0.1:$((8080 + port_offset))
unset PINFOLD_TOKEN PINFOLD_CA_CERT "${!CLUSTER_@}"
export PINFOLD_HOST=${api#http://}

work=$(mktemp -d)
cluster=
trap 'stop; rm -rf "$work"' EXIT
cd "$work"
# Progress goes to standard error. The results of the requests are of no interest.
exec >/dev/null

say() { echo "training: $1" >&2; }
scaled() { echo $((($1 + divisor - 1) / divisor)); }

# Repeats a command until it succeeds. Fails after ten minutes, or if the cluster has stopped.
wait_until() {
  for _ in $(seq 2400); do
    if "$@"; then return; fi
    kill -0 "$cluster" 2>/dev/null || break
    sleep 0.25
  done
  cat cluster.log >&2
  say "gave up waiting until $1"
  exit 1
}

peers_are_ready() { grep -qs 'peers ready' cluster.log; }

# `ctl` prints a warning or an error while the search index is behind.
index_is_current() { [ -z "$(ctl pin ls --name none 2>&1 >/dev/null)" ]; }

start() {
  rm -f cluster.log
  ctl up --offline --folder cluster --port-offset "$port_offset" >cluster.log 2>&1 &
  cluster=$!
  wait_until peers_are_ready
}

# A program writes its counts only if it exits normally.
stop() {
  if [ -n "$cluster" ] && kill "$cluster" 2>/dev/null; then wait "$cluster"; fi
  cluster=
}

# Sends requests from this number of clients. curl replaces a range such as [1-9] in a URL with each of its numbers.
request() {
  curl --silent --show-error --no-progress-meter --fail --fail-early --noproxy '*' --max-time 300 \
    --parallel --parallel-immediate --parallel-max "$@"
}

# Prints a range of CIDs for curl. They are identity CIDs, which contain their content: the series and a number.
cids() { printf 'f01550008%02d[%014d-%014d]' "$1" 1 "$(scaled "$2")"; }

start

say "pinning"
request 1 -X POST "$api/pins/$(cids 1 10000)"
request 1 -X POST "$second_api/pins/$(cids 2 2000)?name=single&meta-group=a"
request 64 -X POST "$api/pins/$(cids 3 20000)"
request 64 -X POST "$second_api/pins/$(cids 4 5000)?expire-in=5s"
seq -f 'f0155000805%014.0f batch' "$(scaled 20000)" | ctl pin --from-file -

say "listing and searching"
for path in allocations pins 'pins?local=true' 'pins?filter=queued'; do request 1 "$api/$path"; done
request 16 "$api/pins/$(cids 1 2000)" "$api/allocations/$(cids 1 2000)"
wait_until index_is_current
for query in name=single name-contains=ATC meta-group=a status=pinned; do
  request 1 "$api/search?$query&limit=[$((101 - $(scaled 10)))-100]"
done
request 1 "$api/ui/"{,pins,peers}
ctl pin ls
ctl status

say "adding and reading"
head -c "$(scaled 200)M" /dev/urandom >large
mkdir small
head -c "$(scaled 20000)K" /dev/urandom | split --bytes 4K --numeric-suffixes --suffix-length 4 - small/
file=$(ctl add --quieter --wait --cid-version 1 large)
folder=$(ctl add --quieter --wait --recursive small)
head -c 10M large | request 1 --form file=@- "$api/add?chunker=buzhash"
request 1 "$gateway/ipfs/$file"{,?format=car} "$gateway/ipfs/$folder/"
request 16 "$gateway/ipfs/$folder/[0000-$(($(scaled 5000) - 1))]"
ctl get "$folder" --output copy
ctl cat "$file"
ctl export "$file" --output large.car
ctl add --format car large.car

say "unpinning and moving pins"
request 16 -X DELETE "$api/pins/$(cids 3 5000)"
ctl pin rm --force --filter name=single
ctl peers drain "$(ctl --host "${second_api#http://}" --enc json id | jq -r .id)"

say "users and the Pinning Service API"
echo "a password for training" | ctl user add admin
PINFOLD_TOKEN=$(ctl --basic-auth "admin:a password for training" token create --role admin 2>/dev/null)
export PINFOLD_TOKEN
request 16 --user "admin:a password for training" -X POST "$api/pins/$(cids 6 2000)"
request 16 --oauth2-bearer "$PINFOLD_TOKEN" --header 'Content-Type: application/json' \
  --data "{\"cid\": \"$folder\", \"name\": \"site\"}" "$pinning_api/pins#[1-$(scaled 500)]"
for query in status=queued,pinned 'name=it&match=partial'; do
  request 1 --oauth2-bearer "$PINFOLD_TOKEN" "$pinning_api/pins?$query&limit=[1-$(scaled 100)]"
done

say "importing the pinset, and copying it to new peers"
ctl state export --file pinset.jsonl
stop
consensus-svc --config cluster/peer0 state import --force pinset.jsonl
for peer in 1 2; do consensus-svc --config "cluster/peer$peer" state clean --force; done
start
wait_until index_is_current
stop

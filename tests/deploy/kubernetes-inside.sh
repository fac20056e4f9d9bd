#!/usr/bin/env bash
# The part of kubernetes.sh that runs in a container (see boot.sh). It does what the kubelet does: starts the containers
# of each pod with their variables and volumes, and runs their probes.
source "$(dirname "$0")/lib.sh"
set -x
cp "$1" /manifests.json
trap 'tail -n 40 /pods/*/log' ERR

ip link add pods type bridge
ip address add 10.77.0.1/24 dev pods
ip link set pods up
mkdir -p /blocks /data /disks/{a,b} /first-peer
jq -r 'select(.kind == "Secret") | .data["identity.json"] // empty | gsub("\n"; "") | @base64d' /manifests.json \
  > /identity.json

# Prints the environment variables of a container, one per line.
variables() {
  jq -rs --arg pod "$1" --arg container "$2" '
    def decoded: if .kind == "Secret" then .data |= map_values(gsub("\n"; "") | @base64d) else . end;
    . as $all
    | map(select(.kind == "StatefulSet"))[0].spec.template.spec
    | (.initContainers + .containers)[] | select(.name == $container)
    | ([.envFrom[] | (.configMapRef // .secretRef).name as $name | $all[] | select(.metadata.name == $name)
        | decoded.data | to_entries[]]
      + [.env[] | {key: .name, value: (.value // $pod)}])[]
    | "\(.key)=\(.value | gsub("\\$\\(CLUSTER_PEERNAME\\)"; $pod))"' /manifests.json
}

# Prints the commands that mount the claimed volumes of a container.
mounts() {
  jq -r --arg pod "$1" --arg container "$2" '
    select(.kind == "StatefulSet").spec | [.volumeClaimTemplates[].metadata.name] as $claims
    | .template.spec | (.initContainers + .containers)[] | select(.name == $container)
    | .volumeMounts[] | select(.name | IN($claims[])) | "mount --bind /pods/\($pod)/\(.name) \(.mountPath)"' /manifests.json
}

# Runs a command in a container: in_container POD CONTAINER COMMAND …
in_container() {
  local pod=$1 container=$2 text
  shift 2
  text=$(variables "$pod" "$container")
  readarray -t environment <<< "$text"
  # shellcheck disable=SC2016
  ip netns exec "$pod" unshare --mount sh -c "$(mounts "$pod" "$container")"'
      mount --bind /identity.json /first-peer/identity.json
      exec setpriv --reuid 1000 --regid 1000 --clear-groups "$@"' \
    "$pod" env -i PATH="$PATH" HOME=/tmp IPFS_CLUSTER_PATH=/data CLUSTER_IPFS_ROUTERS= CLUSTER_EMBEDDED_BOOTSTRAP= \
    "${environment[@]}" "$@"
}

command_of() {
  jq -r --arg container "$1" "select(.kind == \"StatefulSet\").spec.template.spec
    | (.initContainers + .containers)[] | select(.name == \$container) | $2 | @sh" /manifests.json
}

touch /first-peer/identity.json
eval "init=($(command_of init .command))"
eval "run=($(command_of pinfold .command))"
eval "probe=($(command_of pinfold .readinessProbe.exec.command))"
# Creates the volume and the network of a pod.
create_pod() {
  local number=$1 pod=pinfold-$1 address=10.77.0.1$1
  echo "$address $pod.pinfold-peers" >> /etc/hosts
  mkdir -p "/pods/$pod"/{data,ipfs,disk-a,disk-b}
  chown 1000:1000 "/pods/$pod"/*
  ip netns add "$pod"
  ip link add "pod$number" type veth peer name eth0 netns "$pod"
  ip link set "pod$number" master pods up
  ip -n "$pod" link set lo up
  ip -n "$pod" address add "$address/24" dev eth0
  ip -n "$pod" link set eth0 up
}

start_pod() {
  in_container "pinfold-$1" init "${init[@]}"
  in_container "pinfold-$1" pinfold "${run[@]}" > "/pods/pinfold-$1/log" 2>&1 &
}

# Stops a pod. Like the kubelet, sends the signal only to the first process of the container.
stop_pod() {
  local process
  for process in $(ip netns pids "pinfold-$1"); do
    if [ "$(cat "/proc/$process/comm")" = ctl ]; then kill -TERM "$process"; fi
  done
  is_stopped() { [ -z "$(ip netns pids "pinfold-$1")" ]; }
  eventually is_stopped "$1"
}

is_ready() { in_container "pinfold-$1" pinfold "${probe[@]}"; }
has_peers() { in_container pinfold-0 pinfold ctl --enc json peers ls | jq -es "length == $1"; }
id_of() { in_container "pinfold-$1" pinfold ctl --enc json id | jq -r .id; }

for number in 0 1 2; do create_pod $number; done
for number in 0 1 2; do start_pod $number; done
for number in 0 1 2; do eventually is_ready $number; done

# The health check needs no credentials. All other requests need them.
curl -fsS http://10.77.0.11:9094/health
if curl -fsS http://10.77.0.11:9094/id; then exit 1; fi
has_peers 3

# The content is on its own volume, and other pods reach the IPFS gateway and libp2p.
cid=$(echo hello | in_container pinfold-0 pinfold ctl add -Q --wait -)
[ "$(curl -fsS "http://10.77.0.11:8080/ipfs/$cid")" = hello ]
[ -s /pods/pinfold-0/ipfs/embedded/store.db ]
: < /dev/tcp/10.77.0.11/4001

# A new pod with the same volume is the same peer.
id=$(id_of 1)
stop_pod 1
start_pod 1
eventually is_ready 1
[ "$(id_of 1)" = "$id" ]
has_peers 3

# The first pod founds no second cluster when it has lost its volumes.
stop_pod 0
rm -rf /pods/pinfold-0/{data,ipfs}/*
start_pod 0
eventually is_ready 0
has_peers 3
in_container pinfold-0 pinfold ctl pin ls | grep "$cid"

# With the component `disks`, an existing peer can move its content to the new volumes.
cp "$2" /manifests.json
has_disk() { in_container "pinfold-$1" pinfold ctl disks ls --local | grep -E "$2"; }
cid=$(echo moved | in_container pinfold-1 pinfold ctl add -Q --wait --replication 1 --allocations pinfold-1 -)
stop_pod 1
start_pod 1
eventually is_ready 1
for disk in a b; do in_container pinfold-1 pinfold ctl disks add /disks/$disk/embedded; done
in_container pinfold-1 pinfold ctl disks rm /blocks/embedded
for disk in '/disks/a/embedded +working' '/disks/b/embedded +working' '/blocks/embedded +index'; do has_disk 1 "$disk"; done
[ "$(curl -fsS "http://10.77.0.11:8080/ipfs/$cid")" = moved ]

# With more replicas, new peers join. The last peer must be removed before the number of replicas is reduced again.
create_pod 3
start_pod 3
eventually is_ready 3
has_peers 4
for disk in '/disks/a/embedded +working' '/disks/b/embedded +working' '/blocks/embedded +index'; do has_disk 3 "$disk"; done
in_container pinfold-0 pinfold ctl peers rm "$(id_of 3)"
has_peers 3

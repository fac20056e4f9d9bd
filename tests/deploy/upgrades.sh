#!/usr/bin/env bash
# Checks that the files in deploy/ change neither the IPFS node nor the copies of an existing peer, and that they give a
# new cluster the embedded node and two copies. For each kind of installation, it creates a peer as the files of 0.3.0
# did, runs the set-up command of the current files, and compares the settings. It starts no peer.
# shellcheck source=lib.sh
source "$(dirname "$0")/lib.sh"
need jq

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
peer=$work/peer
two_copies=(CLUSTER_REPLICATIONFACTORMIN=2 CLUSTER_REPLICATIONFACTORMAX=2)

# This `ctl` ignores `daemon`, so that a set-up command ends where the peer would start.
mkdir "$work/bin"
cat > "$work/bin/ctl" <<END
#!/bin/sh
[ "\$1" = daemon ] || exec "$(realpath "$programs/ctl")" "\$@"
END
chmod 755 "$work/bin/ctl"

# Runs a command for the peer: with VARIABLE=VALUE … COMMAND …
with() {
  env -i PATH="$work/bin:/usr/bin:/bin" IPFS_CLUSTER_PATH="$peer" CLUSTER_IPFS_ROUTERS= CLUSTER_EMBEDDED_BOOTSTRAP= \
    "$@" 2> "$work/log" || { cat "$work/log" >&2; return 1; }
}

# Prints the IPFS node, its folder and the replication factors with which the peer runs: settings VARIABLE=VALUE …
settings() {
  with "$@" ctl --enc json config show ipfs.backend ipfs.embedded.folder cluster.replication_factor_{min,max} \
    | jq -r 'map(.value) | join(" ")'
}

# Creates a peer as all installations of 0.3.0 did: old_peer VARIABLE=VALUE …
old_peer() {
  rm -rf "$peer"
  with "$@" ctl init --if-missing
  before=$(settings "$@")
  cp "$peer/service.json" "$work/service.json"
}

# Sets up the old peer with the current files: upgrade NAME COMMAND VARIABLE=VALUE …
upgrade() {
  with "${@:3}" sh -ec "$2"
  cmp "$peer/service.json" "$work/service.json" || fail "$1: the upgrade changes service.json"
  local after
  after=$(settings "${@:3}")
  [ "$after" = "$before" ] || fail "$1: the upgrade changes \"$before\" to \"$after\""
}

# Sets up an empty folder: new_peer NAME EXPECTED-SETTINGS COMMAND VARIABLE=VALUE …
new_peer() {
  rm -rf "$peer"
  with "${@:4}" sh -ec "$3"
  local found
  found=$(settings "${@:4}")
  [ "$found" = "$2" ] || fail "$1: a new peer has \"$found\" instead of \"$2\""
}

# Prints the variables below a line of a YAML file, with the defaults of Compose filled in: yaml_variables FILE LINE
yaml_variables() {
  sed -nE "/^$2\$/,\$ s/^ +((CLUSTER|PINFOLD)_[A-Z_]+): \"?([^\"]*)\"?\$/\1=\3/p" "$1" \
    | sed -E 's/\$\{[A-Z]+:-([^}]*)\}/\1/; s|\$\{ANNOUNCE:.*|/ip4/127.0.0.1/tcp/9096|'
}

# An invitation to a cluster with a copy on every peer. Its member does not exist.
invitation=PINFOLD_INVITATION=pinfold-invite-CiDnM1p7yDWM6UWsmaqZRBGpVPg4Tgod9LYcujNKNr6OTRIxBH8AAAEGI4ilAyYAJAgBEiBQZV
invitation+=NJzxe4wNWRegDJazc4yfsd9fyZgK99b7X0F796PKSElso

say "systemd and the Debian package"
readarray -t shipped < <(grep '^[A-Z]' deploy/systemd/environment | tr -d '"')
for unit in pinfold pinfold-consensus user; do
  file=deploy/systemd/$unit.service
  command=$(sed -z 's/\\\n//g' "$file" | sed -n 's/^ExecStartPre=//p' | sed 's/\$\$/$/g; s|/usr/bin/ctl|ctl|')
  readarray -t variables < <(sed -n 's/^Environment=//p' "$file" deploy/systemd/common.conf \
    | tr -d '"' | grep -v _PATH=)
  if [ "$unit" != user ]; then variables+=("${shipped[@]}"); fi
  new_peer "$unit" "embedded ipfs 2 2" "$command" "${variables[@]}"
  new_peer "$unit, invited" "embedded ipfs -1 -1" "$command" "${variables[@]}" "$invitation"
  old_peer CLUSTER_IPFS_BACKEND=kubo
  upgrade "$unit" "$command" "${variables[@]}"
  # An upgrade keeps /etc/default/pinfold. packages.sh checks that for the package.
  old_peer CLUSTER_IPFS_BACKEND=embedded "${two_copies[@]}"
  upgrade "$unit, edited" "$command" "${variables[@]}" CLUSTER_IPFS_BACKEND=embedded "${two_copies[@]}"
done

say "the image and Compose"
command=$(sed -z 's/\\\n//g' Dockerfile | sed -n 's/^CMD //p' | jq -r @sh)
readarray -t image < <(sed -n 's/^ENV //p' Dockerfile | grep -v _PATH=)
old_peer
upgrade image "$command" "${image[@]}"
new_peer image "kubo ipfs -1 -1" "$command" "${image[@]}"
for pair in embedded:embedded peer:kubo; do
  file=deploy/compose.${pair%:*}.yml node=${pair#*:}
  readarray -t variables < <(yaml_variables "$file" '  pinfold:')
  variables=("${image[@]}" "${variables[@]}")
  old_peer "CLUSTER_IPFS_BACKEND=$node"
  upgrade "$file" "$command" "${variables[@]}"
  new_peer "$file" "$node ipfs 2 2" "$command" "${variables[@]}"
  new_peer "$file, invited" "$node ipfs -1 -1" "$command" "${variables[@]}" "$invitation"
done
grep -q '^  kubo:$' deploy/compose.peer.yml || fail "compose.peer.yml takes Kubo away"
[ "$(grep -c '^  peer[0-2]-kubo:$' deploy/compose.kubo.yml)" = 3 ] || fail "compose.kubo.yml takes Kubo away"

say "the webhook and the backups in .env"
# Prints the variables of the peer's container that have a value, even an empty one: composed FILE LINE-OF-ENV …
composed() {
  printf '%s\n' ANNOUNCE=/ip4/127.0.0.1/tcp/9096 "${@:2}" > "$work/env"
  env -i PATH="$PATH" AWS_ACCESS_KEY_ID=of-the-shell docker-compose --env-file "$work/env" -f "$1" config 2> /dev/null \
    | sed -nE '/: null$/d; s/^ +([A-Z_]+): /\1=/p' | tr -d "\"'"
}
if command -v docker-compose > /dev/null; then
  offered=(CLUSTER_MONITOR_NOTIFYURL=http://127.0.0.1/hook CLUSTER_BACKUP_TARGET=s3://bucket)
  offered+=(CLUSTER_BACKUP_TARGETKEEP{WEEKLY,MONTHLY}"=4")
  for file in deploy/compose.{embedded,peer}.yml; do
    found=$(composed "$file" "${offered[@]}" S3_ACCESS_KEY_ID=id)
    for variable in "${offered[@]}" AWS_ACCESS_KEY_ID=id; do
      grep -qxF "$variable" <<< "$found" || fail "$file does not pass on $variable"
    done
    found=$(composed "$file")
    if grep -E '^CLUSTER_(MONITOR|BACKUP)_' <<< "$found"; then fail "$file overrides service.json"; fi
  done
else
  note "docker-compose"
fi

say "the variables that the files offer"
readarray -t named < <(grep -rohE '\bCLUSTER_[A-Z_]+' deploy Dockerfile docker-compose.yml | sort -u)
for variable in "${named[@]}"; do
  # CLUSTER_CREDENTIALS is an option of ctl.
  [ "$variable" = CLUSTER_CREDENTIALS ] || grep -qw "$variable" docs/reference/configuration.md \
    || fail "$variable is no setting"
done

say "the cluster on one machine"
mkdir "$work/peers" "$work/shared"
command=$(sed -E "s#/(peers|shared)/#$work/\1/#g" deploy/init-peers.sh)
readarray -t variables < <(yaml_variables docker-compose.yml 'x-service: .*')
peer=$work/peers/0
new_peer docker-compose.yml "embedded ipfs 2 2" "$command" "${variables[@]}" > /dev/null
old_peer
upgrade docker-compose.yml "$command" "${variables[@]}" > /dev/null
rm -r "$peer"
touch "$work/peers/1/member.json"
new_peer "docker-compose.yml, after the loss of the first volume" "embedded ipfs 2 2" "$command" > /dev/null
grep -q peer2-consensus "$peer/service.json" || fail "the first peer would found a second cluster"
peer=$work/peer

say "Ansible"
role=deploy/ansible/roles/pinfold
# Prints the role's set-up command, with the options of a file.
role_command() {
  sed -n '/ init --if-missing$/ { N; s/.* \(init .*\)\n.*pinfold_announce }}/ctl \1/p }' "$role/tasks/main.yml" \
    | sed "s/{{ pinfold_new_peer }}/$(sed -n 's/^ *pinfold_new_peer: //p' "$1" | tr -d '"')/"
}
grep -qx 'pinfold_environment: {}' "$role/defaults/main.yml" || fail "the role sets variables for existing peers"
old_peer
upgrade role "$(role_command "$role/defaults/main.yml")"
new_peer "role, a further host of an old inventory" "kubo ipfs -1 -1" "$(role_command "$role/defaults/main.yml")"
inventory=deploy/ansible/inventory.example.yml
readarray -t variables < <(yaml_variables "$inventory" '    pinfold_environment:')
old_peer CLUSTER_IPFS_BACKEND=embedded "${two_copies[@]}"
upgrade inventory "$(role_command "$inventory")" "${variables[@]}"
new_peer inventory "embedded ipfs 2 2" "$(role_command "$inventory")" "${variables[@]}"

say "Kubernetes"
need kubectl
cp -r deploy/kubernetes deploy/kubernetes-embedded "$work"
rm -rf "$work/kubernetes/secret"
with "$work/kubernetes/create-secret.sh"
# Sets `pod`, `command` and `variables` from the manifests in a folder.
read_manifests() {
  kubectl kustomize "$work/$1" | kubectl annotate --local -f - checked=yes -o json > "$work/manifests.json"
  pod=$(jq 'select(.kind == "StatefulSet").spec.template.spec' "$work/manifests.json")
  command=$(jq -r '.initContainers[0].command | @sh' <<< "$pod")
  readarray -t variables < <(
    jq -r 'select(.kind == "ConfigMap").data | to_entries[] | "\(.key)=\(.value)"' "$work/manifests.json" \
      | grep ^CLUSTER_
    jq -r '(.initContainers[0], .containers[0]).env[] | select(.value) | "\(.name)=\(.value)"' <<< "$pod" \
      | grep -v ANNOUNCE || true
  )
}
read_manifests kubernetes
old_peer CLUSTER_IPFS_BACKEND=kubo "${two_copies[@]}"
upgrade kubernetes "$command" "${variables[@]}"
jq -e '.containers | any(.name == "kubo")' <<< "$pod" > /dev/null || fail "the manifests take Kubo away"
read_manifests kubernetes-embedded
old_peer CLUSTER_IPFS_BACKEND=embedded CLUSTER_EMBEDDED_FOLDER=/blocks/embedded "${two_copies[@]}"
upgrade kubernetes-embedded "$command" "${variables[@]}"
new_peer kubernetes-embedded "embedded /blocks/embedded 2 2" "$command" "${variables[@]}"
jq -e '.ipfs.embedded | .announce_gateway and .use_relays' "$peer/service.json" > /dev/null \
  || fail "kubernetes-embedded: a new peer lacks the settings of a new embedded node"
say "ok"

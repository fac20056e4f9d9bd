#!/usr/bin/env bash
# Tests deploy/kubernetes: checks the manifests against the schema of Kubernetes, and runs the pods with embedded nodes
# without Kubernetes, each in its own network namespace.
# guarantees: B4
source "$(dirname "$0")/lib.sh"
need kubectl jq curl

# This folder must not be in /tmp, because boot.sh hides the content of /tmp.
copy=$(mktemp -d -p target)
trap 'rm -rf "$copy"' EXIT
cp -r deploy/kubernetes deploy/kubernetes-embedded "$copy"
work=$copy/kubernetes
rm -rf "$work/secret"
PATH="$programs:$PATH" "$work/create-secret.sh"
kubectl kustomize "$work" > "$work/manifests.yaml"
kubectl kustomize "$copy/kubernetes-embedded" > "$work/embedded.yaml"
sed -i 's/^#components:/components:/' "$work/kustomization.yaml"
kubectl kustomize "$work" | diff - "$work/embedded.yaml" || fail "the component differs from kubernetes-embedded"
if grep -q ipfs/kubo "$work/embedded.yaml"; then fail "the pods with embedded nodes run Kubo"; fi
grep -q "image: pinfold:$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)$" "$work/embedded.yaml" \
  || fail "newTag in kustomization.yaml is not the version of this release"
sed -i 's/#- /- /' "$copy/kubernetes-embedded/kustomization.yaml"
kubectl kustomize "$copy/kubernetes-embedded" > "$work/disks.yaml"
# Converts the manifests to JSON.
kubectl annotate --local -f "$work/embedded.yaml" checked=yes -o json > "$work/manifests.json"
kubectl annotate --local -f "$work/disks.yaml" checked=yes -o json > "$work/disks.json"

if command -v kubernetes-validate >/dev/null; then
  kubernetes-validate --strict --quiet "$work"/{manifests,embedded,disks}.yaml || fail "the manifests do not match the schema"
else
  note "kubernetes-validate"
fi

if command -v ipfs >/dev/null; then
  say "the storage settings of Kubo"
  export IPFS_PATH=$PWD/$work/kubo
  ipfs init --profile test >/dev/null
  grep -q kubo-storage.sh "$work/manifests.yaml" || fail "the pods do not set the storage limit"
  "$work/kubo-storage.sh"
  volume=$(df -B1000000 --output=size "$work" | tail -n 1)
  limit=$(ipfs config Datastore.StorageMax)
  [ $((volume * 9 / 10 - ${limit%MB})) -le 1 ] && [ "${limit%MB}" -lt "$volume" ] || fail "the limit is $limit"
  [ "$(ipfs config Datastore.BlockKeyCacheSize)" = 0 ] || fail "Kubo's cache of keys is on, which hinders repairs"
  ipfs config Datastore.StorageMax 7GB
  ipfs config --json Datastore.BlockKeyCacheSize 1000
  "$work/kubo-storage.sh"
  [ "$(ipfs config Datastore.StorageMax)" = 7GB ] || fail "the limit of the operator was replaced"
  [ "$(ipfs config Datastore.BlockKeyCacheSize)" = 1000 ] || fail "the cache size of the operator was replaced"
  unset IPFS_PATH
else
  note "ipfs"
fi

say "running the pods"
on_new_machine kubernetes-inside.sh "$work/manifests.json" "$work/disks.json"
say "ok"

#!/bin/sh
# Kubo's image runs this before it starts the daemon. Kubo's default limit is 10 GB, whatever the size of its volume,
# and a peer gets no pins beyond that limit. So raise it to 90 % of the volume. A limit that you have set is kept.
set -eu
repo=${IPFS_PATH:-/data/ipfs}
limit=$(ipfs config Datastore.StorageMax)
if [ "$limit" = 10GB ] || [ "$limit" = "$(cat "$repo/derived-storage-max" 2>/dev/null)" ]; then
  limit=$(($(stat -f -c '%b * %S' "$repo") * 9 / 10000000))MB
  ipfs config Datastore.StorageMax "$limit"
  echo "$limit" > "$repo/derived-storage-max"
fi
# Kubo does not overwrite a damaged block whose key is in its cache. A size that you have set is kept.
if [ "$(ipfs config Datastore.BlockKeyCacheSize 2>/dev/null || echo null)" = null ]; then
  ipfs config --json Datastore.BlockKeyCacheSize 0
fi

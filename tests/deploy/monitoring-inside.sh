#!/usr/bin/env bash
# The part of monitoring.sh that runs in a container (see boot.sh), where the peer can use the default ports.
source "$(dirname "$0")/lib.sh"
set -x
export IPFS_CLUSTER_PATH=/tmp/peer CLUSTER_IPFS_BACKEND=embedded CLUSTER_METRICS_ENABLESTATS=true
mkdir /tmp/disk
ctl init --if-missing --ipfs embedded --offline --data /tmp/disk/ipfs
ctl daemon &
peer=$!
eventually ctl health ready
ctl add --wait --wait-timeout 60s README.md

for port in 8888 8889 8890 8891; do
  curl -fsS "http://127.0.0.1:$port/metrics" > /tmp/metrics
  [ -s /tmp/metrics ]
  # Promtool prints a line for each missing help text and each unconventional name.
  lint=$(promtool check metrics < /tmp/metrics 2>&1) || true
  [ -z "$lint" ]
done

# With the supplied configuration, Prometheus finds all four services.
cp deploy/monitoring/* /tmp
sed -i 's/_interval: 15s/_interval: 1s/' /tmp/prometheus.yml
prometheus --config.file=/tmp/prometheus.yml --storage.tsdb.path=/tmp/data --web.listen-address=127.0.0.1:9090 &
finds_all_services() {
  curl -fsS 'http://127.0.0.1:9090/api/v1/query?query=up%3D%3D1' | jq -e '[.data.result[].metric.service] | sort
    == ["api-gateway", "consensus-svc", "ipfs-connector", "monitor-svc"]'
}
eventually finds_all_services

# An absent disk and a failed backup show in the metrics that the rules and the dashboard use.
has_result() { curl -fsSG http://127.0.0.1:9090/api/v1/query --data-urlencode "query=$1" | jq -e '.data.result[0]'; }
eventually has_result 'pinfold_ipfs_up == 1'
eventually grep -q /tmp/disk/ipfs -r /tmp/peer --include folders.json
kill "$peer"
wait "$peer"
mv /tmp/disk /tmp/unmounted
touch /tmp/no-folder
CLUSTER_BACKUP_TARGET=/tmp/no-folder/backup ctl daemon &
eventually has_result 'pinfold_ipfs_up == 0'
eventually ctl workers start content-backups
eventually has_result 'pinfold_consensus_content_backup_failures == 1'
ctl new-disk /tmp/disk/ipfs
eventually has_result 'pinfold_ipfs_up == 1'

# The metrics name the folder of a disk that fails, while the node goes on with the other disk.
ctl disks add /tmp/second-disk
mv /tmp/second-disk /tmp/pulled
eventually has_result 'pinfold_disk_failed{folder="/tmp/second-disk"} == 1 and pinfold_disk_errors'
eventually has_result 'pinfold_ipfs_up == 1'
has_result 'pinfold_disk_free_bytes{folder="/tmp/disk/ipfs"} / (pinfold_disk_size_bytes > 0)'

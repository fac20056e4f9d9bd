#!/usr/bin/env bash
# Tests deploy/monitoring with promtool, and with Prometheus and a real peer.
source "$(dirname "$0")/lib.sh"
need promtool prometheus curl jq

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
check() { "$@" > "$work/output" 2>&1 || { cat "$work/output"; fail "$* failed"; }; }

check promtool check config deploy/monitoring/prometheus.yml
check promtool test rules deploy/monitoring/alerts.test.yml
# Debian's build of promtool does not support Kubernetes.
if ! promtool check config deploy/monitoring/prometheus-kubernetes.yml > "$work/output" 2>&1; then
  grep -q 'kubernetes_sd_configs not found' "$work/output" \
    || { cat "$work/output"; fail "prometheus-kubernetes.yml is invalid"; }
  note "a promtool that supports Kubernetes"
fi

# Promtool checks expressions only in rules.
jq '{groups: [{name: "dashboard", rules: [.panels[].targets[]?.expr | gsub("\\$__rate_interval"; "1m")
  | {record: "checked", expr: .}]}]}' deploy/monitoring/dashboard.json > "$work/dashboard.yml"
check promtool check rules "$work/dashboard.yml"

on_new_machine monitoring-inside.sh
say "ok"

#!/usr/bin/env bash
# Tests the units of `ctl install systemd`: their hardening, and a peer that runs under a real systemd.
# guarantees: E4
source "$(dirname "$0")/lib.sh"
need systemd-analyze

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
"$programs/ctl" install systemd --root "$work" --programs /usr/bin 2>/dev/null
for unit in "$work"/etc/systemd/system/*.service; do
  # The threshold is 2.0 on a scale from 0 to 10.
  systemd-analyze security --offline=true --threshold=20 --no-pager "$unit" > "$work/report" \
    || { cat "$work/report"; fail "$(basename "$unit") is not hardened enough"; }
done

say "running a peer under systemd"
on_new_machine systemd-inside.sh
say "ok"

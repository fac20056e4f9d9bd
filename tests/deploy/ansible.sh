#!/usr/bin/env bash
# Tests the Ansible role: it starts a peer on a machine with systemd, and a second run changes nothing.
# guarantees: B1
source "$(dirname "$0")/lib.sh"
need ansible-playbook strip

# Each run of the playbook reads all programs twice to compare their checksums, so they should be small.
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
strip_programs "$work/programs"
programs=$work/programs
on_new_machine ansible-inside.sh
say "ok"

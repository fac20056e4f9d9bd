#!/usr/bin/env bash
# Tests the Ansible role: it starts a peer on a machine with systemd, and a second run changes nothing.
# guarantees: B1
source "$(dirname "$0")/lib.sh"
need ansible-playbook
on_new_machine ansible-inside.sh
say "ok"

#!/usr/bin/env bash
# Checks that the training run of `make dist` still works with the current commands and APIs.
source "$(dirname "$0")/lib.sh"
need curl jq
output=$(timeout --foreground --verbose 15m deploy/packages/train.sh "$programs" 500 2>&1) \
  || { echo "$output"; fail "the training run failed"; }
say ok

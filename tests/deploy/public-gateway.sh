#!/usr/bin/env bash
# Runs the commands of docs/guides/public-gateway.md and docs/guides/website.md, with Let's Encrypt's test server as the
# certificate authority.
# guarantees: K10
source "$(dirname "$0")/lib.sh"
need pebble nft openssl curl
on_new_machine public-gateway-inside.sh
say "ok"

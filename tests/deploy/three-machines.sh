#!/usr/bin/env bash
# Runs the commands of docs/guides/three-machines.md, checks the cluster that they create, and lets it go through
# the events of the runbook.
# guarantees: A1
# shellcheck source=lib.sh
source "$(dirname "$0")/lib.sh"
need dpkg-deb readelf strip nft openssl python3
# shellcheck source=machines.sh
source "$(dirname "$0")/machines.sh"

prepare() {
  if [ "$1" != client ]; then
    # The machine has no mirror, and apt would take seconds to read these lists.
    on "$1" rm -rf /var/lib/apt/lists
    return
  fi
  install -D -t "$work/client/target/dist" "$work/pinfold_1.0.0_amd64.deb"
  cp README.md "$work/client"
  # The machines have no SSH server.
  install -D /dev/stdin "$work/bin/scp" <<END
#!/usr/bin/env bash
machines=(none ${machines[*]})
target=\${*: -1}
pid=\$(cat "$work/\${machines[\${target: -2:1}]}.pid")
cp "\${@:1:\$#-1}" "/proc/\$pid/root/root/"
END
  # The webhook writes each message to a file.
  timeout 1200 python3 - > "$work/messages" 2> /dev/null <<'END' &
import http.server

class Webhook(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        print(self.rfile.read(int(self.headers["Content-Length"])).decode(), flush=True)
        self.send_response(204)
        self.end_headers()

http.server.socketserver.TCPServer(("10.0.0.100", 8000), Webhook).serve_forever()
END
  webhook=$!
  trap 'kill "$webhook"; clean' EXIT
}

password='correct horse'
PATH=$work/bin:$(realpath "$programs"):$PATH
sed 's|https://chat.example.org|http://10.0.0.100:8000|' docs/guides/{three-machines,packages}.md > "$work/guide.md"
build_package
run_guide "$work/guide.md" "$password"

say "checking the result"
export PINFOLD_HOST=10.0.0.1:9094 PINFOLD_CA_CERT=$work/client/api.crt CLUSTER_CREDENTIALS="alice:$password"
is_complete() { [ "$(ctl peers ls | grep -c 'Sees 2 other peers')" = 3 ]; }
eventually is_complete || fail "the three peers do not form a cluster"
has_two_copies() { [ "$(ctl status | grep -c ' PINNED ')" = 2 ]; }
eventually has_two_copies || fail "the file is not on two machines"
on third test -s /srv/pinfold/data/ipfs/store.db || fail "the content is not on the data disk"
eventually jq -es '.[0].text' "$work/messages" || fail "the webhook has no message"
cid=$(ctl pin ls | cut -d ' ' -f 1)
eventually on first ctl backup restore /srv/pinfold/backup/cluster "$cid" --to /root/restored
on first sh -c 'cat /root/restored/*' | cmp - "$work/client/README.md" || fail "the backup lacks the content"
for number in 1 2 3 4 5 6; do echo "$number" | ctl add -Q - > /dev/null; done
third=$(ctl --host 10.0.0.3:9094 --enc json id | jq -r .id)
[ "$(ctl pin ls | grep -c "$third")" = 7 ] || fail "some pins have no copy in the second room"
# The firewall does not answer, so each attempt takes two seconds. They all run at the same time.
reached=$(for port in 9096 9098 9099; do
  timeout 2 bash -c "exec 3<>/dev/tcp/10.0.0.1/$port && echo $port" 2>/dev/null &
done)
[ -z "$reached" ] || fail "strangers reach these ports: $reached"
# shellcheck source=events.sh
source tests/deploy/events.sh
go_through_events
say "ok"

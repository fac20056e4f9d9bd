#!/usr/bin/env bash
# Uses all public ports of a peer through nginx, Caddy and Traefik, on a network with no way out. Each proxy runs with the
# files of deploy/proxies, and then with its ordinary settings.
# shellcheck source=lib.sh
source "$(dirname "$0")/lib.sh"
PATH=$PATH:/usr/sbin
need caddy curl ip jq nginx openssl rclone traefik unshare
[ "$(id -u)" = 0 ] || skip "root"
if [ "${1:-}" != --inside ]; then
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  # All processes end with the namespace.
  env -i PATH="$programs:$PATH" HOME="$work" TMPDIR="$work" \
    unshare --net --mount --pid --fork --kill-child --mount-proc tests/deploy/proxies.sh --inside
  exit
fi

cp deploy/proxies/* "$HOME"
cd "$HOME"
set -E
trap 'say "line $LINENO fails"' ERR
trap '[ $? = 0 ] || tail -n 15 out proxy.log cluster/peer0/logs/api-gateway.log' EXIT
ip link set lo up
for host in 1 2; do ip address add "10.0.0.$host/32" dev lo; done
printf '127.0.0.1 localhost\n10.0.0.1 %s\n' "$(echo {api,rpc,pinning,gateway,www}.example.org)" > hosts
mount --bind hosts /etc/hosts
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=example.org \
  -addext 'subjectAltName=DNS:*.example.org' -keyout privkey.pem -out fullchain.pem 2> /dev/null
export CURL_CA_BUNDLE=$HOME/fullchain.pem
ln -s "$(command -v ctl)" ipfs-cluster-ctl

sed -Ei "s#/etc/ssl/pinfold|/var/log/nginx|/etc/traefik#$HOME#; s#/etc/nginx/snippets/pinfold#$HOME/nginx-snippet#" \
  nginx*.conf traefik*.yml
sed -i -e '1i {\nadmin off\ngrace_period 1s\n}' -e '/example.org {$/a tls fullchain.pem privkey.pem' Caddyfile
sed -i '/respondingTimeouts/a\      lifeCycle: {graceTimeOut: 1s}' traefik.yml
cat > main.conf <<END
daemon off; master_process off; user root; pid nginx.pid; events {}
http { access_log off; keepalive_requests 20;
  $(printf '%s_temp_path temp; ' client_body proxy fastcgi uwsgi scgi) include nginx.conf; }
END

api=https://api.example.org rpc=https://rpc.example.org/api/v0
as() { curl --silent --show-error --max-time 100 --http1.1 --user "$1:password-$1" "${@:2}"; }
status() { as "$@" --output out --write-out '%{http_code}'; }
far_ctl() { ctl --host "$api" --ca-cert fullchain.pem --basic-auth admin:password-admin "$@"; }
near_ctl() { ctl --config cluster/peer0 "$@"; }
new_file() { head -c "$1" /dev/urandom > site/file; }

start_peer() {
  : > up.log
  env "$@" ctl up --peers 1 --offline --folder cluster > up.log 2>&1 &
  peer=$!
  eventually grep -q 'ready after' up.log
}

start_proxy() {
  case $1 in
    nginx) nginx -e stderr -p "$HOME" -c main.conf & ;;
    caddy) caddy run --adapter caddyfile --config Caddyfile & ;;
    traefik) traefik --configfile traefik.yml & ;;
  esac > proxy.log 2>&1
  proxy=$!
  eventually curl --silent --fail "$api/health"
}

stop() {
  kill "$1"
  wait "$1" || true
}

check_http() {
  local url cid listener
  : > events
  curl --silent --no-buffer --user admin:password-admin "$api/events" > events &
  listener=$!
  eventually grep -q '^id:' events
  for url in "$api/add" "$rpc/add"; do
    # The small file has its line long before the large one has arrived.
    new_file 8000000
    as admin --fail --limit-rate 20M -F file=@site/index.html -F file=@site/file \
      "$url?progress=true&wrap-with-directory=true" > out
    cid=$(tail -n 1 out | jq -er '.cid // .Hash')
    as admin --fail "https://gateway.example.org/ipfs/$cid/file" | cmp - site/file
    as admin --fail -X POST "$rpc/cat?arg=$cid/file" | cmp - site/file
    eventually grep -q "$cid" events
    [ "$(status bob -F file=@site/file "$url?progress=true")" = 507 ]
    grep -q quota out
    [ "$(status reader -F file=@site/file "$url")" = 403 ]
  done
  stop "$listener"
  as admin --fail "$api/allocations" | grep "$cid" > /dev/null
  as admin --fail --json "{\"cid\": \"$cid\"}" https://pinning.example.org/pins | jq -e .requestid > /dev/null
}

check_ctl() {
  local cid
  new_file 3000000
  cid=$(far_ctl add -rQ --wait site)
  far_ctl cat "$cid/file" | cmp - site/file
  ./ipfs-cluster-ctl --host /dns4/api.example.org/tcp/443 --no-check-certificate --basic-auth admin:password-admin \
    pin ls 2> out | grep "$cid" > /dev/null
  far_ctl pin rm "$cid" > out 2>&1
  new_file 3000000
  far_ctl publish blog site --site --domain www.example.org > out 2>&1
  if ctl --host "$api" --ca-cert fullchain.pem --basic-auth bob:password-bob add site/file > out 2>&1; then false; fi
  grep -q quota out
}

# $1 is a new name. In one from before its start, the peer would take rclone's first deletion for a clean-up.
check_webdav() {
  remote() { rclone --retries 1 --ca-cert fullchain.pem "$@" > out 2>&1; }
  new_file 3000000
  remote sync site "pinfold:$1"
  remote moveto "pinfold:$1/file" "pinfold:$1/a & b"
  remote sync site "pinfold:$1"
  remote check --download site "pinfold:$1"
}

# nginx ends its connection several times meanwhile.
check_many_requests() {
  local number
  for number in $(seq 100); do install -D /dev/stdin "many/$number/file" <<< "$number"; done
  far_ctl get --output copy "$(far_ctl add -rQ --wait many)" > out 2>&1
  diff -r many copy
}

# What needs the headers of a trusted proxy, or HTTP/2. $1 is a user whose password has never been wrong.
check_deployed_settings() {
  shows_new_version() { curl --silent --fail https://www.example.org/file | cmp - site/file; }
  eventually shows_new_version
  far_ctl add site/file > out 2>&1
  grep -q 'there already' out
  grep 'operation="unpin"' cluster/peer0/logs/api-gateway.log | tail -n 1 | grep 'client=10.0.0.1' > /dev/null
  curl --silent --include "$api/ui/" | grep -i '^set-cookie:.*; Secure' > /dev/null
  [ "$(status admin -H 'X-Forwarded-Host: www.example.org' https://gateway.example.org/file)" = 404 ]
  for _ in $(seq 30); do
    [ "$(status "$1" --user "$1:wrong" --interface 10.0.0.2 -H 'X-Forwarded-For: 10.0.0.1' "$api/id")" = 401 ] || break
  done
  grep -q 'too many wrong passwords' out
  [ "$(status "$1" "$api/id")" = 200 ]
}

mkdir site
echo home > site/index.html
start_peer CLUSTER_API_TRUSTEDPROXIES=127.0.0.1 CLUSTER_API_ALLOWEDHOSTS=api.example.org

say "without users"
start_proxy nginx
[ "$(status nobody -X POST "$api/pins/bafkqaaa")" = 403 ]
if ctl --host https://10.0.0.1 --no-check-certificate pin rm bafkqaaa > out 2>&1; then false; fi
grep -q 'without users' out
is_open() { near_ctl --enc json health | grep open-api > /dev/null; }
eventually is_open
for user in admin:admin bob:pin reader:read nginx:read caddy:read traefik:read; do
  echo "password-${user%:*}" | near_ctl user add --role "${user#*:}" "${user%:*}" > out 2>&1
done
near_ctl user set bob --quota 100kB > out 2>&1
if is_open; then fail "the finding outlasts the first user"; fi
rclone config create pinfold webdav url=$api/dav vendor=rclone user=admin pass=password-admin > out
check_many_requests
stop "$proxy"

for name in nginx caddy traefik; do
  say "$name with the files of deploy/proxies"
  start_proxy $name
  check_http
  check_ctl
  check_deployed_settings $name
  check_webdav "deployed-$name"
  stop "$proxy"
done

stop "$peer"
start_peer
sed -i 's/ http2;/;/; s/grpc_pass grpc/proxy_pass http/' nginx.conf
sed -Ei '/^(proxy|grpc)_/d' nginx-snippet.conf
sed -i 's/h2c:/http:/' Caddyfile traefik-routes.yml
for name in nginx caddy traefik; do
  say "$name with its ordinary settings"
  start_proxy $name
  check_http
  check_ctl
  check_webdav "ordinary-$name"
  stop "$proxy"
done

say "nginx with its limit on the size"
sed -i /client_max_body_size/d nginx-snippet.conf
start_proxy nginx
if far_ctl add site/file > out 2>&1; then false; fi
grep -q client_max_body_size out
say "ok"

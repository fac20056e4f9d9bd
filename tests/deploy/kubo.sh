#!/usr/bin/env bash
# Runs the commands of docs/guides/kubo.md on three machines with the Debian package, and checks the cluster that they
# create.
# guarantees: A1, D2, D4, D5, D7, E2, E4, J5
# shellcheck source=lib.sh
source "$(dirname "$0")/lib.sh"
need dpkg-deb readelf strip ipfs
# shellcheck source=machines.sh
source "$(dirname "$0")/machines.sh"

prepare() {
  [ "$1" != client ] || return 0
  # The machine has no mirror, and apt would take seconds to read these lists.
  on "$1" rm -rf /var/lib/apt/lists
  on "$1" cp "$work/pinfold_1.0.0_amd64.deb" /root/
  on "$1" install /dev/stdin /usr/local/bin/ipfs < "$(command -v ipfs)"
}

# The guide leaves these steps to other pages.
cat > "$work/start.md" <<'END'
```sh first
systemctl enable --now pinfold
ctl --config /var/lib/pinfold peers invite
```
```sh others
echo PINFOLD_INVITATION=<invitation> >> /etc/default/pinfold
systemctl enable --now pinfold
```
```sh first
echo "Hello, Pinfold" > hello.txt
ctl add --wait --replication-min 2 --replication-max 3 hello.txt
```
END
# The repositories get no public bootstrap nodes and routers.
offline='kubo init --profile autoconf-off; kubo config Routing.Type dht; kubo config --json AutoTLS.Enabled false'
sed -e "/^## Replace Kubo's repository/r $work/start.md" -e "s/^kubo init\$/$offline/" docs/guides/kubo.md \
  > "$work/guide.md"
cat >> "$work/guide.md" <<'END'
```sh first
ctl peers rm <peer ID>
```
END
build_package
run_guide "$work/guide.md"

say "checking the result"
is_complete() { [ "$(on first ctl peers ls | grep -c 'Sees 1 other peer')" = 2 ]; }
eventually is_complete || fail "the two remaining peers do not form a cluster"
# The guide has replaced the IPFS repository of the first machine, which must get its pins again.
cid=$(on first ctl pin ls | cut -d ' ' -f 1)
has_copy_again() { on first runuser -u ipfs -- env IPFS_PATH=/var/lib/ipfs ipfs pin ls --type recursive "$cid"; }
eventually has_copy_again
on first systemctl show -P LimitNOFILE ipfs | grep -q 65536

say "starting the peer before its Kubo, which has the repository of an older version"
on first systemctl stop pinfold ipfs
format=$(on first cat /var/lib/ipfs/version)
on first sh -c "echo $((format - 1)) > /var/lib/ipfs/version"
on first systemctl start --no-block pinfold
eventually on first ctl peers ls
on first systemctl start ipfs
[ "$(on first cat /var/lib/ipfs/version)" = "$format" ] || fail "the unit has not converted the repository"
eventually on first ctl health ready
has_copy_again
say "ok"

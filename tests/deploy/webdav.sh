#!/usr/bin/env bash
# Uses WebDAV with litmus and with rclone, on a network with no way out.
# shellcheck source=lib.sh
source "$(dirname "$0")/lib.sh"
PATH=$PATH:/usr/sbin
need fusermount3 ip litmus rclone unshare
[ "$(id -u)" = 0 ] || skip "root"
if [ "${1:-}" != --inside ]; then
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  # All processes and mounts end with the namespace.
  env -i PATH="$programs:$PATH" HOME="$work" TMPDIR="$work" PINFOLD_SKIPPED="${PINFOLD_SKIPPED:-}" \
    unshare --net --mount --pid --fork --kill-child --mount-proc tests/deploy/webdav.sh --inside
  exit
fi

cd "$HOME"
set -E
trap 'say "line $LINENO fails"' ERR
trap '[ $? = 0 ] || tail -n 30 out' EXIT
ip link set lo up
ctl up --peers 1 --offline --folder cluster > up.log 2>&1 &
eventually grep -q 'ready after' up.log
echo password-ann | ctl --config cluster/peer0 user add ann > out 2>&1
url=http://127.0.0.1:9094/dav
rclone config create pinfold webdav url=$url vendor=rclone user=ann pass=password-ann > out
rclone mkdir pinfold:photos

say litmus
TESTS="basic copymove http" litmus $url/photos/ ann password-ann > out
[ "$(grep -c ' 0 failed' out)" = 3 ]

say "rclone sync"
mkdir -p photos/{empty,2026/'ä & #1?'}
echo first > photos/2026/'ä & #1?'/'100% a+b.txt'
echo first > photos/notes.txt
: > photos/nothing
head -c 5000000 /dev/urandom > photos/2026/large
touch -d 2020-02-02 photos/notes.txt
sync() { rclone sync --verbose --retries 1 --create-empty-src-dirs photos pinfold:photos > out 2>&1; }
sync
rclone check --download photos pinfold:photos > out 2>&1
sync
grep -q 'nothing to transfer' out
echo other > photos/notes.txt
mv photos/2026/large photos/moved
sync
rclone check --download photos pinfold:photos > out 2>&1
if rclone purge --retries 1 pinfold:photos > out 2>&1; then fail "a name was removed"; fi
grep -q 'ctl name rm' out

ctl --config cluster/peer0 user set ann --quota 8MB > out 2>&1
head -c 9000000 /dev/urandom > too-large
if rclone copyto --retries 1 too-large pinfold:photos/notes.txt > out 2>&1; then fail "the quota has no effect"; fi
rclone check --download photos pinfold:photos > out 2>&1
ctl --config cluster/peer0 user set ann --quota 1GB > out 2>&1

[ -c /dev/fuse ] || skip /dev/fuse
say "rclone mount"
mkdir mounted
rclone mount --vfs-cache-mode writes --vfs-write-back 0 pinfold: mounted 2> out &
eventually test -d mounted/photos
diff -r photos mounted/photos
mkdir mounted/photos/best
cp photos/moved mounted/photos/best/copy
echo more >> mounted/photos/notes.txt
mv mounted/photos/2026 mounted/photos/best/
rm mounted/photos/nothing
is_stored() { rclone check --download mounted/photos pinfold:photos; }
eventually is_stored
ctl --config cluster/peer0 cat photos/best/copy | cmp - photos/moved
[ "$(ctl --config cluster/peer0 cat photos/notes.txt)" = $'other\nmore' ]
fusermount3 -u mounted
say "ok"

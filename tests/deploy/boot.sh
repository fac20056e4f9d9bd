#!/usr/bin/env bash
# Runs a command in a container with its own systemd, as on a machine that has just booted:
#   boot.sh PROGRAMS COMMAND …
# The command sees the files of this machine, or those in the folder PINFOLD_ROOT, and PROGRAMS as /opt/pinfold. Its
# changes to files are kept in memory and discarded at the end. It has its own processes and network. Needs root. The
# exit code is that of the command, or 200 if systemd cannot start here.
#
# If PID_FILE is set, the script writes the process ID of systemd there, so that nsenter can run more commands on the
# machine. TIMEOUT is the maximum running time in seconds.
set -euo pipefail

if [ "${1:-}" != --inside ]; then
  programs=$(realpath "$1")
  shift
  work=$(mktemp -d)
  groups=/sys/fs/cgroup
  if [ -d $groups/unified ]; then groups=$groups/unified; fi
  group=$groups/pinfold-test-$$
  clean() {
    find "$group" -depth -type d -exec rmdir {} + 2>/dev/null || true
    rm -rf "$work"
  }
  trap clean EXIT
  mkdir "$group" "$work/shared" "$work/root" 2>/dev/null || exit 200
  printf '%q ' "$@" > "$work/shared/command"
  # The new cgroup becomes the root of the cgroup namespace, so that systemd cannot change any others.
  (
    echo "$BASHPID" > "$group/cgroup.procs"
    exec timeout "${TIMEOUT:-600}" unshare --mount --pid --ipc --uts --net --cgroup --fork --kill-child \
      "$0" --inside "$work" "$PWD" "$programs" </dev/null >"$work/console" 2>&1
  ) || true
  cat "$work/shared/output" 2>/dev/null || true
  if [ ! -s "$work/shared/status" ]; then
    tail -n 20 "$work/console"
    [ -e "$work/shared/output" ] || exit 200
    exit 1
  fi
  exit "$(cat "$work/shared/status")"
fi

# The folder /proc still shows the processes of the outer machine, so this is the process ID that nsenter needs.
if [ -n "${PID_FILE:-}" ]; then cut -d ' ' -f 4 /proc/self/stat > "$PID_FILE"; fi
work=$2
folder=$3
root=$work/root
mount --make-rprivate /
mount -t tmpfs tmpfs "$root"
mkdir "$root/changes" "$root/work" "$root/all"
mount -t overlay -o "lowerdir=${PINFOLD_ROOT:-/},upperdir=$root/changes,workdir=$root/work" overlay "$root/all"
root=$root/all
# This comes first, because the current folder may be in /tmp.
mount -t tmpfs tmpfs "$root/tmp"
mkdir -p "$root$folder" "$root/shared" "$root/opt/pinfold"
mount --bind -o ro "$folder" "$root$folder"
mount --bind -o ro "$4" "$root/opt/pinfold"
mount --bind "$work/shared" "$root/shared"
mount -t proc proc "$root/proc"
mount --bind -o ro "$root/proc/sys" "$root/proc/sys"
mount -t sysfs -o ro sysfs "$root/sys"
mount -t cgroup2 cgroup2 "$root/sys/fs/cgroup"
mount -t tmpfs -o mode=755 tmpfs "$root/run"
mount -t tmpfs -o mode=755 tmpfs "$root/dev"
for device in null zero full random urandom tty; do
  touch "$root/dev/$device"
  mount --bind "/dev/$device" "$root/dev/$device"
done
mkdir "$root/dev/shm" "$root/dev/pts"
mount -t devpts -o newinstance,ptmxmode=666 devpts "$root/dev/pts"
ln -s pts/ptmx "$root/dev/ptmx"
ln -s /proc/self/fd "$root/dev/fd"
ip link set lo up

# Otherwise the first installation of a package with man pages indexes all man pages of this machine.
rm -f "$root/var/lib/man-db/auto-update"

# Start only the journal and the command.
rm -rf "$root"/{etc,lib}/systemd/system/*.wants
: > "$root/etc/fstab"
units=$root/run/systemd/system
mkdir -p "$units"
for unit in network-online.target systemd-journald-audit.socket; do ln -s /dev/null "$units/$unit"; done
# No peer contacts the public routers and bootstrap nodes, and Kubo sends no telemetry.
mkdir "$root/run/systemd/system.conf.d"
cat > "$root/run/systemd/system.conf.d/offline.conf" <<'UNIT'
[Manager]
DefaultEnvironment=CLUSTER_IPFS_ROUTERS= CLUSTER_EMBEDDED_BOOTSTRAP= IPFS_TELEMETRY=off
UNIT
cat > "$units/test.target" <<'UNIT'
[Unit]
Wants=systemd-journald.service test.service
UNIT
cat > "$units/test.service" <<UNIT
[Unit]
After=systemd-journald.service
SuccessAction=exit-force
FailureAction=exit-force
[Service]
Type=oneshot
WorkingDirectory=$folder
Environment="PATH=/opt/pinfold:$PATH" HOME=/root LC_ALL=C.UTF-8
ExecStart=/bin/bash /shared/run
StandardOutput=file:/shared/output
StandardError=file:/shared/output
UNIT
cat > "$work/shared/run" <<'UNIT'
bash -c "$(cat /shared/command)"
echo $? > /shared/status
UNIT
# chroot would not be enough, because processes inside it cannot create user namespaces.
mkdir "$root/old"
cd "$root"
pivot_root . old
# The new root may have its programs in other folders.
hash -r
umount --lazy /old
# As on a real machine, services see later mounts. Systemd leaves this out in a container.
mount --make-rshared /
exec env -i container=test PATH="$PATH" /lib/systemd/systemd --unit=test.target --log-target=console

# Runs the commands of a guide on three machines, called first, second and third, and on a fourth one without a peer,
# the client. Each machine with a peer has its own systemd and network namespace, and an address from 10.0.0.1 to
# 10.0.0.3.
#
# The first word after ```sh in the guide says where a block runs: all, first, others, third or client. In a block,
# <invitation> stands for the last printed invitation, <peer ID> for the ID of the third peer, and <zone> for room-b on
# the third machine and room-a on the others.
#
# A script that uses this file defines `prepare MACHINE`, which runs before the first command, and calls `run_guide`.
need unshare nsenter ip script jq
[ "$(id -u)" = 0 ] || skip "root"
# The script runs in the namespace of the client, which also contains the network bridge between the machines.
[ "${1:-}" = --inside ] || exec unshare --net "$0" --inside

# This folder must not be in /tmp, because boot.sh hides the content of /tmp from the machines.
work=$PWD/$(mktemp -d -p target)
machines=(first second third)
boots=()
clean() {
  for name in "${machines[@]}"; do
    if [ -s "$work/$name.pid" ]; then kill -KILL "$(cat "$work/$name.pid")" 2>/dev/null || true; fi
  done
  wait "${boots[@]}" 2>/dev/null || true
  rm -rf "$work"
}
trap clean EXIT

# Runs a command on a machine.
on() {
  local name=$1
  shift
  if [ "$name" = client ]; then
    (cd "$work/client" && "$@")
  else
    nsenter --all --target "$(cat "$work/$name.pid")" env -i HOME=/root LC_ALL=C.UTF-8 TERM=dumb \
      PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin "$@"
  fi
}

# Types the commands of the file $2 on a terminal of the machine $1, and answers every question for a password.
type_on() {
  local name=$1 block=$2 output=$work/output keyboard
  local folder=/root zone=room-a
  if [ "$name" = third ]; then zone=room-b; fi
  if [ "$name" = client ]; then folder=$work/client; fi
  # Variables and functions stay defined in the terminal of a user.
  {
    echo "set -eu; cd $folder; if [ -e $folder/session ]; then . $folder/session; fi"
    sed "s/<zone>/$zone/" "$block"
    echo "{ export -p; declare -f; } > $folder/session"
  } > "$work/script"
  on "$name" tee "$folder/script" < "$work/script" > /dev/null
  # The input has no end, because at its end `script` waits two seconds for the commands to read all answers.
  exec {keyboard}<> "$work/keyboard"
  cat "$work/answers" >&"$keyboard"
  if ! on "$name" timeout --foreground 600 script -qec "bash $folder/script" /dev/null \
    <&"$keyboard" > "$output" 2>&1; then
    say "this fails on the $name machine:"
    cat "$block" "$output"
    for peer in "${machines[@]}"; do on "$peer" journalctl --no-pager -n 30 || true; done
    fail "a command of the guide does not work"
  fi
  exec {keyboard}>&-
  invitation=$(grep -ao 'pinfold-invite-[A-Za-z0-9_-]*' "$output" | tail -n 1 || true)
}

start_machine() {
  local name=$1 address=$2
  PID_FILE=$work/$name.pid TIMEOUT=3600 tests/deploy/boot.sh "$programs" sleep infinity > "$work/$name.log" 2>&1 &
  boots+=($!)
  is_up() { [ -s "$work/$name.pid" ] || ! kill -0 "${boots[-1]}" 2>/dev/null; }
  eventually is_up
  [ -s "$work/$name.pid" ] || skip "permission to boot systemd in a namespace"
  ip link add "$name" type veth peer name eth0 netns "$(cat "$work/$name.pid")"
  ip link set "$name" master machines up
  on "$name" ip addr add "$address/24" dev eth0
  on "$name" ip link set eth0 up
  on "$name" hostname "$name"
  eventually on "$name" systemctl is-active systemd-journald
}

start_machines() {
  local number
  ip link set lo up
  ip link add machines type bridge
  ip addr add 10.0.0.100/24 dev machines
  ip link set machines up
  for number in 1 2 3; do start_machine "${machines[number - 1]}" "10.0.0.$number"; done
}

# Builds the Debian package as $work/pinfold_1.0.0_amd64.deb, which is the name in the guides on every architecture.
build_package() {
  strip_programs "$work/programs"
  COMPRESSION=none deploy/packages/deb.sh "$work/programs" 1.0.0 "$(uname -m)" "$work/programs"
  mv "$work"/programs/*.deb "$work/pinfold_1.0.0_amd64.deb"
  rm -r "$work/programs"
}

# Splits the text $1 into files with one block each: 01.all, 02.all, 03.first and so on. $2 is the answer to every question.
read_blocks() {
  rm -rf "$work/blocks"
  mkdir "$work/blocks"
  for _ in $(seq 50); do echo "$2"; done > "$work/answers"
  awk -v folder="$work/blocks" '
    /^```/ && file { close(file); file = ""; next }
    /^```sh / { file = sprintf("%s/%02d.%s", folder, ++count, $2); next }
    file { print > file }' "$1"
}

# Starts the machines, and runs all blocks of the guide $1 in their order. $2 is the answer to every question for a password.
run_guide() {
  local guide=$1 name
  mkdir "$work/client"
  mkfifo "$work/keyboard"
  read_blocks "$guide" "${2:-}"
  [ "$(ls "$work/blocks" | wc -l)" -ge 5 ] || fail "$guide has fewer commands than expected"

  start_machines
  for name in "${machines[@]}" client; do prepare "$name"; done
  run_blocks
}

run_blocks() {
  local block name where peer_id last_invitation=
  for block in "$work/blocks"/*; do
    sed -i "s/<invitation>/$last_invitation/" "$block"
    if grep -q '<peer ID>' "$block"; then
      peer_id=$(on third ctl --enc json id | jq -er .id)
      on first ctl peers ls | grep "^$peer_id" >/dev/null || fail "the third peer is not a member"
      sed -i "s/<peer ID>/$peer_id/" "$block"
    fi
    case "${block##*.}" in
      all) where=(first second third) ;;
      others) where=(second third) ;;
      first | third | client) where=("${block##*.}") ;;
      *) fail "a block has the unknown place ${block##*.}" ;;
    esac
    for name in "${where[@]}"; do
      say "$(basename "$block") on the $name machine"
      type_on "$name" "$block"
      last_invitation=${invitation:-$last_invitation}
    done
  done
}

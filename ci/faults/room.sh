#!/usr/bin/env bash
# Checks that each step that creates a member reports a disk that is too small, and works on the size that it asks for:
# `migrate status`, a conversion, a restore, `member add` and a join. It needs permission to create namespaces.
#   QUORATE_BIN, QUORATECTL_BIN: the programs to test (default: release builds)
#   ETCD_BIN: the etcd to convert (default: 3.7, built from its Go modules)
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
if [ "${1:-}" != --inside ]; then
  . ci/lib/needs.sh
  need quorate quoratectl ip
  ETCD_BIN=${ETCD_BIN:-$(ci/lib/etcd.sh 3.7 etcd)/etcd}
  tmp=$(mktemp -d)
  trap 'rm -rf "$tmp"' EXIT
  # The servers exit with their PID namespace.
  env -u ETCD_BIN timeout --signal=KILL 300 unshare --map-root-user --mount --net --pid --kill-child \
    ci/faults/room.sh --inside "$tmp" "$(realpath "$QUORATE_BIN")" "$(realpath "$QUORATECTL_BIN")" "$(realpath "$ETCD_BIN")"
  exit
fi
cd "$2"
quorate=$3 ctl=$4 etcd=$5
ip link set lo up
mkdir disk1 disk2
for disk in disk1 disk2; do mount -t tmpfs -o size=1g tmpfs $disk; done
export ETCDCTL_COMMAND_TIMEOUT=30s
short='not enough disk space'

# leave DISK MEGABYTES: resizes the disk so that this much is free.
leave() { mount -o "remount,size=$(($(df -B1 --output=used "$1" | tail -n 1) + $2 * 1000000))" "$1"; }
# Prints the megabytes that the last command asked for, plus a margin for rounding and a few writes.
asked() { echo $(($(sed -n 's/.* needs \([0-9]*\) MB free.*/\1/p' out) + 2)); }
fail() { tail -n 20 out ./*.log; echo "FAILED: $1"; exit 1; }
# expect CODE TEXT COMMAND...: checks the exit code and the output, which is left in the file `out` as one line.
expect() {
  local code=0
  "${@:3}" 2>&1 | tr -s '\n ' ' ' >out || code=$?
  [[ $code == "$1" && $(<out) == *$2* ]] || fail "${*:3}: expected exit code $1 and '$2', but the code is $code"
}
# member PROGRAM NUMBER [FLAG...]
member() {
  exec "$1" --name "m$2" --data-dir "$PWD/disk$2/data" --{listen,advertise}-client-urls="http://127.0.0.$2:2379" \
    --{listen,initial-advertise}-peer-urls="http://127.0.0.$2:2380" "${@:3}"
}
eventually() {
  local deadline=$((SECONDS + 60))
  until "$@" >out 2>&1; do ((SECONDS < deadline)) || fail "$*"; sleep 0.2; done
}

member "$etcd" 1 2>etcd.log &
eventually "$ctl" put ready 1
for key in {1..30}; do head -c 750000 /dev/urandom | base64 -w 0 | "$ctl" put "k$key" >out; done
# The file keeps the pages of these keys, but the new member does not need room for them.
"$ctl" del --prefix k2 >out
"$ctl" compaction --physical 33 >out
"$ctl" snapshot save backup.db >out 2>&1
leave disk1 30
expect 1 "$short in $PWD/disk1/data: a member with 19 MB" "$ctl" migrate status
expect 1 '"disk-space"' "$ctl" migrate status --etcd-data-dir disk1/data -w json
kill $!
wait $! || true

leave disk1 30
expect 1 "which is unchanged: $short" member "$quorate" 1
[[ $(ls disk1/data) == member && -f disk1/data/member/snap/db ]] || fail "etcd's directory has changed"
leave disk1 "$(asked)"
member "$quorate" 1 2>m1.log &
eventually "$ctl" put converted 1
sleep 2 # The member measures its disk every second.
expect 0 OK "$ctl" put converted 2
leave disk1 1000

restore=("$ctl" snapshot restore backup.db --data-dir disk2/data)
leave disk2 5
expect 1 "Error: $short" "${restore[@]}"
leave disk2 21
expect 0 "Warning: $short" "${restore[@]}"
rm -r disk2/data
leave disk2 "$(asked)"
expect 0 '' "${restore[@]}"
[ ! -s out ] || fail "the restore warns although it has room"
rm -r disk2/data

add=("$ctl" member add m2 --peer-urls http://127.0.0.2:2380)
leave disk2 20
expect 1 "$short" "${add[@]}" --data-dir disk2/data
expect 0 'MB of free disk space' "${add[@]}"
member "$quorate" 2 --initial-cluster-state existing \
  --initial-cluster m1=http://127.0.0.1:2380,m2=http://127.0.0.2:2380 2>m2.log &
eventually grep "$short" m2.log
leave disk2 1000
eventually "$ctl" --endpoints 127.0.0.2:2379 get converted
echo "all steps check their disk"

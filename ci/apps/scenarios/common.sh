# shellcheck shell=bash
# Source this file to begin a scenario. It starts three members, and changes to a temporary directory that contains the
# files of docs/guides/programs.md. The arguments are the server, its client, and a directory for the logs of a failure.
# Further arguments are flags for the members.
set -euo pipefail
if [ $$ -ne 1 ]; then
  echo "run this scenario through ci/apps/run.sh, because it needs its own namespaces" >&2
  exit 2
fi
client=$2 failure_logs=$3
rm -rf "$failure_logs"
ip link set lo up
. ci/lib/members.sh
# These are the client ports of `quorate dev`, so the manual's examples work with it too.
port_step=10
three_members "$1" apps 2379 "${@:4}"
awk -v directory="$tmp" '
  /^<!-- test: file / { file = directory "/" $4; getline; next }
  /^```$/ { file = "" }
  file { print >file }' docs/guides/programs.md
cd "$tmp"

quoratectl() { "$client" --endpoints "$endpoints" --command-timeout 30s "$@" >>quoratectl.log; }
http() { curl --silent --show-error --fail-with-body --max-time 30 "$@"; }

fail() {
  tail -n 5 ./*.log | cut -c 1-300
  echo "FAILED: $1"
  exit 1
}

keep_logs() {
  if [ $? -ne 0 ]; then
    mkdir -p "$failure_logs" && cp ./*.log "$failure_logs"
    echo "the logs are in $failure_logs"
  fi
}
# This replaces the trap of ci/lib/members.sh. The kernel kills all processes of the namespace when this shell exits, and
# ci/apps/run.sh then deletes the temporary files.
trap keep_logs EXIT

# prints TEXT COMMAND...: succeeds if the command succeeds and prints this text.
prints() {
  local actual
  actual=$("${@:2}") && [ "$actual" = "$1" ] && return
  echo "${*:2}: expected '$1', got '$actual'" >&2
  return 1
}

# check FAILURE COMMAND...: runs the command once, and fails the scenario with this message unless it succeeds.
check() { "${@:2}" >check.log 2>&1 || fail "$1"; }

# await FAILURE COMMAND...: retries the command until it succeeds, for at most two minutes.
await() {
  local deadline=$((SECONDS + 120))
  until "${@:2}" >check.log 2>&1; do
    [ $SECONDS -lt $deadline ] || fail "$1"
    sleep 0.3
  done
}

declare -A containers

# start NAME COMMAND...: runs the command in the background, and logs to NAME.log. As in a container, the command has its
# own processes and shared memory. It runs as an ordinary user, because PostgreSQL refuses to run as root.
start() {
  unshare --map-user 65534 --map-group 65534 --keep-caps --ipc --pid --fork --kill-child --mount-proc \
    sh -c 'mount -t tmpfs tmpfs /dev/shm && exec "$@"' sh "${@:2}" >>"$1.log" 2>&1 &
  containers[$1]=$!
  disown
}

# crash NAME: kills a started command and all of its child processes with SIGKILL.
crash() { kill -9 "${containers[$1]}"; }

# start_traffic REQUEST: calls the function REQUEST with 1, 2, 3 and so on, in the background. The function returns 0 for
# a correct reply, 1 if the program is unavailable, and 2 for a wrong reply.
start_traffic() {
  local number=0 status
  : >requests.log
  while [ ! -e stop-traffic ]; do
    number=$((number + 1)) status=0
    "$1" $number >>traffic.log 2>&1 || status=$?
    echo "$status $number $EPOCHREALTIME" >>requests.log
    sleep 0.1
  done &
  traffic=$!
}

# Prints the numbers of the requests that have succeeded.
succeeded() { awk '$1 == 0 { print $2 }' requests.log; }
has_succeeded() { [ "$(succeeded | wc -l)" -ge "$1" ]; }
await_traffic() { await "no request succeeds $1" has_succeeded $(($(succeeded | wc -l) + 5)); }
no_request_failed() { ! grep -v '^0 ' requests.log; }
no_reply_was_wrong() { ! grep '^2 ' requests.log; }

stop_traffic() {
  touch stop-traffic
  wait "$traffic"
  check "a reply was wrong" no_reply_was_wrong
  awk '$1 == 0 { if (last && $3 - last > pause) pause = $3 - last; last = $3 } $1 != 0 { failed++ }
    END { printf "%d requests, %d failed, longest pause %.1f s\n", NR, failed, pause }' requests.log
}

# make_leader N: transfers leadership to member N, and succeeds if that member is the leader.
make_leader() {
  local status
  status=$(http "http://$(client_address "$1")/v3/maintenance/status" --data '{}') || return
  jq --exit-status '.leader == .header.member_id' <<<"$status" && return
  quoratectl move-leader "$(printf %x "$(jq --raw-output .header.member_id <<<"$status")")"
  return 1
}

restart_member() {
  start_member "$1"
  await "member $1 does not recover" healthy
}

# kill_each_leader CHECK: makes each member the leader in turn, kills it with SIGKILL, and calls CHECK with its number
# while it is down. A program therefore loses its connection whichever member it uses. Member 3 stays down afterwards.
kill_each_leader() {
  local member
  for member in 1 2 3; do
    await "member $member does not become the leader" make_leader $member
    await_traffic "before the leader is killed"
    kill -9 "${pids[member]}"
    await "the other members elect no leader" quoratectl get election --command-timeout 1s
    await_traffic "after the leader was killed"
    "$1" $member
    [ $member = 3 ] || restart_member $member
  done
}

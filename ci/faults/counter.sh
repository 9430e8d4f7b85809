#!/usr/bin/env bash
# Twenty scripts increment one key with `put --if-revision` while members are killed. Checks that no update is lost, and
# that each exit code tells the truth.
#   ci/faults/counter.sh [KILLS]   default: 10
#   QUORATE_BIN, QUORATECTL_BIN: the programs to test (default: release builds)
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
if [ "${1:-}" != --inside ]; then
  . ci/lib/needs.sh
  need quorate quoratectl namespaces
  tmp=$(mktemp -d)
  trap 'rm -rf "$tmp"' EXIT
  # The servers exit with their PID namespace.
  timeout --signal=KILL 1800 "${isolated[@]}" ci/faults/counter.sh --inside "$tmp" "$QUORATE_BIN" "$QUORATECTL_BIN" "${1:-10}"
  exit
fi
cd "$2"
quorate=$3 ctl=$4 kills=$5
unset QUORATE_BIN QUORATECTL_BIN
export ETCDCTL_ENDPOINTS=127.0.0.1:2379,127.0.0.1:2389,127.0.0.1:2399

fail() {
  tail -n 20 dev.log errors
  echo "FAILED: $1"
  exit 1
}

wait_until_healthy() {
  for _ in {1..60}; do
    ! "$ctl" endpoint health &>/dev/null || return 0
    sleep 0.5
  done
  fail "the cluster does not recover"
}

# increment SCRIPT: records each attempt as a line with its exit code and its value, which is COUNT:SCRIPT:ATTEMPT.
increment() {
  local attempt=0 fields value code
  while [ ! -e stop ]; do
    sleep "0.$((RANDOM % 3))$((RANDOM % 10))"
    fields=$("$ctl" get counter -w fields) || continue
    [[ $fields =~ \"ModRevision\"\ :\ ([0-9]+).*\"Value\"\ :\ \"([0-9]+) ]]
    value=$((BASH_REMATCH[2] + 1)):$1:$((++attempt)) code=0
    "$ctl" put counter "$value" --if-revision "${BASH_REMATCH[1]}" >/dev/null || code=$?
    echo "$code $value" >>attempts
  done
}

ip link set lo up
"$quorate" dev --data-dir cluster &>dev.log &
: >errors
wait_until_healthy
"$ctl" put counter 0 --if-absent >/dev/null
scripts=()
for script in {1..20}; do
  increment "$script" 2>>errors &
  scripts+=($!)
done
for ((round = 0; round < kills; round++)); do
  sleep 1
  "$quorate" dev kill leader || "$quorate" dev kill m1
  sleep 1
  "$quorate" dev recover
  wait_until_healthy
done
touch stop
for script in "${scripts[@]}"; do wait "$script" || fail "a script has failed"; done

"$ctl" history counter | cut -d '"' -f 2 | tail -n +2 >applied
awk -F : '$1 != NR { exit 1 }' applied || fail "an update was lost"
awk 'FILENAME == "applied" { applied[$1]; next } $1 != 12 && ($1 == 0) != ($2 in applied) { print; wrong = 1 } END { exit wrong }' \
  applied attempts || fail "these exit codes are wrong"
if ! grep -q '^0 ' attempts || ! grep -q '^10 ' attempts; then fail "the scripts have not competed"; fi
echo "$(wc -l <applied) increments, and no lost update. Attempts by exit code:"
cut -d ' ' -f 1 attempts | sort -n | uniq -c

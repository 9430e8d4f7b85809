#!/usr/bin/env bash
# Uses the README's cluster, and checks that `kill -9` of `quorate dev` leaves no process behind. Unlike the other scripts,
# it also runs on macOS.
#   ci/docs/first-steps.sh DIRECTORY    the directory has quorate and quoratectl
set -euo pipefail
programs=${1:?name the directory of quorate and quoratectl}
log=$(mktemp)

# wait_for COMMAND...: repeats the command until it succeeds, for at most two minutes.
wait_for() {
  for _ in $(seq 120); do
    if "$@"; then return; fi
    sleep 1
  done
  echo "timed out: $*" >&2
  exit 1
}

is_gone() { ! ps -o state= -p "$1" | grep -qv Z; }
is_any_stopped() { ps -o state= -p "$(echo "$@" | tr ' ' ,)" | grep -q T; }

"$programs/quorate" dev --members 3 --port 0 >"$log" 2>&1 &
dev=$!
trap 'cat "$log"; rm "$log"; [ -z "$dev" ] || kill "$dev"' EXIT
wait_for grep -q 'Press Ctrl-C' "$log"
endpoints=$(awk '$1 == "Endpoints" { print $2 }' "$log")
"$programs/quoratectl" --endpoints "$endpoints" put greeting hello
"$programs/quoratectl" --endpoints "$endpoints" get greeting | grep -x hello

"$programs/quorate" dev pause m3 --console-port "$(sed -n 's|.*:\([0-9]*\)/console/|\1|p' "$log")"
children=$(pgrep -P "$dev")
# shellcheck disable=SC2086 # Each process ID is an argument.
wait_for is_any_stopped $children
kill -9 "$dev"
dev=
for child in $children; do wait_for is_gone "$child"; done

daemon=$("$programs/quorate" dev --members 1 -- sh -c 'sleep 300 >/dev/null 2>&1 & echo $!')
wait_for is_gone "$daemon"

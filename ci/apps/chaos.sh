#!/usr/bin/env bash
# Runs the Go and Python examples of docs/guides/chaos.md under `quorate dev --chaos`.
#   ci/apps/chaos.sh [A..B]    With all faults, each bug must be found within a minute, and each corrected program must
#                              pass these seeds (default: 0..20).
#   ci/apps/chaos.sh --short   Each program gets only the fault that exposes its bug, and must pass one seed. Finding a
#                              bug may take longer than a minute, so this form also works on a busy machine.
#   QUORATE_BIN: the server to test (default: a release build)
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

seeds=${1:-0..20}
[[ $# -le 1 && $seeds =~ ^(--short|[0-9]+\.\.[0-9]+)$ ]] || { echo "usage: $0 [A..B | --short]" >&2; exit 2; }
need quorate go-cache python-etcd3

# chaos ARGUMENT...: runs `quorate dev --chaos`, and sets $output and $status.
chaos() {
  status=0
  output=$("$QUORATE_BIN" dev --chaos --timeout 3m "$@" 2>&1) || status=$?
}

fail() {
  tail -n 60 <<<"$output"
  echo "FAILED: $1"
  exit 1
}

# finds NAME FAULT COMMAND...: requires that the buggy form of the program fails its own check.
finds() {
  local flags=() began=$SECONDS
  [ "$seeds" != --short ] || flags=(--faults "$2")
  chaos --seeds 0..5 "${flags[@]}" -- "${@:3}" --buggy
  [[ $status = 1 && $output == *"BUG: "* ]] || fail "chaos did not find the bug in $1"
  [[ $seeds = --short || $((SECONDS - began)) -le 60 ]] || fail "finding the bug in $1 took more than a minute"
  echo "ok: found the bug in $1 after $((SECONDS - began)) s"
}

# passes NAME FAULT COMMAND...: requires that the corrected program passes, and that it has met FAULT.
passes() {
  local flags=(--seeds "$seeds")
  [ "$seeds" != --short ] || flags=(--seed 0 --faults "$2")
  chaos "${flags[@]}" -- "${@:3}"
  [ "$status" = 0 ] || fail "the corrected $1 exited with code $status"
  grep -Eq "$2 +(Compacted|Dropped)" <<<"$output" || fail "$1 never met the fault $2"
  echo "ok: the corrected $1 passes with ${flags[*]}"
}

# The checks mostly wait, so they run at the same time.
cache=(cache compaction "$target/clients/go-cache")
deposits=(deposits.py lost-reply python jepsen/clients/python/deposits.py)
checks=()
finds "${cache[@]}" & checks+=($!)
finds "${deposits[@]}" & checks+=($!)
passes "${cache[@]}" & checks+=($!)
passes "${deposits[@]}" & checks+=($!)
result=0
for check in "${checks[@]}"; do wait "$check" || result=1; done
exit "$result"

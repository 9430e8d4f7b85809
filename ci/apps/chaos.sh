#!/usr/bin/env bash
# Runs the Go and Python examples of docs/guides/chaos.md under `quorate dev --chaos`.
#   ci/apps/chaos.sh [A..B]    With all faults, each bug must be found within a minute, and each corrected program must
#                              pass these seeds (default: 0..20). `--faults delays` must pass an ordinary suite, and find a race.
#   ci/apps/chaos.sh --short   Each program gets only the fault that exposes its bug, and must pass one seed. Finding a
#                              bug may take longer than a minute, so this form also works on a busy machine.
#   ci/apps/chaos.sh --libraries   With all faults, the known bugs of the libraries in ci/apps/libraries must each be found
#                              within two minutes, and their fixed versions must pass three seeds.
#   QUORATE_BIN: the server to test (default: a release build)
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

seeds=${1:-0..20}
[[ $# -le 1 && $seeds =~ ^(--short|--libraries|[0-9]+\.\.[0-9]+)$ ]] || { echo "usage: $0 [A..B | --short | --libraries]" >&2; exit 2; }

# chaos ARGUMENT...: runs `quorate dev --chaos`, and sets $output and $status.
chaos() {
  status=0
  output=$("$QUORATE_BIN" dev --chaos --require-faults --timeout 3m "$@" 2>&1) || status=$?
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
  chaos --seeds 0..5 "${flags[@]}" -- "${@:3}"
  [[ $status = 1 && $output == *"BUG: "* ]] || fail "chaos did not find the bug in $1"
  [[ $seeds = --short || $((SECONDS - began)) -le $limit ]] || fail "finding the bug in $1 took more than $limit s"
  echo "ok: found the bug in $1 after $((SECONDS - began)) s"
}

# passes NAME FAULT COMMAND...: requires that the corrected program passes, and that it has met FAULT.
passes() {
  local flags=(--seeds "$seeds")
  [ "$seeds" != --short ] || flags=(--seed 0 --faults "$2")
  chaos "${flags[@]}" -- "${@:3}"
  [ "$status" = 0 ] || fail "the corrected $1 exited with code $status"
  grep -Eq "$2 +(Compacted|Dropped|The lease|Revoked)" <<<"$output" || fail "$1 never met the fault $2"
  grep -Eq "^quorate: $2 +[0-9]+ +[1-9]" <<<"$output" || fail "$1 never felt the fault $2"
  echo "ok: the corrected $1 passes with ${flags[*]}"
}

# delays STATUS NAME COMMAND...: requires this exit code within five seeds of `--faults delays`.
delays() {
  chaos --faults delays --seeds 0..5 -- "${@:3}"
  [[ $status = "$1" && ($1 = 0 || $output == *"BUG: "*) ]] || fail "$2 exited with code $status under delays"
  echo "ok: $2 exits with code $1 under delays"
}

# The checks mostly wait, so they run at the same time.
checks=()
if [ "$seeds" = --libraries ]; then
  need quorate go-libraries
  seeds=0..3 limit=120
  finds go-zero compaction "$target/libraries/buggy/gozero" & checks+=($!)
  finds GoFrame lease-expiry "$target/libraries/buggy/goframe" & checks+=($!)
  passes go-zero compaction "$target/libraries/fixed/gozero" & checks+=($!)
  passes GoFrame lease-expiry "$target/libraries/fixed/goframe" & checks+=($!)
else
  need quorate go-cache python-etcd3
  limit=60
  if [ "$seeds" != --short ]; then
    need go-smoke
    # shellcheck disable=SC2016 # The inner shell expands the variables.
    delays 0 "a suite without retries" sh -c '"$0" "$ETCD_ENDPOINTS"' "$target/clients/go-smoke" & checks+=($!)
    # The two calls of this race are closer together than the longest delay, which is 300 ms.
    delays 1 "a program with a race" python jepsen/clients/python/bugs.py --buggy unguarded-close & checks+=($!)
  fi
  cache=(cache compaction "$target/clients/go-cache")
  deposits=(deposits.py lost-reply python jepsen/clients/python/deposits.py)
  finds "${cache[@]}" --buggy & checks+=($!)
  finds "${deposits[@]}" --buggy & checks+=($!)
  passes "${cache[@]}" & checks+=($!)
  passes "${deposits[@]}" & checks+=($!)
fi
result=0
for check in "${checks[@]}"; do wait "$check" || result=1; done
exit "$result"

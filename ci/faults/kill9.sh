#!/usr/bin/env bash
# Kills members, often the leader, with SIGKILL under load. No acknowledged write may be lost. A leader must respond
# within 3 election timeouts in 48 of 50 cases, and always within 6.
# The script then repeats the test, but wipes the killed member's disk before it restarts under the same name.
#   KILL9_ROUNDS=50 KILL9_MEMBERS=1,3,5 KILL9_WIPE_MEMBERS=3,5 KILL9_SEED=1 QUORATE_BIN=path
# After a failure, the data and logs are kept, and the output shows their location.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

need quorate-load quorate
dir=$(mktemp -d "$target/kill9.XXXXXX")
load() {
  "$QUORATE_LOAD_BIN" kill9 --dir "$dir/$1" --quorate "$QUORATE_BIN" \
    --rounds "${KILL9_ROUNDS:-50}" --seed "${KILL9_SEED:-1}" "${@:2}"
}
load kill --members "${KILL9_MEMBERS:-1,3,5}"
echo "== repeating the test with wiped disks"
load wipe --members "${KILL9_WIPE_MEMBERS:-3,5}" --wipe
rm -rf "$dir"

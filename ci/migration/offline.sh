#!/usr/bin/env bash
# Stops a real etcd after a random script, and compares Quorate's conversion of its data with etcd's own restart.
# On 3.4 and 3.5, the first sixth of the seeds also tests the conversion of v2 data.
#   ci/migration/offline.sh [A..B] [VERSION...]      the default is seeds 0..6, one for each kind of run, on 3.4 to 3.7
#   ci/migration/offline.sh 0..2 3.4 3.7             only these versions are fetched or built
#   QUORATE_BIN=path: the server to test. OPS=n: the maximum number of requests in a script.
#   V2_SEEDS=A..B: other seeds for v2 data. JEPSEN_BIN=path: a prebuilt quorate-jepsen.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

versions=("${@:2}")
[ ${#versions[@]} -gt 0 ] || versions=(3.4 3.5 3.6 3.7)
servers=()
v2_servers=()
for version in "${versions[@]}"; do
  directory=$(ci/lib/etcd.sh "$version" etcd)
  servers+=(--etcd "$directory/etcd")
  case $version in 3.4 | 3.5) v2_servers+=(--etcd "$directory/etcd") ;; esac
done
need quorate quorate-jepsen

compare() {
  "$JEPSEN_BIN" conversion --quorate "$QUORATE_BIN" --ops "${OPS:-400}" "$@"
}

seeds=${1:-0..6}
compare "${servers[@]}" --seeds "$seeds"
[ ${#v2_servers[@]} -gt 0 ] || exit 0
from=${seeds%..*} to=${seeds#*..}
compare --v2 "${v2_servers[@]}" --seeds "${V2_SEEDS:-$from..$((from + (to - from + 5) / 6))}"

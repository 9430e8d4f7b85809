#!/usr/bin/env bash
# Stops a real etcd after a random script, and compares Quorate's takeover of its data with etcd's own restart.
#   ci/takeover.sh [A..B] [VERSION...]      the default is seeds 0..6, one for each kind of run, on 3.4 to 3.7
#   ci/takeover.sh 0..2 3.4 3.7             only these versions are fetched or built
#   QUORATE_BIN=path: the server to test. OPS=n: the maximum number of requests in a script.
set -euo pipefail
cd "$(dirname "$0")/.."

target=${CARGO_TARGET_DIR:-target}
versions=("${@:2}")
[ ${#versions[@]} -gt 0 ] || versions=(3.4 3.5 3.6 3.7)
etcds=()
for version in "${versions[@]}"; do
  directory=$(ci/etcd.sh "$version" etcd)
  etcds+=(--etcd "$directory/etcd")
done
[ -n "${QUORATE_BIN:-}" ] || cargo build --release --locked --bin quorate
cargo build --release --locked --bin quorate-jepsen
"$target/release/quorate-jepsen" takeover "${etcds[@]}" --quorate "${QUORATE_BIN:-$target/release/quorate}" \
  --seeds "${1:-0..6}" --ops "${OPS:-400}"

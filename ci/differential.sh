#!/usr/bin/env bash
# Sends the same operations to etcd 3.7.5 and Quorate, and compares every field of every response. For a difference, it
# prints the seed, the operation, both responses and a shortened script.
#   ci/differential.sh [A..B] [operations per seed]     the defaults, 0..8 and 1000, take about half a minute
#   ci/differential.sh 0..200 5000                      the full test, with a million operations
#   JOBS: the number of seeds that run in parallel
#   QUORATE_BIN: the server to test (default: a release build)
#   ETCD_BIN: the etcd to compare with (default: 3.7.5, built from its Go modules)
# If etcd must be built and Go is missing, the test is skipped. With QUORATE_CI=1, that is a failure.
set -euo pipefail
cd "$(dirname "$0")/.."

target=${CARGO_TARGET_DIR:-target}
case $target in /*) ;; *) target=$PWD/$target ;; esac
if [ -z "${ETCD_BIN:-}" ]; then
  if ! command -v go >/dev/null; then
    echo "skipped: building etcd 3.7.5 needs Go, which is not installed"
    [ "${QUORATE_CI:-}" != 1 ]
    exit
  fi
  ETCD_BIN=$(ci/etcd.sh 3.7 etcd)/etcd
fi
[ -n "${QUORATE_BIN:-}" ] || cargo build --release --locked --bin quorate
cargo build --release --locked --bin quorate-jepsen
"$ETCD_BIN" --version | sed -n 1p
"$target/release/quorate-jepsen" differential --etcd "$ETCD_BIN" --quorate "${QUORATE_BIN:-$target/release/quorate}" \
  --seeds "${1:-0..8}" --ops "${2:-1000}" --jobs "${JOBS:-$(nproc)}"

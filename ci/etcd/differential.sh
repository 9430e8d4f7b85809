#!/usr/bin/env bash
# Sends the same operations to etcd 3.7.5 and Quorate, and compares every field of every response. For a difference, it
# prints the seed, the operation, both responses and a shortened script. Then it compares the v2 API with etcd 3.5.
#   ci/etcd/differential.sh [A..B] [operations per seed]     the defaults, 0..8 and 1000, take under a minute
#   ci/etcd/differential.sh 0..200 5000                      the full test, with a million operations
#   V2_OPS: the operations per seed for the v2 API (default: 300, and 0 skips that test)
#   JOBS: the number of seeds that run in parallel
#   QUORATE_BIN: the server to test (default: a release build)
#   JEPSEN_BIN: a prebuilt quorate-jepsen (default: a release build)
#   ETCD_BIN: the etcd to compare with (default: 3.7.5, built from its Go modules)
#   ETCD_V2_BIN: the etcd to compare the v2 API with (default: 3.5, built from its Go modules)
# If etcd must be built and Go is missing, the test is skipped. With QUORATE_CI=1, that is a failure.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."

target=${CARGO_TARGET_DIR:-target}
case $target in /*) ;; *) target=$PWD/$target ;; esac

# needs_go VERSION: skips the rest of the test if Go is missing.
needs_go() {
  if ! command -v go >/dev/null; then
    echo "skipped: building etcd $1 needs Go, which is not installed"
    [ "${QUORATE_CI:-}" != 1 ]
    exit
  fi
}

if [ -z "${ETCD_BIN:-}" ]; then
  needs_go 3.7.5
  ETCD_BIN=$(ci/lib/etcd.sh 3.7 etcd)/etcd
fi
[ -n "${QUORATE_BIN:-}" ] || cargo build --release --locked --bin quorate
[ -n "${JEPSEN_BIN:-}" ] || cargo build --release --locked --bin quorate-jepsen
jepsen=${JEPSEN_BIN:-$target/release/quorate-jepsen}
seeds=${1:-0..8}

# compare ETCD FLAG...
compare() {
  "$1" --version | sed -n 1p
  "$jepsen" differential --etcd "$@" --quorate "${QUORATE_BIN:-$target/release/quorate}" \
    --seeds "$seeds" --jobs "${JOBS:-$(nproc)}"
}

compare "$ETCD_BIN" --ops "${2:-1000}"
[ "${V2_OPS:-}" != 0 ] || exit 0
if [ -z "${ETCD_V2_BIN:-}" ]; then
  needs_go 3.5
  ETCD_V2_BIN=$(ci/lib/etcd.sh 3.5 etcd)/etcd
fi
compare "$ETCD_V2_BIN" --v2 --ops "${V2_OPS:-300}"

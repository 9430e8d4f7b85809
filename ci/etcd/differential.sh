#!/usr/bin/env bash
# Sends the same operations to etcd 3.7.5 and Quorate, and compares every field of every response. For a difference, it
# prints the seed, the operation, both responses and a shortened script. Then it compares the v2 API with etcd 3.5.
#   ci/etcd/differential.sh [A..B] [operations per seed]     the defaults, 0..8 and 1000, take under a minute
#   ci/etcd/differential.sh 0..200 5000                      the full test, with a million operations
#   V2_OPS: the operations per seed for the v2 API (default: 300, and 0 skips that test)
#   FIELDS: 0 skips the probes, which compare the effect of each request field
#   MEMBERS: the cluster sizes that the seeds use in turn (default: 1,3)
#   JOBS: the number of seeds that run in parallel
#   QUORATE_BIN: the server to test (default: a release build)
#   JEPSEN_BIN: a prebuilt quorate-jepsen (default: a release build)
#   ETCD_BIN: the etcd 3.5, 3.6 or 3.7 to compare with (default: 3.7.5, built from its Go modules)
#   ETCD_V2_BIN: the etcd to compare the v2 API with (default: 3.5, built from its Go modules)
# If etcd must be built and Go is missing, the test is skipped. With QUORATE_CI=1, that is a failure.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh


if [ -z "${ETCD_BIN:-}" ]; then
  need go
  ETCD_BIN=$(ci/lib/etcd.sh 3.7 etcd)/etcd
fi
need quorate quorate-jepsen
seeds=${1:-0..8}

# compare ETCD FLAG...
compare() {
  "$1" --version | sed -n 1p
  "$JEPSEN_BIN" differential --etcd "$@" --quorate "$QUORATE_BIN" \
    --seeds "$seeds" --members "${MEMBERS:-1,3}" --jobs "${JOBS:-$(nproc)}"
}

flags=(--ops "${2:-1000}")
[ "${FIELDS:-}" = 0 ] || flags+=(--fields)
compare "$ETCD_BIN" "${flags[@]}"
[ "${V2_OPS:-}" != 0 ] || exit 0
if [ -z "${ETCD_V2_BIN:-}" ]; then
  need go
  ETCD_V2_BIN=$(ci/lib/etcd.sh 3.5 etcd)/etcd
fi
compare "$ETCD_V2_BIN" --v2 --ops "${V2_OPS:-300}"

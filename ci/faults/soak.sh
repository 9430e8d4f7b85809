#!/usr/bin/env bash
# Ages a member on a small disk and with little memory. It must stay within both, keep its data and stay fast.
#   ci/faults/soak.sh [FLAGS]: FLAGS go to `quorate-load soak`, for example --seed 7 --seconds 120
# With QUORATE_CI=1, the test fails unless a cgroup enforces the memory limit, which needs root and a loop device.
# After a failure, the logs are kept, and the output shows their location.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

need quorate-load quorate namespaces
[[ $* != *--ailments* ]] || need nft
[[ ${QUORATE_CI:-} != 1 || $* = *--require-cgroup* ]] || set -- --require-cgroup "$@"
dir=$(mktemp -d "$target/soak.XXXXXX")
"$QUORATE_LOAD_BIN" soak --dir "$dir" --quorate "$QUORATE_BIN" "$@"
rm -rf "$dir"
